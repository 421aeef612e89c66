//! Files that are read whole: identities, indexes, epoch checkpoints, producer snapshots, checkpoints.

use std::fs;
use std::path::Path;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::formats::epochs::decode_checkpoint;
use ringfence_engine::formats::index::{self, SegmentKey};
use ringfence_engine::formats::meta::{JournalSet, NodeMeta, PartitionMeta};
use ringfence_engine::formats::producers::decode_file;
use ringfence_engine::limits::BLOCK;
use ringfence_engine::partition::snapshot::{Entry, SNAPSHOT_FILES, SnapshotHeader, decode_body};
use ringfence_engine::types::{Offset, ShardId};
use serde_json::json;

use super::{DumpError, Report, missing, partition_of};
use ringfence_server::datadir::is_inaccessible;

/// For files that store two copies of their content.
const DAMAGED_COPY: &str = "one of its two copies is damaged; the next start writes it again";

pub(super) fn node_meta(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    let file = fs::read(path)?;
    match NodeMeta::decode(&file) {
        Ok(meta) if file != meta.encode() => report.problem(DAMAGED_COPY)?,
        Ok(meta) => report.item(
            "node",
            vec![
                ("cluster", json!(hex::encode(meta.cluster_id))),
                ("node", json!(meta.node_id)),
                ("disk", json!(hex::encode(meta.disk_id))),
            ],
        )?,
        Err(error) => report.problem(error)?,
    }
    Ok(())
}

pub(super) fn journal_set(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    let file = fs::read(path)?;
    match JournalSet::decode(&file) {
        Ok(set) if file != set.encode() => report.problem(DAMAGED_COPY)?,
        Ok(set) => report.item(
            "journals",
            vec![
                ("node", json!(set.node_id)),
                ("generation", json!(set.generation)),
                ("shards", json!(set.shards)),
                ("term", json!(set.term.0)),
            ],
        )?,
        Err(error) => report.problem(error)?,
    }
    Ok(())
}

pub(super) fn partition_meta(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    match PartitionMeta::decode(&fs::read(path)?) {
        Ok(meta) => report.item(
            "partition",
            vec![
                ("topic", json!(meta.topic_name)),
                ("topic_id", json!(meta.partition.topic.to_string())),
                ("partition", json!(meta.partition.index)),
                ("node", json!(meta.node_id)),
            ],
        )?,
        Err(error) => report.problem(error)?,
    }
    Ok(())
}

const NO_PARTITION: &str = "its directory is not named after a partition and holds no partition.meta, so that its \
                            checksums cannot be checked";

pub(super) fn epochs(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    let Some(partition) = partition_of(path) else {
        return Ok(report.problem(NO_PARTITION)?);
    };
    let read = decode_checkpoint(partition, &fs::read(path)?);
    for entry in &read.entries {
        report.row(
            "epoch",
            vec![
                ("epoch", json!(entry.epoch.0)),
                ("start_offset", json!(entry.start.0)),
            ],
        )?;
    }
    if read.rewrite {
        report.problem(format!(
            "nothing usable after the first {} entries",
            read.entries.len()
        ))?;
    }
    Ok(())
}

pub(super) fn producers(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    let Some(partition) = partition_of(path) else {
        return Ok(report.problem(NO_PARTITION)?);
    };
    let (end, table) = match decode_file(partition, &fs::read(path)?, usize::MAX) {
        Ok(read) => read,
        Err(error) => return Ok(report.problem(error)?),
    };
    report.item(
        "producers",
        vec![("log_end", json!(end.0)), ("count", json!(table.len()))],
    )?;
    for (id, producer) in table.iter() {
        for batch in producer.batches() {
            report.item(
                "batch",
                vec![
                    ("producer_id", json!(id)),
                    ("first_sequence", json!(batch.first_sequence)),
                    ("last_sequence", json!(batch.last_sequence)),
                    ("base_offset", json!(batch.base.0)),
                    ("next_offset", json!(batch.end.0)),
                ],
            )?;
        }
    }
    Ok(())
}

/// Strips trailing zero blocks, which remain if the process died between allocating and writing them.
fn written(bytes: &[u8]) -> &[u8] {
    let blocks = bytes.chunks(BLOCK).rev();
    let empty = blocks.take_while(|block| block.iter().all(|byte| *byte == 0));
    &bytes[..bytes.len() - empty.map(<[u8]>::len).sum::<usize>()]
}

pub(super) fn index(report: &mut Report, path: &Path, base: Offset) -> Result<(), DumpError> {
    let Some(partition) = partition_of(path) else {
        return Ok(report.problem(NO_PARTITION)?);
    };
    let bytes = fs::read(path)?;
    let read = index::decode(SegmentKey { partition, base }, written(&bytes));
    for interval in read.index.iter() {
        report.item(
            "interval",
            vec![
                ("pos", json!(interval.pos.0)),
                ("end", json!(interval.end.0)),
                ("first_offset", json!(interval.first.0)),
                ("next_offset", json!(interval.next.0)),
                ("epoch", json!(interval.epoch.0)),
                ("max_timestamp", json!(interval.max_timestamp)),
                ("crc", json!(format!("{:08x}", interval.crc))),
            ],
        )?;
    }
    if let Some(seal) = read.seal {
        report.item(
            "seal",
            vec![
                ("end", json!(seal.end.0)),
                ("next_offset", json!(seal.next.0)),
                ("max_timestamp", json!(seal.max_timestamp)),
                ("intervals", json!(seal.intervals)),
            ],
        )?;
    }
    if read.rewrite {
        report.problem(format!(
            "nothing usable after interval {}; the broker rebuilds it from the segment",
            read.index.len()
        ))?;
    }
    Ok(())
}

