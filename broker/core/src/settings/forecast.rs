//! What a change of settings would do, worked out from what the brokers describe.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::limits::MAX_BATCH_BYTES;

use super::agreement::{self, Rule};
use super::compaction::POLICY;
use super::deletion::Tightening;
use super::goal::{DEFAULT_FACTOR, MIN_ISR};
use super::inert::InertKey;
use super::live::{self, Overrides};
use super::topic::TopicKey;
use super::{Config, Key, MAX_MESSAGE_BYTES, TopicConfig, units};
use crate::NodeId;

const RETENTION: &str = "retention.ms";

/// The name of the topic setting that a broker setting is the default of, or else its own.
pub fn meaning(name: &str) -> &str {
    Key::find(name).map_or(name, |key| key.meaning())
}

/// A requested change.
#[derive(Debug, Default)]
pub struct Edit {
    pub set: Vec<(String, String)>,
    pub unset: Vec<String>,
}

impl Edit {
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.set
            .iter()
            .map(|(key, _)| key)
            .chain(&self.unset)
            .map(String::as_str)
    }

    fn sets(&self, setting: &str) -> bool {
        self.set.iter().any(|(key, _)| meaning(key) == setting)
    }
}

/// The explicit settings of a running broker.
#[derive(Debug, Clone, Default)]
pub struct BrokerLayers {
    pub node: NodeId,
    pub own: Overrides,
    pub cluster: Overrides,
    pub file: Overrides,
}

/// The key under which a layer has a setting.
fn spelling<'a>(layer: &'a Overrides, setting: &str) -> Option<&'a String> {
    layer.keys().find(|name| meaning(name) == setting)
}

impl BrokerLayers {
    fn deciding(&self, setting: &str) -> &Overrides {
        let mut stored = [&self.own, &self.cluster].into_iter();
        stored
            .find(|layer| spelling(layer, setting).is_some())
            .unwrap_or(&self.file)
    }

    fn rank(&self, rule: &Rule) -> u64 {
        rule.get(&Config::of(self.deciding(rule.key)).topic_defaults)
    }

    fn value(&self, name: &str) -> Option<String> {
        let given = self.deciding(name).get(name).cloned();
        given.or_else(|| Key::find(name)?.default_value())
    }

    fn after(&self, node: Option<NodeId>, edit: &Edit) -> Result<BrokerLayers, String> {
        let mut after = self.clone();
        let layer = match node {
            None => &mut after.cluster,
            Some(node) if node == self.node => &mut after.own,
            Some(_) => return Ok(after),
        };
        let set = edit.set.iter().map(|(key, value)| (&**key, &**value));
        *layer = live::changed(
            layer,
            set.filter(|(key, _)| live::is_live(key)),
            Some(&edit.unset),
        )?;
        // The replication throttle is stored apart.
        layer.extend(edit.set.iter().filter(|(key, _)| !live::is_live(key)).cloned());
        Ok(after)
    }
}

fn agreed(brokers: &[BrokerLayers], rule: &Rule) -> u64 {
    agreement::combine(rule.key, brokers.iter().map(|broker| broker.rank(rule))).unwrap_or(0)
}

/// A user's topic, with the values that apply to it.
#[derive(Debug, Clone, Default)]
pub struct TopicView {
    pub name: String,
    pub factor: u16,
    pub values: Overrides,
    pub chosen: BTreeSet<String>,
    /// For chosen settings, the prevailing default of another broker, which may be down or gone.
    pub fallbacks: Overrides,
}

impl TopicView {
    /// Whether only the built-in retention applies, which counts from the write.
    fn ages_from_append(&self, brokers: &[BrokerLayers]) -> bool {
        let is_built_in = |broker: &BrokerLayers| spelling(broker.deciding(RETENTION), RETENTION).is_none();
        !self.chosen.contains(RETENTION) && brokers.iter().any(is_built_in)
    }
}

