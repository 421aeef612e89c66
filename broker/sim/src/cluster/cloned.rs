//! A clone of the cluster deletes a topic or shortens its retention, and one of its brokers then gets the original's store.
//!
//! A run depends only on its plan, so a second run of the same plan is a copy of every disk.

use ringfence_core::host::clock::NodeClock;
use ringfence_core::metadata::topic::Topic;
use ringfence_core::metadata::topic::command::{Alteration, HeldDecision, TopicCommand};
use ringfence_core::wire::Heartbeat;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::{DeleteTopic, NodeId, Request};

use super::broker_session::Sender;
use super::store::{self, Backup, EPOCH_STEP};
use super::{Cluster, Crash, MS, SECOND, SESSION_MS, environment};
use crate::Violation;

/// The clone's broker has this id.
const NODE: NodeId = NodeId(1);
const SHORT_RETENTION_MS: u64 = 1_000;

/// Which of the original's brokers run when the clone's broker arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Arrival {
    BesideItsOriginal,
    BesideTheOthers,
    /// Nothing refutes it, so its copy is merged.
    Alone,
    /// It has its original's address, like a member that ran under a mistyped prefix. Its copy is merged.
    InPlaceOfItsOriginal,
}

const ARRIVALS: [(&str, Arrival); 4] = [
    ("beside its original", Arrival::BesideItsOriginal),
    ("beside the others", Arrival::BesideTheOthers),
    ("alone", Arrival::Alone),
    ("in place of its original", Arrival::InPlaceOfItsOriginal),
];

pub(super) fn run(original: &mut Cluster) -> Result<(), Violation> {
    let (arrival, deletes_topic) = (original.plan.choose(ARRIVALS), original.plan.has("deleted topic"));
    let mut clone = Cluster::boot(original.plan)?;
    clone.run_for(original.now - clone.now)?;
    for cluster in [&mut clone, &mut *original] {
        cluster.healed = true;
        cluster.await_leader()?;
        cluster.run_for(SECOND)?;
    }
    let (from, mut heartbeat) = diverge(&mut clone, deletes_topic)?;
    if arrival != Arrival::InPlaceOfItsOriginal {
        heartbeat.broker.host = "clone".to_owned();
    }
    let (id, stopped) = (original.topic, stop_for(original, arrival)?);
    original.count("clone at the wrong store");
    original.judge.suspend();
    let is_merged = offer(original, from, heartbeat)?;
    // A throttled follower would never catch up.
    original.clients.finish();
    stopped.into_iter().for_each(|node| original.start(node));
    let is_left = |cluster: &Cluster| cluster.topics().iter().any(|topic| topic.id == id);
    original.expect("the cluster is whole again", |it| {
        it.control.live() == 3 && (it.has_in_sync(3) || !is_left(it))
    })?;
    if !is_left(original) {
        return Err(Violation(
            "a topic is gone that nobody deleted on this cluster".to_owned(),
        ));
    }
    original.judge.is_suspended = false;
    // The judge reports records that the clone's retention deletes.
    original.run_for(12 * SECOND)?;
    let is_held = original.topics().iter().any(|topic| topic.state.held.is_some());
    let is_unrefuted = matches!(arrival, Arrival::Alone | Arrival::InPlaceOfItsOriginal);
    if (is_merged, is_held) != (is_unrefuted, is_unrefuted) {
        return Err(Violation(format!(
            "a clone that arrives {arrival:?} changes the metadata: {is_merged}; its deletion is held back: {is_held}"
        )));
    }
    while original.topics().iter().any(|topic| topic.state.held.is_some()) {
        original.decide_held(|topic| hold_request(topic, HeldDecision::Discard));
        original.run_for(100 * MS)?;
    }
    Ok(())
}