/// One snapshot of a shard may be half written. That is damage only if no other snapshot is usable.
pub(super) fn snapshot(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    match read_snapshot(path)? {
        Snapshot::Unused => report.item("unused", vec![])?,
        Snapshot::Good(header, entries) => {
            show(report, &header, &entries)?;
            if report.verify && is_newest(path, &header)? {
                missing::of_snapshot(report, path, &entries)?;
            }
        }
        Snapshot::Bad(cause) => {
            if other_snapshots(path)?
                .into_iter()
                .any(|other| matches!(other, Snapshot::Good(..)))
            {
                report.item("being written, or torn", vec![("cause", json!(cause))])?;
            } else {
                report.problem(format!("{cause}, and no other can be used either"))?;
            }
        }
    }
    Ok(())
}

/// Whether no other snapshot of the shard is newer.
fn is_newest(path: &Path, header: &SnapshotHeader) -> Result<bool, DumpError> {
    let is_newer =
        |other: &Snapshot| matches!(other, Snapshot::Good(other, _) if other.number > header.number);
    Ok(!other_snapshots(path)?.iter().any(is_newer))
}

/// Nothing can be concluded from a snapshot while another, which may be better, is inaccessible.
fn other_snapshots(path: &Path) -> Result<Vec<Snapshot>, DumpError> {
    let mut found = Vec::new();
    for other in SNAPSHOT_FILES
        .map(|name| path.with_file_name(name))
        .iter()
        .filter(|other| *other != path)
    {
        match read_snapshot(other) {
            Err(error) if is_inaccessible(&error) => return Err(error.into()),
            result => found.extend(result.ok()),
        }
    }
    Ok(found)
}

pub(super) fn good_snapshot(path: &Path) -> Option<(SnapshotHeader, Vec<Entry>)> {
    match read_snapshot(path).ok()? {
        Snapshot::Good(header, entries) => Some((header, entries)),
        Snapshot::Unused | Snapshot::Bad(_) => None,
    }
}

enum Snapshot {
    Unused,
    Good(SnapshotHeader, Vec<Entry>),
    Bad(String),
}

fn read_snapshot(path: &Path) -> std::io::Result<Snapshot> {
    let bytes = fs::read(path)?;
    if bytes.iter().take(BLOCK).all(|byte| *byte == 0) {
        return Ok(Snapshot::Unused);
    }
    let header = match SnapshotHeader::decode(&bytes, bytes.len() as u64) {
        Ok(header) => header,
        Err(error) => return Ok(Snapshot::Bad(error.to_string())),
    };
    // The header's check made sure that the body lies within the file.
    let body = &bytes[BLOCK..][..usize::try_from(header.body_bytes).unwrap_or(0)];
    let limits = StoreConfig {
        epoch_entries: usize::MAX,
        producers: usize::MAX,
        ..StoreConfig::new(header.node, ShardId(header.shard))
    };
    Ok(match decode_body(&header, body, &limits) {
        Ok(entries) => Snapshot::Good(header, entries),
        Err(error) => Snapshot::Bad(error.to_string()),
    })
}

fn show(report: &mut Report, header: &SnapshotHeader, entries: &[Entry]) -> Result<(), DumpError> {
    report.item(
        "header",
        vec![
            ("node", json!(header.node)),
            ("generation", json!(header.generation)),
            ("shard", json!(header.shard)),
            ("term", json!(header.term.0)),
            ("number", json!(header.number)),
            ("lsn", json!(header.lsn.0)),
            ("partitions", json!(header.count)),
        ],
    )?;
    for entry in entries {
        let last = entry.segments.last();
        report.item(
            "partition",
            vec![
                ("partition", json!(entry.id.to_string())),
                ("applied_lsn", json!(entry.applied.0)),
                ("log_start", json!(entry.log_start.0)),
                ("high_watermark", json!(entry.high_watermark.0)),
                ("log_end", json!(last.map(|segment| segment.next.0))),
                ("segments", json!(entry.segments.len())),
                ("active_segment", json!(last.map(|segment| segment.base.0))),
                ("active_end", json!(last.map(|segment| segment.end.0))),
                ("tail_bytes", json!(last.map(|segment| segment.tail.len()))),
                ("epochs", json!(entry.epochs.len())),
                ("producers", json!(entry.producers.len())),
                ("damaged_ranges", json!(entry.damage.len())),
                ("given_up_ranges", json!(entry.given_up.len())),
            ],
        )?;
    }
    Ok(())
}
