//! What the administrator changes, through the code that serves the real requests.

use std::sync::{Arc, LazyLock};

use ringfence_core::limits::budget::Budgets;
use ringfence_core::limits::quota::{Entity, Name, Resource};
use ringfence_core::security::SecurityState;
use ringfence_core::security::admin::AdminRequest;
use ringfence_core::security::broker_settings::{BrokerChange, SettingsChange};
use ringfence_core::security::group_settings::GroupChange;
use ringfence_core::security::registry::Edit;
use ringfence_core::settings::goal::MIN_ISR;
use ringfence_core::settings::live::{LiveSettings, Scope};
use ringfence_protocol::acl::{ALLOW, ANY, AclOperation, LITERAL, ResourceType, WILDCARD};
use ringfence_protocol::kafka::security::*;
use ringfence_protocol::kafka::wire::Blob;
use ringfence_protocol::native::Setting;
use ringfence_protocol::sasl::Hash;

/// The name of the client, group and ACL resource. No simulated client has it.
const NAME: &str = "administered";
const DURABILITY: &str = "durability";
const GROUP_SETTING: &str = "consumer.heartbeat.interval.ms";

/// `None` removes the subject.
pub(in crate::cluster) type Value = Option<i64>;
pub(in crate::cluster) const FOREVER: Value = Some(-1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum Subject {
    DefaultRetention,
    TopicRetention,
    TopicSetting,
    /// The value is 0 for `memory` and 1 for `sync`.
    Durability,
    MinIsr,
    Setting(&'static str),
    GroupSetting,
    Quota(Resource),
    /// The value is its number of iterations.
    Credential(Hash),
    /// The value is 1.
    Acl,
}

/// The `set` and `unset` of a request for one setting.
pub(super) fn set_or_unset(key: &str, value: Value) -> (Vec<Setting>, Vec<String>) {
    let value = value.map(|value| match key {
        DURABILITY => ["memory", "sync"][value as usize].to_owned(),
        _ => value.to_string(),
    });
    match (key.to_owned(), value) {
        (key, Some(value)) => (vec![Setting { key, value }], Vec::new()),
        (key, None) => (Vec::new(), vec![key]),
    }
}

impl Subject {
    /// The edits that give a subject of the registry this value. `retention` is the topic setting that the run varies.
    pub(super) fn plan(self, retention: &str, value: Value, state: &SecurityState) -> Vec<Edit> {
        let request = match self {
            Subject::DefaultRetention => return plan_setting(&format!("log.{retention}"), value, state),
            Subject::Setting(key) => return plan_setting(key, value, state),
            Subject::GroupSetting => return plan_setting(GROUP_SETTING, value, state),
            Subject::TopicRetention | Subject::TopicSetting | Subject::Durability | Subject::MinIsr => {
                return Vec::new();
            }
            Subject::Quota(resource) => alter_quota(resource, value),
            Subject::Credential(hash) => alter_user(hash, value),
            Subject::Acl => alter_acl(value.is_some()),
        };
        let mut edits = Vec::new();
        request.execute(Ok(state), &Budgets::default().security, &mut edits);
        edits
    }

    /// Its value in a broker's state.
    pub(super) fn read(self, retention: &str, state: &SecurityState) -> Value {
        let setting = |key: &str| state.settings().of(Scope::Cluster).get(key)?.parse().ok();
        match self {
            Subject::DefaultRetention => setting(&format!("log.{retention}")),
            Subject::Setting(key) => setting(key),
            Subject::GroupSetting => state.group_settings(NAME)?.get(GROUP_SETTING)?.parse().ok(),
            Subject::TopicRetention | Subject::TopicSetting | Subject::Durability | Subject::MinIsr => None,
            Subject::Quota(resource) => {
                let entity = Entity {
                    user: Name::Absent,
                    client_id: Name::Exact(NAME.to_owned()),
                };
                Some(*state.quotas().entries().get(&entity)?.get(resource.key())? as i64)
            }
            Subject::Credential(hash) => {
                serde_json::to_value(state.users().get(&user(hash))?.get(&hash)?).ok()?["iterations"].as_i64()
            }
            Subject::Acl => self
                .plan(retention, None, state)
                .iter()
                .any(|edit| edit.value.is_none())
                .then_some(1),
        }
    }

    /// Its key, if it is a setting of the topic.
    pub(super) fn topic_key(self, retention: &str) -> Option<&str> {
        match self {
            Subject::TopicRetention => Some(retention),
            Subject::TopicSetting => Some("max.message.bytes"),
            Subject::Durability => Some(DURABILITY),
            Subject::MinIsr => Some(MIN_ISR),
            _ => None,
        }
    }
}

fn plan_setting(key: &str, value: Value, state: &SecurityState) -> Vec<Edit> {
    static STOCK: LazyLock<Arc<LiveSettings>> =
        LazyLock::new(|| Arc::new(LiveSettings::of(Default::default())));
    let (set, unset) = set_or_unset(key, value);
    let unset = Some(unset);
    let change = match key {
        GROUP_SETTING => SettingsChange::Group(GroupChange {
            group: NAME.to_owned(),
            set,
            unset,
        }),
        _ => SettingsChange::Broker(BrokerChange {
            node: None,
            set,
            unset,
            current: Arc::clone(&STOCK),
        }),
    };
    vec![
        change
            .plan(state, &STOCK.config().groups)
            .expect("a valid setting"),
    ]
}

fn alter_quota(resource: Resource, rate: Value) -> AdminRequest {
    let change = QuotaChange {
        entity: vec![EntityPart {
            entity_type: "client-id".to_owned(),
            name: Some(NAME.to_owned()),
        }],
        operations: vec![QuotaOperation {
            key: resource.key().to_owned(),
            value: rate.unwrap_or(0) as f64,
            remove: rate.is_none(),
        }],
    };
    AdminRequest::AlterQuotas(AlterQuotasRequest {
        entries: vec![change],
        ..AlterQuotasRequest::default()
    })
}

/// A change of one credential may remove its user's other one, and subjects are independent.
fn user(hash: Hash) -> String {
    format!("{NAME}{}", hash as i8)
}

fn alter_user(hash: Hash, iterations: Value) -> AdminRequest {
    let (mut request, name, mechanism) = (AlterUsersRequest::default(), user(hash), hash as i8);
    match iterations {
        Some(iterations) => request.upsertions.push(CredentialUpsertion {
            name,
            mechanism,
            iterations: iterations as i32,
            salt: Blob(vec![1]),
            salted_password: Blob(vec![2; hash.output_len()]),
        }),
        None => request.deletions.push(CredentialDeletion { name, mechanism }),
    }
    AdminRequest::AlterUsers(request)
}

fn alter_acl(exists: bool) -> AdminRequest {
    let (resource_type, name) = (ResourceType::Topic as i8, NAME.to_owned());
    if exists {
        AdminRequest::CreateAcls(CreateAclsRequest {
            acls: vec![AclBinding {
                resource_type,
                name,
                pattern_type: LITERAL,
                principal: format!("User:{NAME}"),
                host: WILDCARD.to_owned(),
                operation: AclOperation::Read as i8,
                permission: ALLOW,
            }],
            source: None,
        })
    } else {
        AdminRequest::DeleteAcls(DeleteAclsRequest {
            filters: vec![AclFilter {
                resource_type,
                name: Some(name),
                pattern_type: LITERAL,
                principal: None,
                host: None,
                operation: ANY,
                permission: ANY,
                with_sources: None,
            }],
        })
    }
}