/// The value that applies before and after; `None` is a default that is not a constant.
#[derive(Debug, serde::Serialize)]
pub struct ValueChange {
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

#[derive(Debug, Default)]
pub struct Forecast {
    pub changes: Vec<ValueChange>,
    /// Where the effect is not what the command suggests.
    pub notes: Vec<String>,
    /// By topic.
    pub tightenings: BTreeMap<String, Tightening>,
}

impl Forecast {
    /// For a change of one topic.
    pub fn of_topic(edit: &Edit, brokers: &[BrokerLayers], topic: &TopicView) -> Result<Forecast, String> {
        let (mut forecast, mut after) = (Forecast::default(), topic.clone());
        for key in &edit.unset {
            TopicConfig::default()
                .unset(key)
                .map_err(|error| error.to_string())?;
            if topic.chosen.contains(key) {
                let default = match agreement::rule(key) {
                    Some(_) if key == MIN_ISR => None,
                    Some(rule) => topic
                        .fallbacks
                        .get(key)
                        .cloned()
                        .or_else(|| Some(rule.show_rank(agreed(brokers, &rule)))),
                    None => TopicKey::find(key).map(|row| row.default.to_owned()),
                };
                after.values.remove(key);
                after.values.extend(default.map(|value| (key.clone(), value)));
            }
        }
        after.values.extend(edit.set.iter().cloned());
        for key in edit.keys() {
            forecast.change(
                key,
                topic.values.get(key).cloned(),
                after.values.get(key).cloned(),
            );
        }
        forecast.notes.extend(Forecast::of_new_topic(&edit.set).notes);
        after.chosen.retain(|key| !edit.unset.contains(key));
        after.chosen.extend(edit.set.iter().map(|(key, _)| key.clone()));
        forecast.compare((topic, brokers), (&after, brokers))?;
        Ok(forecast)
    }

    /// For a change of the settings that are stored for `node`, or for the cluster.
    pub fn of_brokers(
        edit: &Edit,
        node: Option<NodeId>,
        before: &[BrokerLayers],
        topics: &[TopicView],
    ) -> Result<Forecast, String> {
        let after = before
            .iter()
            .map(|broker| broker.after(node, edit))
            .collect::<Result<Vec<_>, _>>()?;
        let target = before
            .iter()
            .position(|broker| node.is_none_or(|node| node == broker.node));
        let target = target.ok_or("the broker has not described its settings")?;
        let (mut forecast, mut changed) = (Forecast::default(), topics.to_vec());
        for setting in BTreeSet::from_iter(edit.keys().map(meaning)) {
            let Some(rule) = agreement::rule(setting) else {
                forecast.change(
                    setting,
                    before[target].value(setting),
                    after[target].value(setting),
                );
                continue;
            };
            let running = agreed(before, &rule);
            // Topics show the default of a broker that is down or gone. Only a value for the cluster replaces it.
            let absent =
                followed_rank(topics, &rule).and_then(|rank| agreement::excess(setting, rank, running));
            let floor = absent.filter(|_| node.is_some() || !edit.sets(setting));
            let with = |rank: u64, other: Option<u64>| {
                agreement::combine(setting, [rank, other.unwrap_or(rank)]).unwrap_or(rank)
            };
            let new = with(agreed(&after, &rule), floor);
            let name = Key::defaults_of(setting).next().map_or(setting, |key| key.name);
            let value = rule.show_rank(new);
            let is_overruled = new != after[target].rank(&rule);
            if is_overruled && setting == POLICY {
                forecast.notes.push(format!("brokers differ in {name}, so topics use only what all have in common: '{value}'; set it for the cluster"));
            } else if is_overruled {
                forecast.notes.push(format!(
                    "topics use {name} = {}, because another broker's default prevails; `ringfence topics describe` names it",
                    units::readable(name, &value)
                ));
            }
            forecast.note_topics(setting, &value, topics);
            for topic in changed.iter_mut().filter(|topic| !topic.chosen.contains(setting)) {
                topic.values.insert(setting.to_owned(), value.clone());
            }
            forecast.change(name, Some(rule.show_rank(with(running, absent))), Some(value));
        }
        edit.set
            .iter()
            .for_each(|(key, value)| forecast.note_set(key, value, node, &after));
        let stored = if node.is_some() { &after[target].own } else { &after[target].cluster };
        for other in edit.unset.iter().filter_map(|key| spelling(stored, meaning(key))) {
            forecast
                .notes
                .push(format!("{other} is stored too, and stays in effect"));
        }
        for (old, new) in topics.iter().zip(&changed) {
            forecast.compare((old, before), (new, &after))?;
        }
        Ok(forecast)
    }

    fn compare(
        &mut self,
        (before, old_brokers): (&TopicView, &[BrokerLayers]),
        (after, new_brokers): (&TopicView, &[BrokerLayers]),
    ) -> Result<(), String> {
        let mut values = before.values.clone();
        if before.ages_from_append(old_brokers) && !after.ages_from_append(new_brokers) {
            // So far no timestamp was too old, so even a longer retention can delete.
            values.insert(RETENTION.to_owned(), "-1".to_owned());
        }
        let found = Tightening::between(&values, &after.values).map_err(|error| error.to_string())?;
        self.tightenings.extend(found.map(|it| (before.name.clone(), it)));
        Ok(())
    }

