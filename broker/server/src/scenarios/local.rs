//! The fault scenarios of one broker.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::executor::spawn_local;
use ringfence_core::faults::plan::MAX_RULES;
use ringfence_core::faults::scenario::{Armed, ArmedScenarios};
use ringfence_core::stats::ShardStats;
use ringfence_engine::io::uring::now;
use ringfence_protocol::native::Refusal;
use ringfence_protocol::native::scenario::{Kind, LocalRequest, Moment, ScenarioReport, Started};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::{Restart, ScenarioSetup, invalid};
use crate::runtime::mailbox::Receipt;

const POLL: Duration = Duration::from_millis(2);
/// How long a crash waits for the response to the batch that fired it. One that needs a sync or a follower gets none.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Lets the last responses leave before the process is replaced.
const LINGER: Duration = Duration::from_millis(100);
const MAX_HOLD: Duration = Duration::from_secs(10);
/// The store refuses appends for 100 ms after a failed allocation.
const ALLOCATION_BACKOFF: Duration = Duration::from_millis(110);

/// Sends the scenarios to all shards.
pub(crate) type Publish = Box<dyn Fn(Arc<ArmedScenarios>, Receipt)>;

pub(super) struct LocalScenarios {
    node: u32,
    setup: ScenarioSetup,
    stats: Vec<Arc<ShardStats>>,
    publish: Publish,
    /// Also those for other brokers, so that each broker knows when the others have any.
    known: RefCell<Vec<Arc<Armed>>>,
    /// Set once the process is about to be replaced.
    next: watch::Sender<Option<Restart>>,
    /// Cloned for each request in progress, which a restart waits for.
    holds: Rc<()>,
    /// Faults have been cleared that may have pushed replicas out of the ISR.
    is_recovering: Cell<bool>,
}

impl LocalScenarios {
    pub(super) fn new(
        node: u32,
        setup: ScenarioSetup,
        stats: Vec<Arc<ShardStats>>,
        publish: Publish,
    ) -> Rc<LocalScenarios> {
        let inherited = setup.inherited.iter().flat_map(|it| it.scenarios.clone());
        let known = RefCell::new(inherited.flat_map(Armed::new).map(Arc::new).collect());
        Rc::new(LocalScenarios {
            is_recovering: Cell::new(setup.inherited.is_some() && !setup.is_down()),
            node,
            setup,
            stats,
            publish,
            known,
            next: watch::Sender::new(None),
            holds: Rc::default(),
        })
    }

    pub(super) fn setup(&self) -> &ScenarioSetup {
        &self.setup
    }

    /// The id of the last scenario; 0 if there is none.
    pub(super) fn last_id(&self) -> u32 {
        self.known.borrow().last().map_or(0, |it| it.id())
    }

    pub(super) async fn handle(self: &Rc<Self>, request: LocalRequest) -> Result<ScenarioReport, Refusal> {
        match request {
            LocalRequest::Arm(started) => self.arm(*started).await,
            LocalRequest::List => Ok(self.report(&self.known.borrow())),
            LocalRequest::Clear { restart } => {
                Ok(self.clear(|_| true, restart || self.setup.is_disposable).await)
            }
            LocalRequest::End(kind) => Ok(self.clear(|it| it == kind, false).await),
        }
    }

    pub(super) fn hold_restart(&self) -> Rc<()> {
        Rc::clone(&self.holds)
    }

    pub(super) fn is_restarting(&self) -> bool {
        self.next.borrow().is_some()
    }

    /// True once after faults have been cleared.
    pub(super) fn take_recovering(&self) -> bool {
        self.is_recovering.take() && !self.is_restarting()
    }

    fn is_fenced(&self) -> bool {
        self.stats
            .iter()
            .any(|it| it.shard_fenced.get() + it.partitions_fenced.get() > 0)
    }

    fn report(&self, scenarios: &[Arc<Armed>]) -> ScenarioReport {
        let (next, own) = (self.next.borrow(), |is: bool| {
            Vec::from_iter(is.then_some(self.node))
        });
        ScenarioReport {
            scenarios: scenarios.iter().map(|it| it.status()).collect(),
            down: own(next.as_ref().map_or(self.setup.is_down(), |next| next.is_down)),
            restarting: own(next.is_some()),
            fenced: own(next.is_none() && self.is_fenced()),
            missing: Vec::new(),
        }
    }

