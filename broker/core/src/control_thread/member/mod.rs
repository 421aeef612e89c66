//! A broker's side of its session with the controller. The server and the simulator drive it, and only carry its messages.
//!
//! The session is a series of long-polling heartbeats, each of which completes when the metadata changes or after a short
//! wait. A broker with something to report sends the next one at once. Messages may be lost or reordered: the next
//! response has the latest records, and a leader repeats an ISR request that has no result.

mod contacts;
mod publisher;
mod rejoin;
mod reports;
mod session;
mod witness;

use crate::settings::TopicSettings;
use std::sync::Arc;

use self::contacts::Contacts;
pub use self::publisher::{Published, Publisher, SharedMirror};
use self::rejoin::Rejoin;
use self::reports::Reports;
use self::session::Session;
pub use self::session::{HeartbeatId, Timing};
use self::witness::Witness;
use ringfence_protocol::native::{BrokerInfo, ControllerEpoch, DiskId};

use crate::control_thread::admin::{AdminService, Commands, to_all};
use crate::host::clock::{AGREEMENT_MS, NodeClock};
use crate::limits::tuning::Tuning;
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::metadata::drives::DriveIds;
use crate::metadata::rollback::{RollbackDetector, RolledBack};
use crate::metadata::silence::Suspect;
use crate::metadata::slowness::Latencies;
use crate::metadata::unreached::Incarnation;
use crate::metadata::{MetadataError, MetadataStore};
use crate::settings::live::LiveSettings;
use crate::stats::ShardStats;
use crate::wire::{Heartbeat, IsrChange, Profile, ShardHealth, Update};
use crate::{Canary, MonoTime, NodeId, Now, ShardId};

/// One incarnation of a broker. [`Heartbeat`] explains the fields.
#[derive(Debug)]
pub struct Identity {
    pub broker: BrokerInfo,
    pub disk: DiskId,
    pub drives: DriveIds,
    pub incarnations: Vec<u64>,
    pub is_unverified: bool,
}

/// What only the driver knows about the broker's disks.
#[derive(Debug, Clone, Default)]
pub struct DiskStatus {
    /// Commits of the local metadata are not durable yet.
    pub is_syncing: bool,
    /// Shards whose disk does not respond.
    pub stalled: Vec<ShardId>,
}

/// What follows from the response to a heartbeat.
#[derive(Debug)]
pub struct Accepted {
    /// To be sent first, so that they do not wait for the sync of the update.
    pub commands: Commands,
    /// For [`Member::apply`].
    pub update: Option<Update>,
    /// With that update, the broker has all metadata that the controller had at this monotonic time.
    pub current_as_of: Option<MonoTime>,
}

#[derive(Debug)]
pub struct Member {
    identity: Identity,
    stats: Vec<Arc<ShardStats>>,
    session: Session,
    reports: Reports,
    tuning: Tuning,
    /// `None` only in the simulator.
    rollback: Option<RollbackDetector>,
    contacts: Contacts,
    profile: Profile,
    /// The topic defaults behind it, of which brokers do not agree on all.
    defaults: TopicSettings,
    /// No update has said yet where the defaults in `profile` are overruled.
    awaits_topics: bool,
    is_copy_wanted: bool,
    rejoin: Rejoin,
    witness: Witness,
    /// The monotonic deadline of a controlled shutdown.
    leaves_at: Option<MonoTime>,
}

impl Member {
    /// `admin` must have [joined](AdminService::join) the cluster.
    pub fn new(
        identity: Identity,
        timing: Timing,
        tuning: Tuning,
        stats: Vec<Arc<ShardStats>>,
        admin: &mut AdminService<impl MetadataStore>,
        settings: &LiveSettings,
    ) -> Member {
        let mut member = Member {
            rollback: Some(RollbackDetector::new(&identity.incarnations)),
            contacts: Contacts::default(),
            witness: Witness::new(identity.broker.shards),
            identity,
            stats,
            session: Session::new(timing, admin.followed()),
            reports: Reports::default(),
            tuning,
            profile: Profile::default(),
            defaults: TopicSettings::default(),
            awaits_topics: true,
            is_copy_wanted: false,
            rejoin: Rejoin::default(),
            leaves_at: None,
        };
        member.configure(settings, admin);
        member
    }

    /// Tells the shards that they are part of a cluster, without a session so far. It must precede listening.
    pub fn first_commands(shards: u16) -> Commands {
        to_all(shards, || ControlCommand::InSession {
            until: MonoTime::ZERO,
        })
    }

    /// Adopts changed topic defaults, and asks for all topics again: the controller adds to each where they are overruled.
    pub fn configure(&mut self, settings: &LiveSettings, admin: &mut AdminService<impl MetadataStore>) {
        if !self.has_other_defaults(settings) {
            return;
        }
        self.defaults = settings.config().topic_defaults.clone();
        let mut commands = Commands::new();
        admin.set_defaults(self.defaults.clone(), &mut commands);
        debug_assert!(
            commands.is_empty(),
            "only the controller changes a member's topics"
        );
        (self.profile, self.awaits_topics) = (Profile::of(settings), true);
        self.session.request_full_update();
        self.reports.hurry();
    }

