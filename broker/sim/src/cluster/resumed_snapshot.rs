//! Runs [`super::Scenario::ResumedSnapshot`] and [`super::Scenario::ResumedAlone`].
//!
//! A process cannot be cloned. The snapshot is a second run of the same seed, which stops earlier.

use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::NetEvent;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::{Acks, NodeId, ProduceBatch, ProduceRequest, Request};

use super::clients::Clients;
use super::two_restored::await_next_commit;
use super::{Cluster, EPOCH_MS, MS, Plan, SECOND, SimEvent};
use crate::Violation;

/// More records than any leader forgets.
const LONG_FORK: u64 = 500;

/// Returns a snapshot of the cluster under load, and the leader and the followers of the first partition.
fn take_snapshot(cluster: &mut Cluster) -> Result<(Cluster, NodeId, Vec<NodeId>), Violation> {
    let mut snapshot = Cluster::boot(cluster.plan)?;
    snapshot.run_for(cluster.now - snapshot.now)?;
    await_load(&mut snapshot)?;
    let (leader, followers) = await_load(cluster)?;
    assert_eq!(
        (snapshot.now, snapshot.scheduled),
        (cluster.now, cluster.scheduled),
        "a seed repeats"
    );
    Ok((snapshot, leader, followers))
}

/// No follower can notice the rollback: one lacks the forgotten records, and the other is down.
pub(super) fn run_without_witness(cluster: &mut Cluster) -> Result<(), Violation> {
    let (snapshot, leader, followers) = take_snapshot(cluster)?;
    let (lagging, intact) = (followers[0], followers[1]);
    let [loses_controller, forks] = ["controller is lost", "leader forks"].map(|it| cluster.plan.has(it));
    cluster.network.fail_link(leader, lagging);
    for _ in 0..2 {
        await_next_commit(cluster, leader)?;
        cluster.run_for(500 * MS)?;
    }
    cluster.crash(leader, Crash::Power);
    cluster.crash(intact, Crash::Kill);
    if loses_controller {
        cluster.control.kill();
    }
    cluster.clients = Clients::new(cluster.rng.fork(), &[], 0, cluster.plan);
    cluster.isolated.insert(leader);
    resume(cluster, snapshot, leader);
    cluster.run_for(5 * MS)?;
    if forks {
        let count = *cluster.rng.pick(&[1, LONG_FORK]);
        write_fork(cluster, leader, count)?;
    }
    cluster.isolated.clear();
    cluster.network.heal(cluster.now);
    cluster.run_for(6 * SECOND)?;
    cluster.start(intact);
    cluster.expect("all replicas are in sync", |cluster| cluster.has_in_sync(3))
}

/// What follows the rollback.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    AllReturn,
    /// The others go on without the intact replica, after a fork of so many records.
    IntactIsDown(u64),
    TwoVoters,
}

impl Ending {
    fn of(plan: Plan) -> Ending {
        if plan.has_quorum() {
            plan.choose([
                ("all return", Ending::AllReturn),
                ("both sides commit", Ending::IntactIsDown(LONG_FORK)),
                ("others go on idle", Ending::IntactIsDown(0)),
                ("two voters are left", Ending::TwoVoters),
            ])
        } else {
            Ending::AllReturn
        }
    }
}

/// The controller overlooks the rollback, so the followers must notice it.
pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (snapshot, leader, followers) = take_snapshot(cluster)?;
    let (id, ending) = (cluster.partitions()[0], Ending::of(cluster.plan));
    let view = |cluster: &Cluster| cluster.hosts[&leader].process.as_ref()?.view(id);
    let load = match ending {
        Ending::IntactIsDown(_) => SECOND,
        _ => *cluster.rng.pick(&[0, 50, 1_000]) * MS,
    };
    commit_more(cluster, [leader, followers[0]], load, ending)?;
    // It takes a second complete follower to show which side was committed.
    let lacks_witness = cluster.plan.has_quorum() || !cluster.has_in_sync(3);
    let committed = view(cluster).map(|it| it.high_watermark);
    cluster.crash(leader, Crash::Power);
    if ending == Ending::AllReturn && cluster.plan.has("leader is deposed") {
        cluster.expect("the others go on", |cluster| cluster.has_in_sync(2))?;
        cluster.run_for(load)?;
    }
    resume_cut_off(cluster, snapshot, leader, &followers)?;
    // It had those batches in memory, so it has forgotten no commit and further records would be no fork.
    if view(cluster).map(|it| it.log_end) >= committed {
        cluster.count("nothing forgotten");
        return Ok(());
    }
    match ending {
        Ending::AllReturn => return_with_fork(cluster, leader, &followers, lacks_witness),
        Ending::IntactIsDown(fork) => {
            go_on_without_intact(cluster, [leader, followers[0], followers[1]], fork)
        }
        Ending::TwoVoters => leave_two_voters(cluster, leader, followers[0]),
    }
}

