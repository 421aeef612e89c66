//! The broker and logger resources of DescribeConfigs, IncrementalAlterConfigs and AlterConfigs.

use std::sync::Arc;

use ringfence_protocol::kafka::topics::SettingChange;
use ringfence_protocol::native::{Refusal, Request, Setting, ThrottleRequest};
use ringfence_protocol::origin::Origin;
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::configs::{Change, DELETE, SET, is_described, set_and_unset};
use super::handler::Handler;
use crate::frontend::operation::Operation;
use crate::metadata::topic::command::AdminCommand;
use crate::security::broker_settings::{BrokerChange, SettingsChange};
use crate::settings::describe::{Described, Describer, ValueType};
use crate::settings::forecast::meaning;
use crate::settings::goal::{DEFAULT_FACTOR, Factors, OFFSETS_FACTOR};
use crate::settings::live::{self, Scope, is_live};
use crate::settings::log_levels::{LOG_LEVEL, LogLevels, ROOT};
use crate::settings::{Durability, LOG_DIRS_THROTTLE};
use crate::{NodeId, WireError};

/// Kafka's reassignment tool sets these on every broker. Here they are one throttle for the whole cluster.
const THROTTLES: [&str; 2] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
];

fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::because(WireError::InvalidRequest, message.into())
}

pub(super) fn is_throttle(key: &str) -> bool {
    THROTTLES.contains(&key)
}

/// Takes the throttle out of a change: the lower of its rates, or 0 for none.
fn take_throttle(set: &mut Vec<Setting>, is_deleted: bool) -> Result<Option<u64>, Refusal> {
    let mut rates = Vec::from_iter(is_deleted.then_some(0));
    for Setting { key, value } in set.extract_if(.., |it| is_throttle(&it.key)) {
        let rate = value
            .trim()
            .parse()
            .ok()
            .and_then(|it: i64| u64::try_from(it).ok());
        rates.push(rate.ok_or_else(|| {
            invalid(format!(
                "'{key}' takes a number of bytes per second, or 0 for no throttle"
            ))
        })?);
    }
    Ok(rates.into_iter().min_by_key(|rate| (*rate == 0, *rate)))
}

