//! What a library's directory needs of the files that it has, or had, in common with a broker's.

pub(crate) use super::set::{read_set, write_set};
use super::{Files, JOURNAL_SET, RecoverError, generations};
use crate::io::DiskOp;
use crate::names::{self, LOGS};

/// Where the files of an earlier release stay if the conversion could not read all of them.
const UNCONVERTED: &str = "logs-before-upgrade";

/// Without `journal-set`, nothing says which release has written the files.
pub(crate) fn refuse_a_lost_set(files: &mut Files<'_>) -> Result<(), RecoverError> {
    if generations::any_exists(files)? || !files.list(LOGS)?.is_empty() || has(files, names::HAS_JOURNAL)? {
        let what = format!("{JOURNAL_SET} is missing although the engine has stored logs here; put it back");
        return Err(RecoverError::Damaged { shard: 0, what });
    }
    Ok(())
}

fn has(files: &mut Files<'_>, name: &str) -> Result<bool, RecoverError> {
    Ok(files.list(".")?.iter().any(|it| it.name == name))
}

/// Removes the journals below `generation`, and the logs' files unless it `keeps_logs`.
pub(crate) fn remove_earlier(
    files: &mut Files<'_>,
    generation: u64,
    keeps_logs: bool,
) -> Result<(), RecoverError> {
    // After a kill, only a cache may say which release's directory this is.
    files.one(".", DiskOp::SyncDir { path: ".".to_owned() })?;
    if !has(files, LOGS)? {
        return Ok(());
    }
    generations::remove_others(files, generation)?;
    if !keeps_logs {
        let logs = files
            .list(LOGS)?
            .into_iter()
            .filter(|it| it.is_dir && names::is_partition_dir(&it.name));
        for log in Vec::from_iter(logs) {
            generations::remove_partition(files, format!("{LOGS}/{}", log.name))?;
        }
    }
    let (from, to) = (LOGS.to_owned(), UNCONVERTED.to_owned());
    let op = if files.list(LOGS)?.is_empty() {
        DiskOp::RemoveDir { path: from }
    } else {
        tracing::warn!(
            "{UNCONVERTED} has files of an earlier release that are no longer used; remove it once your logs are whole"
        );
        DiskOp::Rename { from, to }
    };
    // If this fails, the next open tries again.
    files.disk.run(vec![op])?;
    Ok(())
}