    fn change(&mut self, key: &str, old: Option<String>, new: Option<String>) {
        if meaning(key) == "durability" && new.as_deref() == Some("memory") {
            self.notes
                .push("topics with durability=memory refuse transactions".to_owned());
        }
        if meaning(key).starts_with("retention.") && new.as_deref() == Some("0") {
            self.notes
                .push(format!("{key}=0 keeps as little as possible; -1 is unlimited"));
        }
        let key = key.to_owned();
        self.changes.push(ValueChange { key, old, new });
    }

    pub fn of_new_topic(settings: &[(String, String)]) -> Forecast {
        let mut forecast = Forecast::default();
        for (key, _) in settings.iter().filter(|(key, _)| InertKey::find(key).is_some()) {
            forecast.note_inert(key);
        }
        let is_largest = |bytes: usize| bytes >= MAX_BATCH_BYTES;
        if (settings.iter())
            .any(|(key, value)| key == MAX_MESSAGE_BYTES && value.parse().is_ok_and(is_largest))
        {
            forecast.notes.push(format!(
                "{MAX_MESSAGE_BYTES} is limited to what the journal takes; `ringfence topics describe` shows that"
            ));
        }
        forecast
    }

    fn note_inert(&mut self, key: &str) {
        self.notes.push(format!(
            "{key} is stored for Kafka's tools, and has no effect here"
        ));
    }

    fn note_set(&mut self, key: &str, value: &str, node: Option<NodeId>, brokers: &[BrokerLayers]) {
        if key == DEFAULT_FACTOR && value.parse().is_ok_and(|factor: usize| factor > brokers.len()) {
            self.notes.push(format!(
                "{key}={value} needs as many brokers, and {} responded",
                brokers.len()
            ));
        }
        if !live::is_live(key) {
            self.notes
                .extend(node.map(|_| format!("{key} applies to all brokers")));
        } else if Key::find(key).is_none() {
            self.note_inert(key);
        } else if let Some(node) = node {
            if key.contains("balance.") {
                self.notes.push(format!(
                    "{key} applies only while broker {node} is the controller"
                ));
            } else if ["num.partitions", DEFAULT_FACTOR].contains(&key) && brokers.len() > 1 {
                self.notes
                    .push(format!("new topics get the largest {key} of any broker"));
            }
        } else {
            self.notes.extend(brokers.iter().filter_map(|broker| {
                let (own, node) = (spelling(&broker.own, meaning(key))?, broker.node);
                Some(format!("broker {node} keeps its own value; remove it with `ringfence config unset {own} --broker {node}`"))
            }));
        }
    }

