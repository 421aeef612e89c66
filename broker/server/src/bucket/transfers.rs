//! Runs a shard's operations on the bucket, on a thread of low priority that starts with the first.

use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use ringfence_core::faults::scenario::ArmedScenarios;
use ringfence_core::mailbox::Message;
use ringfence_core::settings::tier::TierConfig;
use ringfence_core::stats::ShardStats;
use ringfence_core::tier::{Op, Reply, TierError};
use ringfence_engine::io::mailbox::Waker;
use ringfence_engine::io::uring::now;
use ringfence_protocol::native::scenario::Kind;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{Bucket, probe};

const SLOW_AFTER: Duration = Duration::from_secs(10);
/// For the files of a directory, and for name lookups.
const BLOCKING_THREADS: usize = 8;
const NICE: i32 = 10;

struct Throttle {
    bytes_per_second: f64,
    free_at: Instant,
}

impl Throttle {
    /// Returns when the transfer may begin.
    fn reserve(&mut self, bytes: u64) -> Instant {
        let start = self.free_at.max(Instant::now());
        self.free_at = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        start
    }
}

struct Shared {
    config: TierConfig,
    bucket: OnceCell<Bucket>,
    probed: OnceCell<()>,
    scenarios: watch::Sender<Arc<ArmedScenarios>>,
    results: mpsc::Sender<Message>,
    waker: Waker,
    stats: Arc<ShardStats>,
}

pub(crate) struct Transfers {
    shared: Arc<Shared>,
    results: mpsc::Receiver<Message>,
    runtime: Option<Handle>,
    /// Those of the process. The thread would otherwise inherit its shard's core.
    cores: Vec<usize>,
    uploads: Throttle,
    downloads: Throttle,
}

impl Transfers {
    pub(crate) fn new(
        config: TierConfig,
        owners: u16,
        cores: Vec<usize>,
        waker: Waker,
        stats: Arc<ShardStats>,
    ) -> Transfers {
        let [uploads, downloads] = [config.copy_rate, config.fetch_rate].map(|rate| Throttle {
            bytes_per_second: rate as f64 / f64::from(owners),
            free_at: Instant::now(),
        });
        let (sender, results) = mpsc::channel();
        let shared = Arc::new(Shared {
            config,
            bucket: OnceCell::new(),
            probed: OnceCell::new(),
            scenarios: watch::Sender::default(),
            results: sender,
            waker,
            stats,
        });
        Transfers {
            shared,
            results,
            runtime: None,
            cores,
            uploads,
            downloads,
        }
    }

    pub(crate) fn set_scenarios(&self, armed: &Arc<ArmedScenarios>) {
        self.shared.scenarios.send_replace(Arc::clone(armed));
    }

    pub(crate) fn next_result(&self) -> Option<Message> {
        self.results.try_recv().ok()
    }

    pub(crate) fn submit(&mut self, token: u64, op: Op) {
        let start = match &op {
            // A manifest is one piece, and does not queue behind records.
            Op::Create(_, pieces) if pieces.len() > 1 => self
                .uploads
                .reserve(ringfence_core::util::pieces::length(pieces) as u64),
            Op::Get(_, Some(range)) => self.downloads.reserve(range.end - range.start),
            _ => Instant::now(),
        };
        let shared = Arc::clone(&self.shared);
        match self.runtime() {
            Ok(runtime) => drop(runtime.spawn(shared.serve(token, op, start))),
            Err(error) => shared.respond(
                token,
                Err(TierError::Bucket(format!("cannot start a thread: {error}"))),
            ),
        }
    }

    fn runtime(&mut self) -> io::Result<Handle> {
        if let Some(handle) = &self.runtime {
            return Ok(handle.clone());
        }
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS)
            .thread_name("bucket-io")
            .build()?;
        let (handle, cores) = (runtime.handle().clone(), self.cores.clone());
        thread::Builder::new().name("bucket".to_owned()).spawn(move || {
            // Best effort: both only keep it from delaying shards.
            let _ = (
                affinity::set_thread_affinity(cores),
                rustix::process::setpriority_process(None, NICE),
            );
            runtime.block_on(std::future::pending::<()>());
        })?;
        Ok(self.runtime.insert(handle).clone())
    }
}

impl Shared {
    fn respond(&self, token: u64, result: Result<Reply, TierError>) {
        // Fails only once the shard has stopped.
        let _ = self.results.send(Message::BucketDone(token, Box::new(result)));
        self.waker.wake();
    }

    async fn serve(self: Arc<Self>, token: u64, op: Op, start: Instant) {
        if start > Instant::now() {
            sleep_until(start).await;
        }
        // In a task of its own, so that any panic becomes a result too.
        let mut request = tokio::spawn(Arc::clone(&self).execute(op));
        let mut is_overdue = false;
        loop {
            if let Ok(result) = timeout(SLOW_AFTER, &mut request).await {
                let result = result.unwrap_or_else(|error| Err(TierError::Bucket(error.to_string())));
                // Only the tier knows whether another error, such as a missing object, is a problem.
                let error = result.as_ref().err().filter(|it| it.is_outage());
                self.stats
                    .bucket
                    .on_response(now().instant(), is_overdue, error.map(TierError::to_string));
                return self.respond(token, result);
            }
            if !std::mem::replace(&mut is_overdue, true) {
                self.stats.bucket.on_overdue();
            }
            self.stats.remote_slow_requests.add(1);
            if self.stats.remote_slow_requests.get().is_power_of_two() {
                tracing::warn!(
                    seconds = start.elapsed().as_secs(),
                    "the bucket is slow to respond, so records stay on the disks for longer; check it with `ringfence doctor --config FILE`"
                );
            }
        }
    }

    async fn execute(self: Arc<Self>, op: Op) -> Result<Reply, TierError> {
        self.apply_scenarios().await?;
        let bucket = self.bucket.get_or_try_init(|| self.open()).await?;
        if let Op::Create(..) = op {
            self.probed
                .get_or_try_init(|| probe::before_writing(bucket))
                .await?;
        }
        bucket.execute(op).await
    }

    async fn open(&self) -> Result<Bucket, TierError> {
        let config = self.config.clone();
        // A share can hang.
        match tokio::task::spawn_blocking(move || Bucket::open(&config)).await {
            // The settings passed at the broker's start, so a file that they name has become unreadable.
            Ok(Err(TierError::Settings(cause))) if self.config.url.is_some() => Err(TierError::Bucket(cause)),
            Ok(result) => result,
            Err(error) => Err(TierError::Bucket(error.to_string())),
        }
    }

    /// A delay ends with its scenario.
    async fn apply_scenarios(&self) -> Result<(), TierError> {
        let (mut scenarios, began) = (self.scenarios.subscribe(), Instant::now());
        loop {
            let found = scenarios
                .borrow_and_update()
                .all
                .iter()
                .rfind(|it| matches!(it.kind(), Kind::SlowBucket | Kind::FailingBucket))
                .cloned();
            let Some(armed) = found else { return Ok(()) };
            armed.count_faults(1);
            if armed.kind() == Kind::FailingBucket {
                return Err(TierError::Bucket(
                    "the scenario failing-bucket is active".to_owned(),
                ));
            }
            if timeout_at(
                began + Duration::from_nanos(armed.delay_ns()),
                scenarios.changed(),
            )
            .await
            .is_err()
            {
                return Ok(());
            }
        }
    }
}
