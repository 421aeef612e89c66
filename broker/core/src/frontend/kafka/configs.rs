//! DescribeConfigs, IncrementalAlterConfigs, AlterConfigs, ListConfigResources.

use std::collections::BTreeSet;

use ringfence_protocol::acl::{AclOperation, CLUSTER_AUTHORIZATION_FAILED, ResourceType};
use ringfence_protocol::kafka::topics::{
    AlterConfigsRequest, AlterConfigsResponse, ConfigResource, DescribeConfigsRequest,
    DescribeConfigsResponse, IncrementalAlterConfigsRequest, Lineage, ListConfigResourcesRequest,
    ListConfigResourcesResponse, ResourceAltered, ResourceDescribed, ResourceListed, SettingChange,
    SettingDescribed, SettingGiven, Synonym,
};
use ringfence_protocol::native::{Refusal, Setting};
use ringfence_protocol::origin::Origin;
use ringfence_protocol::topic_name::is_internal_topic;

use super::broker_configs::is_throttle;
use super::handler::{Handler, Outcome, code_and_message};
use super::plan::Plan;
use super::sliced;
use super::topics::{check_name, dedup_by_name};
use crate::frontend::internal_topics;
use crate::frontend::native_access::{DENIED, denial, require_cluster, require_topic};
use crate::frontend::operation::Operation;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{AdminCommand, Alteration, SettingsEdit, TopicCommand};
use crate::metadata::topic::rules::TopicRules;
use crate::metadata::validation::TopicError;
use crate::security::broker_settings::SettingsChange;
use crate::security::group_settings::GroupChange;
use crate::settings::describe::{Described, Describer, ValueType, topic_value_type};
use crate::settings::live::is_live;
use crate::settings::tier::TierSupport;
use crate::settings::{MAX_MESSAGE_BYTES, TopicConfig};
use crate::{GroupError, WireError};

/// Kinds of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// The operations of IncrementalAlterConfigs.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// What describing a resource takes. No state limits the number of these: any name is a group, and an id has many spellings.
const GROUP_BYTES: usize = 2 << 10;
const BROKER_BYTES: usize = 64 << 10;
/// The usual size of a topic's settings in a response.
pub(super) const RESOURCE_BYTES: usize = 1536;
const TOO_MANY: &str = "the response would exceed queued.max.request.bytes; describe fewer resources at once";

const RESOURCE_TWICE: &str = "it is named twice in this request";
/// The requests that change one resource, or why it is refused.
pub(super) type Change = Result<Vec<Operation>, Refusal>;

/// Each kind of resource has its own code for a denial.
fn code_for(kind: i8, error: i16) -> i16 {
    match kind {
        BROKER | BROKER_LOGGER if error == DENIED.code() => CLUSTER_AUTHORIZATION_FAILED,
        GROUP if error == DENIED.code() => GroupError::GROUP_DENIED.code,
        _ => error,
    }
}

fn lineage(topic: &Topic) -> Lineage {
    let from = |source: &crate::mirror::Source, turn: u32| Lineage {
        cluster: source.cluster.clone(),
        topic: source.topic.clone(),
        turn: turn.cast_signed(),
        ..Lineage::default()
    };
    match (&topic.state.mark, &topic.state.promotion) {
        (Some(mark), _) => from(&mark.source, mark.reversal.as_ref().map_or(0, |it| it.turn)),
        (None, Some(promotion)) => Lineage {
            promoted_ms: promotion.parting.promoted_ms,
            ends: promotion.parting.ends.iter().map(|it| it.cast_signed()).collect(),
            ..from(&promotion.source, promotion.turn)
        },
        (None, None) => Lineage::default(),
    }
}

