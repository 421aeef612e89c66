//! Two mirrors copy a model source into one more topic, while they, the source, the brokers and the disks fail.

mod checks;
mod operator;
mod process;
mod settings;
mod source;

use ringfence_core::metadata::topic::Topic;
use ringfence_core::mirror::{Copier, Progress, Rules, Stop, Stopped, cap};
use ringfence_engine::formats::batch::import::{Origin, push_fillers};
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Request, Response};

use super::judge::from_offset;
use super::{CONVERGENCE_NS, Cluster, MS, SECOND, sickness};
use crate::Violation;
use operator::Operator;
use process::{Call, Process, batches_of};
use settings::Settings;
use source::{Source, TOMBSTONE_MS};

const TOPIC: TopicId = TopicId([230; 16]);
const NAME: &str = "the-copy";
const STEP_NS: u64 = 10 * MS;
const MIRRORS: usize = 2;
pub(super) const PARTITIONS: u32 = 3;

/// What the source of a partition does beside its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Habit {
    Compacts,
    Trims,
    /// It deletes its oldest records, which a copy that keeps up has.
    Expires,
    /// It trims, and its copy follows that.
    Purges,
    Truncates,
}

struct Partition {
    at: PartitionId,
    habit: Habit,
    source: Source,
    /// What the mirrors last reported.
    progress: Progress,
    processes: Vec<Process>,
    /// The source's start when a mirror could last follow it.
    may_start_at: u64,
    /// The edits of the copy's tails and whether it has one, as a mirror would read them now.
    stage: (u32, bool),
}

impl Partition {
    fn new(index: u32, rng: &mut Rng) -> Partition {
        let habit = *rng.pick(&[
            Habit::Compacts,
            Habit::Compacts,
            Habit::Trims,
            Habit::Expires,
            Habit::Purges,
            Habit::Truncates,
        ]);
        let source = Source::new(*rng.pick(&[0, 0, 1_000, 5 << 30]));
        let mut partition = Partition {
            at: PartitionId { topic: TOPIC, index },
            habit,
            may_start_at: source.start,
            source,
            progress: Progress::default(),
            processes: Vec::new(),
            stage: (0, false),
        };
        (0..rng.below(100)).for_each(|_| partition.source.write(rng));
        partition.processes = (0..MIRRORS).map(|_| partition.start(0)).collect::<Vec<_>>();
        partition
    }

    fn start(&self, at: u64) -> Process {
        let rules = Rules {
            follows_deletes: self.habit == Habit::Purges,
            tombstone_ms: (self.habit == Habit::Compacts).then_some(TOMBSTONE_MS),
            has_tail: self.stage.1,
            ..Rules::default()
        };
        Process::new(self.at, (Copier::new(0, &self.progress, rules), self.stage.0), at)
    }

    /// Each mirror notices only after a while that the topic was promoted, or that its tails have changed.
    fn follow(&mut self, cluster: &mut Cluster, topic: &Topic, rng: &mut Rng) {
        self.stage = match &topic.state.mark {
            Some(mark) => (topic.state.tail_edits, mark.tail(self.at.index).is_some()),
            None => (u32::MAX, true),
        };
        for mirror in 0..MIRRORS {
            let process = &self.processes[mirror];
            if process.tail_edits != self.stage.0 && process.frozen_until <= cluster.now && rng.odds(1, 30) {
                let next = self.start(cluster.now);
                std::mem::replace(&mut self.processes[mirror], next).kill(cluster);
            }
        }
    }

    fn act(&mut self, now: u64, rng: &mut Rng) {
        match (rng.below(1_000), self.habit) {
            (0..250, _) => self.source.write(rng),
            (250..255, _) => self.source.elect(),
            (255..275, Habit::Compacts) => self.source.compact((now / MS).cast_signed()),
            (255, Habit::Trims) | (255..265, Habit::Purges) => self.source.trim(rng),
            (255..260, Habit::Expires) => self.source.expire(rng),
            (255..259, Habit::Truncates) => self.source.truncate(rng),
            (300..310, _) => self.report(rng.index(MIRRORS)),
            _ => {}
        }
    }

    fn report(&mut self, mirror: usize) {
        // The brokers refuse it.
        if self.processes[mirror].tail_edits != self.stage.0 {
            return;
        }
        let copier = &self.processes[mirror].copier;
        let stop = copier
            .stop()
            .map(|(stop, _)| (0, stop))
            .filter(|(_, it)| it.is_final());
        self.progress.since_ms = copier.since_ms();
        self.progress.caught_up |= u32::from(copier.has_caught_up());
        self.progress.stopped.extend(Stopped::of(stop));
    }

    fn stops(&self) -> Vec<Option<Stop>> {
        self.processes
            .iter()
            .map(|it| it.copier.stop().map(|(stop, _)| stop))
            .collect()
    }
}

