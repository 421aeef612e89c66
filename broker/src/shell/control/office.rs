//! The controller's office: this node stands for it whenever it is empty, and runs the controller while it holds it.
//!
//! The controller itself is plain code; here its commits go to etcd, its answers to the control port. Time in office ends when the
//! lease does, when etcd refuses a write because somebody else holds the office, or when the outcome of a write is not known. What
//! brokers asked and was not answered is refused then; they ask the next one.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::TopicId;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::entry::cluster;
use super::port::{Desk, Heard};
use super::random_id;
use super::reachability::{Reporter, outnumbered};
use super::seat::{Holder, Seats, has_ended};
use crate::controller::{Controller, Effect, Event, Outbox, Settings};
use crate::metadata::etcd::{Campaign, Etcd, Leadership, Renewal};
use crate::metadata::records::{CLUSTER, LAST_WRITE};
use crate::metadata::{Commit, ControllerEpoch, MetadataError, Transaction, Version};
use crate::native::{ClusterId, Response};
use crate::shell::http::Seated;

/// How often the controller looks at the clock.
const TICK: Duration = Duration::from_millis(50);

/// How often its figures are counted.
const FIGURES_EVERY: Duration = Duration::from_millis(500);
/// Before the office is stood for again after a failure.
const PAUSE: Duration = Duration::from_millis(200);
/// Who may not reach the others leaves them so long to take the office.
const OTHERS_FIRST: Duration = Duration::from_secs(1);
/// Who heard no controller for so many sessions' time may not reach the others. When one is gone, all others heard it a moment ago.
const OUT_OF_TOUCH: u32 = 3;

/// Transactions at etcd at one time. A large failover has hundreds; queued at etcd they would run into their timeout.
const CONCURRENT_COMMITS: usize = 32;

/// What a candidate needs.
pub(super) struct Office {
    pub(super) store: Etcd,
    pub(super) seats: Seats,
    pub(super) desk: Desk,
    pub(super) holder: Holder,
    pub(super) cluster: ClusterId,
    pub(super) settings: Settings,
    /// For /metrics.
    pub(super) seated: Arc<Seated>,
    /// Whether the controller runs here and others have not heard all that it decided.
    pub(super) untold: Rc<Cell<bool>>,
    /// When this node left the office to others that may hear more brokers.
    pub(super) stood_back: Rc<Cell<Option<Instant>>>,
    /// When its broker heard a controller last, or began to look for one.
    pub(super) heard: Rc<Cell<Instant>>,
}

