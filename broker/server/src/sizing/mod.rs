//! Defaults that fit the machine: the number of shards, and the memory and journal of each. Explicit settings always win.

pub(crate) mod device;
pub(crate) mod journal;
mod machine;

use std::path::{Path, PathBuf};

use ringfence_core::limits::budget::Budgets;
use ringfence_core::settings::live::Overrides;
use ringfence_core::settings::memory::{MIN_REQUEST_MEMORY, MemoryLimits};
use ringfence_core::settings::{Config, Limits};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::buf::THREAD_CACHE_BYTES;
use ringfence_engine::names::{JOURNAL, LOGS};
use thiserror::Error;

use super::datadir::layout::{self, Journals};
use journal::{JournalLayout, largest_batch};
pub(crate) use machine::counts_mapped_memory;
pub use machine::{Machine, cgroup_directories};

/// Peak buffer memory of a shard with the engine's defaults.
const FULL_MEMORY: u64 = 1280 << 20;
/// Minimum memory per shard, which limits the default number of shards.
const MIN_MEMORY: u64 = 128 << 20;
const FULL_JOURNAL: u64 = 1 << 30;
/// The smallest default journal: it takes batches of the usual size.
const MIN_JOURNAL: u64 = 64 << 20;
/// The three snapshot files of a shard.
const SNAPSHOT_BYTES: u64 = 6 << 20;
/// Requests and responses take up to this multiple of their length, because buffers are rounded up.
const RESPONSE_OVERHEAD: u64 = 2;
/// What an empty broker takes.
const BASE_MEMORY: u64 = 32 << 20;

/// New journals do not fit.
#[derive(Debug, Error)]
#[error(
    "{shards} journals of {} MiB need {} MiB, but {path} has {} MiB of free space; lower --cores or --journal-bytes, name a \
     larger disk with --journal-dir, or free space",
    .each >> 20, .needed >> 20, .free >> 20
)]
pub(crate) struct NoSpace {
    path: PathBuf,
    shards: u16,
    each: u64,
    needed: u64,
    free: u64,
}

/// The file system of the journals.
#[derive(Debug)]
pub(crate) struct JournalDisk {
    path: PathBuf,
    /// For the journals of all shards: each of several drives holds only its share.
    free: u64,
    holds_segments: bool,
    /// Number of shards and bytes per shard of the journals in use.
    existing: Option<(u16, u64)>,
    /// The length of their files.
    file_bytes: Option<u64>,
}

impl JournalDisk {
    pub(crate) fn of(data: &Path, journals: &Journals) -> JournalDisk {
        let path = layout::home_of(data, JOURNAL);
        JournalDisk {
            free: layout::space(&path)
                .map_or(u64::MAX, |(_, free)| free.saturating_add(journals.reclaimable)),
            holds_segments: layout::device(&path) == layout::device(&layout::home_of(data, LOGS)),
            existing: journals.complete.filter(|(_, bytes)| *bytes > 0),
            file_bytes: journals.file_bytes,
            path,
        }
    }

    /// Of a broker's drives, the one that decides the size of all journals: one that has some, or else the fullest.
    pub(crate) fn deciding(drives: impl Iterator<Item = JournalDisk>, count: u16) -> Option<JournalDisk> {
        let disk = drives.min_by_key(|it| (it.existing.is_none(), it.free))?;
        Some(JournalDisk {
            free: disk.free.saturating_mul(count.into()),
            existing: disk
                .existing
                .map(|(shards, bytes)| (shards.saturating_mul(count), bytes)),
            ..disk
        })
    }

    /// As it will be once the journals of `data` are in `dir`.
    pub(crate) fn moved_to(self, dir: PathBuf, data: &Path) -> JournalDisk {
        JournalDisk {
            free: layout::space(&dir).map_or(u64::MAX, |(_, free)| free),
            holds_segments: layout::device(&dir) == layout::device(&layout::home_of(data, LOGS)),
            path: dir,
            ..self
        }
    }

    pub(crate) fn existing_owners(&self) -> Option<u16> {
        self.existing.map(|(shards, _)| shards)
    }

