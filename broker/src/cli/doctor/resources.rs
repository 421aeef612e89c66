//! The shards that a start would choose, and whether their memory fits.

use std::path::PathBuf;

use ringfence_core::settings::Config;
use ringfence_engine::io::probe::Finding;

use crate::cli::warnings;
use ringfence_server::runtime::check_sizes;
use ringfence_server::sizing::{Machine, ShardCount, default_shards};

const NAME: &str = "resources";

/// `count` is `None` if the settings are unknown. `each` is `log.memory.bytes`.
pub(super) fn examine(machine: Machine, count: Option<ShardCount>, each: Option<u64>) -> Finding {
    let usable = format!(
        "{} CPUs and {} MiB of memory are usable",
        machine.cpus,
        machine.memory >> 20
    );
    let Some(count) = count else {
        return Finding::ok(
            NAME,
            format!("{usable}: {} shards by default", default_shards(machine)),
        );
    };
    let found = format!(
        "{usable}: {} shard(s), {} with partitions",
        count.shards, count.owners
    );
    match each.map(|it| count.memory_with(it)) {
        // A lower value could shrink the journals, and with them the largest batch.
        Some(needed) if needed > machine.memory => Finding::warn(
            NAME,
            format!("{found}; with log.memory.bytes they need {} MiB", needed >> 20),
            "remove log.memory.bytes, so that the broker fits itself to the memory, or give it more",
        ),
        _ => Finding::ok(NAME, found),
    }
}

/// The memory limit that `log.memory.bytes` calls for. It includes the shards that a higher limit would add.
pub(super) fn memory_for_setting(config: &Config, machine: Machine, dirs: &[PathBuf]) -> Option<u64> {
    let each = config.memory_bytes?;
    let unlimited = Machine {
        memory: u64::MAX,
        ..machine
    };
    let (count, _) = warnings::collect(|| check_sizes(config, unlimited, dirs));
    Some(count.ok()?.memory_with(each))
}

#[cfg(test)]
mod tests {
    use ringfence_engine::io::probe::Verdict;

    use super::*;

    #[test]
    fn the_memory_of_all_owners_must_fit() {
        let machine = Machine {
            cpus: 8,
            memory: 4 << 30,
        };
        let verdict = |(owners, each)| examine(machine, Some(ShardCount { shards: 8, owners }), each).verdict;
        assert_eq!(
            [
                (4, None),
                (2, Some(1 << 30)),
                (4, Some(1 << 30)),
                (4, Some(u64::MAX))
            ]
            .map(verdict),
            [Verdict::Ok, Verdict::Ok, Verdict::Warn, Verdict::Warn]
        );
    }
}