    fn has_other_defaults(&self, settings: &LiveSettings) -> bool {
        Profile::of(settings) != self.profile || settings.config().topic_defaults != self.defaults
    }

    /// Begins on a new connection, which carries no response to an earlier heartbeat.
    pub fn on_connected(&mut self, controller: NodeId) {
        self.session.on_connected(controller == self.identity.broker.node);
    }

    /// The controller has refused a heartbeat to get the broker's copy of the metadata.
    pub fn on_copy_wanted(&mut self) {
        self.is_copy_wanted = true;
    }

    /// The brokers that the driver must keep dialing, until it can call [`Member::on_peer_reached`].
    pub fn peers_to_reach(&self) -> Vec<Incarnation> {
        self.contacts.missing().collect()
    }

    pub fn on_peer_reached(&mut self, peer: Incarnation) {
        if self.contacts.on_connected(peer) {
            self.reports.hurry();
        }
    }

    /// Takes an event that is meant for the controller, and gives back any other.
    pub fn on_shard_event(&mut self, from: ShardId, event: ShardEvent) -> Option<ShardEvent> {
        match event {
            ShardEvent::AlterIsr {
                partition,
                leader_epoch,
                partition_epoch,
                isr: request,
            } => {
                self.reports.add_isr_change(IsrChange {
                    partition,
                    leader_epoch,
                    partition_epoch,
                    request,
                });
            }
            ShardEvent::LogEnds(logs) => self.reports.add_logs(logs),
            ShardEvent::ReadyToHandOver(ids) => self.reports.add_ready_handovers(ids),
            ShardEvent::Silence(peer) => {
                if self.witness.on_report(from, peer) {
                    self.reports.hurry();
                }
            }
            other => return Some(other),
        }
        None
    }

    /// The controller, while this broker must [testify](crate::metadata::silence::Testimony) that it is silent.
    pub fn silent_controller(&self, now: MonoTime) -> Option<Suspect> {
        self.witness.silent_controller(now)
    }

    /// Collects what there is to report. Returns whether a heartbeat is due.
    pub fn poll(
        &mut self,
        admin: &mut AdminService<impl MetadataStore>,
        publisher: &Publisher,
        disks: DiskStatus,
    ) -> bool {
        if !disks.is_syncing {
            self.identity.is_unverified &= !admin.is_verified();
            if !self.awaits_topics && !admin.is_applying() && publisher.mirror().borrow_mut().confirm() {
                self.reports.hurry();
            }
        }
        let exhausted = (0..)
            .zip(&self.stats)
            .filter(|(_, stats)| stats.shortage().is_some());
        // A shard's connections carry requests for all owners, so its lock fails them all.
        let is_locked = self.stats.iter().any(|it| it.shard_locked.get() > 0);
        let locked = (0..self.identity.broker.shards)
            .filter(|_| is_locked)
            .map(ShardId);
        let shards = ShardHealth {
            failed: admin.fenced().chain(disks.stalled).chain(locked).collect(),
            exhausted: exhausted.map(|(shard, _)| ShardId(shard)).collect(),
        };
        self.reports.set_health(shards, admin.suspects());
        self.reports.add_dropped(admin.take_dropped());
        self.reports
            .is_urgent(self.session.is_response_due(), &self.tuning)
            || self.session.lacks_heartbeat()
    }

    /// The next heartbeat, which the caller sends `now`.
    pub fn heartbeat(
        &mut self,
        now: Now,
        clock: &mut NodeClock,
        admin: &AdminService<impl MetadataStore>,
        publisher: &Publisher,
    ) -> (HeartbeatId, Heartbeat) {
        let (vote, now) = (clock.vote(now), now.instant());
        let id = self.session.on_send(now);
        let (identity, reports) = (&self.identity, self.reports.take(id));
        let ((controller_epoch, known), followed) = (self.session.known(), self.session.followed());
        let mut heartbeat = Heartbeat {
            broker: identity.broker.clone(),
            disk: identity.disk,
            drives: identity.drives.clone(),
            incarnations: identity.incarnations.clone(),
            followed: ControllerEpoch(followed.epoch),
            seen: followed.seen,
            controller_epoch,
            known,
            max_wait_ms: self.session.max_wait_ms(),
            is_leaving: self.is_leaving(),
            is_unverified: identity.is_unverified,
            shards: reports.shards,
            failed_replicas: reports.failed_replicas,
            isr_changes: reports.isr_changes,
            dropped: reports.dropped,
            logs: reports.logs,
            profile: self.profile.clone(),
            latencies: Latencies::of_broker(
                self.stats
                    .iter()
                    .take(self.identity.broker.shards.into())
                    .map(|it| it.latencies()),
                identity.drives.count(),
            ),
            counts: self
                .rollback
                .as_ref()
                .map(RollbackDetector::counts)
                .unwrap_or_default(),
            stamp: admin.copy().head.stamp,
            copy: std::mem::take(&mut self.is_copy_wanted).then(|| Box::new(admin.copy().clone())),
            registry: publisher.mirror().borrow().report(),
            clock: Some(vote),
            keeps_spares: self.session.keeps_spares(),
            ready_handovers: reports.ready_handovers,
            reach: self.contacts.report(),
        };
        heartbeat.latencies.silent_peer = self.witness.silent_peer();
        heartbeat.latencies.is_rejoining = self.rejoin.on_heartbeat(now);
        heartbeat.latencies.is_catching_up |= heartbeat.latencies.is_rejoining;
        (id, heartbeat)
    }