impl Handler<'_> {
    fn authorize(&self, operation: AclOperation, kind: i8, name: &str) -> Result<(), Refusal> {
        match kind {
            TOPIC => require_topic(&self.access, operation, name),
            BROKER | BROKER_LOGGER => require_cluster(&self.access, operation),
            GROUP if self.access.check(operation, ResourceType::Group, name) => Ok(()),
            GROUP => Err(denial(&self.access, operation, "the group")),
            other => Err(unsupported(other)),
        }
    }

    pub(super) fn list_config_resources(
        &self,
        right: AclOperation,
        request: &ListConfigResourcesRequest,
    ) -> Plan {
        let is_known = |kind: &i8| [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP].contains(kind);
        let mut response = ListConfigResourcesResponse::default();
        if !self.access.cluster(right) {
            response.error = CLUSTER_AUTHORIZATION_FAILED;
        } else if !request.kinds.iter().all(is_known) {
            response.error = WireError::UnsupportedVersion.code();
        } else if self.version > 0 {
            let brokers = self.view().brokers().into_iter();
            let brokers = brokers
                .flat_map(|broker| [BROKER, BROKER_LOGGER].map(|kind| (kind, broker.node.to_string())));
            let topics = self.metadata.topics().map(|topic| (TOPIC, topic.name.clone()));
            let groups = self.metadata.security().into_iter();
            let groups = groups.flat_map(|state| state.groups_with_settings());
            let wanted = brokers
                .chain(topics)
                .chain(groups.map(|group| (GROUP, group.clone())))
                .filter(|(kind, _)| request.kinds.is_empty() || request.kinds.contains(kind));
            response.resources = wanted.map(|(kind, name)| ResourceListed { name, kind }).collect();
        }
        Plan::respond(response)
    }

    pub(super) fn describe_configs(&self, right: AclOperation, mut request: DescribeConfigsRequest) -> Plan {
        // Deduplicate, so that a small request cannot have a huge response.
        let mut seen = BTreeSet::new();
        request
            .resources
            .retain(|wanted| seen.insert((wanted.kind, wanted.name.clone())));
        let bytes = self.metadata.request_memory();
        let (mut groups, mut brokers) = (0..bytes / GROUP_BYTES, 0..bytes / BROKER_BYTES);
        let resources = request
            .resources
            .drain(..)
            .map(|wanted| (wanted, RESOURCE_BYTES))
            .collect();
        let describe = move |handler: &Handler<'_>, wanted: ConfigResource| {
            let has_room = match wanted.kind {
                GROUP => groups.next().is_some(),
                BROKER | BROKER_LOGGER => brokers.next().is_some(),
                _ => true,
            };
            let described = handler
                .authorize(right, wanted.kind, &wanted.name)
                .and_then(|()| {
                    if has_room {
                        handler.settings(&wanted)
                    } else {
                        Err(Refusal::because(WireError::InvalidRequest, TOO_MANY))
                    }
                });
            let (error, message) = described.as_ref().err().map_or((0, None), code_and_message);
            let has_lineage = request.with_lineage == Some(true) && wanted.kind == TOPIC && error == 0;
            let lineage = handler
                .metadata
                .named(&wanted.name)
                .filter(|_| has_lineage)
                .map(|it| lineage(it));
            let keys = wanted.keys.as_deref().unwrap_or_default();
            let settings = described
                .into_iter()
                .flatten()
                .filter(|setting| keys.is_empty() || keys.contains(&setting.name))
                .map(|setting| to_wire(setting, wanted.kind, &request))
                .collect();
            ResourceDescribed {
                error: code_for(wanted.kind, error),
                message,
                kind: wanted.kind,
                name: wanted.name.clone(),
                settings,
                lineage,
            }
        };
        Plan::Sliced(sliced::response(resources, describe, |_, resources| {
            DescribeConfigsResponse {
                throttle_ms: 0,
                resources,
            }
        }))
    }

    fn topic_settings(&self, topic: &Topic) -> Vec<Described> {
        let (live, node) = (self.metadata.live_settings(), self.metadata.node().node);
        let mut settings = Describer::live(live).topic(&topic.config, &topic.settings, &topic.fallbacks);
        // The controller has applied the limits of smaller journals than this broker's.
        if let Some(limit) = settings.iter_mut().find(|it| it.name == MAX_MESSAGE_BYTES)
            && topic.partitions.iter().any(|it| it.replicas.contains(&node))
        {
            limit.limit_to_journal(live.max_batch_bytes());
        }
        settings
    }

    fn settings(&self, wanted: &ConfigResource) -> Result<Vec<Described>, Refusal> {
        match wanted.kind {
            TOPIC => {
                check_name(&wanted.name)?;
                let topic = self.metadata.named(&wanted.name);
                let topic = topic.ok_or_else(|| Refusal::of(WireError::UnknownTopicOrPartition))?;
                Ok(self.topic_settings(topic))
            }
            GROUP => self.group_settings(&wanted.name),
            BROKER => self.broker_settings(&wanted.name),
            BROKER_LOGGER => self.loggers(&wanted.name),
            kind => Err(unsupported(kind)),
        }
    }

    pub(super) fn incremental_alter_configs(
        &self,
        right: AclOperation,
        request: IncrementalAlterConfigsRequest,
    ) -> Plan {
        let mut seen = BTreeSet::new();
        let changes = request.resources.into_iter().map(|resource| {
            let change = match resource.kind {
                // `alter` refuses it. Until then, each repetition could hold a copy of a stored list.
                kind if !seen.insert((kind, resource.name.clone())) => Ok(Vec::new()),
                BROKER => self.alter_broker_incrementally(&resource.name, &resource.changes),
                BROKER_LOGGER => self.alter_loggers(&resource.name, &resource.changes),
                GROUP => set_and_unset(&resource.changes, |_| None)
                    .and_then(|(set, unset)| self.alter_group(resource.name.clone(), set, Some(unset))),
                TOPIC => self.alter_topic(&resource.name, |topic| topic_changes(topic, &resource.changes)),
                kind => Err(unsupported(kind)),
            };
            (resource.kind, resource.name, change)
        });
        let changes = changes.collect();
        self.alter(right, changes, request.validate_only)
    }

    pub(super) fn alter_configs(&self, right: AclOperation, request: AlterConfigsRequest) -> Plan {
        let changes = request.resources.into_iter().map(|resource| {
            let change = match resource.kind {
                TOPIC => self.alter_topic(&resource.name, |topic| {
                    replacement_changes(topic, &resource.settings)
                }),
                BROKER => replacement_changes(None, &resource.settings)
                    .and_then(|change| self.alter_broker(&resource.name, change.set, None)),
                GROUP => replacement_changes(None, &resource.settings)
                    .and_then(|change| self.alter_group(resource.name.clone(), change.set, None)),
                kind => Err(unsupported(kind)),
            };
            (resource.kind, resource.name, change)
        });
        let changes = changes.collect();
        self.alter(right, changes, request.validate_only)
    }

    /// Validates a change in Kafka's order: its form, the topic's name, the values, the topic's existence.
    fn alter_topic(
        &self,
        name: &str,
        change: impl FnOnce(Option<&Topic>) -> Result<SettingsEdit, Refusal>,
    ) -> Change {
        let topic = self.metadata.named(name).map(|topic| &**topic);
        let mut change = change(topic)?;
        if name.is_empty() {
            let message = "topics have no default resource; name a topic, or set the default on the brokers";
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        check_name(name)?;
        parse_settings(&change.set)?;
        let topic = topic.ok_or_else(|| Refusal::of(WireError::UnknownTopicOrPartition))?;
        if is_internal_topic(name) {
            let described = self.topic_settings(topic);
            (change.set)
                .retain(|it| internal_topics::is_adjustable(&it.key) || !is_described(it, &described));
        }
        Ok(vec![
            TopicCommand::Alter(name.to_owned(), Alteration::Settings(change)).into(),
        ])
    }

    fn alter_group(&self, group: String, set: Vec<Setting>, unset: Option<Vec<String>>) -> Change {
        let change = GroupChange { group, set, unset };
        self.check_group_change(&change)?;
        Ok(vec![Operation::AlterSettings(Box::new(SettingsChange::Group(
            change,
        )))])
    }

    /// The controller's checks, for a change that is only validated and so never reaches it.
    fn check_alteration(&self, name: &str, alteration: &Alteration) -> Result<(), TopicError> {
        let served = self.metadata.named(name);
        let served = served.ok_or_else(|| TopicError::Unknown(name.to_owned()))?;
        // The controller's record lacks what the topic inherits on this broker.
        let config = TopicConfig::new(served.config.overrides())?;
        let mut topic = Topic::new(served.id, name.to_owned(), config, Vec::new());
        topic.state.clone_from(&served.state);
        let broker = self.metadata.settings();
        let rules = TopicRules {
            limits: Default::default(),
            defaults: &broker.topic_defaults,
            current_defaults: None,
            min_isr: None,
            tier: TierSupport::of(broker),
        };
        rules.alter(&topic, alteration).map(drop)
    }

    fn validate(&self, operation: &Operation) -> Result<(), Refusal> {
        if let Operation::Admin(command, _) = operation
            && let AdminCommand::Topic(TopicCommand::Alter(name, alteration)) = &**command
        {
            internal_topics::admit(command)?;
            self.check_alteration(name, alteration)
                .map_err(|error| error.refusal())?;
        }
        Ok(())
    }

    fn alter(
        &self,
        right: AclOperation,
        mut changes: Vec<(i8, String, Change)>,
        validate_only: bool,
    ) -> Plan {
        let twice = dedup_by_name(&mut changes, |(kind, name, _)| (*kind, name.clone()));
        let (mut admin_items, mut resources) = (Vec::new(), Vec::new());
        for (kind, name, change) in changes {
            let resource = (kind, name);
            let change = if twice.contains(&resource) {
                Err(Refusal::because(WireError::InvalidRequest, RESOURCE_TWICE))
            } else {
                self.authorize(right, kind, &resource.1).and(change)
            };
            let before = admin_items.len();
            match change {
                Ok(all) if validate_only => {
                    admin_items.extend(all.iter().map(|it| self.validate(it).map(|()| None)));
                }
                Ok(all) => admin_items.extend(all.into_iter().map(|it| Ok(Some(it)))),
                Err(refusal) => admin_items.push(Err(refusal)),
            }
            resources.push((resource, admin_items.len() - before));
        }
        let respond = move |_: &Handler<'_>, outcomes: Vec<Outcome>| {
            let mut outcomes = outcomes.into_iter();
            let resources = resources.into_iter().map(|((kind, name), count)| {
                let own = Vec::from_iter(outcomes.by_ref().take(count));
                let Outcome { error, message, .. } =
                    own.into_iter().find(|it| it.error != 0).unwrap_or_default();
                ResourceAltered {
                    error: code_for(kind, error),
                    message,
                    kind,
                    name,
                }
            });
            Box::new(AlterConfigsResponse {
                throttle_ms: 0,
                resources: resources.collect(),
            }) as _
        };
        Plan::admin_each(admin_items, respond)
    }
}

