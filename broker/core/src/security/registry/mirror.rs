//! A broker's durable copy of the registry, and the state that its shards read.
//!
//! The mirror never goes back. Where it is newer than its source, as after a restore, it keeps its own fields and offers
//! them until the source has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_protocol::native::ControllerEpoch;

use super::revocation::{REVOCATIONS, Revocations};
use super::wire::{Page, Position, Report, Start};
use super::{Batch, Edit, Entry, Head, Listing, PageLimit, Registry, Serial, below};
use crate::Canary;
use crate::metadata::page::MetadataPage;
use crate::metadata::{MetadataError, MetadataStore, Transaction};
use crate::security::SecurityState;
use crate::security::state::{LISTENERS, ListenersRecord, PREFIX, SETTINGS, Write};

/// The key prefix of the copy in a broker's own store.
const COPY: &str = "copy/security/";

/// Where a mirror gets its changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Source {
    /// From the store, until a controller responds.
    #[default]
    Unknown,
    /// From the store: this is a single node.
    Store,
    Controller,
}

/// Pages that wait for the rest of their metadata update.
#[derive(Debug, Default)]
struct Staged {
    batch: Batch,
    /// Entries that it omits do not exist.
    is_full: bool,
}

#[derive(Debug, Default)]
pub struct Mirror {
    own: Registry,
    /// The source's version of each entry in which the mirror is ahead.
    outdated: BTreeMap<String, Entry>,
    source_head: Head,
    source: Source,
    epoch: ControllerEpoch,
    /// The key of this broker's listeners, in which it is always right.
    listeners: String,
    state: Arc<SecurityState>,
    /// A record cannot be read. It may be a DENY, so `state` stays as it was.
    damage: Option<MetadataError>,
    has_copy: bool,
    unsaved: BTreeSet<String>,
    saved_head: Head,
    staged: Option<Staged>,
    lacks_pages: bool,
    /// See [`Report`].
    received: Option<Position>,
    merged: Option<Position>,
    applied: Option<Position>,
}

impl Mirror {
    pub fn of_single_node(listeners: &ListenersRecord) -> Mirror {
        Mirror {
            source: Source::Store,
            ..Mirror::new(Registry::default(), listeners)
        }
    }

    /// Loads the copy of a cluster's member.
    pub fn load(store: &impl MetadataStore, listeners: &ListenersRecord) -> Result<Mirror, MetadataError> {
        let copy = Listing::of(COPY, &store.list(COPY)?)?.registry;
        Ok(Mirror {
            has_copy: true,
            saved_head: copy.head,
            ..Mirror::new(copy, listeners)
        })
    }

    fn new(mut own: Registry, listeners: &ListenersRecord) -> Mirror {
        let Edit { key, value, .. } = listeners.write().into();
        own.put(key.clone(), Entry::of(value));
        let mut mirror = Mirror {
            source_head: own.head,
            own,
            listeners: key,
            ..Mirror::default()
        };
        mirror.set_state(mirror.decode_all());
        mirror
    }

    pub fn state(&self) -> Result<&Arc<SecurityState>, MetadataError> {
        self.damage.clone().map_or(Ok(&self.state), Err)
    }

    pub fn registry(&self) -> &Registry {
        &self.own
    }

    pub fn source(&self) -> Source {
        self.source
    }

    /// The controller's position that the state equals. There is none while the mirror is ahead: an edit planned then
    /// would pass its newer fields off as fresh changes, which outrank a still newer copy.
    pub fn position(&self) -> Option<Position> {
        self.merged.filter(|_| self.outdated.is_empty())
    }

    /// The serial of a change that this broker writes itself.
    pub fn serial_at(&self, wall_ms: u64) -> Serial {
        Serial::at(self.epoch, wall_ms)
    }

    /// Merges what was read from the store.
    pub fn on_listing(&mut self, listed: &Registry) {
        if self.source != Source::Controller {
            self.merge_all(listed);
        }
    }

