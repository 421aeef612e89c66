//! The registry: the records of users, ACLs, quotas and stored settings, with the serial of each field's last change.
//!
//! The controller writes it, and each broker has a [`Mirror`]. Where two registries differ, the higher serial wins field
//! by field, so they merge in any order.
//!
//! A serial is a hybrid logical clock below a count of recoveries (the controller epoch divided by 1,000). Wall clocks
//! therefore decide only between a lost change and one that was made before the restore was noticed. Beyond 10,000
//! deletions, the baseline rises and replaces the oldest.

mod entry;
mod mirror;
mod revocation;
#[cfg(test)]
mod tests;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::{ACLS, LISTENERS, PREFIX, SETTINGS, SecurityState, Write, superseded_by_version};
use crate::metadata::records::{decode, encode};
use crate::metadata::{MetadataError, Transaction, Version, Versioned};
use crate::settings::live::StoredSettings;
pub use entry::{Edit, Entry, Serial};
pub use mirror::{Mirror, Source, import};
pub(crate) use revocation::write_revocation;
use revocation::{REVOCATIONS, Revocations};

/// Every write of every release changes this key and is guarded by it.
pub const VERSION: &str = "security/version";
const HEAD: &str = "serial";
const HISTORY: &str = "history/";
/// The serial that earlier releases give to records that have none. It outranks a bootstrap user.
const FIRST_SERIAL: Serial = Serial(2);
/// Older deletions are covered by the baseline.
const MAX_DELETIONS: usize = 10_000;

/// Bounds a list of entries.
#[derive(Debug, Clone, Copy)]
pub struct PageLimit {
    entries: usize,
    bytes: usize,
}

impl PageLimit {
    /// An entry takes two operations of an etcd transaction.
    pub const TRANSACTION: PageLimit = PageLimit {
        entries: 60,
        bytes: 256 << 10,
    };
    pub const MESSAGE: PageLimit = PageLimit {
        entries: 2_000,
        bytes: 1 << 20,
    };
    pub const UNLIMITED: PageLimit = PageLimit {
        entries: usize::MAX,
        bytes: usize::MAX,
    };

    /// Whether there is room for one more entry. The last one may exceed the bytes.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let has_room = self.entries > 0 && self.bytes > 0;
        (self.entries, self.bytes) = (self.entries.saturating_sub(1), self.bytes.saturating_sub(bytes));
        has_room
    }

    /// The first edits that fit.
    pub fn first_of(mut self, edits: &[Edit]) -> &[Edit] {
        &edits[..edits.iter().take_while(|edit| self.take(edit.bytes())).count()]
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The latest change.
    serial: Serial,
    /// Every field, present or not, is at least as new as this.
    baseline: Serial,
}

/// An earlier release raises `serial` and drops `baseline`. It does not say what it changed, so all records count as new.
#[derive(Deserialize)]
struct HeadRecord {
    serial: Serial,
    baseline: Option<Serial>,
}

#[derive(Serialize, Deserialize)]
struct HistoryRecord {
    serials: BTreeMap<String, Serial>,
}

/// The value of [`VERSION`]. It never repeats, unlike etcd's revisions after a restore.
#[derive(Debug, Serialize, Deserialize)]
pub struct Writer {
    /// The id of a controller's term; 0 for a broker.
    pub term: u64,
    pub nonce: u64,
}

/// New versions of some entries, and the head after them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Batch {
    pub(crate) entries: BTreeMap<String, Entry>,
    pub(crate) head: Head,
}

impl Batch {
    fn after(head: Head) -> Batch {
        Batch {
            entries: BTreeMap::new(),
            head,
        }
    }

    fn put(&mut self, key: String, entry: Entry) {
        self.head.serial = self.head.serial.max(entry.latest());
        self.entries.insert(key, entry);
    }

    fn raise_baseline(&mut self, to: Serial) {
        self.head.baseline = self.head.baseline.max(to);
        self.head.serial = self.head.serial.max(to);
    }

    pub(crate) fn has_settings(&self) -> bool {
        below(&self.entries, SETTINGS).next().is_some()
    }