struct Run {
    rng: Rng,
    partitions: Vec<Partition>,
    settings: Settings,
    operator: Operator,
    /// A producer that tries to write to the copy. What it writes in a drill or after a promotion must be gone at the end.
    intruder: Option<Call>,
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let mut rng = Rng::new(cluster.plan.seed ^ 0x0031_770b);
    let partitions: Vec<_> = (0..PARTITIONS)
        .map(|index| Partition::new(index, &mut rng))
        .collect();
    let mut run = Run {
        settings: Settings::new(&mut rng),
        operator: Operator::new(cluster.plan),
        rng,
        partitions,
        intruder: None,
    };
    for _ in 0..cluster.plan.faults {
        cluster.rng.next_fault();
        sickness::act(cluster);
        cluster.inject_random_fault();
        run.inject_fault(cluster);
        let pause = cluster.rng.between(1, 800) * MS;
        (0..pause / STEP_NS).try_for_each(|_| run.step(cluster, true))?;
    }
    cluster.heal();
    run.finish(cluster)?;
    let mut logs = cluster.final_logs()?;
    for partition in &run.partitions {
        let (at, stops) = (partition.at, partition.stops());
        let copies = logs.remove(&at).unwrap_or_default();
        let start = copies
            .iter()
            .map(|(_, log)| log.start)
            .max()
            .ok_or_else(|| Violation(format!("{at} has no replica")))?;
        for (node, log) in &copies {
            let (own, first) = (
                from_offset(&log.batches, start),
                from_offset(&copies[0].1.batches, start),
            );
            checks::check(&partition.source, log, &stops, partition.may_start_at)
                .and(checks::compare(own, first))
                .map_err(|what| {
                    Violation(format!(
                        "{at}, whose source {:?}, on node {node}: {what}",
                        partition.habit
                    ))
                })?;
        }
        cluster.count(match stops[0] {
            None => "copy complete",
            Some(Stop::Diverged) => "copy diverged",
            Some(Stop::MissedRecords) => "copy missed records",
            Some(_) => "copy missed tombstones",
        });
    }
    cluster.compare_final(&logs)
}

fn copy(cluster: &Cluster) -> Option<Topic> {
    cluster.topics().into_iter().find(|it| it.id == TOPIC)
}

fn plain_batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.push(NewRecord::default()).expect("it is small");
    builder.finish().expect("it has a record")
}

impl Run {
    /// Restarts or freezes one mirror, or both.
    fn inject_fault(&mut self, cluster: &mut Cluster) {
        let (kind, first) = (self.rng.below(8), self.rng.index(MIRRORS));
        let mirrors = if self.rng.odds(1, 3) { 0..MIRRORS } else { first..first + 1 };
        let until = cluster.now + self.rng.between(0, 4_000) * MS;
        for (partition, mirror) in
            (0..self.partitions.len()).flat_map(|it| mirrors.clone().map(move |mirror| (it, mirror)))
        {
            let partition = &mut self.partitions[partition];
            match kind {
                0 => {
                    let next = partition.start(until);
                    std::mem::replace(&mut partition.processes[mirror], next).kill(cluster);
                }
                1 => partition.processes[mirror].frozen_until = until,
                _ => return,
            }
        }
        cluster.count(if kind == 0 { "mirror killed" } else { "mirror frozen" });
    }

    fn step(&mut self, cluster: &mut Cluster, is_source_active: bool) -> Result<(), Violation> {
        let (first, topic) = (self.partitions[0].at, copy(cluster));
        if let Some(topic) = &topic {
            self.operator.act(cluster, topic, is_source_active);
            self.partitions
                .iter_mut()
                .for_each(|it| it.follow(cluster, topic, &mut self.rng));
        }
        if cluster.record(first).is_none() && self.rng.odds(1, 10) {
            self.settings.create_copy(cluster);
        } else if is_source_active && topic.as_ref().is_some_and(|it| it.state.mark.is_some()) {
            self.settings.act(cluster, &mut self.rng);
        }
        cluster.run_for(STEP_NS)?;
        let arrivals = std::mem::take(&mut cluster.mirror_arrivals);
        for partition in &mut self.partitions {
            if is_source_active {
                partition.act(cluster.now, &mut self.rng);
            }
            for process in &mut partition.processes {
                if self.settings.may_expire
                    || partition.habit == Habit::Purges
                    || !process.copier.has_caught_up()
                {
                    partition.may_start_at = partition.source.start;
                }
                process.drive(
                    cluster,
                    &partition.source,
                    (&arrivals, self.operator.has_acted),
                    &mut self.rng,
                )?;
            }
            check_group(cluster, partition)?;
            check_start(cluster, partition)?;
        }
        match self.intruder.as_mut().map(|it| it.poll(cluster, &arrivals)) {
            Some(Some(Some(Response::Produce(it))))
                if it.partitions[0].error.is_none() && !self.operator.has_acted =>
            {
                return Err(Violation("a producer has written to the copy".to_owned()));
            }
            Some(Some(_)) => self.intruder = None,
            None if is_source_active && (!Operator::is_done(topic.as_ref()) || self.rng.odds(1, 30)) => {
                let at = self.partitions[cluster.now as usize / STEP_NS as usize % self.partitions.len()].at;
                self.intruder = Call::begin(cluster, at, Request::Produce(batches_of(at, &plain_batch())));
            }
            _ => {}
        }
        Ok(())
    }

