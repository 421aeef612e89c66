//! DescribeClientQuotas and AlterClientQuotas.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest;
use ringfence_protocol::kafka::security::{
    AlterQuotasRequest, AlterQuotasResponse, DescribeQuotasRequest, DescribeQuotasResponse, EntityPart,
    QuotaAltered, QuotaComponent, QuotaEntry, QuotaOperation, QuotaValue,
};
use serde::{Deserialize, Serialize};

use super::acl::MAX_TEXT_BYTES;
use super::admin::{
    Edits, Failure, Given, UNKNOWN_ENTITY_TYPE, described, invalid, push, sources_after, status,
};
use super::registry::Edit;
use super::state::{QUOTAS, Sources, Write};
use crate::limits::quota::{Entity, Limits, Name, Resource};
use crate::metadata::records::encode;

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

/// How a filter matches names.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

#[derive(Serialize, Deserialize)]
pub(super) struct QuotaRecord {
    pub(super) entity: Entity,
    pub(super) limits: Limits,
    /// By the key of each limit that is a copy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) sources: BTreeMap<String, Sources>,
}

fn to_wire(entity: &Entity) -> Vec<EntityPart> {
    let parts = [(CLIENT_ID, &entity.client_id), (USER, &entity.user)]
        .into_iter()
        .filter_map(|(kind, name)| {
            let name = match name {
                Name::Absent => return None,
                Name::Default => None,
                Name::Exact(name) => Some(name.clone()),
            };
            Some(EntityPart {
                entity_type: kind.to_owned(),
                name,
            })
        });
    parts.collect()
}

fn from_wire(parts: &[EntityPart]) -> Result<Entity, Failure> {
    let mut entity = Entity::default();
    for part in parts {
        let slot = match &*part.entity_type {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            _ => {
                return Err(invalid(
                    "quotas apply to a user, a client-id or both; for addresses see max.connections.per.ip",
                ));
            }
        };
        if part.name.as_deref() == Some("") {
            return Err(invalid(
                "an empty name cannot have a quota; use the default quota",
            ));
        }
        if part.name.as_ref().is_some_and(|name| name.len() > MAX_TEXT_BYTES) {
            return Err(invalid(
                "only a name of at most 1024 bytes can have a quota; use the default quota",
            ));
        }
        if std::mem::replace(slot, part.name.clone().map_or(Name::Default, Name::Exact)) != Name::Absent {
            return Err(invalid("an entity has the same type twice"));
        }
    }
    (!parts.is_empty())
        .then_some(entity)
        .ok_or(invalid("the entity is empty; name a user or a client-id"))
}

fn check_filter(components: &[QuotaComponent]) -> Result<(), Failure> {
    let mut kinds = BTreeSet::new();
    for QuotaComponent {
        entity_type,
        match_type,
        name,
    } in components
    {
        if entity_type.is_empty() || !kinds.insert(entity_type.as_str()) {
            return Err(invalid("an entity type is empty, or is given twice"));
        }
        if ![USER, CLIENT_ID, IP].contains(&entity_type.as_str()) {
            return Err(UNKNOWN_ENTITY_TYPE);
        }
        if !matches!((*match_type, name), (EXACT, Some(_)) | (DEFAULT | ANY, None)) {
            return Err(invalid("the match type is unknown, or does not fit the name"));
        }
    }
    (kinds.len() < 2 || !kinds.contains(IP))
        .then_some(())
        .ok_or(invalid("ip cannot be combined with other entity types"))
}

fn selects(filter: &DescribeQuotasRequest, entity: &[EntityPart]) -> bool {
    let is_met = |wanted: &QuotaComponent| {
        entity.iter().any(|part| {
            part.entity_type == wanted.entity_type && (wanted.match_type == ANY || part.name == wanted.name)
        })
    };
    filter.components.iter().all(is_met) && (!filter.strict || filter.components.len() == entity.len())
}