    fn writes(&self, prefix: &str) -> Vec<Write> {
        let mut writes = vec![(format!("{prefix}{HEAD}"), Some(encode(self.head)))];
        for (key, entry) in &self.entries {
            let serials = Some(entry.serials.clone()).filter(|serials| !serials.is_empty());
            writes.push((format!("{prefix}{key}"), entry.value().map(<[u8]>::to_vec)));
            writes.push((
                format!("{prefix}{HISTORY}{key}"),
                serials.map(|serials| encode(HistoryRecord { serials })),
            ));
        }
        writes
    }

    /// Stores the batch if [`VERSION`] is still at `version`.
    pub fn transaction(&self, version: Version, writer: &Writer) -> Transaction {
        let mut transaction = Transaction {
            guards: Vec::new(),
            writes: self.writes(PREFIX),
        };
        transaction.guard(VERSION, version);
        transaction.put(VERSION, encode(writer));
        transaction
    }
}

/// Refuses what would make the stored registry unreadable.
fn check(key: &str, value: Option<&[u8]>) -> Result<(), MetadataError> {
    if key == HEAD || key.starts_with(HISTORY) || VERSION.strip_prefix(PREFIX) == Some(key) {
        return Err(MetadataError::Damaged {
            key: key.to_owned(),
            reason: "the key is reserved".to_owned(),
        });
    }
    SecurityState::default().replace(key, None, value)
}

fn below<'a>(
    entries: &'a BTreeMap<String, Entry>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a String, &'a Entry)> {
    entries
        .range(prefix.to_owned()..)
        .take_while(move |(key, _)| key.starts_with(prefix))
}

/// The registry as read from a store.
#[derive(Debug, Default)]
pub struct Listing {
    pub registry: Registry,
    /// The record [`VERSION`].
    pub version: Option<Versioned>,
    /// The records are from a release without serials, so their head has yet to be stored.
    pub lacks_head: bool,
}

impl Listing {
    /// Takes the records whose keys start with `prefix`.
    pub fn of(prefix: &str, records: &[(String, Versioned)]) -> Result<Listing, MetadataError> {
        let own = || {
            records
                .iter()
                .filter_map(|(key, found)| Some((key.strip_prefix(prefix)?, found)))
        };
        let (mut listing, mut batch) = (Listing::default(), Batch::default());
        for (key, found) in own() {
            if VERSION.strip_prefix(PREFIX) == Some(key) {
                listing.version = Some(found.clone());
            } else if key == HEAD {
                let HeadRecord { serial, baseline } = decode(key, &found.value)?;
                batch.head = Head {
                    serial,
                    baseline: baseline.unwrap_or(serial),
                };
            } else if let Some(of) = key.strip_prefix(HISTORY) {
                let HistoryRecord { serials } = decode(key, &found.value)?;
                batch.entries.entry(of.to_owned()).or_default().serials = serials;
            } else {
                let value = String::from_utf8_lossy(&found.value).into_owned();
                batch.entries.entry(key.to_owned()).or_default().value = Some(value);
            }
        }
        for Edit { key, value, .. } in superseded_by_version(own()).into_iter().map(Edit::from) {
            if let Some(entry) = batch
                .entries
                .get_mut(&key)
                .filter(|entry| entry.serials.is_empty())
            {
                entry.value = value;
            }
        }
        let is_unordered =
            |(key, entry): (&String, &Entry)| entry.serials.is_empty() && !key.starts_with(LISTENERS);
        listing.lacks_head = batch.head.baseline == Serial(0) && batch.entries.iter().any(is_unordered);
        if listing.lacks_head {
            batch.raise_baseline(FIRST_SERIAL);
        }
        listing.registry.apply(batch);
        Ok(listing)
    }
}

#[derive(Debug, Default)]
pub struct Registry {
    entries: BTreeMap<String, Entry>,
    head: Head,
    /// The XOR of the entries' digests.
    digest: u64,
    /// The entries without a value, oldest first.
    deletions: BTreeSet<(Serial, String)>,
}