/// Commits the records that the leader will forget. With quorum commit, one follower is skipped.
fn commit_more(
    cluster: &mut Cluster,
    [leader, skipped]: [NodeId; 2],
    load: u64,
    ending: Ending,
) -> Result<(), Violation> {
    let (plan, id) = (cluster.plan, cluster.partitions()[0]);
    if plan.has_quorum() {
        cluster.network.fail_link(leader, skipped);
    }
    await_next_commit(cluster, leader)?;
    cluster.run_for(load)?;
    if plan.has_quorum() && ending != Ending::TwoVoters && plan.has("skipped follower leaves") {
        // The quorum ends with that, so the ISR rule applies beside a follower that is far behind.
        cluster.expect("the skipped follower leaves", |cluster| {
            cluster.record(id).is_some_and(|it| !it.has_voters())
        })?;
    }
    Ok(())
}

fn resume_cut_off(
    cluster: &mut Cluster,
    snapshot: Cluster,
    leader: NodeId,
    followers: &[NodeId],
) -> Result<(), Violation> {
    if cluster.plan.has("controller is lost") {
        cluster.control.kill();
    }
    // A stale leader would tell consumers that their offsets are out of range. The judge remembers what they read.
    cluster.clients = Clients::new(cluster.rng.fork(), &[], 0, cluster.plan);
    cluster.isolated.insert(leader);
    followers
        .iter()
        .for_each(|node| cluster.network.fail_link(*node, leader));
    resume_undetected(cluster, snapshot, leader);
    cluster.run_for(5 * MS)
}

fn return_with_fork(
    cluster: &mut Cluster,
    leader: NodeId,
    followers: &[NodeId],
    lacks_witness: bool,
) -> Result<(), Violation> {
    let (crashes, fails_reads) = (
        cluster.plan.has("leader crashes"),
        !cluster.plan.has("reads work"),
    );
    let count = if cluster.plan.has("long fork") { LONG_FORK } else { *cluster.rng.pick(&[1, 2, 4, 100]) };
    write_fork(cluster, leader, count)?;
    let (id, nodes) = (cluster.partitions()[0], cluster.nodes());
    if fails_reads {
        cluster.restart_uncached(&nodes, id)?;
    }
    if crashes {
        cluster.crash(leader, Crash::Power);
    }
    cluster.heal();
    // The skipped follower comes first, and must not commit the fork with the leader.
    if cluster.plan.has_quorum() {
        cluster.network.fail_link(followers[1], leader);
        // A late one has left the ISR by then, but is still waited for.
        let delay = cluster.plan.choose([
            ("intact follower is early", 400),
            ("intact follower is late", 1_300),
        ]);
        cluster.run_for(delay * MS)?;
        cluster.network.heal(cluster.now);
    }
    if fails_reads {
        let node = *cluster.rng.pick(&nodes);
        // The longer outage outlasts the retries of a fork check.
        let seconds = if cluster.plan.has("short read outage") { 4 } else { 45 };
        cluster.interrupt_reads(&[node], id, seconds)?;
    }
    // A slow witness can also leave the ISR just before the fork is found.
    let mut loses_witness = false;
    for _ in 0..500 {
        cluster.run_for(10 * MS)?;
        loses_witness |= cluster.record(id).is_some_and(|it| it.isr.len() == 1);
    }
    if fails_reads || (crashes && (lacks_witness || loses_witness)) {
        let skipped = cluster.plan.has_quorum().then_some(followers[0]);
        decide_fork(cluster, leader, skipped)?;
    }
    Ok(())
}

/// The only intact replica is down until the others have committed all that they have. It must notice the loss when it returns.
fn go_on_without_intact(
    cluster: &mut Cluster,
    [resumed, skipped, intact]: [NodeId; 3],
    fork: u64,
) -> Result<(), Violation> {
    let id = cluster.partitions()[0];
    write_fork(cluster, resumed, fork)?;
    cluster.run_for(300 * MS)?;
    cluster.heal();
    cluster.crash(intact, Crash::Kill);
    cluster.judge.follows_lossy_leader = Some(skipped);
    // They do not if the skipped follower has got enough to notice the fork.
    cluster.wait(10 * SECOND, |cluster| {
        let record = cluster.record(id);
        record.is_some_and(|it| it.isr.len() == 2 && !it.isr.contains(&intact) && !it.has_voters())
    })?;
    cluster.run_for(SECOND)?;
    cluster.start(intact);
    cluster.run_for(5 * SECOND)?;
    cluster.judge.follows_lossy_leader = None;
    decide_fork(cluster, resumed, Some(skipped))
}