    /// Lets the copies catch up or stop, and then promotes them.
    fn finish(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        self.partitions
            .iter_mut()
            .for_each(|it| it.source.end_transactions());
        let (quiet_ms, deadline) = ((cluster.now / MS).cast_signed(), cluster.now + 2 * CONVERGENCE_NS);
        let has_ended = |it: &Process| {
            it.copier
                .stop()
                .is_some_and(|(stop, _)| stop.is_final() || stop == Stop::MissedRecords)
                || (it.copier.since_ms() > quiet_ms && it.copier.lag(it.copier.since_ms()) == Some(0))
        };
        // A stop for missed records ends at its next check if the other mirror has copied them.
        let is_settled = |processes: &[Process]| {
            let has_missed = |it: &Process| matches!(it.copier.stop(), Some((Stop::MissedRecords, _)));
            processes.iter().all(has_ended)
                && (processes.iter().all(|it| it.copier.stop().is_some())
                    || !processes.iter().any(has_missed))
        };
        // Long enough for a stop that no longer holds to be checked again.
        let earliest = cluster.now + 8 * SECOND;
        let mut restart_at = Some(cluster.now + CONVERGENCE_NS / 2);
        while cluster.now < earliest
            || self.intruder.is_some()
            || !Operator::is_done(copy(cluster).as_ref())
            || self
                .partitions
                .iter()
                .any(|it| it.processes.iter().any(|own| own.tail_edits != it.stage.0))
            || !self.partitions.iter().all(|it| is_settled(&it.processes))
        {
            // As in `converge`: an election can need a replica that is fenced until its broker restarts.
            if restart_at.take_if(|it| *it < cluster.now).is_some() {
                cluster.restart_damaged();
            }
            if cluster.now > deadline + cluster.sickness.max_probation() {
                for at in self.partitions.iter().map(|it| it.at) {
                    cluster
                        .record(at)
                        .inspect(|record| cluster.log_replicas(at, record));
                }
                let copiers: Vec<_> = self
                    .partitions
                    .iter()
                    .filter(|it| !is_settled(&it.processes))
                    .flat_map(|it| &it.processes)
                    .map(|it| &it.copier)
                    .collect();
                return Err(Violation(format!(
                    "a copy neither catches up nor stops: {copiers:?}"
                )));
            }
            self.step(cluster, false)?;
        }
        cluster.converge()?;
        self.promote(cluster)?;
        cluster.converge()
    }

    fn promote(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let (at, mut filler) = (self.partitions[0].at, Vec::new());
        push_fillers(
            Offset(1 << 50)..Offset(1 << 50).plus(1),
            Origin::Epoch(None),
            &mut filler,
        );
        for _ in 0..20 {
            settings::promote(cluster, None);
            cluster.run_for(500 * MS)?;
            if error_of(cluster, at, Request::Import(batches_of(at, &filler)))?
                == Some(WireError::InvalidTopic)
            {
                return Ok(());
            }
        }
        Err(Violation("a promoted topic does not refuse imports".to_owned()))
    }
}

fn error_of(
    cluster: &mut Cluster,
    at: PartitionId,
    request: Request<BufSlice>,
) -> Result<Option<WireError>, Violation> {
    let Some(mut call) = Call::begin(cluster, at, request) else {
        return Ok(None);
    };
    loop {
        cluster.run_for(STEP_NS)?;
        let arrivals = std::mem::take(&mut cluster.mirror_arrivals);
        match call.poll(cluster, &arrivals) {
            Some(Some(Response::Produce(response))) => return Ok(response.partitions[0].error),
            Some(_) => return Ok(None),
            None => {}
        }
    }
}

/// No replica lacks a record that the source still serves.
fn check_start(cluster: &mut Cluster, partition: &Partition) -> Result<(), Violation> {
    let (at, source) = (partition.at, partition.source.start);
    for node in cluster.record(at).map(|it| it.replicas).unwrap_or_default() {
        if let Some(view) = cluster.process(node).and_then(|it| it.view(at))
            && view.log_start.0 > source
        {
            return Err(Violation(format!(
                "{at} on node {node} lacks records that its source serves: it starts at {}, and the source at {source}",
                view.log_start
            )));
        }
    }
    Ok(())
}

/// A group that has read all of the source gets no offset beyond what the copy's leader has committed.
fn check_group(cluster: &mut Cluster, partition: &Partition) -> Result<(), Violation> {
    let leader = cluster.record(partition.at).and_then(|it| it.leader);
    let Some(view) = leader.and_then(|it| cluster.process(it)?.view(partition.at)) else {
        return Ok(());
    };
    if cap(partition.source.end.cast_signed(), view.high_watermark).cast_unsigned() > view.log_end.0 {
        Err(Violation(format!("{}: a group passes the copy", partition.at)))
    } else {
        Ok(())
    }
}