impl Registry {
    pub(crate) fn get(&self, key: &str) -> &Entry {
        static ABSENT: Entry = Entry {
            value: None,
            serials: BTreeMap::new(),
        };
        self.entries.get(key).unwrap_or(&ABSENT)
    }

    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &String> {
        self.entries.keys()
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// A batch that changes nothing.
    pub fn batch(&self) -> Batch {
        Batch::after(self.head)
    }

    pub(crate) fn settings(&self) -> Result<StoredSettings, MetadataError> {
        let mut state = SecurityState::default();
        below(&self.entries, SETTINGS)
            .try_for_each(|(key, entry)| state.replace(key, None, entry.value()))?;
        Ok(state.settings().clone())
    }

    pub(crate) fn apply(&mut self, batch: Batch) {
        self.head = batch.head;
        batch
            .entries
            .into_iter()
            .for_each(|(key, entry)| self.put(key, entry));
    }

    fn put(&mut self, key: String, entry: Entry) {
        if let Some((key, old)) = self.entries.remove_entry(&key) {
            self.digest ^= old.digest(&key);
            self.deletions.remove(&(old.latest(), key));
        }
        if entry == Entry::default() {
            return;
        }
        self.digest ^= entry.digest(&key);
        if entry.value.is_none() {
            self.deletions.insert((entry.latest(), key.clone()));
        }
        self.entries.insert(key, entry);
    }

    /// The batch that carries out `edits` at the time `now`.
    pub fn edit(&self, edits: &[Edit], now: Serial) -> Batch {
        let mut batch = self.batch();
        for edit in edits {
            let old = self.get(&edit.key);
            let serial = if edit.is_provisional {
                old.latest().max(self.head.baseline).next()
            } else {
                self.head.serial.next().max(now)
            };
            batch.put(edit.key.clone(), old.edited(edit, serial));
        }
        batch
    }

    /// The batch that turns this registry into `other`.
    pub(crate) fn changes_to(&self, other: &Registry) -> Batch {
        let keys = self
            .keys()
            .chain(other.keys())
            .filter(|key| self.get(key) != other.get(key));
        Batch {
            entries: keys.map(|key| (key.clone(), other.get(key).clone())).collect(),
            head: other.head,
        }
    }

    /// The batch that merges the [offer](Mirror::offer) of a mirror with this digest, if it has anything newer.
    pub(crate) fn accept(&self, offer: Batch, digest: u64) -> Option<Batch> {
        let mut batch = self.batch();
        // A baseline speaks for all entries, so they must be the mirror's.
        if digest == self.digest {
            batch.raise_baseline(offer.head.baseline);
        }
        for (key, offered) in offer.entries {
            let own = self.get(&key);
            let merged = if key.starts_with(LISTENERS) {
                offered
            } else {
                own.merged(self.head.baseline, &key, (&offered, Serial(0)))
            };
            if merged != *own && check(&key, merged.value()).is_ok() {
                batch.put(key, merged);
            }
        }
        (!batch.entries.is_empty() || batch.head != self.head).then_some(batch)
    }

    /// The next batch that removes the [`Revocations`], after any ACLs that were merged just as they were stored. No copy
    /// may be outstanding.
    pub(crate) fn retire_revocations(&self) -> Option<Batch> {
        let stored = || below(&self.entries, REVOCATIONS).filter(|(_, entry)| entry.value.is_some());
        stored().next()?;
        let revocations = Revocations::of(stored());
        let revoked =
            below(&self.entries, ACLS).filter(|(key, entry)| revocations.revoke(key, entry).is_some());
        let removals = revoked
            .chain(stored())
            .map(|(key, _)| Edit::from((key.clone(), None)));
        Some(self.edit(
            &Vec::from_iter(removals.take(PageLimit::TRANSACTION.entries)),
            self.head.serial,
        ))
    }

    /// The batch that replaces the oldest deletions with a higher baseline, if there are too many. No copy may be
    /// outstanding: the baseline would outrank its changes.
    pub fn prune(&self) -> Option<Batch> {
        (self.deletions.len() > MAX_DELETIONS).then(|| {
            let mut batch = self.batch();
            for (serial, key) in self.deletions.iter().take(PageLimit::TRANSACTION.entries) {
                batch.raise_baseline(*serial);
                batch.put(key.clone(), Entry::default());
            }
            batch
        })
    }
}