    /// # Errors
    /// When this process has resumed a snapshot. It must exit without a clean shutdown.
    pub fn on_response(
        &mut self,
        now: Now,
        clock: &mut NodeClock,
        id: HeartbeatId,
        mut update: Update,
    ) -> Result<Accepted, RolledBack> {
        if let Some(rollback) = &mut self.rollback {
            rollback.on_response(std::mem::take(&mut update.counts))?;
        }
        self.reports.confirm(id);
        self.witness.on_response(now.instant(), update.deposable);
        let progress = self.session.on_response(now.instant(), id, &update);
        // The time in a response that was held up is outdated.
        let is_prompt = |sent_at| (now.instant() - sent_at) / 1_000_000 < AGREEMENT_MS.unsigned_abs() / 3;
        let time = update
            .time
            .filter(|_| progress.current_as_of.is_some_and(is_prompt));
        let mut commands = match time.and_then(|time| clock.on_agreed(now, time)) {
            Some(offset_ms) => to_all(self.stats.len() as u16, || ControlCommand::DirectClock {
                offset_ms,
            }),
            None => Commands::new(),
        };
        commands.extend(self.renewal(progress.deadline));
        Ok(Accepted {
            commands,
            update: progress.is_news.then_some(update),
            current_as_of: progress.current_as_of,
        })
    }

    fn renewal(&self, deadline: Option<MonoTime>) -> Commands {
        let extend = |until| to_all(self.stats.len() as u16, || ControlCommand::InSession { until });
        deadline.map(extend).unwrap_or_default()
    }

    /// Applies an accepted update. The shards must get what it publishes before its commands.
    ///
    /// # Errors
    /// See [`AdminService::on_metadata_update`].
    pub fn apply(
        &mut self,
        controller: NodeId,
        mut update: Update,
        admin: &mut AdminService<impl MetadataStore>,
        publisher: &mut Publisher,
    ) -> Result<(Published, Commands), MetadataError> {
        let followed = ControllerEpoch(admin.followed().epoch);
        publisher
            .mirror()
            .borrow_mut()
            .on_response(update.registry.take(), &mut update.metadata, followed);
        let published = publisher.publish(admin.store_mut());
        if Canary::TopicsPrecedeProfile.is_on() {
            self.configure(publisher.settings(), admin);
        }
        // These topics are relative to the old defaults, so the shards get none until the next full update.
        let changed = published
            .settings
            .as_ref()
            .filter(|it| self.has_other_defaults(it));
        update.metadata.is_last &= changed.is_none();
        self.awaits_topics &= !update.metadata.is_last;
        if update.metadata.is_last {
            self.contacts
                .on_update(self.identity.broker.node, &update.metadata.unreached);
        }
        let mut commands = Commands::new();
        let is_complete = update.metadata.is_last;
        admin.on_metadata_update(controller, update, &mut commands)?;
        if is_complete {
            // The shards take their commands in order, so the new roles apply first.
            let deadline = self.session.resume();
            commands.extend(self.renewal(deadline));
        }
        if !self.awaits_topics {
            self.rejoin.on_metadata(|| admin.is_in_sync());
        }
        if let Some(settings) = changed {
            self.configure(settings, admin);
        }
        Ok((published, commands))
    }

    /// Begins a controlled shutdown that lasts until the monotonic time `deadline` at most.
    pub fn leave(&mut self, deadline: MonoTime) -> Commands {
        debug_assert!(!self.is_leaving());
        self.leaves_at = Some(deadline);
        self.reports.hurry();
        to_all(self.stats.len() as u16, || ControlCommand::ControlledShutdown)
    }

    pub fn is_leaving(&self) -> bool {
        self.leaves_at.is_some()
    }

    /// Whether a controlled shutdown is over, so that the shards must stop.
    pub fn has_left(&self, now: MonoTime, is_handed_over: impl FnOnce() -> bool) -> bool {
        self.leaves_at
            .is_some_and(|deadline| now >= deadline || is_handed_over())
    }
}

#[cfg(feature = "sim")]
impl Member {
    /// Hides a rollback from the controller, as when no other broker has seen a later heartbeat.
    pub fn stop_counting_heartbeats(&mut self) {
        self.rollback = None;
    }

    /// Starts as a broker that the others have reached already.
    pub fn assume_reached(&mut self) {
        self.contacts
            .on_update(self.identity.broker.node, &Default::default());
    }

    /// The monotonic time until which the shards may act as leaders on their own.
    pub fn deadline(&self) -> MonoTime {
        self.session.deadline()
    }
}
