//! How producers and background work share one modelled drive.

use ringfence_engine::types::{Offset, PartitionId, TopicId};

use super::device::{SECOND_NS, Spec};
use super::drive::{BACKLOG, ENDLESS};
use super::host::Host;
use super::load::{Load, Pace, RECORD_BYTES, Readers, Writer, run_for};
use super::saturation;
use crate::batches::batch;
use crate::figure::Target;
use crate::subject::Outcome;

const WARM_UP_NS: u64 = SECOND_NS / 2;
/// Without producers, the rates are steady at once.
const ALONE_NS: u64 = SECOND_NS / 10;
const READERS: u32 = 16;
const BACKLOG_BYTES: u64 = 256 << 20;
/// More than a shard takes as a burst.
const SUSTAINED_BYTES: u64 = 192 << 20;
const PARTITIONS: u32 = 16;
const LIGHT: Pace = Pace::Every(SECOND_NS / 100);
const SMALL_BATCH: usize = 200;
const BATCH: usize = 16 << 10;
const LARGE_BATCH: usize = 128 << 10;
/// What the producers beside a drain send, as a share of the drive's write rate.
const BUSY_SHARE: f64 = 0.4;
/// A producer's median may rise by this much, or else double.
const TOLERATED_US: f64 = 250.0;

pub(super) struct Row {
    pub(super) what: String,
    pub(super) value: f64,
    pub(super) target: Target,
}

enum Background {
    Readers(Readers),
    CatchUp(Writer),
    /// Once begun, it needs no requests.
    Deletion,
}

impl Background {
    fn bytes(&self, host: &Host) -> u64 {
        match self {
            Background::Readers(readers) => readers.bytes(),
            Background::CatchUp(writer) => writer.bytes(),
            Background::Deletion => host.traffic(|it| it.freed),
        }
    }

    /// Its rate in MB/s.
    fn run(&mut self, host: &mut Host, producer: Option<&mut Writer>, nanos: u64) -> Outcome<f64> {
        let before = self.bytes(host);
        let own: Option<&mut dyn Load> = match self {
            Background::Readers(readers) => Some(readers),
            Background::CatchUp(writer) => Some(writer),
            Background::Deletion => None,
        };
        let mut loads: Vec<_> = own
            .into_iter()
            .chain(producer.map(|it| it as &mut dyn Load))
            .collect();
        run_for(host, &mut loads, nanos)?;
        Ok((self.bytes(host) - before) as f64 * 1000.0 / nanos as f64)
    }
}

/// The figures of background work and a producer. Rates are in MB/s.
struct Together {
    rate: f64,
    produced: f64,
    /// By the drive.
    written: f64,
    median_us: f64,
}

struct Run {
    host: Host,
    /// Of one measurement. A slow drive needs more to even out, and costs less to simulate.
    seconds: u64,
    topics: u8,
    rows: Vec<Row>,
}

pub(super) fn measure(spec: Spec, shards: u16) -> Outcome<Vec<Row>> {
    let mut run = Run {
        host: Host::start(spec, 1, shards)?,
        seconds: 2000u64.div_ceil(spec.write.megabytes),
        topics: 0,
        rows: Vec::new(),
    };
    let end = run.fill_backlog()?;
    let (rate, most) = (run.saturate(LARGE_BATCH)?, spec.write.megabytes);
    let what = format!("saturated 128 KB batches, {rate:.0} of {most} MB/s");
    run.add(what, rate / most as f64, Target::AtLeast(0.85));
    run.drain_beside_busy_producers(end, most as f64)?;
    let own_us = run.light_median()?;
    for (name, count, least) in [("16 readers", READERS, 0.6), ("one reader", 1, 0.5)] {
        let readers = Background::Readers(Readers::new(&run.host, count, end));
        run.beside_light_producer(name, readers, least, own_us)?;
    }
    let replica = run
        .producer(PARTITIONS / 2, 4 * BATCH, Pace::InFlight(128))
        .catching_up();
    run.beside_light_producer("catch-up", Background::CatchUp(replica), 0.4, own_us)?;
    run.begin_deletion()?;
    run.beside_light_producer("deletion", Background::Deletion, 0.25, own_us)?;
    Ok(run.rows)
}

fn median_us(latencies: &[u64]) -> f64 {
    let mut sorted = latencies.to_vec();
    sorted.sort_unstable();
    sorted
        .get(sorted.len() / 2)
        .map_or(f64::INFINITY, |it| *it as f64 / 1000.0)
}

impl Run {
    fn add(&mut self, what: String, value: f64, target: Target) {
        self.rows.push(Row { what, value, target });
    }

    /// For a topic of its own.
    fn producer(&mut self, partitions: u32, batch_bytes: usize, pace: Pace) -> Writer {
        self.topics += 1;
        let topic = TopicId([u8::MAX - self.topics; 16]);
        Writer::producer(&mut self.host, topic, partitions, batch_bytes, pace)
    }

    /// Lets write-back finish.
    fn rest(&mut self) -> Outcome<()> {
        run_for(&mut self.host, &mut [], 10 * SECOND_NS)
    }

