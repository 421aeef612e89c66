//! Notes on deleted topics that the bucket can still bring back. They go to stderr, and never fail a command.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfence_client::{Client, ClusterView};
use ringfence_protocol::broker_report::Restorable;

use super::groups::printable;

/// A note is not worth a longer wait for a silent broker.
const TIMEOUT: Duration = Duration::from_millis(250);
const SHOWN_NAMES: usize = 10;

pub(super) fn note_all(view: &ClusterView) {
    if let Some(note) = summary(&view.info.restorable()) {
        eprintln!("note: {note}");
    }
}

/// A user who may not describe the cluster gets no note.
pub(super) async fn note_namesakes(client: &Client, created: &BTreeSet<String>) {
    if created.is_empty() {
        return;
    }
    let Ok(view) = client.cluster_view(TIMEOUT).await else {
        return;
    };
    let all = view.info.restorable();
    for deleted in all.iter().filter(|it| created.contains(&it.name)) {
        eprintln!("note: {}", way_past_namesake(deleted));
    }
}

fn summary(all: &[Restorable]) -> Option<String> {
    let names = BTreeSet::from_iter(all.iter().map(|it| printable(&it.name)));
    let shown = names
        .iter()
        .take(SHOWN_NAMES)
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ");
    let more = match names.len() {
        0 => return None,
        1..=SHOWN_NAMES => String::new(),
        count => format!(" and {} more", count - SHOWN_NAMES),
    };
    Some(format!(
        "the bucket keeps these deleted topics until their grace period ends, unless they were purged: {shown}{more}; \
         `ringfence topics restore NAME --broker-config FILE` can bring one back, and needs --as once another has its name"
    ))
}

fn way_past_namesake(deleted: &Restorable) -> String {
    format!(
        "the bucket keeps a deleted topic {} until its grace period ends, unless it was purged; \
         `ringfence topics restore {} --as NAME --broker-config FILE` can copy it. \
         To bring it back with its name and its groups' offsets, delete the new topic while it is empty, and leave out --as",
        printable(&deleted.name),
        deleted.address()
    )
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::TopicId;

    use super::*;

    #[test]
    fn a_summary_names_the_first_few_once() {
        let deleted = |number: u8| Restorable {
            name: format!("t{:02}", number / 2),

            topic: TopicId([number; 16]),
            generation: 0,

            bytes: 1,
        };
        let all: Vec<_> = (0..24).map(deleted).collect();
        assert_eq!(summary(&[]), None);
        assert!(summary(&all[..4]).unwrap().contains(": t00, t01; "));
        assert!(summary(&all).unwrap().contains("t09 and 2 more; "));
    }
}
