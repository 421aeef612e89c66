//! One set of topic settings for all replicas, whatever each broker is configured with.
//!
//! Every broker reports its topic defaults and the largest batch that its journal takes: its profile. Where defaults differ, the value
//! that keeps or accepts more data wins. So a longer retention applies as soon as one broker has it, and a shorter one when all have. A broker
//! whose own default lost is sent the winner with each topic, as an inherited value. Profiles are stored, so a broker counts while it is down. When it
//! leaves, its retention and durability are [kept](super::kept_defaults).
//!
//! Cleanup policies have no such order, so only what all of them have in common applies.
//!
//! Brokers of an early release report no profile, and keep their own defaults.

use std::collections::BTreeMap;

use ringfence_engine::formats::batch::TimestampType;
use serde::Serialize;

use super::kept_defaults::{KEPT_DEFAULTS, Kept, KeptDefaults, kept_keys};
use crate::metadata::Transaction;
use crate::metadata::copy::MetadataCopy;
use crate::metadata::page::TopicUpdate;
use crate::metadata::prevailing::PrevailingDefaults;
use crate::metadata::records::encode;
use crate::metadata::topic::Topic;
use crate::settings::agreement::{self, EXTRAS, Extra, RULES, Rule, combine};
use crate::settings::compaction::POLICY;
use crate::settings::deletion::{TOPIC_DELETION, limit_keys};
use crate::settings::goal::{DEFAULT_FACTOR, DEFAULT_REPLICAS, Factors, MIN_ISR, OFFSETS_FACTOR};
use crate::settings::lifetimes::Lifetimes;
use crate::settings::live::{LiveSettings, Scope};
use crate::settings::min_isr::MinIsrDefault;
use crate::settings::{
    CHOSEN_RETENTION, Holder, Inherited, MAX_MESSAGE_BYTES, TopicConfig, TopicSettings, ValueSource,
};
use crate::wire::Profile;
use crate::{Canary, NodeId};

const DIFFERENT: &str = "brokers differ in a default, and all use this value; configure them alike";
const PARTITIONS: &str = "num.partitions";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";

fn policy_rank(policy: &str) -> Option<u64> {
    agreement::rule(POLICY)?.rank_of(policy)
}

impl Profile {
    /// A profile that was stored before 0.4.0 has no cleanup policy, which means `delete`.
    fn rank(&self, key: &str) -> Option<u64> {
        match self.get(key) {
            None if key == POLICY && self.get("delete.retention.ms").is_some() => policy_rank("delete"),
            rank => rank,
        }
    }

    fn is_overruled(&self, rule: &Rule, agreed: &TopicSettings) -> bool {
        self.get(rule.key).is_some_and(|own| own != rule.get(agreed))
    }
}

#[derive(Serialize)]
struct WithProfile<T> {
    #[serde(flatten)]
    record: T,
    #[serde(flatten)]
    profile: Profile,
}

/// The profiles of all brokers, and the defaults that follow from them.
#[derive(Debug)]
pub(super) struct ClusterDefaults {
    /// The defaults of the controller's own broker.
    own: TopicSettings,
    agreed: TopicSettings,
    profiles: BTreeMap<NodeId, Profile>,
    /// Defaults that were set at run time. They replace what a broker reported, which is outdated while it is down.
    stored: BTreeMap<(Scope, &'static str), u64>,
    kept: KeptDefaults,
    /// `kept` as the store has it.
    written: KeptDefaults,
    /// The same for the write in flight.
    writing: Option<KeptDefaults>,
    /// Nothing has changed since [`ClusterDefaults::settle`].
    is_settled: bool,
}

impl ClusterDefaults {
    pub(super) fn new(own: TopicSettings) -> ClusterDefaults {
        ClusterDefaults {
            agreed: own.clone(),
            own,
            profiles: BTreeMap::new(),
            stored: BTreeMap::new(),
            kept: KeptDefaults::default(),
            written: KeptDefaults::default(),
            writing: None,
            is_settled: true,
        }
    }

    pub(super) fn agreed(&self) -> &TopicSettings {
        &self.agreed
    }

