//! What the loss and the return of one of three brokers cost.

use std::time::{Duration, Instant};
use std::{io, thread};

use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerId, ProduceRequest};
use ringfence_harness::kafka::{Client, PRODUCE_VERSION};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, PATIENCE, Setup};

use super::{Column, JOURNAL_BYTES, SETTLE, TOPIC, one_record_each, temporary_dir};
use crate::compare::CompareArgs;
use crate::compare::tls::Tls;
use crate::kafka_load::admin::{Admin, check, retry};
use crate::subject::Outcome;

/// Produce requests that are unanswered when the leader dies.
const IN_FLIGHT: usize = 3;
/// Between two looks at the ISRs, each of which is a Metadata request for all partitions.
const POLL: Duration = Duration::from_millis(200);

pub(super) fn failover(args: &CompareArgs, count: i32) -> Outcome<Column> {
    let (mut members, nodes @ [old, new, controller]) = start(args, |setup| {
        setup
            .args(&["--enable-fault-injection"])
            .config("slow.broker.eviction.enable", "false")
            .config("auto.leader.rebalance.enable", "false")
    })?;
    let admin = Tls::Off.admin(&members.node(controller).setup, false);
    admin.create_as(TOPIC, layout(count, nodes), &[])?;
    let partitions = Vec::from_iter(0..count);
    let mut to_old = Client::connect(members.node(old).setup.kafka)?;
    let mut to_new = Client::connect(members.node(new).setup.kafka)?;
    write_each(&mut to_old, &partitions)?;
    wait_for_isr(&admin, 3, || Ok(()))?;
    members.node(new).run(
        &format!("fault scenario slow-network --broker {new} --delay-ms 2"),
        "",
    );
    let mut column = Column::new(format!("{count} partitions"));

    let before = requests(&mut members, &[new, controller]);
    leave_in_flight(&mut to_old, &partitions)?;
    let killed = Instant::now();
    members.node(old).kill();
    // Until the election, retries for all partitions would only load the broker.
    write_each(&mut to_new, &[0])?;
    write_each(&mut to_new, &partitions)?;
    column.push(
        "Failover: until all take writes, s",
        killed.elapsed().as_secs_f64(),
    );
    let between = requests(&mut members, &[new, controller]);
    column.push("Failover: requests between brokers", between - before);

    let mut writes = 0;
    let seconds = rejoin(members.node(old), &admin, || {
        writes += 1;
        write_each(&mut to_new, &partitions)
    })?;
    column.push("Rejoin: until all are in sync, s", seconds);
    let after = requests(&mut members, &nodes);
    column.push("Rejoin: requests between brokers", after - between);

    for _ in 0..writes {
        write_each(&mut to_new, &partitions)?;
        thread::sleep(POLL);
    }
    column.push(
        "The same writes without a rejoin: requests between brokers",
        requests(&mut members, &nodes) - after,
    );
    Ok(column)
}

pub(super) fn etcd_bytes(args: &CompareArgs, count: i32) -> Outcome<Column> {
    let (mut members, [node, _, controller]) = start(args, |setup| setup)?;
    let admin = Tls::Off.admin(&members.node(controller).setup, false);
    admin.create(TOPIC, count.try_into()?, 3, &[])?;
    wait_for_isr(&admin, 3, || Ok(()))?;
    members.node(node).stop();
    wait_for_isr(&admin, 2, || Ok(()))?;

    let received = |members: &Members| {
        thread::sleep(SETTLE);
        members
            .etcd
            .metric("etcd_network_client_grpc_received_bytes_total") as f64
    };
    let before = received(&members);
    let seconds = rejoin(members.node(node), &admin, || Ok(()))?;
    let mut column = Column::new(format!("{count} partitions"));
    column.push(
        "Bytes per partition",
        (received(&members) - before) / f64::from(count),
    );
    column.push("Until all are in sync, s", seconds);
    Ok(column)
}

/// Three brokers and their ids, the controller's last.
fn start(args: &CompareArgs, adapt: fn(Setup) -> Setup) -> Outcome<(Members, [u32; 3])> {
    let dirs = (0..3).map(|_| temporary_dir(args)).collect::<io::Result<_>>()?;
    let members = Members::of("compare", &args.program()?, dirs, |_, setup| {
        adapt(setup)
            .config("log.journal.bytes", JOURNAL_BYTES)
            .config("log.memory.bytes", &args.shard_memory().to_string())
            .without("message.max.bytes")
            .without("replica.lag.time.max.ms")
    })
    .ok_or("a cluster needs etcd in PATH; use scripts/compare")?;
    let controller = retry(|| {
        members
            .controller()
            .ok_or_else(|| io::Error::other("no controller was elected"))
    })?;
    let mut nodes = [1, 2, 3];
    nodes.sort_by_key(|&node| node == controller);
    Ok((members, nodes))
}

/// The same replicas, in the same order, for all partitions.
fn layout(partitions: i32, nodes: [u32; 3]) -> CreatableTopic {
    let replicas = CreatableReplicaAssignment::default()
        .with_broker_ids(nodes.map(|node| BrokerId(node as i32)).to_vec());
    CreatableTopic::default()
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(
            (0..partitions)
                .map(|index| replicas.clone().with_partition_index(index))
                .collect(),
        )
}

/// The native requests that `nodes` have received. Only brokers send those here.
fn requests(members: &mut Members, nodes: &[u32]) -> f64 {
    thread::sleep(SETTLE);
    nodes
        .iter()
        .map(|&node| members.node(node).metric("ringfence_requests_total"))
        .sum()
}

/// Retries until each partition has acknowledged a record.
fn write_each(client: &mut Client, partitions: &[i32]) -> io::Result<()> {
    let mut left = partitions.to_vec();
    retry(|| {
        let response = client.call(PRODUCE_VERSION, &one_record_each(TOPIC, &left))?;
        let results = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses);
        let mut failed = results.filter(|result| result.error_code != 0);
        left = failed.clone().map(|result| result.index).collect();
        failed.try_for_each(|result| check("Produce", result.error_code))
    })
}

fn leave_in_flight(client: &mut Client, partitions: &[i32]) -> io::Result<()> {
    let request = one_record_each(TOPIC, partitions);
    for sent in 0..IN_FLIGHT + 5 {
        client.send(PRODUCE_VERSION, &request)?;
        if sent >= IN_FLIGHT {
            client.receive::<ProduceRequest>(PRODUCE_VERSION)?;
        }
    }
    Ok(())
}

/// Starts `broker` again, and returns the seconds until it is in every ISR.
fn rejoin(broker: &mut Broker, admin: &Admin, load: impl FnMut() -> io::Result<()>) -> Outcome<f64> {
    let start = Instant::now();
    *broker = broker.setup.spawn()?;
    wait_for_isr(admin, 3, load)?;
    Ok(start.elapsed().as_secs_f64())
}

/// Repeats `load` until every ISR has `size` members.
fn wait_for_isr(admin: &Admin, size: usize, mut load: impl FnMut() -> io::Result<()>) -> Outcome<()> {
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        load()?;
        let topic = admin
            .metadata(&[TOPIC])?
            .topics
            .pop()
            .ok_or("Metadata lacks the topic")?;
        check("Metadata", topic.error_code)?;
        if topic
            .partitions
            .iter()
            .all(|partition| partition.isr_nodes.len() == size)
        {
            return Ok(());
        }
        thread::sleep(POLL);
    }
    Err(format!("not every ISR had {size} members within {PATIENCE:?}").into())
}