/// Whether the value is the one in effect. Tools give back all that they have read, even what cannot be changed.
pub(super) fn is_described(given: &Setting, described: &[Described]) -> bool {
    (described.iter()).any(|it| it.name == given.key && it.value.as_deref() == Some(given.value.trim()))
}

fn to_wire(setting: Described, resource: i8, request: &DescribeConfigsRequest) -> SettingDescribed {
    let source = setting.origin() as i8;
    // In Kafka a logger has neither synonyms nor a type.
    let is_logger = resource == BROKER_LOGGER;
    let candidates = setting
        .candidates
        .into_iter()
        .filter(|_| request.synonyms && !is_logger);
    let synonyms = candidates.map(|candidate| Synonym {
        name: candidate.name,
        value: candidate.value,
        source: candidate.origin as i8,
    });
    SettingDescribed {
        read_only: resource == BROKER
            && source != Origin::DynamicBroker as i8
            && !is_live(&setting.name)
            && !is_throttle(&setting.name),
        name: setting.name,
        value: setting.value,
        source,
        sensitive: setting.value_type == ValueType::Password,
        synonyms: synonyms.collect(),
        kind: if is_logger { 0 } else { setting.value_type as i8 },
        documentation: setting.doc.filter(|_| request.documentation).map(str::to_owned),
    }
}