    /// Merges what this broker has written to the store.
    pub fn on_stored(&mut self, batch: Batch) {
        if self.source != Source::Controller {
            self.merge(batch);
        }
    }

    /// Takes the registry's part of a heartbeat response, and applies it if that completes the update. The topics in
    /// the response are held back while pages are missing. Controllers before `followed` are ignored.
    pub fn on_response(
        &mut self,
        page: Option<Page>,
        metadata: &mut MetadataPage,
        followed: ControllerEpoch,
    ) {
        if metadata.controller_epoch < followed {
            return;
        }
        self.epoch = metadata.controller_epoch;
        if let Some(page) = page {
            self.stage(page);
        }
        metadata.is_last &= !self.lacks_pages;
        if metadata.is_last && self.source == Source::Controller {
            self.merge_staged();
            let is_recovering = metadata.notice.is_some_and(|notice| notice.unreconciled > 0);
            if self.state.is_recovering != is_recovering {
                Arc::make_mut(&mut self.state).is_recovering = is_recovering;
            }
            self.suspend_if_ahead(metadata);
        }
    }

    fn start_over(&mut self) {
        (self.source, self.lacks_pages) = (Source::Controller, true);
        (self.staged, self.received, self.merged) = (None, None, None);
    }

    fn stage(&mut self, page: Page) {
        let has = |position| self.received.is_some_and(|own| own.includes(position));
        match page.start {
            _ if has(page.end) => return,
            Start::After(position) if has(position) => {}
            Start::Empty => {
                self.staged = Some(Staged {
                    is_full: true,
                    ..Staged::default()
                });
            }
            Start::Digest(digest) if digest == self.own.digest => {
                self.staged = None;
                self.outdated.clear();
            }
            Start::After(_) | Start::Digest(_) => return self.start_over(),
        }
        let staged = &mut self.staged.get_or_insert_default().batch;
        staged.entries.extend(page.batch.entries);
        staged.head = page.batch.head;
        (self.source, self.received, self.lacks_pages) = (Source::Controller, Some(page.end), !page.is_last);
    }

    fn merge_staged(&mut self) {
        match self.staged.take() {
            Some(Staged { batch, is_full: true }) => {
                let mut all = Registry::default();
                all.apply(batch);
                self.merge_all(&all);
            }
            Some(Staged { batch, .. }) => self.merge(batch),
            None => {}
        }
        self.merged = self.received;
    }

    /// Suspends retention while the controller derives it from older defaults than this broker has.
    fn suspend_if_ahead(&self, metadata: &mut MetadataPage) {
        if below(&self.outdated, SETTINGS).next().is_some() {
            let notice = metadata.notice.get_or_insert_default();
            notice.unreconciled = notice.unreconciled.max(1);
        }
    }

    fn merge_all(&mut self, source: &Registry) {
        self.outdated.clear();
        self.merge(self.own.changes_to(source));
    }

    fn merge(&mut self, Batch { mut entries, head }: Batch) {
        if std::mem::replace(&mut self.source_head, head).baseline != head.baseline {
            for (key, entry) in std::mem::take(&mut self.outdated) {
                entries.entry(key).or_insert(entry);
            }
        }
        let mut changes = Batch::after(self.own.head);
        changes.raise_baseline(head.baseline);
        changes.head.serial = changes.head.serial.max(head.serial);
        let revocations =
            Revocations::of(below(&entries, REVOCATIONS).chain(below(&self.own.entries, REVOCATIONS)));
        for (key, entry) in entries {
            let own = self.own.get(&key);
            let merged = match key == self.listeners {
                true => own.clone(),
                false if Canary::HigherSerialReplacesCopy.is_on() && head.serial >= self.own.head.serial => {
                    entry.clone()
                }
                false => entry.merged(head.baseline, &key, (own, self.own.head.baseline)),
            };
            let merged = revocations.revoke(&key, &merged).unwrap_or(merged);
            if merged == entry {
                self.outdated.remove(&key)
            } else {
                self.outdated.insert(key.clone(), entry)
            };
            if merged != *own {
                changes.put(key, merged);
            }
        }
        self.apply(changes);
    }