    /// [`Self::agreed`] with those that only the brokers' profiles tell.
    pub(super) fn all_agreed(&self) -> TopicSettings {
        let mut all = self.agreed.clone();
        for rule in EXTRAS.iter().filter_map(|extra| agreement::rule(extra.key)) {
            if let Some(rank) = self.prevailing(rule.key) {
                rule.set(&mut all, rank);
            }
        }
        all
    }

    /// Returns whether the settings of topics may have changed.
    pub(super) fn configure(&mut self, live: &LiveSettings) -> bool {
        let (own, stored) = (live.config().topic_defaults.clone(), live.stored().ranks());
        let has_changed = (&own, &stored) != (&self.own, &self.stored);
        (self.own, self.stored) = (own, stored);
        self.agree();
        has_changed
    }

    /// Sets the profile of a broker with this data directory. Returns whether the settings of topics may have changed.
    pub(super) fn set(&mut self, node: NodeId, disk: &str, profile: Profile) -> bool {
        if Canary::BrokersKeepOwnDefaults.is_on() {
            return false;
        }
        let is_rebuilt = self.kept.is_rebuilt(node, disk) && self.remove(node);
        let has_new_ranks = self.kept.set_member(node, disk, |key| profile.get(key));
        let known = self.profiles.get(&node);
        if !is_rebuilt && !has_new_ranks && known.unwrap_or(&Profile::default()) == &profile {
            return false;
        }
        let differs = known.is_some() || self.profiles.values().any(|other| *other != profile);
        if profile.is_empty() {
            self.profiles.remove(&node)
        } else {
            self.profiles.insert(node, profile)
        };
        self.agree() || differs || is_rebuilt
    }

    /// Removes a broker, and keeps its retention and durability. Returns whether the settings of topics may have changed.
    pub(super) fn remove(&mut self, node: NodeId) -> bool {
        for key in kept_keys() {
            let own = self.ranks(key).filter(|(other, _)| *other == node);
            if let Some(rank) = combine(key, own.map(|(_, rank)| rank)) {
                let holder = Holder {
                    node,
                    over: self.of_cluster(key),
                };
                self.kept.keep(
                    key,
                    Kept {
                        rank,
                        holder,
                        is_recovered: false,
                    },
                );
            }
        }
        let was_known =
            self.profiles.remove(&node).is_some() || self.kept.members().any(|other| other == node);
        self.kept.remove_member(node);
        self.agree() || was_known
    }

    /// Adds the stored record. The brokers' records must have been loaded.
    pub(super) fn load(&mut self, stored: KeptDefaults) {
        self.written = stored.clone();
        self.kept.load(stored);
        self.agree();
    }

    /// Keeps the defaults that applied according to a broker's copy, because their brokers may never return.
    pub(super) fn recover(&mut self, copy: &MetadataCopy, transaction: &mut Transaction) {
        let is_usable = !copy.head.is_partial && !Canary::DefaultsLeaveWithStore.is_on();
        let Some(defaults) = copy.defaults.as_ref().filter(|_| is_usable) else {
            return;
        };
        self.kept.drop_recovered();
        for (key, &(rank, holder)) in &defaults.ranks {
            self.kept.keep(
                key,
                Kept {
                    rank,
                    holder,
                    is_recovered: true,
                },
            );
        }
        transaction.put(KEPT_DEFAULTS, encode(&self.kept));
    }

    /// What a broker's copy needs for [`ClusterDefaults::recover`].
    pub(super) fn prevailing_over(&self, node: NodeId) -> PrevailingDefaults {
        let profile = self.profiles.get(&node);
        let ranks = kept_keys().filter_map(|key| {
            let own = profile?.get(key)?;
            let rank = self.prevailing(key).filter(|rank| *rank != own)?;
            Some((key.to_owned(), (rank, self.source(key, Some(rank)).holder()?)))
        });
        PrevailingDefaults {
            ranks: ranks.collect(),
        }
    }

