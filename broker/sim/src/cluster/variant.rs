//! The variants of the scenarios. A test names those that it needs, and the seed chooses the others.
//!
//! A script asks [`Plan::has`] and never looks at the seed, so no test depends on what the digits of a seed mean.

use super::conditions::Condition;
use super::operations::{self, Operation};
use super::round_trips::Case;
use super::silent_host::{self, Incident};
use super::{Plan, Scenario, crowd};

/// What a plan of any kind can insist on. Otherwise these are drawn where they take effect.
const FEATURES: [&str; 9] = [
    "scarce space",
    "extents",
    "quorum commit",
    "full disks",
    "lowered limits",
    "deleted records",
    "last upload",
    "store restores",
    "changing settings",
];

/// Variants of which a run takes one. The seeds take them in turn, and move on after `stride` seeds.
struct Choice {
    stride: u64,
    variants: &'static [&'static str],
}

const fn choice(stride: u64, variants: &'static [&'static str]) -> Choice {
    Choice { stride, variants }
}

const RESUMED_SNAPSHOT: &[Choice] = &[
    choice(1, &["leader stays", "leader is deposed"]),
    choice(2, &["leader runs on", "leader crashes"]),
    choice(4, &["controller stays", "controller is lost"]),
    choice(
        8,
        &[
            "reads work",
            "short read outage",
            "reads work",
            "long read outage",
        ],
    ),
    choice(3, &["short fork", "short fork", "long fork"]),
    // The other choices need quorum commit.
    choice(5, &["intact follower is early", "intact follower is late"]),
    choice(64, &["skipped follower stays", "skipped follower leaves"]),
    choice(
        32,
        &[
            "all return",
            "all return",
            "all return",
            "all return",
            "both sides commit",
            "others go on idle",
            "two voters are left",
        ],
    ),
];
/// The strides reach each operation with each number of owners in 34 seeds, and every combination but the link in 272.
const OPERATIONS: &[Choice] = &[
    choice(1, &Operation::NAMES),
    choice(1, &operations::OWNERS),
    choice(2, &operations::RULES),
    choice(4, &operations::CONTROLLERS),
    choice(136, &operations::LINKS),
];
/// The strides reach every combination in 28 seeds.
const CROWD: &[Choice] = &[
    choice(1, &crowd::BUDGET_NAMES),
    choice(1, &crowd::OWNERS),
    choice(2, &crowd::RULES),
];
/// The strides reach every combination in 56 seeds.
const SILENT_HOST: &[Choice] = &[
    choice(1, &Incident::NAMES),
    choice(1, &operations::OWNERS),
    choice(2, &operations::RULES),
    choice(4, &silent_host::DISTANCES),
];
const RESUMED_ALONE: &[Choice] = &[
    choice(1, &["controller stays", "controller is lost"]),
    choice(2, &["leader is idle", "leader forks"]),
];
const DAMAGED_WINNER: &[Choice] = &[choice(1, &["restored follower", "lost file", "bad sector"])];
const UNREADABLE_WINNER: &[Choice] = &[choice(
    1,
    &["intact follower is early", "intact follower is late"],
)];
const PARTIAL_COPY: &[Choice] = &[
    choice(1, &["lost file", "bad sector"]),
    choice(
        1,
        &[
            "commits need three",
            "commits need two",
            "commits need two",
            "commits need two",
        ],
    ),
];
const SHARED_DAMAGE: &[Choice] = &[choice(
    1,
    &["outage of all followers", "random faults", "random faults"],
)];
const UNREADABLE_TAIL: &[Choice] = &[choice(
    1,
    &[
        "on the leader",
        "on a follower",
        "on an eligible follower",
        "uncommitted",
    ],
)];
const TWO_RESTORED: &[Choice] = &[choice(1, &["read outage", "reads work"])];
const UNDETECTED_RESTORE: &[Choice] = &[choice(1, &["followers stop", "followers crash"])];
const CACHED_SOURCE: &[Choice] = &[choice(1, &["crash during the check", "crash after the deletion"])];
const SLOW_BROKER: &[Choice] = &[
    choice(1, &["slow disk", "slow link"]),
    choice(2, &["slow leader", "slow follower"]),
    choice(4, &["steady recovery", "hiccup"]),
];
const ISOLATED_LEADER: &[Choice] = &[choice(1, &["healthy followers", "slow follower"])];
const QUORUM_FAILOVER: &[Choice] = &[choice(
    1,
    &[
        "unnoticed end",
        "unannounced commit",
        "two crashes",
        "outage and end",
        "one crash",
    ],
)];
const DRIVES: &[Choice] = &[
    choice(
        1,
        &[
            "failed drive",
            "hung drive",
            "slow drive",
            "full drive",
            "replaced drive",
            "replaced drive",
            "rolled-back drive",
            "stale drive",
        ],
    ),
    choice(1, &["three drives", "two drives", "two drives"]),
    choice(
        1,
        &[
            "balancer",
            "balancer",
            "no balancer",
            "no balancer",
            "no balancer",
        ],
    ),
];
const LATE_SETTINGS: &[Choice] = &[
    choice(1, &["default is late", "topic is late"]),
    choice(2, &["restored store", "lost store"]),
];
const STALE_BUCKET: &[Choice] = &[choice(1, &["without manifests", "with manifests"])];
const FULL_BUCKET: &[Choice] = &[choice(1, &["leader crashes", "leader runs on"])];
const RESTORED_BESIDE_BUCKET: &[Choice] = &[choice(
    1,
    &["file copies and a failover", "file copies", "volume snapshots"],
)];
const BACKUP: Choice = choice(1, &["volume snapshots", "file copies"]);
const COPIED_CLUSTER: &[Choice] = &[
    BACKUP,
    choice(1, &["original goes on", "original is idle", "original is idle"]),
];
const CLONED: &[Choice] = &[
    choice(
        1,
        &[
            "beside its original",
            "beside the others",
            "alone",
            "in place of its original",
        ],
    ),
    choice(4, &["shorter retention", "deleted topic"]),
];

