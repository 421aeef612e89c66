//! Kills the coordinator of many open transactions, and commits them.

use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use ringfence_harness::process::Broker;
use ringfence_harness::transactions::{Error, Producer, Protocol, Router};
use serde_json::Value;

use super::{TOPIC, wait_for_full_isr};
use crate::compare::cluster::{Cluster, wait_for};
use crate::kafka_load::admin::retry;
use crate::subject::Outcome;

pub(super) const BROKERS: i16 = 3;
const TRANSACTIONS: usize = 1000;
const CLIENTS: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Times since the kill.
pub(super) struct Failover {
    /// Every client has committed a transaction.
    pub(super) resumed: Duration,
    committed: Duration,
    read: Duration,
    was_controller: bool,
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.was_controller {
            "; it was the controller too"
        } else {
            ""
        };
        write!(
            f,
            "resumed after {:.2?}; all {TRANSACTIONS} committed after {:.2?}, and read after {:.2?}{role}",
            self.resumed, self.committed, self.read
        )
    }
}

/// Every third round kills the controller.
pub(super) fn measure(mut cluster: Cluster, round: u16) -> Outcome<Failover> {
    let health: Value = serde_json::from_str(&cluster.ringfence[0].admin("/api/v1/health"))?;
    let controller = i32::try_from(
        health["controller"]
            .as_i64()
            .ok_or("the cluster has no controller")?,
    )?;
    let victim = (controller - 1 + i32::from(round)) % i32::from(BROKERS) + 1;
    let mut ids = ids_of(&cluster, victim)?;
    wait_for_full_isr(&cluster)?;
    let router = Router::to(&cluster.ringfence);
    let clients = in_parallel(ids.chunks(TRANSACTIONS / CLIENTS), |ids| {
        Producers::open(router.clone(), ids)
    })?;
    if !committed_values(&cluster.ringfence[0])?.is_empty() {
        return Err("records of open transactions were read as committed".into());
    }

    let killed = Instant::now();
    cluster.ringfence.remove(usize::try_from(victim - 1)?).kill();
    let first_commits = in_parallel(clients, Producers::commit)?;
    let committed = killed.elapsed();
    ids.sort();
    wait_for("each transaction's record, exactly once", || {
        Ok(committed_values(&cluster.ringfence[0])? == ids)
    })?;
    let failover = Failover {
        resumed: first_commits.into_iter().flatten().fold(killed, Instant::max) - killed,
        committed,
        read: killed.elapsed(),
        was_controller: victim == controller,
    };
    eprintln!("{failover}");
    Ok(failover)
}

/// Transactional ids that `node` coordinates.
fn ids_of(cluster: &Cluster, node: i32) -> Outcome<Vec<String>> {
    let (mut router, mut ids) = (Router::to(&cluster.ringfence), Vec::new());
    let address = cluster.ringfence[usize::try_from(node - 1)?].setup.kafka;
    for id in (0..100 * TRANSACTIONS).map(|number| format!("failover-{number}")) {
        if retry(|| router.find_coordinator(&id).map_err(io::Error::other))?
            == (address.ip().to_string(), address.port())
        {
            ids.push(id);
        }
        if ids.len() == TRANSACTIONS {
            return Ok(ids);
        }
    }
    Err(format!("broker {node} is no coordinator; repeat on a quiet machine").into())
}

fn committed_values(broker: &Broker) -> io::Result<Vec<String>> {
    let output = broker.cli(&["consume", TOPIC, "--isolation", "committed"], b"");
    if output.code != 0 {
        return Err(io::Error::other(output.stderr));
    }
    let mut values = Vec::from_iter(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned));
    values.sort();
    Ok(values)
}

fn in_parallel<I: Send, T: Send>(
    inputs: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T, Error> + Sync,
) -> Result<Vec<T>, Error> {
    let work = &work;
    thread::scope(|scope| {
        let threads = Vec::from_iter(inputs.into_iter().map(|input| scope.spawn(move || work(input))));
        threads
            .into_iter()
            .map(|thread| thread.join().expect("clients do not panic"))
            .collect()
    })
}

/// Producers with open transactions, which share a connection to each broker.
struct Producers {
    router: Router,
    open: Vec<Producer>,
}

impl Producers {
    /// Each writes its id as a record.
    fn open(mut router: Router, ids: &[String]) -> Result<Producers, Error> {
        let mut open = Vec::new();
        for (id, partition) in ids.iter().zip((0..BROKERS as u32).cycle()) {
            let unconnected = router.clone();
            let mut producer = Producer::new(router, id, Protocol::V2);
            producer.init(TIMEOUT)?;
            producer.send(TOPIC, partition, id)?;
            router = std::mem::replace(&mut producer.router, unconnected);
            open.push(producer);
        }
        Ok(Producers { router, open })
    }

    /// Commits all in turn, and returns when the first commit succeeded.
    fn commit(mut self) -> Result<Option<Instant>, Error> {
        let mut first = None;
        for mut producer in self.open {
            producer.router = self.router;
            producer.commit()?;
            self.router = producer.router;
            first.get_or_insert_with(Instant::now);
        }
        Ok(first)
    }
}
