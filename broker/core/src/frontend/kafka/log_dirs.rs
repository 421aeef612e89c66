//! The broker's drives as Kafka's log directories.

use ringfence_protocol::drives::Drives;
use ringfence_protocol::kafka::replicas::{LogDir, TopicSizes};
use ringfence_protocol::native::ClusterInfo;

use crate::host::space::Usage;
use crate::metadata_cache::{MetadataCache, NodeInfo};
use crate::{PartitionId, ShardId, WireError};

const INVALID_REPLICA_ASSIGNMENT: i16 = 39;

fn all(node: &NodeInfo) -> impl Iterator<Item = (Drives, &str, &Usage)> {
    let count = node.space.drive_count();
    (0..count)
        .map(ShardId)
        .map(move |first| match node.space.drive_of(first) {
            Some((_, drive)) => (Drives::of_shards(count, [first]), &*drive.path, &drive.usage),
            None => (Drives::ALL, &*node.data_dir, &node.space.segments),
        })
}

pub(super) fn exists(node: &NodeInfo, path: &str) -> bool {
    all(node).any(|(_, own, _)| own == path)
}

/// The error code for a move of a local replica to an existing directory.
pub(super) fn check_move(metadata: &MetadataCache, at: PartitionId, path: &str) -> i16 {
    let node = metadata.node();
    if metadata.is_on_failed_drive(node.node, at) {
        WireError::StorageError.code()
    } else if all(node).any(|(drive, own, _)| own == path && drive.holds(at)) {
        0
    } else {
        INVALID_REPLICA_ASSIGNMENT
    }
}

fn has_failed(node: &NodeInfo, drive: Drives) -> bool {
    let mut drives = drive.numbers().filter_map(|it| node.space.drive_of(ShardId(it)));
    drives.any(|(_, it)| it.has_failed())
}

/// As in Kafka, a failed directory has neither replicas nor sizes.
pub(super) fn describe(
    node: &NodeInfo,
    info: &Result<ClusterInfo, WireError>,
    sizes: impl Fn(&ClusterInfo, Drives) -> Vec<TopicSizes>,
) -> Vec<LogDir> {
    let signed = |bytes: Option<u64>| bytes.map_or(-1, |it| i64::try_from(it).unwrap_or(i64::MAX));
    let describe = |(drive, path, usage): (Drives, &str, &Usage)| {
        let (error, topics) = match info {
            Ok(_) if has_failed(node, drive) => (Some(WireError::StorageError), Vec::new()),
            Ok(info) => (None, sizes(info, drive)),
            Err(error) => (Some(*error), Vec::new()),
        };
        let (total, free) = usage.get().filter(|_| error.is_none()).unzip();
        LogDir {
            error: error.map_or(0, |it| it.in_kafka().code()),
            path: path.to_owned(),
            topics,
            total_bytes: signed(total),
            usable_bytes: signed(free),
            cordoned: false,
        }
    };
    all(node).map(describe).collect()
}