    pub(crate) fn stripe_width(&self) -> u64 {
        device::BlockDevice::of(&self.path).map_or(1, |it| it.stripe_width())
    }

    /// The maximum size of a default journal. Even on a dedicated disk, journals need room for a second generation.
    fn share(&self, shards: u16) -> u64 {
        let parts = if self.holds_segments { 4 } else { 2 };
        round_down(self.free / parts / u64::from(shards)).max(MIN_JOURNAL)
    }

    /// Checks that the journals fit. Skipped if the shard count is unchanged: the old journals stay in use if new ones
    /// do not fit.
    fn check(&self, shards: u16, each: u64) -> Result<(), NoSpace> {
        let needed = u64::from(shards) * (each + SNAPSHOT_BYTES);
        if needed <= self.free || self.existing.is_some_and(|(count, _)| count == shards) {
            return Ok(());
        }
        Err(NoSpace {
            path: self.path.clone(),
            shards,
            each,
            needed,
            free: self.free,
        })
    }
}

/// Sizes per shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// `None` for the engine's defaults.
    pub(crate) memory: Option<u64>,
    pub(crate) journal: u64,
    /// Whether journals of another size are replaced.
    pub(crate) resize_journal: bool,
}

impl Sizes {
    pub(crate) fn choose(
        config: &Config,
        machine: Machine,
        shards: u16,
        disk: &JournalDisk,
    ) -> Result<Sizes, NoSpace> {
        let share = buffer_budget(machine) / u64::from(shards);
        let fitted = (share < FULL_MEMORY).then(|| round_down(share).max(MIN_MEMORY / 4));
        let memory = config.memory_bytes.or(fitted);
        let existing = disk.existing.map(|(_, bytes)| bytes);
        let journal = match (config.journal_bytes, existing) {
            (Some(bytes), _) => bytes,
            // The journal size bounds max.message.bytes, so it shrinks only when configured to.
            (None, Some(bytes)) if journal_for(config.memory_bytes) == FULL_JOURNAL => bytes,
            (None, _) => journal_for(memory).min(disk.share(shards).max(existing.unwrap_or(0))),
        };
        let batch = config.topic_defaults.max_message_bytes;
        let takes = |bytes| largest_batch(JournalLayout::of(bytes, batch).file_bytes).min(batch);
        let needed = journal::bytes_for(batch);
        let may_grow = config.journal_bytes.is_none()
            && config.given.contains_key("message.max.bytes")
            // Recovery is fastest if most of the journal fits into memory.
            && needed <= config.memory_bytes.unwrap_or(share)
            && needed <= disk.share(shards).max(existing.unwrap_or(0));
        let journal = if may_grow && takes(journal) < batch { needed } else { journal };
        let has_short_files = disk
            .file_bytes
            .is_some_and(|bytes| largest_batch(bytes) < takes(journal));
        disk.check(shards, journal)?;
        Ok(Sizes {
            memory,
            journal,
            resize_journal: config.journal_bytes.is_some() || existing != Some(journal) || has_short_files,
        })
    }
}

/// The most owners, up to `wanted` and equally many on each of `drives`, whose journals fit.
pub(crate) fn fitting_owners(
    config: &Config,
    machine: Machine,
    wanted: u16,
    drives: u16,
    disk: &JournalDisk,
) -> u16 {
    let fits = |owners: &u16| {
        let may_fill = !disk.holds_segments || Some(*owners) <= disk.existing_owners();
        // More journals are optional, and must leave room for records.
        Sizes::choose(config, machine, *owners, disk)
            .is_ok_and(|sizes| may_fill || u64::from(*owners) * sizes.journal <= disk.free / 2)
    };
    (1..=wanted / drives)
        .rev()
        .map(|each| each * drives)
        .find(fits)
        .unwrap_or(drives)
}