fn unsupported(kind: i8) -> Refusal {
    let message = match kind {
        BROKER_LOGGER => "loggers are changed with IncrementalAlterConfigs",
        _ => "only topics, groups and brokers have settings",
    };
    Refusal::because(WireError::InvalidRequest, message)
}

/// Refuses a key that is repeated or lacks its value. `entries` are keys, each with whether it is complete.
fn check_entries<'a>(entries: impl Iterator<Item = (&'a str, bool)>) -> Result<(), Refusal> {
    let mut seen = BTreeSet::new();
    for (key, is_complete) in entries {
        let message = match (seen.insert(key), is_complete) {
            (false, _) => format!("'{key}' is given twice"),
            (_, false) => format!("'{key}' has no value"),
            _ => continue,
        };
        return Err(Refusal::because(WireError::InvalidRequest, message));
    }
    Ok(())
}

/// The new values of a resource, and the keys to delete. `list` gives the present value of a setting that is a list.
pub(super) fn set_and_unset(
    changes: &[SettingChange],
    list: impl Fn(&str) -> Option<String>,
) -> Result<(Vec<Setting>, Vec<String>), Refusal> {
    check_entries(changes.iter().map(|change| {
        (
            &*change.name,
            change.value.is_some() || change.operation == DELETE,
        )
    }))?;
    let (mut set, mut unset) = (Vec::new(), Vec::new());
    for change in changes {
        let (key, value) = (change.name.clone(), change.value.clone().unwrap_or_default());
        match change.operation {
            SET => set.push(Setting { key, value }),
            DELETE => unset.push(key),
            operation => {
                let present = list(&key).filter(|_| matches!(operation, APPEND | SUBTRACT));
                let present = present.ok_or_else(|| {
                    let message = format!("'{key}' is not a list: it can only be set or deleted");
                    Refusal::because(WireError::InvalidConfig, message)
                })?;
                let value = changed_list(&present, operation == APPEND, &value);
                set.push(Setting { key, value });
            }
        }
    }
    Ok((set, unset))
}