    fn is_own(&self, armed: &Armed) -> bool {
        !self.setup.is_down()
            && !armed.has_ended()
            && armed.scenario().broker.is_none_or(|node| node == self.node)
    }

    fn is_in_force(&self, armed: &Arc<Armed>) -> bool {
        !armed.has_ended() && self.known.borrow().iter().any(|it| Arc::ptr_eq(it, armed))
    }

    /// Returns when every shard acts on the current scenarios.
    async fn apply(&self) {
        let all = self
            .known
            .borrow()
            .iter()
            .filter(|it| self.is_own(it))
            .cloned()
            .collect();
        let is_down = self.setup.is_down() || self.next.borrow().is_some();
        let (receipt, mut receipts) = mpsc::channel(1);
        (self.publish)(
            Arc::new(ArmedScenarios {
                all,
                is_down,
                is_disposable: self.setup.is_disposable,
            }),
            receipt,
        );
        receipts.recv().await;
    }

    async fn arm(self: &Rc<Self>, mut started: Started) -> Result<ScenarioReport, Refusal> {
        started.ends_at_ms = started
            .scenario
            .duration_ms
            .map(|ms| now().wall_ms + i64::from(ms));
        let armed = Arc::new(Armed::new(started).map_err(invalid)?);
        let crashes = self.is_own(&armed) && armed.kind().is_crash();
        if self.is_own(&armed) && armed.scenario().drive >= Some(self.setup.drives) {
            let (node, last) = (self.node, self.setup.drives - 1);
            return Err(invalid(format!(
                "broker {node} has no such drive; name one from 0 to {last}"
            )));
        }
        if armed.id() <= self.last_id() {
            return Err(invalid(
                "another scenario was started at the same time; see `ringfence fault list`",
            ));
        }
        if self.known.borrow().len() >= MAX_RULES {
            return Err(invalid(format!(
                "there are {MAX_RULES} scenarios; `ringfence fault clear` makes room"
            )));
        }
        if crashes && self.setup.restart.is_none() {
            return Err(invalid(
                "this broker runs inside another program, which it cannot restart; use `ringfence dev`",
            ));
        }
        self.is_recovering.set(false);
        self.known.borrow_mut().push(Arc::clone(&armed));
        tracing::info!(scenario = ?armed.scenario(), "fault scenario armed");
        if crashes && armed.scenario().when == Some(Moment::Now) {
            armed.fire();
            self.restart(Some(armed.kind()));
        } else if crashes {
            spawn_local(Rc::clone(self).crash_when_fired(Arc::clone(&armed)));
        }
        self.apply().await;
        self.follow_pauses(&armed);
        self.end_in_time(&armed);
        Ok(self.report(&[armed]))
    }

    fn end_in_time(self: &Rc<Self>, armed: &Arc<Armed>) {
        let Some(ends_at_ms) = armed.status().ends_at_ms else {
            return;
        };
        let (this, armed) = (Rc::clone(self), Arc::clone(armed));
        spawn_local(async move {
            let left_ms = u64::try_from(ends_at_ms - now().wall_ms).unwrap_or(0);
            sleep(Duration::from_millis(left_ms)).await;
            if this.is_in_force(&armed) {
                armed.end();
                this.undo(&[armed], false).await;
            }
        });
    }

    /// Lets the durations run on that were left when this process replaced another.
    pub(super) fn resume_durations(self: &Rc<Self>) {
        self.known.borrow().iter().for_each(|it| self.end_in_time(it));
    }

    /// Blocks the control thread while the shards pause, so that heartbeats stop too.
    fn follow_pauses(self: &Rc<Self>, armed: &Arc<Armed>) {
        if armed.kind() != Kind::PauseBroker || !self.is_own(armed) {
            return;
        }
        let (this, armed) = (Rc::clone(self), Arc::clone(armed));
        spawn_local(async move {
            loop {
                let at = now().mono;
                sleep(Duration::from_nanos(
                    armed.next_pause(at).start.saturating_sub(at),
                ))
                .await;
                if !this.is_in_force(&armed) {
                    return;
                }
                armed.count_faults(1);
                std::thread::sleep(Duration::from_nanos(armed.pause_left(now().mono)));
            }
        });
    }