/// Gives the clone a store of its own, and makes a change there. Returns the heartbeat with which a broker sends its copy.
fn diverge(clone: &mut Cluster, deletes_topic: bool) -> Result<(Sender, Heartbeat), Violation> {
    store::restore(&mut environment::Clients(clone), Backup::default())?;
    clone.expect("the clone has recovered", |it| it.has_in_sync(3))?;
    clone.judge.suspend();
    clone.clients.finish();
    let id = clone.topic;
    if deletes_topic {
        while clone.topics().iter().any(|topic| topic.id == id) {
            clone.delete_topic();
            clone.run_for(100 * MS)?;
        }
    } else {
        clone.set_retention(Some(SHORT_RETENTION_MS))?;
    }
    clone.run_for(SECOND)?;
    let (now, own) = (clone.now, clone.now_at(NODE));
    let (session, admin) = clone.joined(NODE).expect("no fault has stopped it");
    session.member.on_copy_wanted();
    session.retry_at = now;
    Ok(session
        .next_heartbeat(now, own, &mut NodeClock::new(own, None, true), admin)
        .expect("it is due"))
}

fn stop_for(cluster: &mut Cluster, arrival: Arrival) -> Result<Vec<NodeId>, Violation> {
    let nodes = match arrival {
        Arrival::BesideItsOriginal => Vec::new(),
        Arrival::BesideTheOthers | Arrival::InPlaceOfItsOriginal => vec![NODE],
        Arrival::Alone => cluster.nodes(),
    };
    nodes.iter().for_each(|node| cluster.crash(*node, Crash::Kill));
    if arrival == Arrival::Alone {
        cluster.control.kill();
    } else {
        cluster.run_for(2 * SESSION_MS * MS)?;
    }
    Ok(nodes)
}

/// Repeats the heartbeat until the controller has merged its copy, or the broker would give up. Returns whether it was merged.
fn offer(cluster: &mut Cluster, from: Sender, heartbeat: Heartbeat) -> Result<bool, Violation> {
    // No process gets the responses.
    let from = Sender {
        generation: 0,
        ..from
    };
    let followed = heartbeat.followed;
    let heartbeat = heartbeat.into_request(cluster.control.protocol_with(from.node, from.generation));
    let is_merged = |cluster: &Cluster| {
        cluster
            .control
            .controller()
            .is_some_and(|it| it.epoch().0 > followed.0)
    };
    for _ in 0..50 {
        cluster
            .control
            .on_heartbeat_request(cluster.now_at(NodeId(0)), from, heartbeat.clone());
        cluster.flush_controller();
        if cluster.wait(100 * MS, is_merged)? {
            return Ok(true);
        }
    }
    let mut records = cluster.topics().into_iter().flat_map(|topic| topic.partitions);
    Ok(records.any(|record| record.leader_epoch >= EPOCH_STEP))
}

fn hold_request(topic: &Topic, decision: HeldDecision) -> Request<BufSlice> {
    TopicCommand::Alter(topic.name.clone(), Alteration::Held(topic.id, decision))
        .to_request(Default::default())
}

impl Cluster {
    /// Confirms what restores have held back: without a clone, each such change goes back to a command. Returns a topic that had one.
    pub(super) fn confirm_held(&mut self) -> Option<String> {
        self.decide_held(|topic| {
            if topic.state.held.as_ref().is_some_and(|it| it.deletes_topic) {
                Request::DeleteTopic(DeleteTopic {
                    name: topic.name.clone(),
                    id: topic.id,
                })
            } else {
                hold_request(topic, HeldDecision::Confirm)
            }
        })
    }

    fn decide_held(&mut self, decision: impl Fn(&Topic) -> Request<BufSlice>) -> Option<String> {
        let topic = self
            .topics()
            .into_iter()
            .find(|topic| topic.state.held.is_some())?;
        self.count("held change decided");
        self.control
            .administer(self.now_at(NodeId(0)), decision(&topic), TopicId::default());
        self.flush_controller();
        Some(topic.name)
    }
}