    fn note_topics(&mut self, setting: &str, value: &str, topics: &[TopicView]) {
        let (own, mut capped): (Vec<_>, Vec<_>) =
            topics.iter().partition(|topic| topic.chosen.contains(setting));
        if let Some(TopicView { name, .. }) = own.first() {
            self.notes.push(format!(
                "{} topic(s) keep their own value; to follow the default: `ringfence topics alter {name} --delete-config {setting}`",
                own.len()
            ));
        }
        capped
            .retain(|topic| setting == MIN_ISR && value.parse().is_ok_and(|least: u16| least > topic.factor));
        if let Some(TopicView { name, .. }) = capped.first() {
            self.notes.push(format!(
                "{} topic(s), such as {name}, have fewer than {value} replicas, and use their replication factor instead",
                capped.len()
            ));
        }
    }
}

/// The strongest default that a topic follows. The minimum ISR does not show it, as it depends on the factor.
fn followed_rank(topics: &[TopicView], rule: &Rule) -> Option<u64> {
    let following = topics
        .iter()
        .filter(|topic| rule.key != MIN_ISR && !topic.chosen.contains(rule.key));
    following
        .filter_map(|topic| rule.rank_of(topic.values.get(rule.key)?))
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Overrides {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.into(), value.into())).collect()
    }

    /// A key without a value is removed.
    fn edit(text: &str) -> Edit {
        Edit {
            set: pairs(text).into_iter().collect(),
            unset: text
                .split(' ')
                .filter(|it| !it.contains('='))
                .map(str::to_owned)
                .collect(),
        }
    }

    fn topic(followed: &str, own: &str) -> TopicView {
        TopicView {
            name: "t".to_owned(),
            factor: 1,
            values: pairs(&format!("{followed} {own}")),
            chosen: pairs(own).into_keys().collect(),
            fallbacks: Overrides::new(),
        }
    }

    fn brokers(cluster: &str, own_of_2: &str) -> [BrokerLayers; 2] {
        [(1, ""), (2, own_of_2)].map(|(node, own)| BrokerLayers {
            node: NodeId(node),
            own: pairs(own),
            cluster: pairs(cluster),
            file: pairs("log.retention.minutes=1"),
        })
    }

    #[test]
    fn a_default_deletes_only_where_it_takes_effect() {
        const FOREVER: &str = "log.retention.ms=-1";
        for (cluster, own_of_2, change, node, retention_ms, note) in [
            (FOREVER, "", "log.retention.hours=1", None, Some(3_600_000), None),
            (FOREVER, "", "log.retention.ms", None, Some(60_000), None),
            (
                FOREVER,
                "",
                "log.retention.hours",
                None,
                None,
                Some("stays in effect"),
            ),
            (FOREVER, "", "log.retention.ms=5", Some(1), None, Some("prevails")),
            (
                "",
                FOREVER,
                "log.retention.ms=5",
                None,
                None,
                Some("broker 2 keeps"),
            ),
            ("", FOREVER, "log.retention.ms", Some(2), Some(60_000), None),
            // The topic's retention is that of an absent broker.
            ("", "", "log.retention.ms=5", Some(1), None, Some("prevails")),
            ("", "", "log.retention.hours=1", None, Some(3_600_000), None),
            (
                "",
                "",
                "log.retention.ms=0",
                None,
                Some(0),
                Some("-1 is unlimited"),
            ),
            ("", "", "num.io.threads=4", None, None, Some("no effect")),
            ("", "", "min.insync.replicas=2", None, None, Some("fewer than 2")),
            (
                "",
                "",
                "log.durability=memory",
                None,
                None,
                Some("refuse transactions"),
            ),
            (
                "",
                "",
                "log.retention.bytes=1",
                None,
                None,
                Some("keep their own"),
            ),
        ] {
            let topics = [topic("retention.ms=-1", "retention.bytes=9")];
            let found = Forecast::of_brokers(
                &edit(change),
                node.map(NodeId),
                &brokers(cluster, own_of_2),
                &topics,
            )
            .unwrap();
            assert_eq!(
                found.tightenings.get("t").map(|it| it.retention_ms),
                retention_ms.map(Some),
                "{change}"
            );
            let notes = found.notes.concat();
            assert!(
                note.map_or(notes.is_empty(), |note| notes.contains(note)),
                "{change}: {notes}"
            );
        }
    }

    #[test]
    fn the_end_of_a_disagreement_on_the_policy_starts_a_deletion() {
        const COMPACT: &str = "log.cleanup.policy=compact";
        for (followed, own_of_2, change, node, expected) in [
            ("delete", "", COMPACT, Some(2), None),
            ("", COMPACT, COMPACT, Some(1), Some((None, true))),
            ("", COMPACT, "log.cleanup.policy", Some(2), Some((Some(5), false))),
            // The broker with the other policy is absent.
            ("", "", "log.cleanup.policy=delete", Some(1), None),
            ("", "", "log.cleanup.policy=delete", None, Some((Some(5), false))),
        ] {
            let topics = [topic(&format!("cleanup.policy={followed}"), "retention.ms=5")];
            let found =
                Forecast::of_brokers(&edit(change), node.map(NodeId), &brokers("", own_of_2), &topics)
                    .unwrap();
            assert_eq!(
                found
                    .tightenings
                    .get("t")
                    .map(|it| (it.retention_ms, it.compacts)),
                expected,
                "{change} on {node:?}"
            );
        }
    }

    #[test]
    fn the_cleanup_policy_decides_what_a_topic_loses() {
        for (own, change, expected) in [
            (
                "retention.ms=-1",
                "retention.ms",
                Some((Some(60_000), None, false)),
            ),
            ("retention.ms=5", "retention.ms", None),
            ("", "retention.bytes=7", Some((None, Some(7), false))),
            ("", "cleanup.policy=compact", Some((None, None, true))),
            ("cleanup.policy=compact", "retention.ms=5", None),
            (
                "cleanup.policy=compact",
                "cleanup.policy",
                Some((Some(60_000), None, false)),
            ),
            (
                "cleanup.policy=compact",
                "delete.retention.ms=5",
                Some((None, None, true)),
            ),
        ] {
            let found =
                Forecast::of_topic(&edit(change), &brokers("", ""), &topic("retention.ms=60000", own))
                    .unwrap();
            let limits = found
                .tightenings
                .get("t")
                .map(|it| (it.retention_ms, it.retention_bytes, it.compacts));
            assert_eq!(limits, expected, "{own}: {change}");
        }
    }
}
