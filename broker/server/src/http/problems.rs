//! Gathers this broker's [list of problems](ringfence_core::host::health) from what it depends on, and exports it as a metric.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use ringfence_core::host::clock::{self, AGREEMENT_MS};
use ringfence_core::host::health::Held;
use ringfence_core::host::space::{DiskSpace, UNREADABLE};
use ringfence_core::mirror::{self, Mark};
use ringfence_core::settings::{Config, durability};
use ringfence_core::stats::{Kind, ShardStats};
use ringfence_engine::io::uring::now;
use ringfence_engine::store::Shortage;
use ringfence_engine::types::ShardId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::health::{Impact, Problem, Subject};

use super::encoding::encode_value;
use super::is_stuck;
use super::metadata::MetadataHealth;
use crate::tls::Gateway;

const DISPUTED_POLICY: &str = "brokers differ in log.cleanup.policy, so some topics neither expire nor are compacted, and disks will fill; choose one with `ringfence config set`";

#[derive(Debug)]
pub(crate) struct Problems {
    stats: Vec<Arc<ShardStats>>,
    space: Arc<DiskSpace>,
    metadata: MetadataHealth,
    gateway: Arc<Gateway>,
    unmet_durability: Mutex<Vec<String>>,
    thin_topics: Mutex<Vec<String>>,
    copies: Mutex<Vec<(String, Mark)>>,
    held_topics: Mutex<Vec<Held>>,
    held_defaults: Mutex<Option<Held>>,
}

impl Problems {
    pub(super) fn new(
        stats: Vec<Arc<ShardStats>>,
        space: Arc<DiskSpace>,
        metadata: MetadataHealth,
        gateway: Arc<Gateway>,
    ) -> Problems {
        Problems {
            stats,
            space,
            metadata,
            gateway,
            unmet_durability: Mutex::default(),
            thin_topics: Mutex::default(),
            copies: Mutex::default(),
            held_topics: Mutex::default(),
            held_defaults: Mutex::default(),
        }
    }

    pub(crate) fn configure(&self, config: &Config) {
        let (unmet, mut known) = (durability::unmet(config), lock(&self.unmet_durability));
        for cause in unmet.iter().filter(|it| !known.contains(it)) {
            tracing::warn!("{cause}");
        }
        *known = unmet;
    }

    pub(crate) fn set_thin_topics(&self, warnings: Vec<String>) {
        *lock(&self.thin_topics) = warnings;
    }

    pub(crate) fn set_copies(&self, copies: Vec<(String, Mark)>) {
        *lock(&self.copies) = copies;
    }

    pub(crate) fn set_held_topics(&self, held: Vec<Held>) {
        Held::problems(&held).iter().for_each(|it| tracing::warn!("{it}"));
        *lock(&self.held_topics) = held;
    }

    pub(crate) fn set_held_defaults(&self, held: Option<Held>) {
        if std::mem::replace(&mut *lock(&self.held_defaults), held.clone()) != held {
            Held::problems(held.as_slice())
                .iter()
                .for_each(|it| tracing::warn!("{it}"));
        }
    }

    pub(super) fn held(&self) -> Vec<Held> {
        let mut all = lock(&self.held_topics).clone();
        all.extend(lock(&self.held_defaults).clone());
        all
    }

    pub(crate) fn list(&self) -> Vec<Problem> {
        Subject::ALL.into_iter().flat_map(|it| self.of(it)).collect()
    }

    /// A line for each problem with one of these impacts. Probes need no login, so most causes are withheld.
    pub(super) fn for_probe(&self, impacts: &[Impact]) -> String {
        let line = |problem: &Problem| match problem.subject {
            Subject::Etcd | Subject::Drive => format!("{problem}\n"),
            other => format!(
                "this broker {}; `ringfence cluster` and its log have the cause\n",
                other.summary()
            ),
        };
        let mut lines: Vec<_> = self
            .list()
            .iter()
            .filter(|it| impacts.contains(&it.impact))
            .map(line)
            .collect();
        lines.dedup();
        lines.concat()
    }