    /// Removes the members that a previous controller has unregistered, and the kept values that have no effect.
    /// Returns whether the settings of topics may have changed.
    pub(super) fn settle(&mut self, is_registered: impl Fn(NodeId) -> bool) -> bool {
        if self.is_settled {
            return false;
        }
        let gone = Vec::from_iter(self.kept.members().filter(|node| !is_registered(*node)));
        for node in &gone {
            self.remove(*node);
        }
        for key in kept_keys() {
            let cluster = self.of_cluster(key);
            self.kept.release(key, cluster, self.of_members(key));
            if let Some(kept) = self.kept.get(key, cluster) {
                tracing::warn!(
                    setting = key,
                    value = agreement::show(key, kept.rank),
                    node = kept.holder.node.0,
                    "keeping the default of a broker that was removed or rebuilt; choose one with `ringfence config set`"
                );
            }
        }
        self.is_settled = true;
        !gone.is_empty()
    }

    /// Records that topics rely on the agreed defaults.
    pub(super) fn note_use(&mut self, has_topics: bool) {
        self.kept.uses_append_time =
            has_topics && self.agreed().timestamp_type == TimestampType::LogAppendTime;
    }

    /// The write that is due, if any. Its result goes to [`ClusterDefaults::on_written`].
    pub(super) fn poll_write(&mut self) -> Option<Transaction> {
        if self.writing.is_some() || self.kept == self.written {
            return None;
        }
        let mut transaction = Transaction::default();
        transaction.put(KEPT_DEFAULTS, encode(&self.kept));
        self.writing = Some(self.kept.clone());
        Some(transaction)
    }

    /// Whether the store has the kept defaults.
    pub(super) fn is_written(&self) -> bool {
        self.writing.is_none() && self.kept == self.written
    }

    pub(super) fn on_written(&mut self, is_committed: bool) {
        if let Some(written) = self.writing.take().filter(|_| is_committed) {
            self.written = written;
        }
    }

    /// Recomputes the agreed defaults. Returns whether they changed.
    fn agree(&mut self) -> bool {
        let mut agreed = self.own.clone();
        for rule in RULES.iter() {
            if let Some(rank) = self.prevailing(rule.key).filter(|rank| *rank > rule.get(&agreed)) {
                rule.set(&mut agreed, rank);
            }
        }
        // Here a larger rank of the controller's own does not win.
        for key in [POLICY]
            .into_iter()
            .chain(self.kept.uses_append_time.then_some(TIMESTAMP_TYPE))
        {
            if let Some((rule, rank)) = agreement::rule(key).zip(self.prevailing(key)) {
                rule.set(&mut agreed, rank);
            }
        }
        self.is_settled = false;
        std::mem::replace(&mut self.agreed, agreed) != self.agreed
    }

    fn of_cluster(&self, key: &'static str) -> Option<u64> {
        self.stored.get(&(Scope::Cluster, key)).copied()
    }

    /// The members' defaults. One that has not reported in this term may have two.
    fn ranks(&self, key: &'static str) -> impl Iterator<Item = (NodeId, u64)> {
        let reported = self
            .profiles
            .iter()
            .map(move |(node, profile)| (*node, profile.rank(key)));
        let recorded = self.kept.ranks(key).map(|(node, rank)| (node, Some(rank)));
        reported.chain(recorded).filter_map(move |(node, rank)| {
            let stored = self.stored.get(&(Scope::Broker(node), key)).copied();
            Some((node, stored.or(self.of_cluster(key)).or(rank)?))
        })
    }

    fn of_members(&self, key: &'static str) -> Option<u64> {
        let ranks = self.ranks(key).map(|(_, rank)| rank);
        if key == TIMESTAMP_TYPE && self.kept.uses_append_time {
            ranks.min()
        } else {
            combine(key, ranks)
        }
    }

    pub(super) fn prevailing(&self, key: &'static str) -> Option<u64> {
        if Canary::CleanupDefaultIsLocal.is_on() && key == POLICY {
            return None;
        }
        let kept = self.kept.get(key, self.of_cluster(key)).map(|kept| kept.rank);
        combine(key, self.of_members(key).into_iter().chain(kept))
    }

