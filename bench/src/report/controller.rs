//! Figures of clusters whose controller has to act: many partitions, dead leaders, polite stops.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringfence_client::{Client, ClientConfig, OutgoingRecord, Producer, ProducerConfig, executor};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::members::Members;
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, http_get};
use ringfence_protocol::native::{
    Acks, MetadataRequest, PartitionInfo, ProduceBatch, ProduceRequest, Request, Response, Scope,
};

use super::Plan;
use super::busy::Busy;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::subject::Outcome;

const MANY: u32 = 10_000;
const LED: u32 = 1_000;
const BYTES: usize = 256;
/// Nothing is going on any more when nothing changed for this time.
const CALM: Duration = Duration::from_secs(2);

/// How a broker ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// SIGKILL: its host refuses whoever asks for it.
    Killed,
    /// Its host is gone without a word.
    Unplugged,
}

/// Which broker ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Who {
    Controller,
    Another,
}

/// A cluster on which something is measured, and what its controllers thought of brokers that were well.
struct Trial {
    cluster: Members,
    busy: Option<Busy>,
    /// Controllers that should have been.
    terms: u32,
    /// Brokers that were taken for gone, and lived.
    returned: f64,
}

impl Trial {
    fn start(plan: &Plan, busy: bool) -> Outcome<Trial> {
        let settings = [("auto.leader.rebalance.enable", "false".to_owned())];
        let cluster = super::cluster(plan, &settings)?;
        let busy = busy.then(|| Busy::start(&cluster)).transpose()?;
        Ok(Trial {
            terms: cluster.terms(),
            cluster,
            busy,
            returned: 0.0,
        })
    }

    fn controller(&self) -> Outcome<u32> {
        self.cluster
            .controller()
            .ok_or_else(|| "there is no controller".into())
    }

    fn command(&self, command: &[&str]) -> Outcome<()> {
        let done = self.cluster.brokers[0].cli(command, b"");
        match done.code {
            0 => Ok(()),
            _ => Err(done.stderr.into()),
        }
    }

    /// Each broker leads a third of a topic again: those that were restarted lead nothing until then.
    fn prefer(&self, topic: &str) -> Outcome<()> {
        self.command(&["elect", "--type", "preferred", "--topic", topic])
    }

    /// A node is about to end, and with it what it knows when it is the controller.
    fn part_with(&mut self, node: u32) -> Outcome<()> {
        if self.controller()? == node {
            self.terms += 1;
            self.returned += returned(&self.cluster);
        }
        Ok(())
    }

    /// What was measured, and, where the shards were busy, how often somebody was taken for dead who lived.
    fn end(mut self, mut figures: Vec<Figure>) -> Vec<Figure> {
        if self.busy.take().is_none() {
            return figures;
        }
        for figure in &mut figures {
            figure.name += "; all shards busy";
        }
        let deposed = self.cluster.terms().saturating_sub(self.terms);
        let returned = self.returned + returned(&self.cluster);
        figures.push(Figure {
            name: "brokers taken for gone, and controllers deposed, that lived; all shards busy".into(),
            measured: format!("{returned} brokers, {deposed} controllers"),
            reference: String::new(),
            value: returned + f64::from(deposed),
            target: Some(Target::AtMost(0.0)),
            notes: Vec::new(),
        });
        figures
    }
}

fn returned(cluster: &Members) -> f64 {
    let of = |page: &str| {
        let mut lines = page.lines();
        let count = lines.find_map(|line| line.strip_prefix("ringfence_controller_returned_brokers_total "));
        count.and_then(|count| count.parse::<f64>().ok())
    };
    let pages = cluster
        .brokers
        .iter()
        .filter_map(|broker| http_get(broker.setup.admin, "/metrics").ok());
    pages.filter_map(|(_, page)| of(&page)).sum()
}

/// Brokers that stop politely under load.
pub(super) fn rolling(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut figures = Vec::new();
    for busy in [false, true] {
        let mut trial = Trial::start(plan, busy)?;
        let figure = rolling_restart(&mut trial)?;
        figures.extend(trial.end(vec![figure]));
    }
    Ok(figures)
}

/// Brokers that die, and many partitions.
pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut figures = Vec::new();
    for busy in [false, true] {
        let mut trial = Trial::start(plan, busy)?;
        let measured = deaths(&mut trial)?;
        figures.extend(trial.end(measured));
    }
    Ok(figures)
}

/// Hosts that are gone without a word; in a namespace.
pub(super) fn power(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut figures = Vec::new();
    for busy in [false, true] {
        let mut trial = Trial::start(plan, busy)?;
        let led = trial.cluster.create("led", LED * 3, &[]);
        trial.cluster.wait_in_sync(led, LED * 3);
        let measured = vec![
            leader_dies(&mut trial, led, Who::Another, End::Unplugged)?,
            leader_dies(&mut trial, led, Who::Controller, End::Unplugged)?,
        ];
        figures.extend(trial.end(measured));
    }
    Ok(figures)
}

