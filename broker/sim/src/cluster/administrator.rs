//! An operator who changes settings, users, ACLs and quotas amid the faults, one request at a time.
//!
//! Every live broker must have a change when it is acknowledged, and all must end up with it.

pub(super) mod scenarios;
mod subject;

use std::cell::Ref;

use ringfence_core::limits::quota::Resource;
use ringfence_core::security::registry::Mirror;
use ringfence_core::security::registry::wire::Proposal;
use ringfence_core::settings::goal::MIN_ISR;
use ringfence_protocol::native::{AlterTopic, BrokerInfo, NodeId, Request};
use ringfence_protocol::sasl::Hash;

use super::control::Outcome;
use super::fault_rng::FaultRng;
use super::{Cluster, MS, Plan, RETENTION_BYTES};
use crate::Violation;
use subject::set_or_unset;
pub(super) use subject::{FOREVER, Subject, Value};

const SUBJECTS: [Subject; 8] = [
    Subject::Setting("num.io.threads"),
    Subject::Setting("background.threads"),
    Subject::GroupSetting,
    Subject::Quota(Resource::ProducedBytes),
    Subject::Quota(Resource::FetchedBytes),
    Subject::Credential(Hash::Sha256),
    Subject::Credential(Hash::Sha512),
    Subject::Acl,
];

pub(super) struct Administrator {
    rng: FaultRng,
    /// The time of the next random change.
    next_at: u64,
    /// The topic setting that limits retention.
    retention: &'static str,
    /// Some topics inherit their minimum ISR.
    varies_min_isr: bool,
    pending: Option<Subject>,
    acknowledged: u64,
}

impl Administrator {
    pub(super) fn new(plan: Plan) -> Administrator {
        let mut rng = FaultRng::new(plan.seed.rotate_left(41) ^ 0xad31);
        let is_enabled = plan.insists_on("changing settings")
            || (!plan.plain && !plan.is_scripted() && plan.faults > 0 && rng.odds(1, 2));
        Administrator {
            rng,
            next_at: if is_enabled { 0 } else { u64::MAX },
            retention: if is_enabled { "retention.bytes" } else { "retention.ms" },
            varies_min_isr: plan.has_wide_produces(),
            pending: None,
            acknowledged: 0,
        }
    }

    fn draw(&mut self, varies_retention: bool) -> (Subject, Value) {
        let rng = &mut self.rng;
        let (subject, value) = match (rng.below(6), *rng.pick(&SUBJECTS)) {
            (0 | 1, _) if varies_retention => (
                Subject::DefaultRetention,
                *rng.pick(&[FOREVER, RETENTION_BYTES.parse().ok()]),
            ),
            (2 | 3, _) if varies_retention => (Subject::TopicRetention, FOREVER),
            (4, _) if self.varies_min_isr => (Subject::Setting(MIN_ISR), Some(rng.between(1, 2) as i64)),
            (_, Subject::Acl) => (Subject::Acl, Some(1)),
            (_, subject) => (subject, Some(5_000 + rng.below(4) as i64)),
        };
        (subject, value.filter(|_| rng.odds(2, 3)))
    }
}