    /// Where the agreed default of this rank comes from.
    fn source(&self, key: &'static str, rank: Option<u64>) -> ValueSource {
        let over = self.of_cluster(key);
        let member = self.ranks(key).find(|(_, own)| Some(*own) == rank);
        let kept = self.kept.get(key, over).filter(|_| self.prevailing(key) == rank);
        match member.map(|(node, _)| Holder { node, over }) {
            _ if over == rank => ValueSource::Cluster,
            Some(it) if self.stored.contains_key(&(Scope::Broker(it.node), key)) => ValueSource::Broker(it),
            Some(it) => ValueSource::Static(it),
            None if key == POLICY && self.of_members(key) == rank => {
                let compacting = self
                    .ranks(key)
                    .find(|(_, own)| Some(*own) == policy_rank("compact"));
                compacting.map_or(ValueSource::Default, |(node, _)| {
                    ValueSource::Disputed(Holder { node, over })
                })
            }
            None => kept.map_or(ValueSource::Default, |kept| ValueSource::Kept(kept.holder)),
        }
    }

    pub(super) fn min_isr(&self) -> MinIsrDefault {
        MinIsrDefault {
            replicas: self.agreed().min_insync_replicas,
            is_stored: self.of_cluster(MIN_ISR).is_some(),
        }
    }

    /// The agreed value of one of the [`EXTRAS`], if this profile has another.
    fn overruling(&self, profile: &Profile, extra: &Extra) -> Option<String> {
        let (own, agreed) = (profile.rank(extra.key)?, self.prevailing(extra.key)?);
        (own != agreed).then(|| extra.show(agreed))
    }

    /// The default replication factors, which must not depend on which broker is the controller. `own` is this broker's
    /// default. A kept factor applies as far as there are `brokers`, so that a smaller cluster can still create topics.
    pub(super) fn factors(&self, own: u16, brokers: impl Fn() -> u16) -> Factors {
        let agreed = |key: &'static str| {
            let members = self.of_members(key).unwrap_or(0) as u16;
            let replicas = if members == 0 { DEFAULT_REPLICAS } else { members };
            let kept = self
                .kept
                .get(key, self.of_cluster(key))
                .map(|kept| brokers().min(kept.rank as u16));
            kept.filter(|kept| *kept > replicas).unwrap_or(members)
        };
        Factors {
            default: agreed(DEFAULT_FACTOR).max(own),
            offsets: agreed(OFFSETS_FACTOR),
        }
    }

    /// The same for `num.partitions`.
    pub(super) fn partitions(&self, own: u32) -> u32 {
        own.max(self.prevailing(PARTITIONS).unwrap_or(0) as u32)
    }

    pub(super) fn lifetimes(&self) -> Lifetimes {
        Lifetimes::of(|key| {
            self.prevailing(key)
                .filter(|_| !Canary::LifetimesAreLocal.is_on())
        })
    }

    /// Whether no broker has turned the deletion of topics off.
    pub(super) fn allows_deletion(&self) -> bool {
        self.prevailing(TOPIC_DELETION).is_none_or(|rank| rank == 0)
    }

    /// Logs the brokers whose defaults are overruled.
    pub(super) fn warn_of_differences(&self) {
        if let ValueSource::Disputed(holder) = self.source(POLICY, self.prevailing(POLICY)) {
            tracing::warn!(
                compact_on = holder.node.0,
                "brokers differ in log.cleanup.policy, so topics without a policy of their own neither expire nor are compacted; choose one with `ringfence config set`"
            );
        }
        for (node, profile) in &self.profiles {
            for (setting, value) in EXTRAS
                .iter()
                .filter(|extra| extra.key != CHOSEN_RETENTION)
                .filter_map(|extra| Some((extra.key, self.overruling(profile, extra)?)))
            {
                tracing::warn!(setting, value, overruled = node.0, "{DIFFERENT}");
            }
        }
        for rule in RULES.iter() {
            let overruled: Vec<_> = self
                .profiles
                .iter()
                .filter(|(_, own)| own.is_overruled(rule, &self.agreed))
                .map(|(node, _)| node)
                .collect();
            if !overruled.is_empty() {
                let (setting, value) = (rule.key, rule.show(&self.agreed));
                tracing::warn!(setting, value, ?overruled, "{DIFFERENT}");
            }
        }
    }

    /// A broker's record as it is stored.
    pub(super) fn stored_with<T: Serialize>(&self, node: NodeId, record: T) -> impl Serialize + use<T> {
        WithProfile {
            record,
            profile: self.profiles.get(&node).cloned().unwrap_or_default(),
        }
    }