/// The limits of each shard. By default, the requests and responses of all shards take at most 1/16 of the memory.
pub(crate) fn request_limits(config: &Config, machine: Machine, shards: u16) -> Limits {
    let mut limits = config.limits.clone();
    if !config.given.contains_key("queued.max.request.bytes") {
        let share = (machine.memory / 16 / u64::from(shards)).max(MIN_REQUEST_MEMORY);
        limits.max_shard_bytes = share.min(limits.max_shard_bytes as u64) as usize;
    }
    limits
}

/// The limit of the buffer pool. A connection shard holds no records, but keeps free buffers like any thread.
pub(crate) fn buffer_bytes(store: &StoreConfig, owners: u16, shards: u16) -> u64 {
    store.buffer_bytes() * u64::from(owners) + THREAD_CACHE_BYTES * u64::from(shards - owners)
}

/// Each owner's cache in idle memory. It leaves room beside the `buffers`, so that a broker alone seldom makes the kernel reclaim.
pub(crate) fn cache_bytes(config: &Config, machine: Machine, owners: u16, buffers: u64) -> u64 {
    if config.given.contains_key("log.memory.bytes") {
        0
    } else {
        machine.memory.saturating_sub(BASE_MEMORY + buffers) / 3 * 2 / u64::from(owners)
    }
}

/// What each shard's sockets may hold of the owners' caches. The kernel cannot reclaim that.
pub(crate) fn splice_bytes(cache_bytes: u64, owners: u16, shards: u16) -> usize {
    (cache_bytes / 16 * u64::from(owners) / u64::from(shards)) as usize
}

/// The limits on clients' state. Their defaults share what records (`buffers`, on all shards) and requests leave.
pub(crate) fn state_limits(config: &Config, machine: Machine, shards: u16, buffers: u64) -> MemoryLimits {
    let requests = RESPONSE_OVERHEAD * config.limits.max_shard_bytes as u64 * u64::from(shards);
    let left = machine.memory.saturating_sub(BASE_MEMORY + buffers + requests);
    // Explicit settings may leave nothing, but their memory is seldom all in use.
    config
        .memory
        .on_host(machine.memory, left.max(machine.memory / 4))
}

/// The defaults in effect that depend on the host. `config` has the chosen sizes.
pub(crate) fn host_defaults(
    config: &Config,
    shards: u16,
    store: &StoreConfig,
    budgets: &Budgets,
) -> Overrides {
    let sizes = [
        ("shard.cores", u64::from(shards)),
        ("queued.max.request.bytes", config.limits.max_shard_bytes as u64),
        (
            "log.memory.bytes",
            config.memory_bytes.unwrap_or(store.memory_bytes),
        ),
        ("log.journal.bytes", config.journal_bytes.unwrap_or(FULL_JOURNAL)),
        (
            "max.in.flight.bytes.per.connection",
            config.limits.max_connection_bytes as u64,
        ),
        ("log.burst.bytes", store.burst_bytes),
        (
            "log.cleaner.dedupe.buffer.size",
            store.cleaner_bytes() * u64::from(shards),
        ),
    ];
    let limits = budgets
        .limits()
        .into_iter()
        .map(|(kind, bytes)| (kind.setting(), bytes as u64));
    limits
        .chain(sizes)
        .filter(|(name, _)| !config.given.contains_key(*name))
        .map(|(name, value)| (name.to_owned(), value.to_string()))
        .collect()
}

/// The number of shards when none is configured.
pub fn default_shards(machine: Machine) -> u16 {
    // On two cores, a second shard takes more from the kernel and from local clients than it adds.
    let cpus = if machine.cpus == 2 { 1 } else { machine.cpus };
    let max_shards = (buffer_budget(machine) / MIN_MEMORY).min(cpus as u64);
    u16::try_from(max_shards).unwrap_or(u16::MAX).max(1)
}

/// The least memory that is enough for a shard on each of `cpus`.
pub fn memory_for_shards(cpus: usize) -> u64 {
    2 * MIN_MEMORY * cpus as u64
}

/// The shards that a start chooses.
#[derive(Debug, Clone, Copy)]
pub struct ShardCount {
    pub shards: u16,
    /// Those of them that own partitions.
    pub owners: u16,
}

