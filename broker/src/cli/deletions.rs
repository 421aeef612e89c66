//! Topics that are being deleted, as `ringfence topics` shows them.
//!
//! A name can be reused at once, so it may belong to a live topic and to several pending deletions.

use ringfence_client::Client;
use ringfence_core::util::text::joined;
use ringfence_protocol::native::{NodeId, TopicDeletion};
use serde_json::{Value, json};

use super::cluster::REQUEST_TIMEOUT;
use super::output::Table;
use ringfence_server::partition_state::ids;

/// All pending deletions. Only the controller knows them; if it does not respond, this warns on stderr and returns
/// none.
pub(super) async fn all(client: &Client) -> Vec<TopicDeletion> {
    let why = match tokio::time::timeout(REQUEST_TIMEOUT, client.deletions_by_name()).await {
        Ok(Ok(deletions)) => return deletions,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no controller responds".to_owned(),
    };
    eprintln!("Topics that are being deleted are not shown: {why}");
    Vec::new()
}

/// What a deletion waits for.
pub(super) fn state(deletion: &TopicDeletion) -> String {
    let away = deletion.away.iter().map(|node| format!("{node} (down)"));
    let at_it = deletion.deleting.iter().map(NodeId::to_string);
    let brokers: Vec<String> = away.chain(at_it).collect();
    format!("is being deleted, waits for {}", joined(&brokers))
}

/// A table of the deletions; empty if there are none.
pub(super) fn table(deletions: &[TopicDeletion]) -> String {
    if deletions.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["DELETED", "PARTITIONS", "ID", "STATE"]);
    for deletion in deletions {
        table.row(vec![
            deletion.name.clone(),
            deletion.partitions.to_string(),
            deletion.id.to_string(),
            state(deletion),
        ]);
    }
    table.text()
}

/// A deletion as JSON. It is listed with the live topics, whose `deleting` is `null`.
pub(super) fn object(deletion: &TopicDeletion) -> Value {
    json!({
        "name": deletion.name,
        "id": deletion.id.to_string(),
        "deleting": {
            "partitions": deletion.partitions,
            "since_ms": deletion.deleted_ms,
            "on": ids(&deletion.deleting),
            "away": ids(&deletion.away),
        },
    })
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::TopicId;

    use super::*;

    #[test]
    fn a_deletion_names_whom_it_waits_for() {
        let deletion = TopicDeletion {
            name: "orders".to_owned(),
            id: TopicId([1; 16]),
            partitions: 8,
            deleted_ms: 5,
            deleting: vec![NodeId(1)],
            away: vec![NodeId(3), NodeId(4)],
        };
        assert_eq!(
            state(&deletion),
            "is being deleted, waits for 3 (down),4 (down),1"
        );
        let object = object(&deletion);
        assert_eq!(object["deleting"]["away"], json!([3, 4]));
        assert!(table(&[]).is_empty() && table(&[deletion]).contains("orders"));
    }
}
