//! Thousands of KIP-848 members join one group at once, beside a producer of another topic.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use ringfence_harness::kafka::{Client, text, topic_name};

use super::Plan;
use super::groups::{commit, commit_request, prepare, ratio, succeeded};
use crate::batches::batch;
use crate::figure::Figure;
use crate::latency::median;
use crate::subject::{Outcome, Subject};

const PARTITIONS: u64 = 6_000;
const RUNS: usize = 3;
/// Heartbeats in flight. The members share one connection, so that the descriptor limit does not matter.
const WINDOW: usize = 200;
/// The time between two heartbeats of a member. It is the same for both sizes, and longer than a round of the larger.
const ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: usize = 60;
const VERSION: i16 = 1;

pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let (small, large) = (plan.scaled(2_000), plan.scaled(20_000));
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        runs.push([run(plan, small)?, run(plan, large)?]);
    }
    let of = |value: fn(&[Run; 2]) -> f64| median(&runs.iter().map(value).collect::<Vec<_>>());
    let partitions = plan.scaled(PARTITIONS);
    let wait = |members, ms| {
        let name = format!(
            "longest wait of another topic's producer while {members} members join on {partitions} partitions, against 100 ms"
        );
        ratio(&name, "ms", [ms, 100.0], 1.0)
    };
    let cpu = format!("broker CPU until {large} members are stable, against {small}");
    Ok(vec![
        wait(small, of(|run| run[0].longest_wait_ms)),
        Figure {
            target: None,
            ..wait(large, of(|run| run[1].longest_wait_ms))
        },
        ratio(
            &cpu,
            "ms",
            [of(|run| run[1].cpu_ms), of(|run| run[0].cpu_ms)],
            12.0,
        ),
    ])
}

struct Run {
    longest_wait_ms: f64,
    cpu_ms: f64,
}

/// The group forms twice: beside the producer, and alone for its CPU time.
fn run(plan: &Plan, members: u64) -> Outcome<Run> {
    let subject = Subject::start(plan.dir(), &[("group.max.size", "20000")])?;
    let (address, partitions) = (subject.broker.setup.kafka, plan.scaled(PARTITIONS));
    let clients = &mut prepare(&[address], partitions as i32)?;
    succeeded(clients[0].create_topic("side", 1, -1, &[]).error_code)?;
    for group in 0..2 {
        // Returns when the group's coordinator has loaded.
        commit(clients, &commit_request(group, 1))?;
    }
    let before = subject.broker.cpu_time()?;
    form_group(&mut clients[0], "group-0", members, partitions)?;
    let cpu_ms = (subject.broker.cpu_time()? - before).as_secs_f64() * 1e3;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let producer = scope.spawn(|| longest_wait(address, &is_done).map_err(|error| error.to_string()));
        let formed = form_group(&mut clients[0], "group-1", members, partitions);
        is_done.store(true, Ordering::Relaxed);
        let wait = producer.join().map_err(|_| "the producer panicked")??;
        formed.map(|()| Run {
            longest_wait_ms: wait.as_secs_f64() * 1e3,
            cpu_ms,
        })
    })
}

fn longest_wait(address: SocketAddr, is_done: &AtomicBool) -> Outcome<Duration> {
    let (mut client, records) = (Client::connect(address)?, batch(256, 256, 0));
    succeeded(client.produce("side", 0, &records).error_code)?;
    let mut longest = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        let begin = Instant::now();
        succeeded(client.produce("side", 0, &records).error_code)?;
        longest = longest.max(begin.elapsed());
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(longest)
}

/// A member, as its next heartbeat.
struct Member(ConsumerGroupHeartbeatRequest);

impl Member {
    fn new(group: &str, number: u64) -> Member {
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(group).into())
            .with_member_id(text(&format!("member-{number}")))
            .with_rebalance_timeout_ms(300_000)
            .with_subscribed_topic_names(Some(vec![topic_name("t")]))
            .with_topic_partitions(Some(Vec::new()));
        Member(join)
    }

    fn on_response(&mut self, response: ConsumerGroupHeartbeatResponse) -> Outcome<()> {
        succeeded(response.error_code)?;
        self.0.member_epoch = response.member_epoch;
        (self.0.rebalance_timeout_ms, self.0.subscribed_topic_names) = (-1, None);
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter().map(|topic| {
                TopicPartitions::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(topic.partitions)
            });
            self.0.topic_partitions = Some(topics.collect());
        }
        Ok(())
    }

    fn partitions(&self) -> u64 {
        let topics = self.0.topic_partitions.iter().flatten();
        topics.map(|topic| topic.partitions.len() as u64).sum()
    }
}

/// Returns when all members are in one epoch and share the partitions evenly.
fn form_group(client: &mut Client, group: &str, count: u64, partitions: u64) -> Outcome<()> {
    let mut members: Vec<Member> = (0..count).map(|number| Member::new(group, number)).collect();
    for _ in 0..MAX_ROUNDS {
        let begin = Instant::now();
        for window in members.chunks_mut(WINDOW) {
            for member in &*window {
                client.send(VERSION, &member.0)?;
            }
            for member in window {
                member.on_response(client.receive::<ConsumerGroupHeartbeatRequest>(VERSION)?.1)?;
            }
        }
        let is_settled = |member: &Member| {
            member.0.member_epoch as u64 > count && member.partitions() <= partitions.div_ceil(count)
        };
        if members.iter().all(is_settled) && members.iter().map(Member::partitions).sum::<u64>() == partitions
        {
            return Ok(());
        }
        std::thread::sleep(ROUND.saturating_sub(begin.elapsed()));
    }
    Err(format!("{count} members did not settle in {MAX_ROUNDS} rounds of heartbeats").into())
}