    fn apply(&mut self, changes: Batch) {
        if changes.entries.is_empty() {
            return self.own.apply(changes);
        }
        let copied = changes
            .entries
            .keys()
            .filter(|key| self.has_copy && !key.starts_with(LISTENERS));
        self.unsaved.extend(copied.cloned());
        let state = self.decode_changes(&changes);
        self.own.apply(changes);
        self.set_state(state.or_else(|_| self.decode_all()));
    }

    fn decode_changes(&self, changes: &Batch) -> Result<SecurityState, MetadataError> {
        let mut state = SecurityState::clone(self.state()?);
        for (key, entry) in &changes.entries {
            state.replace(key, self.own.get(key).value(), entry.value())?;
        }
        Ok(state)
    }

    fn decode_all(&self) -> Result<SecurityState, MetadataError> {
        let mut state = SecurityState::default();
        for (key, entry) in &self.own.entries {
            state.replace(key, None, entry.value())?;
        }
        Ok(state)
    }

    fn set_state(&mut self, state: Result<SecurityState, MetadataError>) {
        self.damage = state.map(|state| self.state = Arc::new(state)).err();
        if let Some(error) = &self.damage {
            tracing::error!(%error, "changes of settings, users and ACLs have no effect until this record is fixed or removed");
        }
    }

    /// The next transaction that the source needs to catch up with this mirror. The baseline comes last.
    pub fn offer(&self) -> Option<Batch> {
        let (mut batch, mut budget) = (Batch::after(self.source_head), PageLimit::TRANSACTION);
        let newer = self.outdated.keys().map(|key| (key, self.own.get(key)));
        for (key, entry) in newer.take_while(|(key, entry)| budget.take(key.len() + entry.bytes())) {
            batch.put(key.clone(), entry.clone());
        }
        if batch.entries.is_empty() {
            batch.raise_baseline(self.own.head.baseline);
        }
        (!batch.entries.is_empty() || batch.head != self.source_head).then_some(batch)
    }

    pub(crate) fn report(&self) -> Report {
        Report {
            digest: self.own.digest,
            received: self.received,
            merged: self.merged,
            applied: self.applied,
            offer: self.merged.and_then(|_| self.offer()),
        }
    }

    /// Notes that all shards have applied the current state. Returns whether that is news for the controller.
    pub(crate) fn confirm(&mut self) -> bool {
        self.damage.is_none() && std::mem::replace(&mut self.applied, self.merged) != self.merged
    }

    /// Makes the copy durable. A failure is only logged, because a revoked right must take effect on a full disk too.
    pub(crate) fn save(&mut self, store: &mut impl MetadataStore) {
        if !self.has_copy || (self.unsaved.is_empty() && self.saved_head == self.own.head) {
            return;
        }
        let mut batch = self.own.batch();
        batch.entries.extend(
            self.unsaved
                .iter()
                .map(|key| (key.clone(), self.own.get(key).clone())),
        );
        match store.commit(Transaction {
            guards: Vec::new(),
            writes: batch.writes(COPY),
        }) {
            Ok(_) => (self.unsaved, self.saved_head) = (BTreeSet::new(), batch.head),
            Err(error) => {
                tracing::warn!(%error, "cannot update the local copy of settings, users and ACLs; retrying with the next change");
            }
        }
    }
}

/// The writes that turn a single node's own registry into its copy of a cluster's.
pub fn import(store: &impl MetadataStore) -> Result<Vec<Write>, MetadataError> {
    let stored = store.list(PREFIX)?;
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    let Registry {
        mut entries, head, ..
    } = Listing::of(PREFIX, &stored)?.registry;
    entries.retain(|key, _| !key.starts_with(LISTENERS));
    let mut writes = Batch { entries, head }.writes(COPY);
    writes.extend(stored.into_iter().map(|(key, _)| (key, None)));
    Ok(writes)
}
