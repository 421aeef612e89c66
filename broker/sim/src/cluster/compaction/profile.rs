//! The settings and the workload of one run, drawn from its seed.

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::{CreateTopic, Setting};

use super::Compaction;
use crate::cluster::Plan;

/// Longer than any replica is offline.
const LONG_MS: u64 = 600_000;
/// Bytes of one slot of the cleaner's key map.
const SLOT_BYTES: usize = 17;

#[derive(Debug, Clone, Copy)]
pub(in crate::cluster) struct Profile {
    /// `compact,delete`, with an administrator who deletes records or with retention by size.
    pub(in crate::cluster) deletes: bool,
    /// Unless 0, the policy is set late, and records below this offset may lack a key.
    pub(in crate::cluster) keyless: u64,
    /// How many records in 8 have a key that is written only for a short time.
    pub(in crate::cluster) short_lived: u64,
    pub(in crate::cluster) max_value_bytes: u64,
    /// The size of each shard's key map.
    pub(in crate::cluster) map_bytes: usize,
    pub(super) retention_ms: u64,
    segment_bytes: u64,
    dirty_ratio: &'static str,
    min_lag_ms: u64,
    max_lag_ms: u64,
}

impl Profile {
    pub(in crate::cluster) fn of(plan: Plan) -> Option<Profile> {
        let mut rng = Rng::new(plan.seed.rotate_left(17) ^ 0xc0ac);
        let random = Profile {
            deletes: plan.retains() || rng.odds(1, 5),
            keyless: *rng.pick(&[0, 0, 0, 150]),
            short_lived: *rng.pick(&[0, 1, 3, 6]),
            max_value_bytes: *rng.pick(&[100, 400, 1_500]),
            map_bytes: SLOT_BYTES * *rng.pick(&[64, 4_096, 4_096]),
            retention_ms: *rng.pick(&[0, 200, 200, 1_000, 3_000]),
            segment_bytes: *rng.pick(&[8_000, 20_000, 100_000]),
            dirty_ratio: ["0.01", "0.1", "0.5"][rng.index(3)],
            min_lag_ms: *rng.pick(&[0, 0, 0, 300]),
            max_lag_ms: *rng.pick(&[500, 2_000, LONG_MS]),
        };
        let scripted = Profile {
            deletes: false,
            keyless: 0,
            short_lived: 3,
            max_value_bytes: 400,
            retention_ms: 200,
            segment_bytes: 8_000,
            ..random.eager()
        };
        Some(match plan.compaction? {
            Compaction::Random => random,
            Compaction::InsideFiller | Compaction::CompactedFork => Profile {
                short_lived: 0,
                retention_ms: LONG_MS,
                ..scripted
            },
            Compaction::Damage => Profile {
                retention_ms: LONG_MS,
                ..scripted
            },
            // One segment and one pass, so that every replica purges up to the same offset.
            Compaction::UncleanCopy => Profile {
                max_value_bytes: 1_500,
                map_bytes: SLOT_BYTES * 4_096,
                segment_bytes: 4 << 20,
                max_lag_ms: LONG_MS,
                ..scripted
            },
            _ => scripted,
        })
    }

    /// Returns the profile with settings under which an idle log is cleaned to its end.
    pub(super) fn eager(self) -> Profile {
        Profile {
            retention_ms: self.retention_ms.min(1_000),
            dirty_ratio: "0.01",
            min_lag_ms: 0,
            max_lag_ms: 500,
            ..self
        }
    }

    pub(super) fn policy(&self) -> Vec<(&'static str, String)> {
        let policy = if self.deletes { "compact,delete" } else { "compact" };
        vec![
            ("cleanup.policy", policy.to_owned()),
            ("delete.retention.ms", self.retention_ms.to_string()),
            ("min.cleanable.dirty.ratio", self.dirty_ratio.to_owned()),
            ("min.compaction.lag.ms", self.min_lag_ms.to_string()),
            ("max.compaction.lag.ms", self.max_lag_ms.to_string()),
        ]
    }

    pub(in crate::cluster) fn apply(&self, plan: Plan, topic: &mut CreateTopic) {
        let mut own = vec![("segment.bytes", self.segment_bytes.to_string())];
        if self.keyless == 0 {
            own.extend(self.policy());
        }
        if plan.is_scripted() {
            let minimum = 1 + u8::from(plan.compaction == Some(Compaction::Uncommitted));
            own.push(("min.insync.replicas", minimum.to_string()));
        }
        let is_replaced = |setting: &Setting| own.iter().any(|(key, _)| *key == setting.key);
        topic.settings.retain(|setting| !is_replaced(setting));
        topic.settings.extend(settings(&own));
    }
}

pub(super) fn settings(pairs: &[(&str, String)]) -> Vec<Setting> {
    let setting = |(key, value): &(&str, String)| Setting {
        key: (*key).to_owned(),
        value: value.clone(),
    };
    pairs.iter().map(setting).collect()
}