pub(super) fn describe(state: Given<'_>, filter: &DescribeQuotasRequest) -> DescribeQuotasResponse {
    let entries = state.and_then(|state| {
        check_filter(&filter.components)?;
        let entries = state
            .quotas()
            .entries()
            .iter()
            .map(|(entity, limits)| QuotaEntry {
                entity: to_wire(entity),
                values: limits
                    .iter()
                    .map(|(key, value)| QuotaValue {
                        key: key.clone(),
                        value: *value,
                        sources: described(filter.with_sources, || state.quota_sources(entity).remove(key)),
                    })
                    .collect(),
            });
        Ok(entries.filter(|entry| selects(filter, &entry.entity)).collect())
    });
    let (error, message) = status(&entries);
    DescribeQuotasResponse {
        throttle_ms: 0,
        error,
        message,
        entries: entries.ok(),
    }
}

fn changed(mut limits: Limits, operations: &[QuotaOperation]) -> Result<Limits, Failure> {
    let mut seen = BTreeSet::new();
    for QuotaOperation { key, value, remove } in operations {
        let is_whole = value.fract() == 0.0 && *value <= i64::MAX as f64;
        match Resource::ALL.into_iter().find(|resource| resource.key() == key) {
            _ if !seen.insert(key) => return Err(invalid("a quota is given twice")),
            _ if *remove => limits.remove(key),
            None => {
                return Err(invalid(
                    "the quotas are producer_byte_rate, consumer_byte_rate and request_percentage",
                ));
            }
            Some(_) if !value.is_finite() || *value <= 0.0 => {
                return Err(invalid("a quota must be a number above 0"));
            }
            Some(Resource::ProducedBytes | Resource::FetchedBytes) if !is_whole => {
                return Err(invalid("a byte rate must be a whole number"));
            }
            Some(_) => limits.insert(key.clone(), *value),
        };
    }
    Ok(limits)
}

fn record(record: QuotaRecord) -> Write {
    let id = BASE64_URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, &encode(&record.entity)));
    (
        format!("{QUOTAS}{id}"),
        (!record.limits.is_empty()).then(|| encode(record)),
    )
}

fn changed_sources(
    mut all: BTreeMap<String, Sources>,
    operations: &[QuotaOperation],
    source: Option<&String>,
) -> Result<BTreeMap<String, Sources>, Failure> {
    for operation in operations {
        let known = all.remove(&operation.key).unwrap_or_default();
        if source.is_some() && !operation.remove {
            all.insert(operation.key.clone(), sources_after(known, source)?);
        }
    }
    Ok(all)
}

pub(super) fn alter(
    state: Given<'_>,
    request: &AlterQuotasRequest,
    writes: &mut Edits<'_>,
) -> AlterQuotasResponse {
    let mut counts = BTreeMap::<Entity, usize>::new();
    for entity in request.entries.iter().flat_map(|entry| from_wire(&entry.entity)) {
        *counts.entry(entity).or_default() += 1;
    }
    let entries = request.entries.iter().map(|entry| {
        let (error, message) = status(&state.and_then(|state| {
            let entity = Some(from_wire(&entry.entity)?).filter(|entity| counts[entity] == 1);
            let entity = entity.ok_or(invalid("the entity is named twice in this request"))?;
            let old = state.quotas().entries().get(&entity).cloned().unwrap_or_default();
            let new = changed(old.clone(), &entry.operations)?;
            if request.validate_only {
                return Ok(());
            }
            let is_new = old.is_empty() && !new.is_empty();
            let keys = Resource::ALL.map(Resource::key).into_iter();
            let named = keys.filter(|key| entry.operations.iter().any(|it| it.key == *key));
            let sources = changed_sources(
                state.quota_sources(&entity),
                &entry.operations,
                request.source.as_ref(),
            )?;
            let edit = Edit {
                named: named.map(str::to_owned).collect(),
                ..record(QuotaRecord {
                    entity,
                    limits: new,
                    sources,
                })
                .into()
            };
            push(state, writes, edit, is_new)
        }));
        QuotaAltered {
            error,
            message,
            // In Kafka's order, on which some clients rely.
            entity: from_wire(&entry.entity).map_or_else(|_| entry.entity.clone(), |it| to_wire(&it)),
        }
    });
    AlterQuotasResponse {
        throttle_ms: 0,
        entries: entries.collect(),
    }
}