impl Cluster {
    pub(super) fn mirror(&self, node: NodeId) -> Option<Ref<'_, Mirror>> {
        Some(self.hosts[&node].session.as_ref()?.publisher.mirror().borrow())
    }

    /// Judges the response to the last request, or makes the next one if it is due.
    pub(super) fn drive_administrator(&mut self) -> Result<(), Violation> {
        if let Some(outcome) = self.control.take_outcome() {
            return match (self.administrator.pending.take(), outcome) {
                (Some(subject), Outcome::Acknowledged { live }) => self.on_acknowledged(subject, &live),
                _ => Ok(()),
            };
        }
        if self.healed || self.administrator.pending.is_some() || self.now < self.administrator.next_at {
            return Ok(());
        }
        self.administrator.rng.next_fault();
        self.administrator.next_at = self.now + self.administrator.rng.between(1, 600) * MS;
        // A random restore of both the store and directories may lose the change that made a later one safe.
        let varies_retention = !(self.plan.groups
            || self.plan.compaction.is_some()
            || self.plan.retains()
            || self.store_operator.is_enabled());
        let (subject, value) = self.administrator.draw(varies_retention);
        let requests = &self.judge.requests;
        if requests.allows_expiry()
            || !requests.would_expire(subject, value)
            || self.administrator.rng.odds(1, 20)
        {
            self.request_change(subject, value);
        }
        Ok(())
    }

    /// Sends a request through a random broker, unless that broker or the controller is unavailable.
    fn request_change(&mut self, subject: Subject, value: Value) {
        let (nodes, retention, now) = (self.nodes(), self.administrator.retention, self.now_at(NodeId(0)));
        let node = *self.administrator.rng.pick(&nodes);
        let Some(mirror) = self
            .mirror(node)
            .filter(|it| it.position().is_some() && self.control.is_there())
        else {
            return;
        };
        // A broker catches up before it plans. Other stale plans meet a conflict, but a filter would just match less.
        let newest = self.control.controller().map(|it| it.registry_position());
        if matches!((subject, value), (Subject::Acl, None)) && mirror.position() != newest {
            return tracing::debug!(
                us = self.now / 1000,
                node = node.0,
                "no ACL is deleted through a broker that lags"
            );
        }
        let proposal = Proposal {
            base: mirror.position(),
            edits: subject.plan(retention, value, mirror.state().expect("valid records")),
        };
        drop(mirror);
        if let Some(key) = subject.topic_key(retention) {
            let (name, (set, unset)) = (self.wanted.name.clone(), set_or_unset(key, value));
            self.control
                .request(now, Request::AlterTopic(AlterTopic { name, set, unset }));
        } else if proposal.edits.is_empty() {
            return;
        } else {
            self.control.propose(now, proposal);
        }
        tracing::debug!(us = self.now / 1000, ?subject, value, "change requested");
        self.judge.requests.on_request(subject, value);
        self.administrator.pending = Some(subject);
        self.flush_controller();
    }

    fn on_acknowledged(&mut self, subject: Subject, live: &[BrokerInfo]) -> Result<(), Violation> {
        self.count("settings, users or ACLs changed");
        self.administrator.acknowledged += 1;
        let running = live
            .iter()
            .filter(|broker| self.is_running(broker.node, broker.generation));
        let holders: Vec<NodeId> = running.map(|broker| broker.node).collect();
        self.judge
            .requests
            .on_acknowledged(subject, holders.iter().copied().collect());
        match holders
            .iter()
            .find_map(|node| self.unrequested_value(*node, subject))
        {
            Some(problem) => Err(Violation(format!("a response precedes its effect: {problem}"))),
            None => Ok(()),
        }
    }

    fn unrequested_value(&self, node: NodeId, subject: Subject) -> Option<String> {
        let mirror = self.mirror(node)?;
        let state = mirror.state().expect("valid records");
        let (found, possible) = (
            subject.read(self.administrator.retention, state),
            self.judge.requests.possible(subject),
        );
        (subject.topic_key(self.administrator.retention).is_none() && !possible.contains(&found)).then(|| {
            format!("node {node} has {found:?} for {subject:?}, and the operator asked for {possible:?}")
        })
    }

    /// Why the brokers do not yet agree with each other and with the requests.
    pub(super) fn unsettled_change(&self) -> Option<String> {
        let digest = |node| self.mirror(node).map(|mirror| mirror.registry().digest());
        self.nodes().into_iter().find_map(|node| {
            let unrequested = self
                .judge
                .requests
                .subjects()
                .find_map(|subject| self.unrequested_value(node, subject));
            unrequested.or_else(|| {
                (digest(node) != digest(NodeId(1)))
                    .then(|| format!("the registries of nodes 1 and {node} differ"))
            })
        })
    }
}