fn topic_changes(topic: Option<&Topic>, changes: &[SettingChange]) -> Result<SettingsEdit, Refusal> {
    let (set, mut unset) = set_and_unset(changes, |key| {
        let present = || topic?.config.describe(&topic?.settings).remove(key);
        (topic_value_type(key) == ValueType::List).then(|| present().unwrap_or_default())
    })?;
    // As in Kafka, deleting an unknown key changes nothing.
    unset.retain(|key| TopicConfig::default().unset(key).is_ok());
    Ok(SettingsEdit {
        set,
        unset,
        mark: None,
    })
}

/// A list with items appended or removed; the others keep their order.
fn changed_list(present: &str, append: bool, items: &str) -> String {
    let (added, removed) = if append { (items, "") } else { ("", items) };
    let mut skipped: BTreeSet<&str> = removed.split(',').map(str::trim).collect();
    let all = present.split(',').chain(added.split(',')).map(str::trim);
    let kept: Vec<&str> = all
        .filter(|item| !item.is_empty() && skipped.insert(item))
        .collect();
    kept.join(",")
}

fn replacement_changes(topic: Option<&Topic>, settings: &[SettingGiven]) -> Result<SettingsEdit, Refusal> {
    check_entries(
        settings
            .iter()
            .map(|setting| (&*setting.name, setting.value.is_some())),
    )?;
    let given = settings.iter().map(|setting| Setting {
        key: setting.name.clone(),
        value: setting.value.clone().unwrap_or_default(),
    });
    let set: Vec<Setting> = given.collect();
    let stays = |key: &str| set.iter().any(|setting| setting.key == key);
    let own = topic.into_iter().flat_map(|topic| topic.config.overrides());
    let unset = own
        .filter(|(key, _)| !stays(key))
        .map(|(key, _)| key.to_owned())
        .collect();
    Ok(SettingsEdit {
        set,
        unset,
        mark: None,
    })
}

pub(super) fn parse_settings(settings: &[Setting]) -> Result<TopicConfig, Refusal> {
    TopicConfig::new(settings.iter().map(|setting| (&*setting.key, &*setting.value)))
        .map_err(|error| Refusal::because(WireError::InvalidConfig, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::changed_list;

    #[test]
    fn items_come_once_and_go() {
        for (present, append, items, expected) in [
            ("", true, "0:1", "0:1"),
            ("0:1,1:2", true, "1:2,2:3", "0:1,1:2,2:3"),
            ("0:1,1:2", true, "0:1", "0:1,1:2"),
            ("0:1,1:2", false, "0:1", "1:2"),
            ("delete", true, "delete", "delete"),
            ("0:1, 1:2,2:3", false, "1:2, 2:3", "0:1"),
        ] {
            assert_eq!(
                changed_list(present, append, items),
                expected,
                "{present} {append} {items}"
            );
        }
    }
}