impl ShardCount {
    /// The least memory that is enough if each owner has `each` bytes. Clients' state may take a quarter: see `state_limits`.
    pub fn memory_with(self, each: u64) -> u64 {
        let others = BASE_MEMORY + THREAD_CACHE_BYTES * u64::from(self.shards - self.owners);
        let used = each.saturating_mul(self.owners.into()).saturating_add(others);
        used.saturating_add(used / 3)
            .div_ceil(1 << 20)
            .saturating_mul(1 << 20)
    }
}

/// The default journal size. Recovery is fastest if it can hold what is not in segments yet: up to three quarters of the journal.
pub(crate) fn journal_for(memory: Option<u64>) -> u64 {
    memory.map_or(FULL_JOURNAL, |bytes| (bytes / 2).clamp(MIN_JOURNAL, FULL_JOURNAL))
}

/// Half of the memory; the rest is for requests, indexes, metadata and the kernel.
fn buffer_budget(machine: Machine) -> u64 {
    machine.memory / 2
}

/// Rounds to a power of two, so that similar machines get equal sizes.
fn round_down(bytes: u64) -> u64 {
    bytes.checked_ilog2().map_or(0, |log| 1 << log)
}

#[cfg(test)]
mod tests {
    use ringfence_core::settings::Layer;
    use ringfence_core::settings::memory::StateKind::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    /// For two shards.
    fn choose(
        settings: &[(&str, u64)],
        memory: u64,
        free: u64,
        existing: Option<(u16, u64)>,
    ) -> Result<(Option<u64>, u64, bool), NoSpace> {
        let settings = settings.iter().chain(&[("log.dirs", 0)]);
        let layer = Layer::flags(
            settings
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        );
        let disk = JournalDisk {
            path: "data".into(),
            free,
            holds_segments: true,
            existing,
            file_bytes: existing.map(|(_, bytes)| bytes / 16),
        };
        let sizes = Sizes::choose(
            &Config::from_layers(&[layer]).unwrap(),
            Machine { cpus: 2, memory },
            2,
            &disk,
        )?;
        Ok((sizes.memory, sizes.journal, sizes.resize_journal))
    }

    #[test]
    fn the_pool_has_room_for_the_free_buffers_of_connection_shards() {
        let store = StoreConfig::new(1, ringfence_engine::types::ShardId(0));
        assert_eq!(buffer_bytes(&store, 4, 4), 4 * store.buffer_bytes());
        assert_eq!(
            buffer_bytes(&store, 4, 32) - buffer_bytes(&store, 4, 4),
            28 * (44 << 20)
        );
    }

    #[test]
    fn shards_follow_cpus_and_memory() {
        for (cpus, memory, shards) in [
            (2, 4 * GIB, 1),
            (4, 4 * GIB, 4),
            (64, 4 * GIB, 16),
            (64, 256 * GIB, 64),
            (8, 100 * MIB, 1),
        ] {
            assert_eq!(default_shards(Machine { cpus, memory }), shards);
        }
    }

    #[test]
    fn a_first_start_fits_memory_and_disk() {
        assert_eq!(choose(&[], 64 * GIB, 100 * GIB, None).unwrap(), (None, GIB, true));
        assert_eq!(
            choose(&[], 4 * GIB, 100 * GIB, None).unwrap(),
            (Some(GIB), 512 * MIB, true)
        );
        assert_eq!(
            choose(&[], 64 * GIB, 1500 * MIB, None).unwrap(),
            (None, 128 * MIB, true)
        );
    }

    #[test]
    fn an_existing_journal_changes_only_on_request() {
        let existing = Some((2, GIB));
        assert_eq!(
            choose(&[], GIB, 0, existing).unwrap(),
            (Some(256 * MIB), GIB, false)
        );
        assert_eq!(
            choose(&[("log.memory.bytes", GIB)], GIB, 0, existing).unwrap(),
            (Some(GIB), 512 * MIB, true)
        );
        assert_eq!(
            choose(&[("log.journal.bytes", 2 * GIB)], 64 * GIB, 0, existing).unwrap(),
            (None, 2 * GIB, true)
        );
    }

