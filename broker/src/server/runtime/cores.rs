//! Chooses the number of shards and their cores.

use super::ServeError;
use crate::server::sizing::{Machine, default_shards};
use crate::settings::Cores;

/// For each shard, the cores that it may run on.
pub(super) fn pick_cores(
    wanted: &Cores,
    machine: Machine,
    drives: usize,
) -> Result<Vec<Vec<usize>>, ServeError> {
    let allowed = affinity::get_thread_affinity().map_err(|error| ServeError::Cores(error.to_string()))?;
    let fitting = (usize::from(default_shards(machine)) / drives).max(1) * drives;
    let picked = match wanted {
        Cores::All if drives > allowed.len() => {
            return Err(ServeError::Cores(format!(
                "{drives} drives need a core each, and {} are usable; stripe the drives with RAID 0",
                allowed.len()
            )));
        }
        // Not pinned: all containers of a host would pick the same cores.
        Cores::All if fitting < allowed.len() => return Ok(vec![allowed; fitting]),
        Cores::All => allowed,
        Cores::Count(count) if usize::from(*count) <= allowed.len() => {
            allowed[..usize::from(*count)].to_vec()
        }
        Cores::Count(count) => {
            let message = format!("{count} asked for, {} usable by this process", allowed.len());
            return Err(ServeError::Cores(message));
        }
        Cores::List(list) => {
            let list: Vec<usize> = list.iter().map(|core| usize::from(*core)).collect();
            if let Some(core) = list.iter().find(|core| !allowed.contains(core)) {
                let message = format!("core {core} is not usable by this process, which may use {allowed:?}");
                return Err(ServeError::Cores(message));
            }
            list
        }
    };
    if !picked.len().is_multiple_of(drives) {
        return Err(ServeError::Cores(format!(
            "{} shard(s) cannot be divided among {drives} drives; set --cores to a multiple of {drives}",
            picked.len()
        )));
    }
    Ok(picked.into_iter().map(|core| vec![core]).collect())
}

/// Reorders the shards' cores so that as many as possible are near their drives, by `is_near(shard, core)`.
pub(super) fn prefer_near(
    mut free: Vec<Vec<usize>>,
    is_near: impl Fn(usize, usize) -> bool,
) -> Vec<Vec<usize>> {
    let near = Vec::from_iter((0..free.len()).map(|shard| {
        let at = free
            .iter()
            .position(|cores| cores.iter().all(|core| is_near(shard, *core)))?;
        Some(free.remove(at))
    }));
    near.into_iter()
        .map(|cores| cores.unwrap_or_else(|| free.remove(0)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_get_the_cores_of_their_drives_numa_node() {
        let cores = || (0..4).map(|core| vec![core]).collect();
        assert_eq!(
            prefer_near(cores(), |shard, core| shard % 2 == core / 2).concat(),
            [0, 2, 1, 3]
        );
        assert_eq!(prefer_near(cores(), |_, _| false).concat(), [0, 1, 2, 3]);
    }
}