impl Handler<'_> {
    /// This broker's id, if a resource names it.
    fn own_node(&self, name: &str) -> Result<NodeId, Refusal> {
        let node = self.metadata.node().node;
        if name.parse().is_ok_and(|id| self.view().is_this_node(id)) {
            Ok(node)
        } else {
            Err(invalid(format!(
                "this is broker {node}; send the request to broker '{name}'"
            )))
        }
    }

    /// An empty name stands for all brokers.
    pub(super) fn broker_settings(&self, name: &str) -> Result<Vec<Described>, Refusal> {
        let describer = Describer::live(self.metadata.live_settings());
        if name.is_empty() {
            return Ok(describer.cluster());
        }
        self.own_node(name)?;
        let (mut settings, rate) = (describer.broker(), self.metadata.throttle());
        for name in THROTTLES.into_iter().filter(|_| rate > 0) {
            match settings.iter_mut().find(|setting| setting.name == name) {
                Some(setting) => setting.set_dynamic(rate.to_string()),
                None => settings.push(Described {
                    value_type: ValueType::Long,
                    ..Described::only(name, rate.to_string(), Origin::DynamicBroker)
                }),
            }
        }
        // As in Kafka, a broker without a throttle describes none. Tools would take 0 for one that stops all copying.
        settings.retain(|it| !is_throttle(&it.name) || it.origin() != Origin::Default);
        settings
            .iter_mut()
            .for_each(|setting| self.resolve_value(setting));
        Ok(settings)
    }

    /// Describes the value in effect where that is not the configured text.
    fn resolve_value(&self, setting: &mut Described) {
        let config = self.metadata.live_settings().config();
        setting.set_effective(match &*setting.name {
            DEFAULT_FACTOR => Some(self.initial_factor("").to_string()),
            OFFSETS_FACTOR => Some(self.initial_factor(OFFSETS_TOPIC).to_string()),
            "listeners" => config.merged_listeners(),
            "advertised.listeners" => config.merged_advertised_listeners(),
            name if config.has_idle_default(name) => None,
            _ => return,
        });
    }

    fn initial_factor(&self, topic: &str) -> u16 {
        if self.metadata.is_clustered() {
            Factors::new(self.metadata.settings()).initial(topic, || self.cluster_size())
        } else {
            1
        }
    }

    /// As for the controller, a broker that is down counts unless only others have replicas.
    fn cluster_size(&self) -> u16 {
        let partitions = || self.metadata.topics().flat_map(|topic| &topic.partitions);
        let absent = self.metadata.fenced_brokers().iter().filter(|broker| {
            partitions().next().is_none() || partitions().any(|it| it.replicas.contains(&broker.node))
        });
        u16::try_from(self.metadata.brokers().len() + absent.count()).unwrap_or(u16::MAX)
    }

    /// Tools send back all that was described, such as the default in hours beside the milliseconds that override it.
    fn drop_overridden_spellings(&self, set: &mut Vec<Setting>) {
        let mut sent = Describer::live(self.metadata.live_settings()).broker();
        sent.retain(|it| {
            set.iter()
                .any(|given| given.key == it.name && Some(&given.value) == it.value.as_ref())
        });
        for described in &sent {
            let spellings = sent
                .iter()
                .filter(|it| meaning(&it.name) == meaning(&described.name));
            // Of equal sources, the finer unit comes first.
            if spellings
                .min_by_key(|it| it.origin() as i8)
                .is_some_and(|it| it.name != described.name)
            {
                set.retain(|it| it.key != described.name);
            }
        }
    }

    pub(super) fn alter_broker_incrementally(&self, name: &str, changes: &[SettingChange]) -> Change {
        // Kafka checks the broker first. The throttle is the cluster's, so any broker takes it.
        if !name.is_empty() && !changes.iter().any(|it| is_throttle(&it.name)) {
            self.own_node(name)?;
        }
        let (set, unset) = set_and_unset(changes, |key| self.broker_list(name, key))?;
        self.alter_broker(name, set, Some(unset))
    }

    /// The present value of a list. For all brokers, that is their stored one, or else this broker's.
    fn broker_list(&self, name: &str, key: &str) -> Option<String> {
        let describer = Describer::live(self.metadata.live_settings());
        let stored = describer.cluster().into_iter().filter(|_| name.is_empty());
        let setting = stored.chain(describer.broker()).find(|it| it.name == key)?;
        (setting.value_type == ValueType::List).then(|| setting.value.unwrap_or_default())
    }

    /// With `unset` as `None`, `set` replaces all stored settings.
    pub(super) fn alter_broker(
        &self,
        name: &str,
        mut set: Vec<Setting>,
        mut unset: Option<Vec<String>>,
    ) -> Change {
        let deletes_throttle = match &unset {
            Some(unset) => unset.iter().any(|key| is_throttle(key)),
            // It is described as a setting of each broker.
            None => !name.is_empty(),
        };
        let throttle = take_throttle(&mut set, deletes_throttle)?;
        if !name.is_empty() && set.iter().any(|it| !is_live(&it.key)) {
            let described = self.broker_settings(name)?;
            set.retain(|it| is_live(&it.key) || !is_described(it, &described));
        }
        if let Some(unset) = &mut unset {
            self.drop_idle_deletions(name, unset)?;
        }
        let mut operations = Vec::new();
        if !set.is_empty() || unset.as_ref().is_none_or(|unset| !unset.is_empty()) {
            operations.push(self.store_settings(name, set, unset)?);
        }
        if let Some(bytes_per_second) = throttle.filter(|rate| *rate != self.metadata.throttle()) {
            operations
                .push(AdminCommand::Other(Request::Throttle(ThrottleRequest { bytes_per_second })).into());
        }
        Ok(operations)
    }

    /// The reassignment tool also deletes settings that were never set. One from the broker's file is refused.
    fn drop_idle_deletions(&self, name: &str, unset: &mut Vec<String>) -> Result<(), Refusal> {
        let scope = name.parse().map_or(Scope::Cluster, |id| {
            Scope::Broker(NodeId(self.view().node_of(id).cast_unsigned()))
        });
        let stored = self.metadata.live_settings().stored().of(scope);
        unset.retain(|key| key != LOG_DIRS_THROTTLE || stored.contains_key(key));
        for key in unset.extract_if(.., |key| !is_live(key)) {
            if !is_throttle(&key) && self.metadata.node().config.given.contains_key(&key) {
                live::validate(&key, "").map_err(invalid)?;
            }
        }
        Ok(())
    }

    fn store_settings(
        &self,
        name: &str,
        mut set: Vec<Setting>,
        unset: Option<Vec<String>>,
    ) -> Result<Operation, Refusal> {
        self.check_durability(&set)?;
        if set.iter().filter(|it| live::is_topic_default(&it.key)).count() > 1 {
            self.drop_overridden_spellings(&mut set);
        }
        let node = (!name.is_empty()).then(|| self.own_node(name)).transpose()?;
        let change = BrokerChange {
            node,
            set,
            unset,
            current: Arc::clone(self.metadata.live_settings()),
        };
        // The control thread checks it again, against the newest settings.
        self.metadata
            .security()
            .map(|state| change.plan(state))
            .transpose()?;
        Ok(Operation::AlterSettings(Box::new(SettingsChange::Broker(change))))
    }

    /// Topics with `durability=memory` refuse transactions, so that default would stop running applications.
    fn check_durability(&self, set: &[Setting]) -> Result<(), Refusal> {
        let is_memory = |it: &Setting| it.key == "log.durability" && it.value.trim() == "memory";
        let is_sync = self.metadata.settings().topic_defaults.durability == Durability::Sync;
        if is_sync && set.iter().any(is_memory) && self.metadata.named(TRANSACTIONS_TOPIC).is_some() {
            return Err(invalid(
                "transactions are in use, and log.durability=memory would make topics refuse them; set durability=memory per topic",
            ));
        }
        Ok(())
    }

    fn log_levels(&self, name: &str) -> Result<LogLevels, Refusal> {
        self.own_node(name)?;
        Ok(self.metadata.settings().log_levels.clone().unwrap_or_default())
    }

    pub(super) fn loggers(&self, name: &str) -> Result<Vec<Described>, Refusal> {
        let levels = self.log_levels(name)?;
        Ok(levels
            .describe()
            .into_iter()
            .map(|(logger, level)| Described::only(logger, level, Origin::Logger))
            .collect())
    }

    pub(super) fn alter_loggers(&self, name: &str, changes: &[SettingChange]) -> Change {
        let mut levels = self.log_levels(name)?;
        if changes.iter().any(|it| !matches!(it.operation, SET | DELETE)) {
            return Err(invalid("the level of a logger can only be set or deleted"));
        }
        let (set, unset) = set_and_unset(changes, |_| None)?;
        if unset.iter().any(|logger| logger == ROOT) {
            return Err(invalid("the root logger needs a level; set it to INFO"));
        }
        unset
            .iter()
            .try_for_each(|logger| levels.unset(logger))
            .and_then(|()| set.iter().try_for_each(|it| levels.set(&it.key, &it.value)))
            .map_err(|why| Refusal::because(WireError::InvalidConfig, why))?;
        self.alter_broker(
            name,
            vec![Setting {
                key: LOG_LEVEL.to_owned(),
                value: levels.to_string(),
            }],
            Some(Vec::new()),
        )
    }
}