    /// Returns an offset that all partitions reach.
    fn fill_backlog(&mut self) -> Outcome<Offset> {
        let pace = Pace::InFlight(READERS.into());
        // What a replica has copied does not stay in memory.
        let mut writer = Writer::producer(&mut self.host, BACKLOG, READERS, LARGE_BATCH, pace).catching_up();
        saturation::run(&mut self.host, &mut writer, BACKLOG_BYTES)?;
        self.rest()?;
        let mut end = Offset(u64::MAX);
        for index in 0..READERS {
            let partition = PartitionId {
                topic: BACKLOG,
                index,
            };
            self.host.call(partition, |store, _, _| {
                end = end.min(store.view(partition).map_or(Offset(0), |it| it.durable_end));
            });
        }
        Ok(end)
    }

    fn saturate(&mut self, batch_bytes: usize) -> Outcome<f64> {
        let in_flight = (64 << 20) / batch_bytes as u64;
        let producer = self.producer(PARTITIONS, batch_bytes, Pace::InFlight(in_flight));
        let rate = saturation::measure(&mut self.host, producer, SUSTAINED_BYTES * 4 / 3)?.payload;
        self.rest().map(|()| rate)
    }

    fn light_median(&mut self) -> Outcome<f64> {
        let mut producer = self.producer(1, SMALL_BATCH, LIGHT);
        run_for(&mut self.host, &mut [&mut producer], SECOND_NS)?;
        self.rest().map(|()| median_us(producer.latencies()))
    }

    fn begin_deletion(&mut self) -> Outcome<()> {
        let partitions = self.host.shards().into();
        let mut writer = Writer::producer(&mut self.host, ENDLESS, partitions, BATCH, LIGHT);
        run_for(&mut self.host, &mut [&mut writer], SECOND_NS)?;
        self.rest()?;
        for index in 0..partitions {
            let partition = PartitionId {
                topic: ENDLESS,
                index,
            };
            self.host.call(partition, |store, now, out| {
                store.drop_partition(now, 0, partition, out);
            });
        }
        run_for(&mut self.host, &mut [], WARM_UP_NS)
    }

    /// In MB/s.
    fn rate_alone(&mut self, background: &mut Background) -> Outcome<f64> {
        let read = self.host.traffic(|it| it.read);
        background.run(&mut self.host, None, ALONE_NS)?;
        let rate = background.run(&mut self.host, None, 2 * ALONE_NS)?;
        let read = self.host.traffic(|it| it.read) - read;
        match background {
            Background::Readers(readers) if readers.bytes() / 10 * 9 > read => {
                Err("the backlog is in memory".into())
            }
            _ => Ok(rate),
        }
    }

    fn together(&mut self, background: &mut Background, producer: &mut Writer) -> Outcome<Together> {
        background.run(&mut self.host, Some(producer), WARM_UP_NS)?;
        let (first, produced) = (producer.latencies().len(), producer.bytes());
        let written = self.host.traffic(|it| it.written);
        let rate = background.run(&mut self.host, Some(producer), self.seconds * SECOND_NS)?;
        let per_second = |bytes: u64| bytes as f64 / 1e6 / self.seconds as f64;
        Ok(Together {
            rate,
            produced: per_second(producer.bytes() - produced),
            written: per_second(self.host.traffic(|it| it.written) - written),
            median_us: median_us(&producer.latencies()[first..]),
        })
    }

    fn beside_light_producer(
        &mut self,
        name: &str,
        mut background: Background,
        least: f64,
        own_us: f64,
    ) -> Outcome<()> {
        let alone = self.rate_alone(&mut background)?;
        // It begins in the midst of the background work, which is the harder order.
        let mut producer = self.producer(1, SMALL_BATCH, LIGHT);
        let Together { rate, median_us, .. } = self.together(&mut background, &mut producer)?;
        let what = format!("{name} beside 100 records/s, {rate:.0} of {alone:.0} MB/s");
        self.add(what, rate / alone, Target::AtLeast(least));
        let what = format!("  the producer's p50, {median_us:.0} to {own_us:.0} µs");
        let most = (1.0 + TOLERATED_US / own_us).max(2.0);
        self.add(
            what,
            median_us / own_us,
            Target::AtMost((most * 10.0).floor() / 10.0),
        );
        match background {
            Background::Deletion => Ok(()),
            _ => self.rest(),
        }
    }

    fn drain_beside_busy_producers(&mut self, end: Offset, write_rate: f64) -> Outcome<()> {
        let offered = BUSY_SHARE * write_rate;
        let mut readers = Background::Readers(Readers::new(&self.host, READERS, end));
        let alone = self.rate_alone(&mut readers)?;
        self.rest()?;
        let gap_ns = batch(BATCH, RECORD_BYTES, 0).len() as f64 * 1000.0 / offered;
        let mut producer = self.producer(PARTITIONS, BATCH, Pace::Every(gap_ns as u64));
        let sustained = 2 * SUSTAINED_BYTES * u64::from(self.host.shards());
        saturation::run(&mut self.host, &mut producer, sustained)?;
        let own_us = median_us(&producer.latencies()[producer.latencies().len() / 8 * 7..]);
        let mut readers = Background::Readers(Readers::new(&self.host, READERS, end));
        let Together {
            rate,
            produced,
            written,
            median_us,
        } = self.together(&mut readers, &mut producer)?;
        let left = alone * (1.0 - written / write_rate);
        let what = format!(
            "producers beside a drain, {produced:.0} of {offered:.0} MB/s, p50 {median_us:.0} to {own_us:.0} µs"
        );
        self.add(what, produced / offered, Target::AtLeast(0.98));
        let what = format!("  the readers' share of what is left, {rate:.0} of {left:.0} MB/s");
        self.add(what, rate / left, Target::AtLeast(0.5));
        self.rest()
    }
}