    /// A topic without its partitions, and with what `node` would otherwise get wrong.
    pub(super) fn topic_for(&self, node: NodeId, topic: &Topic) -> TopicUpdate {
        let mut update = TopicUpdate::of(topic);
        let Some(profile) = self.profiles.get(&node) else {
            update.state.goal = None;
            return update;
        };
        let config = self.config_for(profile, topic);
        update.set_settings(config.overrides());
        update.inherited = config.inherited().clone().into_iter().collect();
        let chosen = limit_keys().filter(|key| config.is_chosen(key));
        update.fallbacks = chosen
            .filter_map(|key| Some((key.to_owned(), self.fallback(profile, key)?)))
            .collect();
        update
    }

    /// The agreed default of a setting, if this profile has another.
    fn fallback(&self, profile: &Profile, key: &'static str) -> Option<Inherited> {
        let own = profile.get(key)?;
        let rank = self.prevailing(key).filter(|rank| *rank != own)?;
        Some(Inherited {
            value: agreement::rule(key)?.show_rank(rank),
            source: self.source(key, Some(rank)),
        })
    }

    /// A topic's settings with all that it inherits on a broker with this profile.
    fn config_for(&self, profile: &Profile, topic: &Topic) -> TopicConfig {
        let mut config = topic.config.clone();
        for rule in RULES.iter().filter(|rule| !topic.config.is_chosen(rule.key)) {
            if profile.is_overruled(rule, &self.agreed) {
                let source = self.source(rule.key, Some(rule.get(&self.agreed)));
                config.inherit(rule.key, rule.show(&self.agreed), source);
            }
        }
        for extra in EXTRAS
            .iter()
            .filter(|extra| extra.applies_to(&topic.config, &self.agreed))
        {
            if let Some(value) = self
                .overruling(profile, extra)
                .filter(|_| !config.is_chosen(extra.key))
            {
                config.inherit(
                    extra.key,
                    value,
                    self.source(extra.key, self.prevailing(extra.key)),
                );
            }
        }
        // The value in the topic's record is in force, whatever the default is by now.
        let (min_isr, default) = (
            topic.settings.min_insync_replicas,
            self.agreed().min_insync_replicas,
        );
        if let Some(source) = config.inherited().get(MIN_ISR).map(|it| it.source)
            && min_isr != default
        {
            let source = Some(source).filter(|it| min_isr < default && it.holder().is_some());
            config.inherit(MIN_ISR, min_isr, source.unwrap_or(ValueSource::ReplicationFactor));
        }
        if let Some(limit) = self.replica_limit(profile, topic) {
            config.inherit(MAX_MESSAGE_BYTES, limit, ValueSource::Journal);
        }
        config
    }

