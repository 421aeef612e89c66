//! What the administrator has asked for. Deletions and the brokers' settings are held against this, and never against
//! what the cluster believes.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::native::NodeId;

use crate::cluster::administrator::{FOREVER, Subject, Value};

#[derive(Debug)]
struct Requested {
    value: Value,
    /// It was acknowledged, and the store has not been restored since.
    is_stored: bool,
    /// The brokers that were live at its acknowledgement and still have that directory.
    holders: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub(in crate::cluster) struct Requests {
    history: BTreeMap<Subject, Vec<Requested>>,
    /// At some time the requests may have given the current topic a limited retention.
    allows_expiry: bool,
}

impl Requests {
    pub(in crate::cluster) fn subjects(&self) -> impl Iterator<Item = Subject> {
        self.history.keys().copied()
    }

    /// The last value that cannot have been lost, and all that were requested after it.
    pub(in crate::cluster) fn possible(&self, subject: Subject) -> Vec<Value> {
        let history = self.history.get(&subject).map_or(&[][..], Vec::as_slice);
        let certain = history
            .iter()
            .rposition(|it| it.is_stored || !it.holders.is_empty());
        let values = history[certain.unwrap_or(0)..].iter().map(|it| it.value);
        values.chain(certain.is_none().then_some(None)).collect()
    }

    pub(in crate::cluster) fn allows_expiry(&self) -> bool {
        self.allows_expiry
    }

    /// Whether the topic may have a limited retention once this is requested.
    pub(in crate::cluster) fn would_expire(&self, changed: Subject, value: Value) -> bool {
        let possible = |subject| {
            self.possible(subject)
                .into_iter()
                .chain((subject == changed).then_some(value))
        };
        possible(Subject::TopicRetention).any(|own| own != FOREVER)
            && possible(Subject::DefaultRetention).any(|default| default.is_some() && default != FOREVER)
    }

    pub(in crate::cluster) fn on_request(&mut self, subject: Subject, value: Value) {
        self.allows_expiry |= self.would_expire(subject, value);
        let requested = Requested {
            value,
            is_stored: false,
            holders: BTreeSet::new(),
        };
        self.history.entry(subject).or_default().push(requested);
    }

    pub(in crate::cluster) fn on_acknowledged(&mut self, subject: Subject, holders: BTreeSet<NodeId>) {
        if let Some(last) = self
            .history
            .get_mut(&subject)
            .and_then(|history| history.last_mut())
        {
            (last.is_stored, last.holders) = (true, holders);
        }
    }

    pub(in crate::cluster) fn on_new_topic(&mut self) {
        self.history.remove(&Subject::TopicRetention);
        self.on_nothing_expired();
    }

    /// No record was old enough for the earlier retentions, so they justify no deletion.
    pub(in crate::cluster) fn on_nothing_expired(&mut self) {
        self.allows_expiry = self.would_expire(Subject::TopicRetention, None);
    }

    pub(in crate::cluster) fn on_store_restored(&mut self) {
        self.history
            .values_mut()
            .flatten()
            .for_each(|it| it.is_stored = false);
    }

    pub(in crate::cluster) fn on_directory_lost(&mut self, node: NodeId) {
        self.history
            .values_mut()
            .flatten()
            .for_each(|it| _ = it.holders.remove(&node));
    }
}
