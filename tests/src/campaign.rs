//! A row of crashes of one broker under full load, and after each the check that it kept every promise.
//!
//! Between two crashes: start, read everything back, settle what was in flight, load until a seeded number of
//! acknowledgements, crash. Some crashes come during a start; some let the broker run into the dead disk first; the
//! number of shards changes at some starts; every few crashes a new topic takes the load and the oldest one is deleted.
//! The seed fixes the workload and the plan; where exactly a crash lands is up to the machine.

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use std::{mem, thread};

use ringfence_engine::io::sim::Rng;
use ringfence_engine::types::{LeaderEpoch, PartitionId};
use ringfence_harness::transactions::Router;
use ringfence_protocol::error::WireError;

use crate::native::Native;
use crate::process::{Broker, Setup, http_get, wait_until};
use crate::stream::{Stop, Stream, Trigger};
use crate::transaction_load::TransactionLoad;
use crate::volume::Volume;
use crate::writer::{TOPIC, Writer, new_producer};

/// Connections, each with writers of its own partitions.
const STREAMS: u64 = 2;
const PARTITIONS: u32 = 6;
/// Of these, so many get large batches.
const LARGE_PARTITIONS: u32 = 4;

/// Crashes that a topic takes the load for; then it is kept, idle, as long again.
const ROTATION: u64 = 4;

/// Where the data lie and how they are crashed.
#[derive(Debug)]
enum Ground {
    /// A plain directory; SIGKILL.
    Directory,
    /// A volume; its power is cut.
    Volume(Volume),
}

/// A topic under load, or one that was.
#[derive(Debug)]
struct Generation {
    name: String,
    streams: Vec<Stream>,
    /// On a second topic.
    transactions: Option<TransactionLoad>,
}

/// What a campaign saw.
#[derive(Debug, Default, Clone)]
pub struct Tally {
    /// Crashes under load.
    pub crashes: u64,
    /// Crashes while the broker started, besides.
    pub in_start: u64,
    /// Crashes after which the broker met the dead disk before it was killed.
    pub met_dead_disk: u64,
    /// Starts with another number of shards than before.
    pub resharded: u64,
    /// Records acknowledged.
    pub acknowledged: u64,
    /// Records read back and compared, once per crash and record.
    pub compared: u64,
    /// Bytes written straight to segments, and to the journal, as of the last metrics before each crash.
    pub written: (f64, f64),
    /// Times from the start of a process to its first 200 on `/readyz`.
    pub ready: Vec<Duration>,
}

/// The row of crashes.
#[derive(Debug)]
pub struct Campaign {
    // Goes first when dropped: the volume needs it gone.
    broker: Option<Broker>,
    ground: Ground,
    setup: Setup,
    seed: u64,
    rng: Rng,
    shards: u16,
    /// Oldest first; the last takes the load.
    generations: Vec<Generation>,
    made: u64,
    deleted: Vec<String>,
    /// Leader epoch of the last start that was checked.
    epoch: LeaderEpoch,
    tally: Tally,
    has_transactions: bool,
    is_on_large_host: bool,
    /// Transactions committed to topics that are deleted.
    retired_commits: u64,
}

impl Campaign {
    /// SIGKILLs of a broker with its data in a plain directory below `dir`.
    #[must_use]
    pub fn kills(dir: &Path, seed: u64) -> Campaign {
        Campaign::of(Ground::Directory, Setup::new(dir).small(), seed)
    }

    /// Power cuts of `volume`; what else is written goes below `dir`.
    #[must_use]
    pub fn power_cuts(volume: Volume, dir: &Path, seed: u64) -> Campaign {
        let mut setup = Setup::new(dir).small();
        setup.data = volume.path().join("data");
        Campaign::of(Ground::Volume(volume), setup, seed)
    }

    /// With another setting of the broker; `value` in TOML syntax.
    #[must_use]
    pub fn config(mut self, key: &str, value: &str) -> Campaign {
        self.setup = self.setup.clone().config(key, value);
        self
    }

    /// With transactional producers too, which retry across each crash.
    #[must_use]
    pub fn with_transactions(mut self) -> Campaign {
        self.has_transactions = true;
        self
    }

    /// How many transactions were committed so far.
    #[must_use]
    pub fn commits(&self) -> u64 {
        let loads = self.generations.iter().flat_map(|it| &it.transactions);
        self.retired_commits + loads.map(|load| load.counts().committed).sum::<u64>()
    }

    fn transactions(&mut self) -> Option<&mut TransactionLoad> {
        self.generations.last_mut()?.transactions.as_mut()
    }