    async fn crash_when_fired(self: Rc<Self>, armed: Arc<Armed>) {
        let mut fired_at = None;
        while self.is_in_force(&armed) {
            if armed.fired() > 0
                && (armed.is_answered()
                    || fired_at.get_or_insert_with(Instant::now).elapsed() > RESPONSE_TIMEOUT)
            {
                self.restart(Some(armed.kind()));
                return self.apply().await;
            }
            sleep(POLL).await;
        }
    }

    /// Applies the scenarios that were left when this process replaced another.
    pub(super) async fn resume(self: &Rc<Self>) {
        for armed in self
            .known
            .borrow()
            .iter()
            .filter(|it| self.is_own(it) && it.kind().is_crash())
        {
            spawn_local(Rc::clone(self).crash_when_fired(Arc::clone(armed)));
        }
        self.known
            .borrow()
            .iter()
            .for_each(|armed| self.follow_pauses(armed));
        self.apply().await;
    }

    pub(super) fn may_keep_replicas_out(&self) -> bool {
        self.known
            .borrow()
            .iter()
            .any(|it| !it.kind().hits_requests() && !it.has_ended())
    }

    async fn clear(self: &Rc<Self>, ends: impl Fn(Kind) -> bool, restart: bool) -> ScenarioReport {
        let (ended, left): (Vec<_>, Vec<_>) = self.known.take().into_iter().partition(|it| ends(it.kind()));
        self.known.replace(left);
        if !self.stays_down() && ended.iter().any(|it| !it.kind().hits_requests()) {
            self.is_recovering.set(true);
        }
        let in_force: Vec<_> = ended.iter().filter(|it| !it.has_ended()).cloned().collect();
        self.undo(&in_force, restart).await;
        self.report(&ended)
    }

    fn stays_down(&self) -> bool {
        let known = self.known.borrow();
        known
            .iter()
            .any(|it| it.kind().is_crash() && it.fired() > 0 && !it.has_ended())
    }

    /// Takes back the effects of scenarios that are no longer in force.
    async fn undo(self: &Rc<Self>, ended: &[Arc<Armed>], restart: bool) {
        if self.stays_down() {
            return;
        }
        let has_fired =
            |is_kind: fn(Kind) -> bool| ended.iter().any(|it| is_kind(it.kind()) && it.fired() > 0);
        let has_hit_disk = has_fired(|kind| !kind.hits_requests());
        let has_crashed = || has_fired(Kind::is_crash) || self.setup.is_down();
        if !has_crashed() {
            self.apply().await;
        }
        if has_hit_disk && !has_crashed() {
            sleep(ALLOCATION_BACKOFF).await;
        }
        if has_crashed() || (self.is_fenced() && (restart || has_hit_disk)) {
            self.restart(None);
            self.apply().await;
        }
    }

    /// After a crash, the next process stays down.
    fn restart(self: &Rc<Self>, crash: Option<Kind>) {
        if self.setup.restart.is_none() {
            return;
        }
        tracing::warn!(
            node = self.node,
            "{}",
            crash.map_or("restarting to clear the faults".to_owned(), |kind| format!(
                "{kind}: down until the faults are cleared"
            ))
        );
        let power_cuts = self
            .next
            .borrow()
            .as_ref()
            .or(self.setup.inherited.as_ref())
            .map_or(0, |it| it.power_cuts);
        let next = Restart {
            is_down: crash.is_some(),
            power_cuts: power_cuts + u32::from(crash == Some(Kind::PowerCut)),
            ..Restart::default()
        };
        if self.next.send_replace(Some(next)).is_none() {
            spawn_local(Rc::clone(self).replace_process());
        }
    }

    async fn replace_process(self: Rc<Self>) {
        let (began, mut busy_at) = (Instant::now(), Instant::now());
        while busy_at.elapsed() < LINGER && began.elapsed() < MAX_HOLD {
            sleep(POLL).await;
            if Rc::strong_count(&self.holds) > 1 {
                busy_at = Instant::now();
            }
        }
        if let (Some(restart), Some(next)) = (&self.setup.restart, self.next.borrow().clone()) {
            restart(Restart {
                scenarios: self.known.borrow().iter().map(|it| it.status()).collect(),
                ..next
            });
        }
    }

    /// Returns once the process is about to be replaced.
    pub(super) async fn restarting(&self) {
        // The sender lives as long as this borrow.
        let _ = self.next.subscribe().wait_for(Option::is_some).await;
    }
}
