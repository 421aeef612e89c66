//! Chooses the number of shards, how many of them own partitions, and their cores.

use ringfence_core::settings::{Config, Cores};

use super::ServeError;
use crate::sizing::{JournalDisk, Machine, default_shards, fitting_owners};

/// A request with keys costs a journal write and two wake-ups per owner, and this many outrun a drive.
const OWNERS_PER_DRIVE: u64 = 4;

/// A CPU that the process may use.
#[derive(Debug, Clone, Copy)]
struct Cpu {
    id: usize,
    /// A second hardware thread of a physical core.
    is_sibling: bool,
}

impl Cpu {
    fn detect(id: usize) -> Cpu {
        let threads = std::fs::read_to_string(format!(
            "/sys/devices/system/cpu/cpu{id}/topology/thread_siblings_list"
        ))
        .unwrap_or_default();
        let first = threads
            .trim()
            .split([',', '-'])
            .next()
            .and_then(|it| it.parse::<usize>().ok());
        Cpu {
            id,
            is_sibling: first.is_some_and(|first| first != id),
        }
    }
}

#[derive(Debug)]
pub(super) struct CorePlan {
    shards: u16,
    drives: u16,
    /// Those that the shards may run on.
    cpus: Vec<Cpu>,
    is_pinned: bool,
    /// The broker's place among those that may share its host.
    place: usize,
}

impl CorePlan {
    pub(super) fn of(config: &Config, machine: Machine, drives: u16) -> Result<CorePlan, ServeError> {
        let allowed =
            affinity::get_thread_affinity().map_err(|error| ServeError::Cores(error.to_string()))?;
        CorePlan::among(
            allowed.into_iter().map(Cpu::detect).collect(),
            config,
            machine,
            drives,
        )
        .map_err(ServeError::Cores)
    }

    fn among(mut cpus: Vec<Cpu>, config: &Config, machine: Machine, drives: u16) -> Result<CorePlan, String> {
        let pretended = config.pretended_cores;
        let usable = pretended.unwrap_or(cpus.len() as u16);
        // Under a CPU quota, all containers of a host would pin their shards to the same cores.
        let may_pin = pretended.is_none() && machine.cpus >= cpus.len();
        let (shards, is_pinned) = match &config.cores {
            Cores::All if drives > usable => {
                return Err(format!(
                    "{drives} drives need a core each, and {usable} are usable; stripe the drives with RAID 0"
                ));
            }
            Cores::All => {
                let shards = default_shards(Machine {
                    cpus: pretended.map_or(machine.cpus, usize::from),
                    ..machine
                })
                .clamp(drives, usable);
                (shards, may_pin && shards == usable)
            }
            Cores::Count(count) if *count > usable => {
                return Err(format!(
                    "{count} asked for, {usable} usable by this process; for a test, add --pretend-cores {count}"
                ));
            }
            // A count does not say which CPUs are this broker's, unless it covers them all.
            Cores::Count(count) => (*count, may_pin && *count == usable),
            Cores::List(list) => {
                cpus = listed(&cpus, list)?;
                (cpus.len() as u16, pretended.is_none())
            }
        };
        if config.cores != Cores::All && !shards.is_multiple_of(drives) {
            return Err(format!(
                "{shards} shard(s) cannot be divided among {drives} drives; set --cores to a multiple of {drives}"
            ));
        }
        Ok(CorePlan {
            shards,
            drives,
            cpus,
            is_pinned,
            place: match config.cores {
                Cores::All => config.node_id.0.wrapping_sub(1) as usize,
                _ => 0,
            },
        })
    }

    pub(super) fn shards(&self) -> u16 {
        self.shards
    }

    /// How many of the shards own partitions. Only a number that was configured can exceed what `disk` has space for.
    pub(super) fn owners_on(&self, config: &Config, machine: Machine, disk: &JournalDisk) -> u16 {
        let wanted = self.owners(config, disk.stripe_width(), disk.existing_owners());
        if config.cores != Cores::All || config.owners_per_drive.is_some() {
            return wanted;
        }
        let owners = fitting_owners(config, machine, wanted, self.drives, disk);
        if owners < wanted {
            tracing::warn!(
                "only {owners} of {wanted} shards own partitions, because the disk lacks space for more journals; to use all, free space or lower --journal-bytes, and restart"
            );
        }
        owners
    }

    /// The owners if space is ample. A data directory keeps its `existing` ones while the host has the cores.
    fn owners(&self, config: &Config, stripe_width: u64, existing: Option<u16>) -> u16 {
        let per_drive = match (&config.cores, config.owners_per_drive) {
            (Cores::All, Some(count)) => count,
            (Cores::All, None) => u16::try_from(OWNERS_PER_DRIVE * stripe_width)
                .unwrap_or(u16::MAX)
                .max(existing.unwrap_or(0) / self.drives),
            _ => u16::MAX,
        };
        per_drive.min(self.shards / self.drives) * self.drives
    }