    fn of(ground: Ground, setup: Setup, seed: u64) -> Campaign {
        Campaign {
            broker: None,
            ground,
            setup,
            seed,
            rng: Rng::new(seed),
            shards: 1,
            generations: Vec::new(),
            made: 0,
            deleted: Vec::new(),
            epoch: LeaderEpoch(0),
            tally: Tally::default(),
            has_transactions: false,
            is_on_large_host: false,
            retired_commits: 0,
        }
    }

    /// The next crash, and the check after it; what was seen so far.
    ///
    /// # Panics
    /// When a promise was broken.
    pub fn crash(&mut self) -> &Tally {
        if self.broker.is_none() {
            while self.rng.odds(1, 2) {
                self.crash_a_start();
            }
            self.start();
        }
        if self.tally.crashes.is_multiple_of(ROTATION) {
            self.rotate();
        }
        if let Some(load) = self.transactions() {
            load.start();
        }
        self.load_and_crash();
        if let Some(load) = self.transactions() {
            load.stop();
        }
        self.tally.crashes += 1;
        if self.rng.odds(1, 4) {
            self.crash_a_start();
        }
        self.start();
        self.check();
        &self.tally
    }

    /// Starts the broker and notes how long it took.
    fn start(&mut self) {
        self.choose_shards();
        self.choose_way();
        let began = Instant::now();
        self.broker = Some(self.setup.start());
        self.tally.ready.push(began.elapsed());
    }

    /// After a start, batches go straight to their segments, are gathered for that, or take the journal.
    fn choose_way(&mut self) {
        let least = *self.rng.pick(&["0", "32768", "65536", "1000000"]);
        self.setup = self
            .setup
            .clone()
            .config("log.burst.bytes", "0")
            .config("log.extent.bytes", least);
    }

    /// Runs 16 shards, of which all and a quarter own partitions in turn.
    #[must_use]
    pub fn on_large_host(mut self) -> Campaign {
        self.is_on_large_host = true;
        self
    }

    /// One start in six has another number of shards than the one before.
    fn choose_shards(&mut self) {
        if self.is_on_large_host {
            self.shards = if self.shards == 16 { 4 } else { 16 };
            self.setup = self
                .setup
                .clone()
                .cores("")
                .config("shard.pretend.cores", "16")
                .config("shard.owners.per.drive", &self.shards.to_string());
            self.tally.resharded += 1;
            return;
        }

        let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        if cores < 2 || !self.rng.odds(1, 6) {
            return;
        }
        self.shards = 3 - self.shards;
        self.setup = self.setup.clone().cores(&self.shards.to_string());
        self.tally.resharded += 1;
    }

    fn broker(&mut self) -> &mut Broker {
        self.broker.as_mut().expect("it was started")
    }

    fn connect(&self) -> Native {
        Native::connect(self.setup.native, Some(0)).expect("the broker takes connections")
    }

    /// Everything promised is there and as it was, in all topics; what was deleted is gone; a new reign has begun.
    fn check(&mut self) {
        let mut native = self.connect();
        let newest = self.generations.last().expect("a topic was made");
        let epoch = native.topic(&newest.name).partitions[0].leader_epoch;
        assert!(epoch > self.epoch, "epoch {epoch:?} after {:?}", self.epoch);
        self.epoch = epoch;
        for generation in &mut self.generations {
            let before = acknowledged(&generation.streams);
            for stream in &mut generation.streams {
                let counts = stream.writers.iter_mut().map(|writer| writer.check(&mut native));
                self.tally.compared += counts.sum::<u64>();
                stream
                    .settle(&mut native)
                    .expect("what was in flight finds its place");
            }
            self.tally.acknowledged += acknowledged(&generation.streams) - before;
            if let Some(load) = &mut generation.transactions {
                load.check();
            }
        }
        for name in self.deleted.iter().rev().take(3) {
            let error = native.topic(name).error;
            assert_eq!(
                error,
                Some(WireError::UnknownTopicOrPartition),
                "{name} was deleted"
            );
        }
    }

    /// A new topic takes the load; the oldest of three goes.
    fn rotate(&mut self) {
        let mut native = self.connect();
        if self.generations.len() >= 2 {
            let oldest = self.generations.remove(0);
            native.delete_topic(&oldest.name).expect("it is deleted");
            if let Some(load) = oldest.transactions {
                self.retired_commits += load.counts().committed;
                native
                    .delete_topic(&transactional_topic(&oldest.name))
                    .expect("it is deleted");
            }
            self.deleted.push(oldest.name);
        }
        let name = format!("generation-{}", self.made);
        self.made += 1;
        let topic = native
            .create_topic(&name, PARTITIONS, &TOPIC)
            .expect("a good topic");
        let mut streams: Vec<Vec<Writer>> = (0..STREAMS).map(|_| Vec::new()).collect();
        for index in 0..PARTITIONS {
            let writer = Writer::new(PartitionId { topic, index }, new_producer(&mut native));
            let writer = if index < LARGE_PARTITIONS { writer.with_large_batches() } else { writer };
            streams[index as usize % STREAMS as usize].push(writer);
        }
        let streams = streams
            .into_iter()
            .map(|writers| Stream::new(writers, self.rng.bits()))
            .collect();
        let transactions = self.has_transactions.then(|| {
            let name = transactional_topic(&name);
            native
                .create_topic(&name, PARTITIONS, &TOPIC)
                .expect("a good topic");
            TransactionLoad::new(Router::to(&self.broker), &name, PARTITIONS, self.rng.bits())
        });
        self.generations.push(Generation {
            name,
            streams,
            transactions,
        });
    }