    fn of(&self, subject: Subject) -> Vec<Problem> {
        let each = |impact, causes: &[String]| {
            causes
                .iter()
                .map(|it| Problem::new(subject, impact, it))
                .collect::<Vec<_>>()
        };
        match subject {
            Subject::Etcd => each(Impact::StopsRollout, &self.metadata.blockers()),
            Subject::Drive => [
                each(Impact::Unready, &self.by_shard(Problems::failure)),
                each(Impact::Unready, self.metadata.local_failure().as_slice()),
                // The broker still serves reads, and deletions that free space.
                each(Impact::Critical, &self.by_shard(Problems::shortage)),
                each(
                    Impact::Warning,
                    &self.by_shard(|_, _, it| {
                        it.has_disputed_policy
                            .load(Relaxed)
                            .then(|| DISPUTED_POLICY.to_owned())
                    }),
                ),
            ]
            .concat(),
            Subject::Bucket => {
                // The shards share the bucket, so one speaks for all.
                let worst = self
                    .stats
                    .iter()
                    .filter_map(|it| it.bucket.problem(now().instant()))
                    .max();
                Vec::from_iter(worst.map(|(impact, cause)| Problem::new(subject, impact, &cause)))
            }
            Subject::TokenKeys => self.gateway.token_problems(),
            Subject::Certificate => self.gateway.certificates.problems(),
            Subject::Durability => [&self.unmet_durability, &self.thin_topics]
                .into_iter()
                .flat_map(|it| each(Impact::Warning, &lock(it)))
                .collect(),
            Subject::Recovery => Held::problems(&self.held()),
            Subject::Clock => each(Impact::Warning, self.clock_step().as_slice()),
            Subject::Shard => each(Impact::Unready, &self.without_progress()),
            Subject::Mirror => mirror::problems(&lock(&self.copies), now().wall_ms),
        }
    }

    fn without_progress(&self) -> Vec<String> {
        let cause = |(shard, stats): (u16, &Arc<ShardStats>)| {
            let what = match stats.shard_locked.get() {
                1.. => "reads no requests although it has room",
                // One that its drive blocks is listed there.
                _ if is_stuck(stats) && stats.shard_blocked.get() == 0 => "is unresponsive",
                _ => return None,
            };
            Some(format!(
                "shard {shard} {what}; restart the broker, and report this as a bug"
            ))
        };
        (0..).zip(&self.stats).filter_map(cause).collect()
    }

    fn clock_step(&self) -> Option<String> {
        let seconds = self.stats.iter().map(|it| it.clock_step_seconds.get()).max()?;
        (seconds > AGREEMENT_MS.unsigned_abs() / 1000).then(|| clock::describe_step(seconds))
    }

    fn by_shard(&self, cause: fn(&Problems, ShardId, &ShardStats) -> Option<String>) -> Vec<String> {
        let owners = (0..)
            .zip(&self.stats)
            .filter(|(_, it)| it.connection_shards.get() == 0);
        owners
            .filter_map(|(shard, stats)| cause(self, ShardId(shard), stats))
            .collect()
    }

    fn failure(&self, shard: ShardId, stats: &ShardStats) -> Option<String> {
        let on_drive = |problem: &str| self.space.on_drive(shard, problem.to_owned());
        if stats.shard_fenced.get() > 0 {
            let cause = on_drive("it refuses writes until the process restarts");
            return Some(format!("shard {shard} is fenced: {cause}"));
        }
        if let since @ 1.. = stats.stalled_since.get() {
            let seconds = now().mono.saturating_sub(since) as f64 / 1e9;
            let error = WireError::DiskStalled.name();
            return Some(format!(
                "shard {shard} refuses new records ({error}): its disk has been stalled for {seconds:.1} s"
            ));
        }
        if stats.shard_blocked.get() > 0 {
            let cause = on_drive("its disk does not respond; check the device");
            return Some(format!("shard {shard} is blocked in the kernel: {cause}"));
        }
        let is_first_of_drive = shard.0 < self.space.drive_count();
        (is_first_of_drive && self.space.is_unreadable(shard)).then(|| on_drive(UNREADABLE))
    }

    fn shortage(&self, shard: ShardId, stats: &ShardStats) -> Option<String> {
        let shortage = stats.shortage()?;
        let error = match shortage {
            Shortage::Space | Shortage::JournalSpace => WireError::DiskFull,
            Shortage::Descriptors => WireError::Overloaded,
            _ => WireError::StorageError,
        };
        let cause = self.space.on_drive(shard, self.space.explain(shard, shortage));
        Some(format!(
            "shard {shard} refuses new records ({}): {cause}",
            error.name()
        ))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Collector for Problems {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Entries in this broker's list of problems";
        let mut family = encoder.encode_descriptor("problems", help, None, MetricType::Gauge)?;
        for subject in Subject::ALL {
            let problems = self.of(subject);
            for severity in [Impact::Warning, Impact::Critical].map(Impact::severity) {
                let count = problems
                    .iter()
                    .filter(|it| it.impact.severity() == severity)
                    .count();
                let labels = [("subject", subject.label()), ("severity", severity)];
                encode_value(Kind::Gauge, count as u64, family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