impl Office {
    /// Stands for the office whenever it is empty, for as long as the thread lives.
    pub(super) async fn stand(mut self) {
        tokio::task::spawn_local(self.reporter().run());
        let value = serde_json::to_vec(&self.holder).expect("numbers and text");
        // Shorter than a session: the partitions that a dead controller's host led wait for the next one first, and then
        // until that has heard who lives.
        let lease = Duration::from_millis(self.settings.session_ms * 2 / 3);
        let (mut told, mut former) = (String::new(), None);
        loop {
            let present = self
                .seats
                .borrow_and_update()
                .as_ref()
                .map(|seat| seat.holder.node);
            if present.is_some() {
                former = present;
                self.follow_oneself().await;
                if self.seats.changed().await.is_err() {
                    return;
                }
                continue;
            }
            if self.yields()
                && let Ok(news) = tokio::time::timeout(OTHERS_FIRST, self.seats.changed()).await
            {
                if news.is_err() {
                    return;
                }
                continue;
            }
            let campaign = match self.check_records().await {
                Ok(()) => self.store.campaign(lease, &value).await,
                Err(error) => Err(error),
            };
            match campaign {
                Ok(Campaign::Won(leadership)) => {
                    told.clear();
                    let epoch = leadership.epoch.0;
                    tracing::info!(epoch, "won the controller election: this node is the controller");
                    let why = self.hold(&leadership, former).await;
                    former = Some(self.holder.node);
                    self.seated.publish(None);
                    self.untold.set(false);
                    tracing::warn!(epoch, why, "this node is no longer the controller");
                    if let Err(error) = self.store.resign(leadership).await {
                        tracing::info!(%error, "cannot release the controller key; waiting for its lease to expire");
                    }
                }
                // The news of it are on their way.
                Ok(Campaign::Lost(_)) => {}
                Err(error) => {
                    let error = error.to_string();
                    if told != error {
                        tracing::warn!(error, "controller election failed");
                        told = error;
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn reporter(&self) -> Reporter {
        Reporter {
            store: self.store.clone(),
            seats: self.seats.clone(),
            node: self.holder.node,
            session: Duration::from_millis(self.settings.session_ms),
            heard: Rc::clone(&self.heard),
            resigned: Rc::clone(&self.stood_back),
        }
    }

    /// Whether others should have the office, if they want it. *A host whose switch port has failed reaches only the store. When the controller dies, it is
    /// the first to hear of that, and would decide alone.*
    fn yields(&self) -> bool {
        let while_ago = Duration::from_millis(self.settings.session_ms) * OUT_OF_TOUCH;
        let is_recent = |at: Instant| at.elapsed() < while_ago;
        !is_recent(self.heard.get()) || self.stood_back.get().is_some_and(is_recent)
    }

    /// An earlier life of this node may be in office, as far as etcd knows. It is gone, for its port is ours now.
    async fn follow_oneself(&self) {
        let own = self
            .seats
            .borrow()
            .clone()
            .filter(|seat| seat.holder.was(&self.holder));
        if let Some(seat) = own
            && let Err(error) = self.store.depose(seat.since).await
        {
            tracing::warn!(%error, "cannot release the previous incarnation's controller key; waiting for its lease to expire");
        }
    }

    /// An etcd that lost its records must not get a controller: it would know no topic, and its word would count.
    async fn check_records(&self) -> Result<(), MetadataError> {
        match cluster(&self.store).await? {
            Some(found) if found == self.cluster => Ok(()),
            found => {
                let found = found.map_or_else(|| "none".to_owned(), |found| found.to_string());
                Err(MetadataError::Damaged {
                    key: CLUSTER.to_owned(),
                    reason: format!(
                        "expected cluster {}, found {found}: restore etcd from a backup, or restart a broker with \
                         --recover-metadata; until then leaders keep serving, but nothing fails over",
                        self.cluster
                    ),
                })
            }
        }
    }

    /// Runs the controller until its time is over; why it is.
    async fn hold(&self, leadership: &Leadership, former: Option<u32>) -> String {
        let lease = Lease::default();
        // A slow etcd may have used up the first one with the election.
        if let Some(why) = lease.renew(&self.store, leadership, leadership.ttl).await {
            return why;
        }
        let why = tokio::select! {
            why = self.govern(leadership, &lease, former) => why,
            why = lease.keep(&self.store, leadership) => why,
        };
        *self.desk.borrow_mut() = None;
        why
    }

    /// Reads the records. Another thread decodes them, which may take longer than the lease that this one renews.
    async fn load(&self, epoch: ControllerEpoch) -> Result<(Controller, Outbox), MetadataError> {
        let (settings, records) = (self.settings.clone(), self.store.snapshot().await?.records);
        let loading = tokio::task::spawn_blocking(move || {
            let mut out = Outbox::new();
            Ok((Controller::new(settings, epoch, records, now(), &mut out)?, out))
        });
        loading
            .await
            .map_err(|error| MetadataError::Storage(error.to_string()))?
    }

    async fn govern(&self, leadership: &Leadership, lease: &Lease, former: Option<u32>) -> String {
        let began = now().mono;
        let (mut controller, out) = match self.load(leadership.epoch).await {
            Ok(loaded) => loaded,
            Err(error) => return error.to_string(),
        };
        controller.listens_from(now());
        controller.begins_at(leadership.create_revision);
        let horizon = Horizon::default();
        if let Some(node) = former.filter(|node| *node != self.holder.node) {
            controller.doubt(node);
        }
        let (heard, asks) = mpsc::unbounded_channel();
        let (events, happened) = mpsc::unbounded_channel();
        *self.desk.borrow_mut() = Some(heard);
        let term = Term {
            controller,
            store: self.store.clone(),
            leadership: leadership.clone(),
            lease: lease.clone(),
            calls: HashMap::new(),
            next_call: 0,
            commit_slots: Rc::new(Semaphore::new(CONCURRENT_COMMITS)),
            events,
            horizon: horizon.clone(),
            seated: Arc::clone(&self.seated),
            untold: Rc::clone(&self.untold),
            stood_back: Rc::clone(&self.stood_back),
            live: Rc::default(),
            me: self.holder.node,
            unsettled_since: Some(began),
        };
        let (events, live) = (term.events.clone(), Rc::clone(&term.live));
        tokio::select! {
            why = term.run(out, asks, happened) => why,
            why = outnumbered(&self.store, leadership.create_revision, &live, leadership.ttl) => {
                self.stood_back.set(Some(Instant::now()));
                why
            }
            why = horizon.watch(&self.store, leadership.ttl / 4, &events) => why,
        }
    }
}

/// How long the office is surely ours. After that the controller does nothing more: *its host wakes up after an hour, and it answers what its own
/// broker asked before; that one goes on leading for a moment what others lead*.
///
/// The value is when that ends, in monotonic nanoseconds.
#[derive(Debug, Clone, Default)]
struct Lease(Rc<Cell<u64>>);

impl Lease {
    fn left(&self) -> Duration {
        Duration::from_nanos(self.0.get().saturating_sub(now().mono))
    }

    /// Waits for a renewal that is due, or for the end of the lease. A renewal takes several turns of the runtime, which
    /// long steps in a row would spread over more than the lease.
    async fn await_due_renewal(&self, ttl: Duration) {
        let end = self.0.get();
        while self.0.get() == end && !self.left().is_zero() && self.left() < ttl * 3 / 4 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Renews it; why it cannot be trusted any more, if so.
    async fn renew(&self, store: &Etcd, leadership: &Leadership, patience: Duration) -> Option<String> {
        // It counts from the moment of asking: etcd's clock began later.
        let asked = now().mono;
        match tokio::time::timeout(patience, store.renew(leadership)).await {
            Ok(Ok(Renewal::Renewed)) => self.0.set(asked + leadership.ttl.as_nanos() as u64),
            Ok(Ok(Renewal::Gone)) => return Some("its lease expired".to_owned()),
            Ok(Err(error)) => tracing::warn!(%error, "the controller's lease was not renewed"),
            Err(_) => return Some("etcd did not renew its lease in time".to_owned()),
        }
        None
    }

    /// Renews it again and again; ends when it cannot be trusted any more.
    async fn keep(&self, store: &Etcd, leadership: &Leadership) -> String {
        loop {
            tokio::time::sleep(leadership.ttl / 4).await;
            if let Some(why) = self.renew(store, leadership, self.left()).await {
                return why;
            }
        }
    }
}

/// Notices when etcd loses writes of the present term, whose lease a quick restore from a backup keeps. Further writes would hide that from
/// the next controller.
#[derive(Debug, Clone, Default)]
struct Horizon {
    /// The revision of the term's last write.
    latest: Rc<Cell<Version>>,
    is_lost: Rc<Cell<bool>>,
}

impl Horizon {
    /// Whether etcd has every write that was confirmed before this call.
    async fn is_intact(&self, store: &Etcd) -> Result<bool, MetadataError> {
        let least = self.latest.get();
        let found = store.read(LAST_WRITE).await?;
        Ok(self.compare(least, found.map(|found| found.version).unwrap_or_default()))
    }

    fn compare(&self, least: Version, found: Version) -> bool {
        self.is_lost.set(self.is_lost.get() || found < least);
        !self.is_lost.get()
    }

    /// `None` if the transaction was discarded, as [`Event::Restored`] demands.
    async fn commit(
        &self,
        store: &Etcd,
        transaction: Transaction,
        leadership: &Leadership,
    ) -> Option<Result<Commit, MetadataError>> {
        if transaction.writes.iter().any(|(key, _)| key == LAST_WRITE) {
            match self.is_intact(store).await {
                Ok(is_intact) => is_intact.then_some(())?,
                Err(error) => return Some(Err(error)),
            }
        }
        let result = store.commit(transaction, Some(leadership)).await;
        if let Ok(Commit::Applied(revision)) = result {
            self.latest.set(self.latest.get().max(revision));
        }
        Some(result)
    }

    /// Watches etcd for as long as a term lasts.
    async fn watch(&self, store: &Etcd, pause: Duration, events: &mpsc::UnboundedSender<Event>) -> String {
        loop {
            tokio::time::sleep(pause).await;
            match self.is_intact(store).await {
                Ok(false) if events.send(Event::Restored).is_err() => return "its term is over".to_owned(),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot read the last write from etcd"),
            }
        }
    }
}

/// A controller in office.
struct Term {
    controller: Controller,
    store: Etcd,
    leadership: Leadership,
    lease: Lease,
    calls: HashMap<u64, oneshot::Sender<Response<BufSlice>>>,
    next_call: u64,
    commit_slots: Rc<Semaphore>,
    events: mpsc::UnboundedSender<Event>,
    horizon: Horizon,
    seated: Arc<Seated>,
    untold: Rc<Cell<bool>>,
    stood_back: Rc<Cell<Option<Instant>>>,
    /// Brokers in session.
    live: Rc<RefCell<BTreeSet<u32>>>,
    me: u32,
    /// When the term began, in monotonic nanoseconds, until the controller decides.
    unsettled_since: Option<u64>,
}

impl Term {
    async fn run(
        mut self,
        mut out: Outbox,
        mut asks: mpsc::UnboundedReceiver<Heard>,
        mut happened: mpsc::UnboundedReceiver<Event>,
    ) -> String {
        let mut clock = tokio::time::interval(TICK);
        clock.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut told = None;
        let mut last_step = 0;
        loop {
            for effect in std::mem::take(&mut out) {
                if let Some(why) = self.execute(effect) {
                    return why;
                }
            }
            if Duration::from_nanos(last_step) > TICK {
                self.lease.await_due_renewal(self.leadership.ttl).await;
            }
            let event = tokio::select! {
                Some(event) = happened.recv() => event,
                Some(heard) = asks.recv() => match self.event(heard) {
                    Ok(event) => event,
                    Err(error) => return error.to_string(),
                },
                _ = clock.tick() => {
                    // They count all partitions.
                    if told.is_none_or(|at: Instant| at.elapsed() >= FIGURES_EVERY) {
                        self.seated.publish(Some(self.controller.figures()));
                        self.seated.unreconciled.set(self.controller.unreconciled().into());
                        self.live.replace(self.controller.live().map(|broker| broker.node.0).collect());
                        told = Some(Instant::now());
                    }
                    Event::Tick
                }
            };
            self.seated.queue.set((asks.len() + happened.len()) as u64);
            let began = now();
            if self.lease.left().is_zero() {
                return "its lease expired before it was renewed".to_owned();
            }
            self.controller.step(began, event, &mut out);
            self.seated
                .record(began.wall_ms, self.controller.take_decisions());
            self.untold.set(!self.controller.has_told_all(self.me));
            last_step = now().mono.saturating_sub(began.mono);
            self.seated.event_time.record(last_step);
            if self.controller.is_settled()
                && let Some(since) = self.unsettled_since.take()
            {
                let ms = now().mono.saturating_sub(since) / 1_000_000;
                tracing::info!(ms, "controller takeover complete");
                self.seated.take_over_ms.set(ms);
            }
        }
    }

    fn event(&mut self, heard: Heard) -> std::io::Result<Event> {
        Ok(match heard {
            Heard::Hung { node, generation } => Event::Hung { node, generation },
            Heard::Asked { request, answer } => {
                self.next_call += 1;
                self.calls.insert(self.next_call, answer);
                Event::Request {
                    call: self.next_call,
                    request,
                    fresh: TopicId(random_id()?),
                }
            }
        })
    }

    /// Does what the controller decided; why it leaves, when it does.
    fn execute(&mut self, effect: Effect) -> Option<String> {
        match effect {
            Effect::Answer { call, response } => {
                if let Some(answer) = self.calls.remove(&call) {
                    // Who asked may have gone.
                    let _ = answer.send(*response);
                }
            }
            Effect::Commit { write, transaction } => {
                let (store, leadership) = (self.store.clone(), self.leadership.clone());
                let (events, horizon) = (self.events.clone(), self.horizon.clone());
                let slots = Rc::clone(&self.commit_slots);
                tokio::task::spawn_local(async move {
                    let _slot = slots.acquire().await;
                    // The term may have ended meanwhile.
                    if events.is_closed() {
                        return;
                    }
                    let result = horizon.commit(&store, transaction, &leadership).await;
                    let _ = events
                        .send(result.map_or(Event::Restored, |result| Event::Committed { write, result }));
                });
            }
            Effect::Probe { broker } => {
                let events = self.events.clone();
                tokio::task::spawn_local(async move {
                    if has_ended(&format!("{}:{}", broker.host, broker.port)).await {
                        let (node, generation) = (broker.node.0, broker.generation);
                        let _ = events.send(Event::Refused { node, generation });
                    }
                });
            }
            Effect::Resign { why } => return Some(why),
            Effect::StandBack { why } => {
                self.stood_back.set(Some(Instant::now()));
                return Some(why);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_write_is_remembered_after_etcd_has_caught_up() {
        let horizon = Horizon::default();
        assert!(horizon.compare(Version(5), Version(5)));
        assert!(
            horizon.compare(Version(5), Version(7)),
            "a write in flight was applied"
        );
        assert!(!horizon.compare(Version(7), Version(5)));
        assert!(!horizon.compare(Version(7), Version(900)));
    }
}