    /// The largest batch that all replicas of a topic can store, if a leader with this profile would accept larger ones.
    fn replica_limit(&self, leader: &Profile, topic: &Topic) -> Option<u64> {
        let accepted = leader
            .get(Profile::MAX_BATCH_BYTES)?
            .min(topic.settings.max_message_bytes as u64);
        let limit = |(node, profile): (&NodeId, &Profile)| {
            let limit = profile
                .get(Profile::MAX_BATCH_BYTES)
                .filter(|limit| *limit < accepted)?;
            topic
                .partitions
                .iter()
                .any(|record| record.replicas.contains(node))
                .then_some(limit)
        };
        self.profiles.iter().filter_map(limit).min()
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::TimestampType;
    use ringfence_engine::types::TopicId;

    use super::*;
    use crate::metadata::records::{PartitionRecord, ThrottleRecord, decode};
    use crate::settings::{Config, Durability};

    const LARGE: usize = 8 << 20;

    /// Loses in every rule against [`careful`].
    fn careless() -> TopicSettings {
        TopicSettings {
            retention_ms: Some(1),
            retention_bytes: Some(1),
            segment_bytes: 4096,
            segment_ms: 1,
            max_message_bytes: 100,
            timestamp_type: TimestampType::LogAppendTime,
            timestamp_bounds: (1, 1),
            durability: Durability::Memory,
            unclean: true,
            ..TopicSettings::default()
        }
    }

    fn careful() -> TopicSettings {
        TopicSettings {
            min_insync_replicas: 2,
            ..TopicSettings::default()
        }
    }

    fn cluster(batch_limit_of_2: usize) -> ClusterDefaults {
        let mut cluster = ClusterDefaults::new(careless());
        cluster.set(NodeId(1), "disk", Profile::new(&careless(), LARGE));
        assert!(cluster.set(NodeId(2), "disk", Profile::new(&careful(), batch_limit_of_2)));
        cluster
    }

    /// The settings that node 1 ends up with.
    fn applied(cluster: &ClusterDefaults, own: &[(&str, &str)], replicas: &[u32]) -> TopicSettings {
        let config = TopicConfig::new(own.iter().copied()).unwrap();
        let record = PartitionRecord::without_leader(replicas.iter().copied().map(NodeId).collect());
        let mut topic = Topic::new(TopicId([1; 16]), "t".to_owned(), config, vec![record]);
        topic.follow(cluster.agreed());
        cluster
            .topic_for(NodeId(1), &topic)
            .into_topic(None, &careless())
            .settings
    }

    #[test]
    fn the_safer_default_wins_until_no_broker_has_it() {
        let mut cluster = cluster(LARGE);
        assert_eq!(applied(&cluster, &[], &[1]), careful());
        assert_eq!(
            applied(&cluster, &[("retention.ms", "5")], &[1]).retention_ms,
            Some(5)
        );
        assert!(cluster.set(NodeId(2), "disk", Profile::new(&careless(), LARGE)));
        assert_eq!(applied(&cluster, &[], &[1]), careless());
    }

    fn with_extras(given: &[(&str, &str)]) -> Profile {
        let given = given
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        Profile::new(&careful(), LARGE).with_extras(&Config::of(&given))
    }

    #[test]
    fn topic_defaults_and_factors_are_agreed() {
        let mut cluster = cluster(LARGE);
        cluster.set(
            NodeId(3),
            "disk",
            with_extras(&[("log.cleaner.delete.retention.ms", "5"), (DEFAULT_FACTOR, "4")]),
        );
        assert!(cluster.set(
            NodeId(4),
            "disk",
            with_extras(&[("log.cleaner.min.cleanable.ratio", "0.75"), (PARTITIONS, "6")])
        ));
        assert_eq!((cluster.factors(2, || 4).default, cluster.partitions(1)), (4, 6));
        let mut topic = crate::metadata::topic::samples::topic("cleanup.policy=compact");
        (topic.settings, topic.state.goal) = (careful(), Some(cluster.factors(0, || 4).goal("t")));
        let reported = cluster.topic_for(NodeId(3), &topic).into_topic(None, &careful());
        let own = Config::of(&[("log.cleaner.delete.retention.ms".to_owned(), "5".to_owned())].into());
        let policy = reported
            .config
            .over(&own.topic_defaults)
            .compaction(None)
            .unwrap();
        assert_eq!(
            (policy.delete_retention_ms, policy.min_dirty_ratio),
            (86_400_000, 0.75)
        );
        assert_eq!(reported.state.goal, topic.state.goal);
    }

    #[test]
    fn a_leader_accepts_only_batches_that_all_replicas_can_store() {
        let (cluster, own) = (cluster(90_000), [("max.message.bytes", "2000000")]);
        assert_eq!(applied(&cluster, &own, &[1, 2]).max_message_bytes, 90_000);
        assert_eq!(applied(&cluster, &own, &[1]).max_message_bytes, 2_000_000);
    }

    #[test]
    fn a_profile_shares_a_record_with_fields_that_older_versions_read() {
        let (cluster, record) = (cluster(LARGE), || ThrottleRecord { bytes_per_second: 7 });
        let bytes = encode(cluster.stored_with(NodeId(2), record()));
        assert_eq!(decode::<ThrottleRecord>("k", &bytes).unwrap().bytes_per_second, 7);
        assert_eq!(
            decode::<Profile>("k", &bytes).unwrap(),
            cluster.profiles[&NodeId(2)]
        );
        assert_eq!(
            decode::<Profile>("k", &encode(record())).unwrap(),
            Profile::default()
        );
    }
}
