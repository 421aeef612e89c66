//! One record of the registry, and how two versions of it merge.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ring::digest;
use ringfence_protocol::native::ControllerEpoch;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Canary;
use crate::metadata::MetadataError;
use crate::security::state::{GROUPS, LISTENERS, QUOTAS, SETTINGS, USERS, Write};

/// A recovery raises the controller epoch by at least this much.
const EPOCHS_PER_ERA: u32 = 1_000;
const TIME_BITS: u32 = 48;
/// The name of the only field of a record that changes as a whole.
const WHOLE: &str = "";
const VERIFIER: &str = "verifier";
const SUPERSEDED: &str = "superseded";
const CREDENTIAL_FIELDS: [&str; 2] = [VERIFIER, SUPERSEDED];

/// Orders changes, also across the histories that a restore forks. It is a hybrid logical clock below a count of
/// recoveries, so a change after a recovery outranks the lost ones whatever the clocks say.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Serial(pub(super) u64);

impl Serial {
    pub(crate) fn at(epoch: ControllerEpoch, wall_ms: u64) -> Serial {
        let era = u64::from(epoch.0 / EPOCHS_PER_ERA).min(u64::MAX >> (TIME_BITS + 1));
        Serial(era << TIME_BITS | wall_ms.min((1 << TIME_BITS) - 1))
    }

    pub(super) fn next(self) -> Serial {
        Serial(self.0.saturating_add(1))
    }
}

/// A requested change of one record.
#[derive(Clone, Serialize, Deserialize)]
pub struct Edit {
    pub key: String,
    /// `None` removes the record.
    pub value: Option<String>,
    /// Fields that count as changed even if they keep their value, because a late copy may have another.
    pub named: Vec<String>,
    /// No operator asked for it, so it yields to any copy.
    pub is_provisional: bool,
}

impl Edit {
    /// The removal of a credential that only a late copy may have.
    pub(crate) fn of_absent_credential(removal: Write) -> Edit {
        if Canary::LateUserOutlivesRevocation.is_on() {
            return removal.into();
        }
        Edit::of_credential(removal)
    }

    /// Sets or removes a whole credential.
    pub(crate) fn of_credential(write: Write) -> Edit {
        if Canary::LateCopyUndoesPassword.is_on() {
            return write.into();
        }
        Edit {
            named: CREDENTIAL_FIELDS.map(str::to_owned).into(),
            ..write.into()
        }
    }

    /// Marks a credential as the older of its user's two, and leaves its verifier to a late copy.
    pub(crate) fn of_superseded(write: Write) -> Edit {
        Edit {
            named: vec![SUPERSEDED.to_owned()],
            ..write.into()
        }
    }

    pub(crate) fn check(&self) -> Result<(), MetadataError> {
        super::check(&self.key, self.value.as_deref().map(str::as_bytes))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, String::len)
    }
}

impl From<Write> for Edit {
    fn from((key, value): Write) -> Edit {
        Edit {
            key,
            value: value.map(|value| String::from_utf8_lossy(&value).into_owned()),
            named: Vec::new(),
            is_provisional: false,
        }
    }
}

/// Leaves out the value, which may be a credential.
impl fmt::Debug for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Edit")
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

/// A record, or what remains of a deleted one.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub(super) value: Option<String>,
    /// The last change of each field, including removed ones.
    pub(super) serials: BTreeMap<String, Serial>,
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("serials", &self.serials)
            .finish_non_exhaustive()
    }
}

