//! Writes replayed blocks to their segments, many files at a time.

use crate::formats::meta::PartitionMeta;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::limits::BLOCK;
use crate::partition::segment::Segment;
use crate::recovery::set::write_whole;
use crate::recovery::{Files, RecoverError};
use crate::types::{PartitionId, Pos};

const OPEN_FILES: usize = 32;
const PIECE: u64 = 1 << 20;

/// A segment that is to be written up to `end`, a block multiple.
pub(super) struct Target<'a> {
    pub(super) partition: PartitionId,
    pub(super) expects_dir: bool,
    pub(super) path: String,
    pub(super) segment: &'a mut Segment,
    pub(super) end: Pos,
}

type Failures = Vec<(PartitionId, DiskError)>;

/// Frees what it has written. The rest is left to the running store, which confines an error to its partition.
pub(super) fn write(
    files: &mut Files<'_>,
    node: u32,
    mut targets: Vec<Target<'_>>,
) -> Result<Failures, RecoverError> {
    let mut failures = Failures::new();
    for group in targets.chunks_mut(OPEN_FILES) {
        let open = open_all(files, node, group, &mut failures)?;
        let ids: Vec<_> = open.iter().map(|(file, _)| *file).collect();
        write_all(files, open, &mut failures)?;
        files.all(
            "a segment",
            ids.iter().map(|&file| DiskOp::Close { file }).collect(),
        )?;
        ids.into_iter().for_each(|file| files.ops.files.release(file));
    }
    for target in targets {
        target.segment.tail.keep_from(target.segment.written);
    }
    Ok(failures)
}

fn open_all<'t, 'a>(
    files: &mut Files<'_>,
    node: u32,
    targets: &'t mut [Target<'a>],
    failures: &mut Failures,
) -> Result<Vec<(FileId, &'t mut Target<'a>)>, RecoverError> {
    let (mut opening, mut ops) = (Vec::new(), Vec::new());
    for target in targets {
        target.segment.pass_extents();
        // A file that should have bytes is never created: the store must find it missing.
        let create = target.segment.in_file() == Pos(0);
        if create && !target.expects_dir {
            match make_directory(files, node, target.partition) {
                Err(RecoverError::Disk { error, .. }) => {
                    failures.push((target.partition, error));
                    continue;
                }
                result => result?,
            }
        }
        let (file, path) = (files.ops.files.take(), target.path.clone());
        let how = OpenHow {
            class: FileClass::Segment,
            create,
            write: true,
        };
        ops.push(DiskOp::Open { file, path, how });
        opening.push((file, target));
    }
    let mut open = Vec::new();
    for ((file, target), result) in opening.into_iter().zip(files.disk.run(ops)?) {
        match result {
            // Nor is an incomplete one extended.
            Ok(Done::Opened { len }) if Pos(len) < target.segment.in_file() => {
                target.end = target.segment.written;
                failures.push((target.partition, DiskError::NotFound));
                open.push((file, target));
            }
            Ok(_) => open.push((file, target)),
            Err(error) => {
                files.ops.files.release(file);
                failures.push((target.partition, error));
            }
        }
    }
    Ok(open)
}

fn write_all(
    files: &mut Files<'_>,
    mut open: Vec<(FileId, &mut Target<'_>)>,
    failures: &mut Failures,
) -> Result<(), RecoverError> {
    loop {
        open.retain(|(_, target)| target.segment.written < target.piece_end());
        if open.is_empty() {
            return Ok(());
        }
        let writes = open.iter().map(|(file, target)| DiskOp::Write {
            file: *file,
            pos: target.segment.written.0,
            bufs: target
                .segment
                .write_buffers(target.segment.written, target.piece_end()),
            sync: false,
        });
        let results = files.disk.run(writes.collect())?;
        for ((_, target), result) in open.iter_mut().zip(results) {
            if let Err(error) = result {
                failures.push((target.partition, error));
                target.end = target.segment.written;
                continue;
            }
            let end = target.piece_end();
            (target.segment.submitted, target.segment.written) = (end, end);
            target.segment.pass_extents();
        }
    }
}

impl Target<'_> {
    fn piece_end(&self) -> Pos {
        self.end
            .min(self.segment.writable_end())
            .min(self.segment.written.plus(PIECE))
    }
}

/// The store takes the directory of a log with written bytes for complete.
fn make_directory(files: &mut Files<'_>, node_id: u32, partition: PartitionId) -> Result<(), RecoverError> {
    let dir = format!("logs/{}", partition.dir_name());
    let path = format!("{dir}/partition.meta");
    let how = OpenHow {
        class: FileClass::Meta,
        create: false,
        write: false,
    };
    if let Some((file, len)) = files.open(&path, how)? {
        let bytes = files.read(&path, file, 0, len.min(2 * BLOCK as u64));
        files.one(&path, DiskOp::Close { file })?;
        files.ops.files.release(file);
        if PartitionMeta::decode(&bytes?).is_ok() {
            return Ok(());
        }
    }
    files.make_dir(&dir)?;
    // The journal has no topic names, so the id stands in, as for a stray partition.
    let meta = PartitionMeta {
        topic_name: partition.topic.to_string(),
        partition,
        node_id,
    };
    write_whole(files, &path, &meta.encode())
}