/// The skipped follower's disk is replaced, so the intact replica alone must prevail against a longer fork.
fn leave_two_voters(cluster: &mut Cluster, resumed: NodeId, skipped: NodeId) -> Result<(), Violation> {
    write_fork(cluster, resumed, LONG_FORK)?;
    cluster.crash(skipped, Crash::Kill);
    cluster.wipe(skipped);
    cluster.count("two voters left");
    cluster.heal();
    cluster.run_for(5 * SECOND)?;
    let epoch = |cluster: &Cluster| cluster.record(cluster.partitions()[0]).map(|it| it.leader_epoch);
    let limit = epoch(cluster).map(|it| it + 4);
    if cluster.wait(10 * SECOND, |cluster| epoch(cluster) > limit)? {
        return Err(Violation("the elections do not end".to_owned()));
    }
    decide_fork(cluster, resumed, Some(skipped))
}

/// After restarts, no replica may know which side was committed. The operator does, and discards the other.
/// A `skipped` follower has either no side or the wrong one.
fn decide_fork(cluster: &mut Cluster, resumed: NodeId, skipped: Option<NodeId>) -> Result<(), Violation> {
    let partitions = cluster.partitions();
    let mut processes = cluster.hosts.values().filter_map(|host| host.process.as_ref());
    if !processes.any(|process| partitions.iter().any(|id| process.store(*id).has_stopped(*id))) {
        return Ok(());
    }
    cluster.count("fork decided by the operator");
    cluster.crash(resumed, Crash::Kill);
    if let Some(node) = skipped {
        cluster.crash(node, Crash::Kill);
    }
    cluster.run_for(2 * SECOND)?;
    cluster.alter(&[("unclean.leader.election.enable", "true".to_owned())]);
    let left = if skipped.is_some() { 1 } else { 2 };
    cluster.expect("the others go on", |cluster| cluster.has_in_sync(left))
}

/// Returns the leader and the followers of the first partition, once it has records.
fn await_load(cluster: &mut Cluster) -> Result<(NodeId, Vec<NodeId>), Violation> {
    let partition = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    cluster.expect("a record is acknowledged", |cluster| {
        cluster.judge.has_promised(partition, 0)
    })?;
    if cluster.plan.has_quorum() {
        cluster.expect("the quorum begins", |cluster| {
            cluster.record(partition).is_some_and(|it| it.has_voters())
        })?;
        cluster.run_for(300 * MS)?;
    }
    cluster.await_leader()
}

pub(super) fn resume_undetected(cluster: &mut Cluster, mut snapshot: Cluster, node: NodeId) {
    if let Some((session, _)) = snapshot.joined(node) {
        session.member.stop_counting_heartbeats();
    }
    resume(cluster, snapshot, node);
}

/// Replaces a node that is down with its state in `snapshot`. Its clocks continue from there.
fn resume(cluster: &mut Cluster, mut snapshot: Cluster, node: NodeId) {
    let mut host = snapshot.hosts.remove(&node).expect("both have the same nodes");
    host.session
        .iter_mut()
        .for_each(|session| session.is_resumed = true);
    let elapsed = cluster.now - snapshot.now;
    host.clock -= elapsed.cast_signed();
    host.skew_ms -= (elapsed / MS).cast_signed();
    cluster.hosts.insert(node, host);
    cluster.data_lost.insert(node);
    let is_local = |event: &SimEvent| matches!(event, SimEvent::Message { node: on, .. } if *on == node);
    let is_inbound = |event: &SimEvent| matches!(event, SimEvent::Response { to, .. } if to.node == node);
    cluster
        .queue
        .retain(|_, event| !is_local(event) && !is_inbound(event));
    for event in snapshot.queue.into_values().filter(is_local) {
        cluster.schedule(0, event);
    }
    for conn in snapshot.network.conns_of(node) {
        cluster.step_net(node, conn, NetEvent::Closed { conn });
    }
}

/// Appends records that the judge accepts nowhere.
pub(super) fn write_fork(cluster: &mut Cluster, node: NodeId, count: u64) -> Result<(), Violation> {
    let partition = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    let view = |cluster: &Cluster| cluster.hosts[&node].process.as_ref()?.view(partition);
    let end = view(cluster).expect("it leads").log_end.plus(count);
    cluster.send_requests(node, (0..count).map(|_| produce(partition)));
    cluster.expect("the fork is written", |cluster| {
        view(cluster).is_some_and(|view| view.durable_end >= end)
    })
}

pub(super) fn produce(partition: PartitionId) -> Request<BufSlice> {
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        key: Some(b"fork"),
        timestamp: EPOCH_MS,
        ..NewRecord::default()
    };
    builder.push(record).expect("the batch is small");
    let records = BufSlice::copy_of(&builder.finish().expect("it has a record"));
    Request::Produce(ProduceRequest {
        acks: Acks::Leader,
        timeout_ms: 1_000,
        batches: vec![ProduceBatch {
            partition,
            epoch: None,
            records,
        }],
    })
}