    /// Full load on the newest topic until a seeded number of acknowledgements, then the crash under it.
    fn load_and_crash(&mut self) {
        let (bell, heard) = channel();
        let trigger = Trigger::new(self.rng.between(100, 2_000), bell);
        let patient = matches!(self.ground, Ground::Volume(_)) && self.rng.odds(1, 2);
        let (address, shards) = (self.setup.native, u64::from(self.shards));
        let newest = self.generations.last_mut().expect("a topic was made");
        let mut streams = mem::take(&mut newest.streams);
        let before = acknowledged(&streams);
        let ends: Vec<Stop> = thread::scope(|scope| {
            let trigger = &trigger;
            let run =
                |(stream, number): (&mut Stream, u64)| stream.run(address, (number % shards) as u16, trigger);
            let threads: Vec<_> = streams
                .iter_mut()
                .zip(0..)
                .map(|stream| scope.spawn(move || run(stream)))
                .collect();
            heard.recv().expect("the trigger outlives the wait");
            let reached = trigger.reached();
            self.tally.written.0 += self.broker().metric("ringfence_extent_bytes_total");
            self.tally.written.1 += self.broker().metric("ringfence_journal_bytes_total");
            self.cut();
            if !patient {
                self.broker().kill();
            }
            let end =
                |thread: thread::ScopedJoinHandle<'_, Stop>| thread.join().expect("a stream does not panic");
            let ends = threads.into_iter().map(end).collect();
            assert!(reached, "the load ended before the crash: {ends:?}");
            ends
        });
        for end in &ends {
            let expected = matches!(end, Stop::Gone | Stop::Refused(WireError::StorageError));
            assert!(expected, "a dead disk was answered with {end:?}");
        }
        self.tally.acknowledged += acknowledged(&streams) - before;
        self.generations.last_mut().expect("a topic was made").streams = streams;
        if patient {
            self.meet_the_dead_disk();
        }
        self.take_down();
    }

    /// The broker has run into the dead disk: it says so, or has ended. Clients hear of it a little sooner than its control thread.
    fn meet_the_dead_disk(&mut self) {
        self.tally.met_dead_disk += 1;
        wait_until("a broker that is not ready on a dead disk", || {
            http_get(self.setup.admin, "/readyz").map_or(true, |(status, _)| status == 503)
        });
    }

    /// Crashes a start at a moment of its own.
    fn crash_a_start(&mut self) {
        self.choose_shards();
        self.broker = Some(self.setup.spawn().expect("the broker's process starts"));
        // The pause picks the moment of the crash; nothing depends on its length.
        thread::sleep(Duration::from_micros(self.rng.below(50_000)));
        self.cut();
        self.take_down();
        self.tally.in_start += 1;
    }

    fn cut(&mut self) {
        match &self.ground {
            Ground::Directory => self.broker().kill(),
            Ground::Volume(volume) => volume.cut_power(),
        }
    }

    /// Ends the process; the volume forgets what was only in memory and is mounted again.
    fn take_down(&mut self) {
        self.broker = None;
        if let Ground::Volume(volume) = &mut self.ground {
            volume.unmount();
            volume.mount();
        }
    }
}

impl Drop for Campaign {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!(
                "seed {}, crash {}, after {:?}",
                self.seed, self.tally.crashes, self.tally
            );
            let output = self.broker.as_ref().map(Broker::output).unwrap_or_default();
            eprintln!("the broker said:\n{output}");
        }
    }
}

fn transactional_topic(generation: &str) -> String {
    format!("{generation}-transactions")
}

fn acknowledged(streams: &[Stream]) -> u64 {
    let writers = streams.iter().flat_map(|stream| &stream.writers);
    writers.map(Writer::acknowledged).sum()
}

impl Tally {
    /// Shortest, median and longest time to ready.
    #[must_use]
    pub fn ready_times(&self) -> [Duration; 3] {
        let mut sorted = self.ready.clone();
        sorted.sort_unstable();
        let at = |place: usize| sorted.get(place).copied().unwrap_or_default();
        [at(0), at(sorted.len() / 2), at(sorted.len().saturating_sub(1))]
    }
}