fn deaths(trial: &mut Trial) -> Outcome<Vec<Figure>> {
    let led = trial.cluster.create("led", LED * 3, &[]);
    trial.cluster.wait_in_sync(led, LED * 3);
    let mut figures = vec![
        leader_dies(trial, led, Who::Another, End::Killed)?,
        leader_dies(trial, led, Who::Controller, End::Killed)?,
    ];
    let begin = Instant::now();
    let many = trial.cluster.create("many", MANY, &[]);
    figures.push(Figure {
        name: format!("{MANY} partitions of three replicas created: seconds until the answer"),
        measured: format!("{:.2} s", begin.elapsed().as_secs_f64()),
        reference: String::new(),
        value: begin.elapsed().as_secs_f64(),
        target: Some(Target::AtMost(3.0)),
        notes: vec!["answered when the broker that was asked serves its part".into()],
    });
    trial.cluster.wait_in_sync(many, MANY);
    let more = format!("with {MANY} partitions more in the cluster");
    let figure = leader_dies(trial, led, Who::Controller, End::Killed)?;
    figures.push(Figure {
        name: format!("{}, {more}", figure.name),
        ..figure
    });
    let controller = trial.controller()?;
    let took = trial
        .cluster
        .node(controller)
        .metric("ringfence_controller_take_over_ms")
        / 1e3;
    figures.push(Figure {
        name: format!("a controller's time from office to its first decision, {more}"),
        measured: format!("{:.0} ms", took * 1e3),
        reference: String::new(),
        value: took,
        target: Some(Target::AtMost(0.5)),
        notes: vec![
            "after the SIGKILL of the one before; it waits until every broker that lives has spoken".into(),
        ],
    });
    figures.extend(cost_of_a_change(trial, many)?);
    Ok(figures)
}

/// What it costs etcd and the journals that a broker dies which leads a third of many partitions, and follows in the others.
fn cost_of_a_change(trial: &mut Trial, topic: TopicId) -> Outcome<Vec<Figure>> {
    // Nothing else shall change.
    trial.command(&["topics", "delete", "led"])?;
    trial.prefer("many")?;
    let controller = trial.controller()?;
    let victim = 1 + controller % 3;
    let others: Vec<u32> = (1..=3).filter(|node| *node != victim).collect();
    let writes = |trial: &mut Trial| {
        // Some only promise the write before, when nothing follows it.
        let of = |node: &u32| {
            let broker = trial.cluster.node(*node);
            broker.metric("ringfence_journal_frames_total") - broker.metric("ringfence_journal_marks_total")
        };
        others.iter().map(of).collect::<Vec<f64>>()
    };
    let mut links = Vec::new();
    for node in &others {
        links.push(Native::connect(
            trial.cluster.brokers[*node as usize - 1].setup.native,
            None,
        )?);
    }
    // With busy shards it never ends, and does not count.
    let all_writes = |trial: &mut Trial| match &trial.busy {
        Some(_) => writes(trial),
        None => calm(|| writes(trial)),
    };
    let before = all_writes(trial);
    let changes = trial.cluster.etcd.changes();
    trial.part_with(victim)?;
    trial.cluster.node(victim).kill();
    for native in &mut links {
        let is_led = |info: &PartitionInfo| info.leader.is_some_and(|node| node.0 != victim);
        while !partitions(native, topic)?.iter().all(is_led) {}
    }
    let changes = trial.cluster.etcd.changes() - changes;
    let after = all_writes(trial);
    let grown = before.iter().zip(&after).map(|(before, after)| after - before);
    let most = grown.fold(0.0, f64::max);
    trial.cluster.restart(victim);
    trial.cluster.wait_in_sync(topic, MANY);
    let figure = |what: &str, value: f64, most: f64| Figure {
        name: format!(
            "a broker dies that has a replica of each of {MANY} partitions, and led a third: {what}"
        ),
        measured: format!("{value}"),
        reference: String::new(),
        value,
        target: Some(Target::AtMost(most)),
        notes: Vec::new(),
    };
    let mut figures = vec![figure("changes of etcd until others lead", changes as f64, 3.0)];
    if trial.busy.is_none() {
        // Others write there all the time.
        figures.push(figure("journal writes of a shard meanwhile", most, 1.0));
    }
    Ok(figures)
}