    /// For each shard, the CPUs that it may run on. The owners choose first: a physical core, if possible one that `is_near(shard, cpu)`.
    pub(super) fn assign(mut self, owners: u16, is_near: impl Fn(usize, usize) -> bool) -> Vec<Vec<usize>> {
        // Otherwise the owners of all brokers on a host would share its first cores.
        let cores = self.cpus.iter().filter(|it| !it.is_sibling).count();
        if self.is_pinned && cores > owners.into() {
            self.cpus.sort_by_key(|it| it.is_sibling);
            self.cpus[..cores].rotate_left(self.place % cores * usize::from(owners) % cores);
        }
        let choose = |shard| {
            let rank = |at: &usize| (self.cpus[*at].is_sibling, !is_near(shard, self.cpus[*at].id));
            match (0..self.cpus.len()).filter(|_| self.is_pinned).min_by_key(rank) {
                Some(best) => vec![self.cpus.remove(best).id],
                None => self.cpus.iter().map(|it| it.id).collect(),
            }
        };
        (0..self.shards.into()).map(choose).collect()
    }
}

fn listed(allowed: &[Cpu], list: &[u16]) -> Result<Vec<Cpu>, String> {
    let ids: Vec<_> = allowed.iter().map(|it| it.id).collect();
    let find = |core: &u16| {
        let found = allowed.iter().find(|it| it.id == usize::from(*core));
        found
            .copied()
            .ok_or_else(|| format!("core {core} is not usable by this process, which may use {ids:?}"))
    };
    list.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use ringfence_core::settings::Layer;

    use super::*;

    /// On 16 CPUs, of which the odd ones are siblings.
    fn plan(setting: (&str, &str), quota: usize, drives: u16) -> (CorePlan, Config) {
        let flags = [("log.dirs", "data"), setting].map(|(key, value)| (key.into(), value.into()));
        let config = Config::from_layers(&[Layer::flags(flags.into())]).unwrap();
        let cpus = (0..16)
            .map(|id| Cpu {
                id,
                is_sibling: id % 2 == 1,
            })
            .collect();
        (
            CorePlan::among(
                cpus,
                &config,
                Machine {
                    cpus: quota,
                    memory: 1 << 40,
                },
                drives,
            )
            .unwrap(),
            config,
        )
    }

    #[test]
    fn owners_follow_the_drives_and_the_existing_journals() {
        const DEFAULTS: (&str, &str) = ("node.id", "1");
        for (setting, drives, width, existing, expected) in [
            (DEFAULTS, 1, 1, None, (16, 4)),
            (DEFAULTS, 3, 1, None, (16, 12)),
            (DEFAULTS, 5, 1, None, (16, 15)),
            (DEFAULTS, 1, 2, None, (16, 8)),
            (DEFAULTS, 1, 1, Some(1), (16, 4)),
            (DEFAULTS, 2, 1, Some(12), (16, 12)),
            (DEFAULTS, 1, 1, Some(64), (16, 16)),
            (("shard.owners.per.drive", "2"), 1, 1, Some(16), (16, 2)),
            (("shard.cores", "12"), 1, 1, None, (12, 12)),
            (("shard.pretend.cores", "64"), 1, 1, None, (64, 4)),
        ] {
            let (plan, config) = plan(setting, 16, drives);
            assert_eq!((plan.shards(), plan.owners(&config, width, existing)), expected);
        }
    }

    #[test]
    fn owners_get_physical_cores_of_their_drives_numa_node() {
        let all = || plan(("node.id", "1"), 16, 2).0;
        let on_two_nodes = all().assign(4, |shard, cpu| shard % 2 == cpu / 8);
        assert_eq!(on_two_nodes[..4].concat(), [0, 8, 2, 10]);
        assert_eq!(all().assign(4, |_, _| false)[..4].concat(), [0, 2, 4, 6]);
    }

    #[test]
    fn only_a_list_or_a_shard_for_every_cpu_claims_cpus() {
        let cpus = |cores, quota| plan(("shard.cores", cores), quota, 1).0.assign(16, |_, _| false);
        assert_eq!(cpus("4", 16), vec![Vec::from_iter(0..16); 4]);
        assert_eq!(cpus("16", 4), vec![Vec::from_iter(0..16); 16]);
        assert!(cpus("16", 16).iter().all(|shard| shard.len() == 1));
        assert_eq!(cpus("6,2", 16), [[6], [2]]);
    }

    #[test]
    fn the_owners_of_brokers_that_share_a_host_take_other_cores() {
        let owners = |id| plan(("node.id", id), 16, 1).0.assign(4, |_, _| false)[..4].concat();
        assert_eq!(
            ["0", "1", "2"].map(owners),
            [[8, 10, 12, 14], [0, 2, 4, 6], [8, 10, 12, 14]]
        );
    }
}