    #[test]
    fn a_journal_follows_a_raised_message_limit_where_it_can() {
        let grown = journal::bytes_for(50 << 20);
        for (limit, memory, free, expected) in [
            (4, 64, 100, (GIB, false)),
            (20, 64, 100, (GIB, true)),
            (50, 64, 100, (grown, true)),
            (50, 4, 100, (GIB, true)),
            (50, 64, 4, (GIB, true)),
        ] {
            let settings = [("message.max.bytes", limit * MIB)];
            let (_, journal, resizes) = choose(&settings, memory * GIB, free * GIB, Some((2, GIB))).unwrap();
            assert_eq!((journal, resizes), expected, "{limit} {memory} {free}");
        }
        for batch in (61..64 << 20).step_by(99_991) {
            assert!(largest_batch(JournalLayout::of(journal::bytes_for(batch), batch).file_bytes) >= batch);
        }
    }

    #[test]
    fn journals_that_do_not_fit_are_refused() {
        for existing in [None, Some((1, 64 * MIB))] {
            let error = choose(&[], 64 * GIB, 111 * MIB, existing).unwrap_err();
            assert!(error.to_string().contains("need 140 MiB"), "{error}");
        }
    }

    #[test]
    fn a_larger_host_gets_the_owners_whose_journals_fit() {
        let (config, machine) = (
            config_with("node.id", "1"),
            Machine {
                cpus: 8,
                memory: 64 * GIB,
            },
        );
        for (drives, existing, free, owners) in [
            (1, Some(1), 100 * GIB, 4),
            (1, Some(1), 5 * GIB, 2),
            (1, Some(1), 0, 1),
            (1, Some(3), GIB, 3),
            (1, Some(4), 0, 4),
            (1, Some(8), 5 * GIB, 4),
            (2, Some(2), 7 * GIB, 2),
            (1, None, GIB, 4),
            (1, None, 200 * MIB, 1),
        ] {
            let disk = JournalDisk {
                path: "data".into(),
                free,
                holds_segments: true,
                existing: existing.map(|count| (count, GIB)),
                file_bytes: None,
            };
            assert_eq!(
                fitting_owners(&config, machine, 4, drives, &disk),
                owners,
                "{disk:?}"
            );
            assert!(Sizes::choose(&config, machine, owners, &disk).is_ok());
        }
    }

    fn config_with(key: &str, value: &str) -> Config {
        let flags = vec![("log.dirs".into(), "data".into()), (key.into(), value.into())];
        Config::from_layers(&[Layer::flags(flags)]).unwrap()
    }

    #[test]
    fn all_defaults_together_fit_the_memory() {
        for (cpus, memory) in [
            (2, 256 * MIB),
            (2, 512 * MIB),
            (8, GIB),
            (64, 4 * GIB),
            (8, 64 * GIB),
        ] {
            let (machine, mut config) = (Machine { cpus, memory }, config_with("node.id", "1"));
            let (shards, buffers) = (default_shards(machine), buffer_budget(machine));
            config.limits = request_limits(&config, machine, shards);
            let limits = state_limits(&config, machine, shards, buffers);
            let kinds = [
                Transactions,
                Groups,
                Producers,
                Aborted,
                FetchSessions,
                Topics,
                Security,
            ];
            let state: usize = kinds.into_iter().map(|kind| limits.of(kind)).sum();
            let requests = config.limits.max_shard_bytes * usize::from(shards);
            let total = BASE_MEMORY + buffers + state as u64 + RESPONSE_OVERHEAD * requests as u64;
            assert!((memory - MIB..=memory).contains(&total), "{total} of {memory}");
        }
    }

    #[test]
    fn explicit_request_memory_wins() {
        let config = config_with("queued.max.request.bytes", "268435456");
        let limits = request_limits(&config, Machine { cpus: 2, memory: GIB }, 2);
        assert_eq!(limits.max_shard_bytes, 256 << 20);
    }
}