const UNCHOSEN: &[Choice] = &[choice(
    1,
    &[
        "one clock",
        "clock of a new disk",
        "all clocks",
        "no recorded time",
        "absent setting",
        "backfill",
        "short lifetime",
    ],
)];

const SHARE_GROUP: &[Choice] = &[choice(
    1,
    &[
        "offset resets",
        "offset resets",
        "steady group",
        "growing topic",
        "growing topic",
    ],
)];

fn choices(plan: &Plan) -> &'static [Choice] {
    let Some(scenario) = plan.scenario else {
        return if plan.has_share_group { SHARE_GROUP } else { &[] };
    };
    match scenario {
        Scenario::ResumedSnapshot => RESUMED_SNAPSHOT,
        Scenario::ResumedAlone => RESUMED_ALONE,
        Scenario::DamagedWinner => DAMAGED_WINNER,
        Scenario::UnreadableWinner => UNREADABLE_WINNER,
        Scenario::PartialCopy => PARTIAL_COPY,
        Scenario::SharedDamage => SHARED_DAMAGE,
        Scenario::UnreadableTail => UNREADABLE_TAIL,
        Scenario::Unchosen => UNCHOSEN,
        Scenario::TwoRestored => TWO_RESTORED,
        Scenario::UndetectedRestore => UNDETECTED_RESTORE,
        Scenario::CachedSource => CACHED_SOURCE,
        Scenario::SlowBroker => SLOW_BROKER,
        Scenario::IsolatedLeader => ISOLATED_LEADER,
        Scenario::QuorumFailover => QUORUM_FAILOVER,
        Scenario::Drives => DRIVES,
        Scenario::LateSettings => LATE_SETTINGS,
        Scenario::StaleBucket => STALE_BUCKET,
        Scenario::FullBucket => FULL_BUCKET,
        Scenario::RestoredBesideBucket => RESTORED_BESIDE_BUCKET,
        Scenario::CopiedCluster => COPIED_CLUSTER,
        Scenario::OutdatedRetention => &[BACKUP],
        Scenario::MissedTrim => {
            const {
                &[choice(
                    1,
                    &["returning follower", "restored replica", "stopping leader"],
                )]
            }
        }
        Scenario::Cloned => CLONED,
        Scenario::OrdinaryDay => const { &[choice(1, &Condition::ORDINARY_NAMES)] },
        Scenario::SickInZones => const { &[choice(1, &Condition::SICK_NAMES)] },
        Scenario::RoundTrips => const { &[choice(1, &Case::NAMES)] },
        Scenario::Operations => OPERATIONS,
        Scenario::Crowd => CROWD,
        Scenario::SilentHost => SILENT_HOST,
        _ => &[],
    }
}

