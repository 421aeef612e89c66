//! The groups' positions in a deleted topic that has returned without its newest records.

use ringfence_client::Client;
use ringfence_client::groups::Positions;

use super::report::PartitionReport;
use crate::cli::groups;

/// Moves the groups that are beyond a partition's end back to it. They would skip the records that get those offsets next.
pub(super) async fn limit_to_ends(client: &Client, topic: &str, partitions: &[PartitionReport]) {
    let mut groups = groups::connect(client);
    // Its leaders respond once the brokers know the topic, and only then do coordinators show its offsets.
    let all: Vec<_> = (0..partitions.len() as i32)
        .map(|index| (topic.to_owned(), index))
        .collect();
    let _ = groups.stable_offsets(all.iter()).await;
    let advice = "check them with `ringfence groups describe`, and use `ringfence groups reset-offsets`";
    let committed = match groups.all_committed().await {
        Ok(committed) => committed,
        Err(error) => {
            return eprintln!("warning: groups may be beyond the end of {topic}: {error}; {advice}");
        }
    };
    for (listed, positions) in committed {
        let beyond = all.iter().zip(partitions).filter_map(|(at, partition)| {
            let end = partition.end().cast_signed();
            (*positions.get(at)? > end).then(|| (at.clone(), end))
        });
        let (beyond, group): (Positions, _) = (beyond.collect(), &listed.group);
        if !beyond.is_empty() {
            match groups.commit(group, None, &beyond).await {
                Ok(()) => eprintln!(
                    "note: group {group} had read records of {topic} that did not return, and continues at the end"
                ),
                Err(error) => eprintln!(
                    "warning: the offsets of group {group} are beyond the end of {topic}: {error}; {advice}"
                ),
            }
        }
    }
}