impl Entry {
    pub(super) fn of(value: Option<String>) -> Entry {
        Entry {
            value,
            serials: BTreeMap::new(),
        }
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.value.as_deref().map(str::as_bytes)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, String::len)
    }

    pub(super) fn latest(&self) -> Serial {
        self.serials.values().copied().max().unwrap_or_default()
    }

    fn serial(&self, field: &str) -> Serial {
        self.serials.get(field).copied().unwrap_or_default()
    }

    pub(super) fn digest(&self, key: &str) -> u64 {
        let text = serde_json::to_vec(&(key, self)).expect("numbers and text");
        let hash = digest::digest(&digest::SHA256, &text);
        u64::from_le_bytes(hash.as_ref().as_chunks().0[0])
    }

    pub(super) fn edited(&self, edit: &Edit, serial: Serial) -> Entry {
        let mut next = Entry {
            value: edit.value.clone(),
            serials: self.serials.clone(),
        };
        let shape = Shape::of(&edit.key);
        let (old, new) = (shape.fields(self), shape.fields(&next));
        let changed = old
            .keys()
            .chain(new.keys())
            .filter(|field| shape == Shape::Whole || old.get(*field) != new.get(*field));
        next.serials
            .extend(changed.chain(&edit.named).map(|field| (field.clone(), serial)));
        next
    }

    /// This entry with the fields that `other` changed later. Each comes with the [baseline](super::Head::baseline) of
    /// its registry. A tie keeps this entry's field.
    pub(super) fn merged(
        &self,
        baseline: Serial,
        key: &str,
        (other, other_baseline): (&Entry, Serial),
    ) -> Entry {
        let mut merged = self.clone();
        if self == other || other.latest().max(other_baseline) <= baseline {
            return merged;
        }
        let shape = Shape::of(key);
        let (own, others) = (shape.fields(self), shape.fields(other));
        let names: BTreeSet<&String> = own
            .keys()
            .chain(others.keys())
            .chain(other.serials.keys())
            .collect();
        let mut fields = own.clone();
        for name in names {
            let serial = other.serial(name).max(other_baseline);
            let is_news = serial > other_baseline || own.get(name) != others.get(name);
            if is_news && serial > self.serial(name).max(baseline) {
                merged.serials.insert(name.clone(), serial);
                match others.get(name) {
                    Some(value) => fields.insert(name.clone(), value.clone()),
                    None => fields.remove(name),
                };
            }
        }
        if fields != own {
            merged.value = if fields == others {
                other.value.clone()
            } else {
                parse(self)
                    .or_else(|| parse(other))
                    .and_then(|record| shape.assemble(record, fields))
            };
        }
        merged
    }
}

type Fields = Map<String, Value>;

fn parse(entry: &Entry) -> Option<Fields> {
    serde_json::from_slice(entry.value()?).ok()
}

/// Which fields of a record change independently.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Whole,
    /// The members of this object.
    Object(&'static str),
    Credential,
    /// None has a history: only the record's broker knows what is right.
    Listeners,
}

impl Shape {
    fn of(key: &str) -> Shape {
        match key.split_inclusive('/').next() {
            Some(SETTINGS | GROUPS) => Shape::Object("settings"),
            Some(QUOTAS) => Shape::Object("limits"),
            Some(USERS) => Shape::Credential,
            Some(LISTENERS) => Shape::Listeners,
            _ => Shape::Whole,
        }
    }

    fn fields(self, entry: &Entry) -> Fields {
        match self {
            Shape::Whole => entry
                .value
                .iter()
                .map(|value| (WHOLE.to_owned(), value.as_str().into()))
                .collect(),
            Shape::Object(name) => match parse(entry).and_then(|mut record| record.remove(name)) {
                Some(Value::Object(fields)) => fields,
                _ => Fields::new(),
            },
            Shape::Credential => {
                let all = parse(entry).into_iter().flatten();
                all.filter(|(name, _)| CREDENTIAL_FIELDS.contains(&name.as_str()))
                    .collect()
            }
            Shape::Listeners => Fields::new(),
        }
    }

    /// `record` with `fields` from two versions; `None` if they leave nothing of it.
    fn assemble(self, mut record: Fields, fields: Fields) -> Option<String> {
        match self {
            Shape::Object(name) if !fields.is_empty() => _ = record.insert(name.to_owned(), fields.into()),
            Shape::Credential if fields.contains_key(VERIFIER) => {
                record.retain(|name, _| !CREDENTIAL_FIELDS.contains(&name.as_str()));
                record.extend(fields);
            }
            _ => return None,
        }
        Some(Value::Object(record).to_string())
    }
}