/// The names in a table whose rows are variants.
macro_rules! names {
    ($table:expr) => {{
        let mut names = [""; $table.len()];
        let mut at = 0;
        while at < names.len() {
            names[at] = $table[at].name;
            at += 1;
        }
        names
    }};
}
pub(super) use names;

impl Choice {
    fn taken_by(&self, plan: &Plan) -> &'static str {
        let named = plan.variants.iter().find(|it| self.variants.contains(it));
        named.unwrap_or(&self.variants[(plan.seed / self.stride) as usize % self.variants.len()])
    }
}

impl Plan {
    /// Whether the run takes this variant of its scenario.
    pub(super) fn has(&self, variant: &str) -> bool {
        let choice = choices(self).iter().find(|it| it.variants.contains(&variant));
        choice.expect("a script asks for its own variants").taken_by(self) == variant
    }

    /// The value that belongs to the variant which the run takes.
    pub(super) fn choose<T>(&self, values: impl IntoIterator<Item = (&'static str, T)>) -> T {
        let chosen = values.into_iter().find(|(variant, _)| self.has(variant));
        chosen.expect("each variant of the choice has a value").1
    }

    pub(super) fn insists_on(&self, feature: &str) -> bool {
        assert!(FEATURES.contains(&feature), "'{feature}' is no feature");
        self.variants.contains(&feature)
    }

    /// Fails for a name that would have no effect.
    #[doc(hidden)]
    pub fn check_variants(&self) -> Result<(), String> {
        let choices = choices(self);
        let takes_effect =
            |name: &str| FEATURES.contains(&name) || choices.iter().any(|it| it.taken_by(self) == name);
        let Some(name) = self.variants.iter().find(|it| !takes_effect(it)) else {
            return Ok(());
        };
        let lists: Vec<_> = choices.iter().map(|it| it.variants).collect();
        Err(format!(
            "'{name}' is unknown or contradicts another variant; name any of {FEATURES:?}, and at most one from each list in {lists:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::ValueEnum;

    use super::*;

    fn plan(seed: u64) -> Plan {
        Plan::new(seed, 0).with_scenario(Some(Scenario::ResumedSnapshot))
    }

    #[test]
    fn a_campaign_takes_every_variant() {
        let scripted = Scenario::value_variants()
            .iter()
            .map(|it| plan(0).with_scenario(Some(*it)));
        for mode in scripted.chain([Plan::new(0, 0).with_share_group(true)]) {
            for variant in choices(&mode).iter().flat_map(|it| it.variants) {
                let takes = |seed| mode.with_seed(seed).has(variant);
                assert!((1..=250).any(takes), "{:?}: {variant}", mode.scenario);
            }
        }
    }

    #[test]
    fn a_named_variant_holds_for_every_seed_and_leaves_the_other_choices_to_it() {
        let taken = (1..=8).map(|seed| {
            let plan = plan(seed).with_variants(&["leader is deposed"]);
            ["leader stays", "leader is deposed", "leader crashes"].map(|it| plan.has(it))
        });
        let expected = [[false, true, false], [false, true, true]];
        assert_eq!(BTreeSet::from_iter(taken), BTreeSet::from(expected));
    }

    #[test]
    fn unknown_and_contradictory_names_are_refused() {
        let is_valid = |names| plan(1).with_variants(names).check_variants().is_ok();
        assert!(is_valid(&["quorum commit", "leader stays", "leader crashes"]));
        assert!(!is_valid(&["bad sector"]));
        assert!(!is_valid(&["leader stays", "leader is deposed"]));
    }
}