/// What `read` says when it has not changed for a while: what a command began may go on after its answer.
fn calm(mut read: impl FnMut() -> Vec<f64>) -> Vec<f64> {
    let (mut last, mut since) = (read(), Instant::now());
    while since.elapsed() < CALM {
        std::thread::sleep(CALM / 20);
        let now = read();
        if now != last {
            (last, since) = (now, Instant::now());
        }
    }
    last
}

/// The partitions of a topic, as a broker knows them.
fn partitions(native: &mut Native, topic: TopicId) -> Outcome<Vec<PartitionInfo>> {
    let request = Request::Metadata(MetadataRequest {
        scope: Scope::Listed,
        names: Vec::new(),
        ids: vec![topic],
    });
    match native.call(&request)? {
        Response::Metadata(answer) => Ok(answer
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .collect()),
        other => Err(format!("{other:?}").into()),
    }
}

/// Kills a broker that leads a third of the partitions, and writes to each until another one has acknowledged.
fn leader_dies(trial: &mut Trial, topic: TopicId, who: Who, end: End) -> Outcome<Figure> {
    trial.prefer("led")?;
    use_all(&trial.cluster, topic)?;
    let seat = trial.controller()?;
    let victim = if who == Who::Controller {
        seat
    } else {
        1 + seat % 3
    };
    trial.part_with(victim)?;
    let cluster = &mut trial.cluster;
    let others: Vec<u32> = (1..=3).filter(|node| *node != victim).collect();
    let connect = |node: &u32| {
        let address = cluster.brokers[*node as usize - 1].setup.native;
        Ok((*node, Native::connect(address, None)?))
    };
    let mut links: BTreeMap<u32, Native> = others.iter().map(connect).collect::<std::io::Result<_>>()?;
    let first = others[0];
    let ask = |links: &mut BTreeMap<u32, Native>| {
        let native = links.get_mut(&first).ok_or("the connection was made above")?;
        partitions(native, topic)
    };
    let mut left: Vec<u32> = ask(&mut links)?
        .into_iter()
        .filter(|info| info.leader.is_some_and(|node| node.0 == victim))
        .map(|info| info.index)
        .collect();
    let count = left.len();
    let records = batch(BYTES, BYTES, 0);
    let begin = Instant::now();
    match end {
        End::Killed => cluster.node(victim).kill(),
        End::Unplugged => cluster.unplug(victim),
    }
    let mut elected = None;
    while !left.is_empty() {
        let known = ask(&mut links)?;
        let is_led = |info: &PartitionInfo| info.leader.is_some_and(|node| node.0 != victim);
        if elected.is_none() && known.iter().all(is_led) {
            elected = Some(begin.elapsed().as_secs_f64());
        }
        left = write_to_leaders(&mut links, topic, left, &known, &records)?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    cluster.node(victim).kill();
    cluster.restart(victim);
    cluster.wait_in_sync(topic, LED * 3);
    let who = match who {
        Who::Controller => "the controller itself",
        Who::Another => "not the controller",
    };
    let (what, most) = match end {
        End::Killed => ("SIGKILL", 1.0),
        // A session's time and 1 s.
        End::Unplugged => ("power loss", 4.0),
    };
    Ok(Figure {
        name: format!(
            "{what} of the leader of {count} partitions ({who}): until the last has a durable ack of another"
        ),
        measured: format!(
            "{:.0} ms; {:.0} ms until others were known to lead",
            seconds * 1e3,
            elected.unwrap_or(seconds) * 1e3
        ),
        reference: String::new(),
        value: seconds,
        target: Some(Target::AtMost(most)),
        notes: vec![
            "one request for all that a broker leads, again and again; each ack stands for all copies in sync; each partition was \
             written to before"
                .into(),
        ],
    })
}

/// Writes a batch to each partition, as in a cluster in use: the first one of a life makes or opens a file on each replica.
fn use_all(cluster: &Members, topic: TopicId) -> Outcome<()> {
    let connect = |(node, broker): (u32, &Broker)| Ok((node, Native::connect(broker.setup.native, None)?));
    let links = (1..).zip(&cluster.brokers).map(connect);
    let mut links: BTreeMap<u32, Native> = links.collect::<std::io::Result<_>>()?;
    let records = batch(BYTES, BYTES, 0);
    let mut left: Option<Vec<u32>> = None;
    while left.as_ref().is_none_or(|left| !left.is_empty()) {
        let first = links.get_mut(&1).ok_or("there is no broker 1")?;
        let known = partitions(first, topic)?;
        let all = || known.iter().map(|info| info.index).collect();
        let asked = left.take().unwrap_or_else(all);
        left = Some(write_to_leaders(&mut links, topic, asked, &known, &records)?);
    }
    // The file system has thousands of new files to write down.
    std::thread::sleep(CALM);
    Ok(())
}

/// Writes a batch to each partition through its leader, to all leaders at the same time; those that did not take it.
fn write_to_leaders(
    links: &mut BTreeMap<u32, Native>,
    topic: TopicId,
    mut left: Vec<u32>,
    known: &[PartitionInfo],
    records: &[u8],
) -> Outcome<Vec<u32>> {
    std::thread::scope(|scope| {
        let mut asks = Vec::new();
        for (node, native) in links {
            let leads = |index: &u32| {
                let info = known.get(*index as usize);
                info.is_some_and(|info| info.leader.is_some_and(|leader| leader.0 == *node))
            };
            let (asked, others): (Vec<u32>, Vec<u32>) = left.into_iter().partition(leads);
            left = others;
            let ask = move || refused(native, topic, asked, records).map_err(|error| error.to_string());
            asks.push(scope.spawn(ask));
        }
        for ask in asks {
            left.extend(ask.join().map_err(|_| "a writer broke")??);
        }
        Ok(left)
    })
}

/// Writes a batch to each partition in one request; those that did not take it.
fn refused(native: &mut Native, topic: TopicId, indexes: Vec<u32>, records: &[u8]) -> Outcome<Vec<u32>> {
    if indexes.is_empty() {
        return Ok(indexes);
    }
    let batch = |index: &u32| ProduceBatch {
        partition: PartitionId { topic, index: *index },
        epoch: None,
        records: BufSlice::copy_of(records),
    };
    let request = Request::Produce(ProduceRequest {
        acks: Acks::All,
        timeout_ms: 5_000,
        batches: indexes.iter().map(batch).collect(),
    });
    match native.call(&request)? {
        Response::Produce(answer) => {
            let refused = answer.partitions.iter().filter(|part| part.error.is_some());
            Ok(refused.map(|part| part.partition.index).collect())
        }
        other => Err(format!("{other:?}").into()),
    }
}

/// Restarts every broker politely while a producer writes 200 records a second, and waits for each.
fn rolling_restart(trial: &mut Trial) -> Outcome<Figure> {
    let cluster = &trial.cluster;
    let topic = cluster.create("rolling", 6, &[]);
    cluster.wait_in_sync(topic, 6);
    let brokers: Vec<String> = cluster
        .brokers
        .iter()
        .map(|broker| broker.setup.native.to_string())
        .collect();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let waits = std::thread::scope(|scope| -> Outcome<(Vec<f64>, usize)> {
        let writer = scope.spawn(move || executor::run(write(brokers.join(","), topic, stopped)));
        for node in 1..=3 {
            std::thread::sleep(Duration::from_secs(1));
            trial.part_with(node)?;
            let cluster = &mut trial.cluster;
            let status = cluster.node(node).stop();
            if !status.success() {
                return Err(format!("node {node} ended with {status}").into());
            }
            cluster.restart(node);
            cluster.wait_in_sync(topic, 6);
        }
        drop(stop);
        let result = writer.join().map_err(|_| "the writer broke")??;
        result.map_err(|error| error.to_string().into())
    });
    let (mut waits, failed) = waits?;
    waits.sort_by(f64::total_cmp);
    let at = |share: f64| waits[((waits.len() - 1) as f64 * share) as usize] * 1e3;
    Ok(Figure {
        name: "rolling restart of three brokers under load: longest wait of an idempotent producer".into(),
        measured: format!(
            "{} records, {failed} failed, p50 {:.1} ms, p99 {:.1} ms, longest {:.0} ms",
            waits.len(),
            at(0.5),
            at(0.99),
            at(1.0)
        ),
        reference: String::new(),
        value: if failed > 0 { f64::INFINITY } else { at(1.0) / 1e3 },
        target: Some(Target::AtMost(0.1)),
        notes: Vec::new(),
    })
}

/// One record after the other to six partitions in turn, each awaited; seconds of each wait, and how many failed.
async fn write(
    bootstrap: String,
    topic: TopicId,
    stopped: std::sync::mpsc::Receiver<()>,
) -> Result<(Vec<f64>, usize), ringfence_client::ClientError> {
    let client = Client::connect(ClientConfig::new(&bootstrap)).await?;
    client.topic("rolling").await?;
    let config = ProducerConfig {
        linger: Duration::ZERO,
        ..ProducerConfig::default()
    };
    let producer = Producer::new(&client, config).await?;
    let (mut waits, mut failed) = (Vec::new(), 0);
    let mut index = 0;
    while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
        index = (index + 1) % 6;
        let begin = Instant::now();
        let record = OutgoingRecord {
            timestamp: -1,
            key: None,
            value: Some(&[7; BYTES]),
        };
        let delivery = producer.send(PartitionId { topic, index }, record).await?;
        failed += usize::from(delivery.wait().await.is_err());
        waits.push(begin.elapsed().as_secs_f64());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok((waits, failed))
}
