//! The admin service: topic administration, metadata updates for the shards, producer ids, reports and readiness.
//!
//! It is sans-IO: it takes shard events and emits control commands. A change is durable in the metadata before a shard
//! learns of it, and its response waits until every shard has made its part durable.

mod notable_topics;
mod notices;
mod relay;
mod report;
mod requests;
mod single_node;

use self::notices::Notices;
use ringfence_protocol::broker_report::BrokerReport;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ringfence_engine::error::{CommandError, FenceReason};

use self::notable_topics::NotableTopics;
use self::relay::Relay;
pub use self::relay::TopicChange;
use ringfence_protocol::native::{
    ControllerEpoch, DeleteTopic, FailedReplica, PartitionStatus, PartitionsDropped, Refusal, Response,
    ShardStatus, TopicGone,
};

use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::metadata::catalog::Catalog;
use crate::metadata::closing::Closings;
use crate::metadata::copy::MetadataCopy;
use crate::metadata::page::MetadataPage;
use crate::metadata::producer_ids::ProducerIds;
use crate::metadata::records::{FollowedRecord, PartitionRecord};
use crate::metadata::shard_load::ShardLoad;
use crate::metadata::shutdown::StoppedLogs;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::Alteration;
use crate::metadata::validation::TopicError;
use crate::metadata::view::Records;
use crate::metadata::{MetadataError, MetadataStore};
use crate::metadata_cache::NodeInfo;
use crate::mirror::Mark;
use crate::replica::failed::FailedReplicas;
use crate::settings::TopicSettings;
use crate::settings::goal::Factors;
use crate::settings::live::LiveSettings;
use crate::settings::tier::TierSupport;
use crate::wire::Update;
use crate::{BufSlice, Canary, LeaderEpoch, NodeId, PartitionId, ShardId, TopicId, WireError};

/// Identifies an admin request that waits for its response at a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestOrigin {
    pub shard: ShardId,
    pub call: u64,
}

/// What to do when every shard has completed a command.
#[derive(Debug)]
enum Job {
    /// All stored topics are served.
    Start,
    /// The shards have applied a metadata update from the controller.
    Records,
    /// The shards know whether a topic is closed.
    Closing,
    /// Respond to a request.
    Respond {
        origin: RequestOrigin,
        response: Box<Response<BufSlice>>,
    },
    /// Remove a deleted topic's tombstone, then respond to the request, if any.
    Drop {
        topic: TopicId,
        origin: Option<RequestOrigin>,
    },
    /// These replicas are no longer served.
    Clear(PartitionsDropped, Initiator),
    /// Assemble the cluster report.
    Report {
        origin: RequestOrigin,
        shards: Vec<ShardStatus>,
        partitions: Vec<PartitionStatus>,
        report: Box<BrokerReport>,
    },
}

/// Who wanted replicas dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Initiator {
    /// It waits for a report that the files are gone.
    Controller,
    /// For a resync, or because the topic left the metadata. Files remain or return, so a report would be false.
    Broker,
}

#[derive(Debug)]
struct PendingJob {
    /// Shards that have not completed the command.
    left: usize,
    failed: Vec<(PartitionId, CommandError)>,
    job: Job,
}

/// The admin service's state.
#[derive(Debug)]
pub struct AdminService<S> {
    /// The local metadata. It has the topics on a single node; in a cluster, only this broker's own records.
    catalog: Catalog<S>,
    /// The metadata from the controller; `None` on a single node.
    records: Option<Records>,
    joined: bool,
    /// The controller with which this broker has a session.
    controller: Option<NodeId>,
    /// The last one that the shards were told.
    term: Option<crate::metadata::stamp::Term>,
    /// The stored controller epoch and store revision that this data directory last followed.
    followed: FollowedRecord,
    copy: MetadataCopy,
    /// The part of this broker's report that no shard knows.
    health: BrokerReport,
    held: NotableTopics<crate::host::health::Held>,
    thin: NotableTopics<String>,
    copies: NotableTopics<(String, Mark)>,
    /// Deleted replicas that the controller must be told of.
    dropped: Vec<PartitionsDropped>,
    suspects: FailedReplicas,
    /// All local replicas are verified, and that is stored.
    is_verified: bool,
    /// Chosen when the first block is needed.
    producer_ids: Option<ProducerIds>,
    relay: Relay,
    /// A single node's tiered topics that are about to be deleted, and the requests that wait for that.
    closings: Closings,
    waiting_deletions: Vec<(RequestOrigin, DeleteTopic)>,
    node: NodeInfo,
    /// The owners and the connection shards.
    shard_count: u16,
    epoch: LeaderEpoch,
    default_partitions: u32,
    factors: Factors,
    /// A single node's partitions per shard; counted when a topic is first created.
    shard_load: Option<ShardLoad>,
    /// A single node's replication throttle.
    own_throttle: u64,
    open: HashMap<u64, PendingJob>,
    next_token: u64,
    fenced: BTreeSet<ShardId>,
    serving: bool,
}

/// Control commands for the shards, in order.
pub type Commands = Vec<(ShardId, ControlCommand)>;

pub(crate) fn to_all(shards: u16, command: impl Fn() -> ControlCommand) -> Commands {
    (0..shards).map(|shard| (ShardId(shard), command())).collect()
}

impl<S: MetadataStore> AdminService<S> {
    pub fn new(
        catalog: Catalog<S>,
        node: NodeInfo,
        epoch: LeaderEpoch,
        default_partitions: u32,
    ) -> AdminService<S> {
        AdminService {
            catalog,
            records: None,
            joined: false,
            controller: None,
            term: None,
            followed: FollowedRecord::default(),
            copy: MetadataCopy::default(),
            health: BrokerReport::default(),
            held: NotableTopics::new(notable_topics::held_change),
            thin: NotableTopics::new(notable_topics::name_if_thin),
            copies: NotableTopics::new(|topic| Some((topic.name.clone(), *topic.state.mark.clone()?))),
            dropped: Vec::new(),
            suspects: FailedReplicas::default(),
            is_verified: false,
            producer_ids: None,
            relay: Relay::default(),
            closings: Closings::default(),
            waiting_deletions: Vec::new(),
            shard_count: node.shards,
            shard_load: None,
            own_throttle: 0,
            factors: Factors::new(&node.config),
            // Already for the first heartbeat.
            fenced: (0..node.shards)
                .map(ShardId)
                .filter(|shard| node.space.is_offline(*shard))
                .collect(),
            node,
            epoch,
            default_partitions,
            open: HashMap::new(),
            next_token: 0,
            serving: false,
        }
    }

    pub fn with_shard_count(self, shard_count: u16) -> Self {
        AdminService { shard_count, ..self }
    }

    /// The node's own metadata store.
    pub fn store_mut(&mut self) -> &mut S {
        self.catalog.store_mut()
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> + use<S> {
        (0..self.shard_count).map(ShardId)
    }

    /// Opens a job that every shard takes part in.
    fn open(&mut self, job: Job) -> u64 {
        self.next_token += 1;
        let open = PendingJob {
            left: usize::from(self.shard_count),
            failed: Vec::new(),
            job,
        };
        self.open.insert(self.next_token, open);
        self.next_token
    }

    /// Emits the startup commands: serve every topic, and finish every pending deletion.
    ///
    /// # Errors
    /// When the metadata cannot be read.
    pub fn start(&mut self, commands: &mut Commands) -> Result<(), MetadataError> {
        let mut topics = self.catalog.topics()?;
        topics.iter_mut().for_each(|topic| self.update(topic));
        Self::note_settings(&mut self.catalog, &topics);
        let tombstones = self.catalog.tombstones()?;
        tracing::info!(
            topics = topics.len(),
            deletions = tombstones.len(),
            "metadata read"
        );
        self.send_throttle(self.catalog.throttle()?, commands);
        self.send_topics(Job::Start, topics, commands);
        for (topic, tombstone) in tombstones {
            self.send_drop(
                Job::Drop { topic, origin: None },
                topic,
                (0..tombstone.partitions).collect(),
                commands,
            );
        }
        Ok(())
    }

    /// Adopts the settings that can change at run time, except for the topic defaults.
    pub fn configure(&mut self, live: &LiveSettings) {
        self.default_partitions = live.config().num_partitions;
        self.factors = Factors::new(live.config());
        self.catalog.set_tier_support(TierSupport::of(live.config()));
        self.node.config = Arc::new(live.config().clone());
    }

    /// On a single node that is serving, applies them to its topics. In a cluster the controller sends those again.
    pub fn set_defaults(&mut self, defaults: TopicSettings, commands: &mut Commands) {
        self.catalog.set_defaults(defaults);
        if self.records.is_none() && self.next_token > 0 {
            match self.catalog.topics() {
                Ok(mut topics) => {
                    topics.iter_mut().for_each(|topic| self.update(topic));
                    self.send_topics(Job::Start, topics, commands);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot apply the new defaults to topics; restart the broker");
                }
            }
        }
    }

    fn note_settings(catalog: &mut Catalog<S>, topics: &[Arc<Topic>]) {
        if let Err(error) = topics.iter().try_for_each(|it| catalog.note_settings(it)) {
            tracing::warn!(%error, "cannot mark the data directory as holding topics that earlier releases would misread; do not downgrade this broker");
        }
    }

    /// Adds the settings that a topic from an earlier release lacks, and removes those that no longer stand in for a default.
    fn update(&mut self, topic: &mut Arc<Topic>) {
        let missing = crate::coordinator::topic::missing_settings(topic);
        if missing.is_empty()
            && topic
                .config
                .outdated_stand_ins(self.catalog.defaults())
                .is_empty()
        {
            return;
        }
        match self.catalog.alter(&topic.name, &Alteration::of(missing, &[])) {
            Ok(altered) => *topic = altered,
            Err(error) => {
                tracing::warn!(topic = topic.name, %error, "cannot update the topic's settings; the next start tries again");
            }
        }
    }

    fn send_topics(&mut self, job: Job, mut topics: Vec<Arc<Topic>>, commands: &mut Commands) {
        for topic in &mut topics {
            if let Some(closing) = self.closings.id(topic.id) {
                Arc::make_mut(topic).closing = Some(closing);
            }
        }
        self.held.on_changed(&topics);
        self.thin.on_changed(&topics);
        self.copies.on_changed(&topics);
        let token = self.open(job);
        let epoch = self.epoch;
        commands.extend(self.shards().map(|shard| {
            let topics = topics.clone();
            (shard, ControlCommand::Topics { token, epoch, topics })
        }));
    }

    fn send_drop(&mut self, job: Job, topic: TopicId, partitions: Vec<u32>, commands: &mut Commands) {
        let forget = !matches!(&job, Job::Clear(dropped, _) if !dropped.partitions.is_empty());
        let token = self.open(job);
        commands.extend(self.shards().map(|shard| {
            let command = ControlCommand::Drop {
                token,
                topic,
                partitions: partitions.clone(),
                forget,
            };
            (shard, command)
        }));
    }

    /// The controller epoch and store revision that this data directory last followed.
    pub(crate) fn followed(&self) -> FollowedRecord {
        self.followed
    }

    pub fn copy(&self) -> &MetadataCopy {
        &self.copy
    }

    /// The topics' held changes, if they have changed since the last call.
    pub fn take_held(&mut self) -> Option<Vec<crate::host::health::Held>> {
        self.held.take_if_changed()
    }

    /// The warnings of topics with fewer replicas than their minimum ISR, if they have changed since the last call.
    pub fn take_thin_topics(&mut self) -> Option<Vec<String>> {
        Some(notable_topics::thin_warnings(&self.thin.take_if_changed()?))
    }

    /// The topics that are copies, if any has changed since the last call.
    pub fn take_copies(&mut self) -> Option<Vec<(String, Mark)>> {
        self.copies.take_if_changed()
    }

    pub fn set_health(&mut self, health: BrokerReport) {
        self.health = health;
    }

    /// Switches to cluster mode.
    ///
    /// # Errors
    /// When its metadata cannot be read.
    pub fn join(&mut self) -> Result<(), MetadataError> {
        self.followed = self.catalog.followed()?;
        self.copy = MetadataCopy::load(self.catalog.store_mut())?;
        self.records = Some(Records::after(ControllerEpoch(self.followed.epoch)));
        Ok(())
    }

    /// Whether the cluster has verified every replica here since the start.
    pub(crate) fn is_verified(&self) -> bool {
        self.is_verified
    }

    /// Whether this broker is in all the ISRs that it has to rejoin.
    pub(crate) fn is_in_sync(&self) -> bool {
        let topics = self.records.iter().flat_map(|records| records.topics());
        !topics
            .flat_map(|topic| &topic.partitions)
            .any(|it| it.must_rejoin(self.node.node))
    }

    /// Records that every shard has stopped.
    pub fn shut_down(&mut self, logs: StoppedLogs) {
        if self.records.is_some()
            && let Err(error) = self.catalog.record_clean_shutdown(logs)
        {
            tracing::warn!(%error, "cannot record the clean shutdown; the next start treats it as a crash");
        }
    }

    /// Applies a metadata update from the controller and passes it to the shards.
    ///
    /// # Errors
    /// When the controller epoch or the replicas' verification cannot be stored. The node must then stop: its
    /// heartbeats would get it elected leader of partitions that it never learns of.
    pub(crate) fn on_metadata_update(
        &mut self,
        controller: NodeId,
        update: Update,
        commands: &mut Commands,
    ) -> Result<(), MetadataError> {
        let (wanted, is_complete) = (update.log_requests, update.metadata.is_last);
        self.apply_records(controller, update.metadata, commands)?;
        // After the records, which stop the logs from growing. The shards get none from an incomplete update, so the controller
        // has to ask again.
        if (is_complete || Canary::EarlyPageReportsLogs.is_on()) && !wanted.is_empty() {
            commands.extend(
                self.shards()
                    .map(|shard| (shard, ControlCommand::ReportLogEnds(wanted.clone()))),
            );
        }
        Ok(())
    }

    fn apply_records(
        &mut self,
        controller: NodeId,
        page: MetadataPage,
        commands: &mut Commands,
    ) -> Result<(), MetadataError> {
        let Some(records) = &mut self.records else {
            return Ok(());
        };
        // The epoch is durable before the broker obeys it, so that the broker can reveal a restore that loses this
        // controller's term.
        if page.controller_epoch > records.epoch() {
            let (epoch, seen) = (page.controller_epoch.0, page.store_revision);
            self.followed = FollowedRecord { epoch, seen };
            self.catalog.follow(self.followed)?;
        }
        let before = Notices::of(records);
        let Some(update) = records.apply(page, self.catalog.defaults()) else {
            return Ok(());
        };
        let shards = self.shard_count;
        if let Some(term) = records
            .stamp()
            .term()
            .filter(|it| self.term.replace(*it) != Some(*it))
        {
            commands.extend(to_all(shards, || ControlCommand::Term(term)));
        }
        let has_handovers = before.announce_changes(records, shards, commands);
        // A broker whose disk is full must still hand over its partitions.
        if let Err(error) = self.copy.save(self.catalog.store_mut(), records, &update) {
            tracing::warn!(%error, "cannot update the local copy of the cluster's metadata; retrying with the next change");
        }
        Self::note_settings(&mut self.catalog, &update.topics);
        self.held.on_changed(&update.topics);
        self.held.retain(|id| records.topic(id).is_some());
        self.thin.on_changed(&update.topics);
        self.thin.retain(|id| records.topic(id).is_some());
        self.copies.on_changed(&update.topics);
        self.copies.retain(|id| records.topic(id).is_some());
        if !self.is_verified && records.are_replicas_verified(self.node.node) {
            self.catalog.mark_verified()?;
            self.is_verified = true;
        }
        let (brokers, slow) = (records.registered_brokers(), records.slow_broker());
        let (topics, gone) = (update.topics.len(), update.gone.len());
        tracing::debug!(topics, gone, "metadata update from the controller");
        commands.extend(to_all(shards, || ControlCommand::Brokers {
            brokers: brokers.clone(),
            controller,
        }));
        self.controller = Some(controller);
        if slow != before.slow {
            commands.extend(to_all(shards, || ControlCommand::SlowBroker(slow)));
        }
        if let Some(granted) = update.throttle {
            commands.extend(to_all(shards, || ControlCommand::Throttle(granted)));
        }
        self.drop_replicas(&update, commands);
        self.send_metadata(update.topics, commands);
        if has_handovers {
            commands.extend(to_all(shards, || ControlCommand::EndHandovers));
        }
        self.drop_topics(update.forgotten, update.gone, commands);
        Ok(())
    }

    /// Deletes the replicas that have moved away, and those that are resynced.
    fn drop_replicas(&mut self, update: &crate::metadata::view::Update, commands: &mut Commands) {
        let me = self.node.node;
        let resyncs = self.suspects.begin_resyncs(me, &update.topics);
        for PartitionsDropped { topic, partitions } in &resyncs {
            tracing::warn!(%topic, ?partitions, "resyncing failed replicas from their leaders");
        }
        let moved = update
            .reassigned_away(me)
            .into_iter()
            .flat_map(|it| self.split_by_drive_health(it));
        let moved = Vec::from_iter(moved.map(|it| (it, Initiator::Controller)));
        let resyncs = resyncs.into_iter().map(|it| (it, Initiator::Broker));
        // Deletions go first: a replica that is resynced must not report its old offset in the new epoch.
        for (dropped, initiator) in moved.into_iter().chain(resyncs) {
            let (topic, partitions) = (dropped.topic, dropped.partitions.clone());
            self.send_drop(Job::Clear(dropped, initiator), topic, partitions, commands);
        }
    }

    fn drop_topics(&mut self, forgotten: Vec<TopicId>, gone: Vec<TopicGone>, commands: &mut Commands) {
        let whole = |topic| PartitionsDropped {
            topic,
            partitions: Vec::new(),
        };
        for topic in forgotten {
            tracing::warn!(%topic, "topic is no longer in the cluster metadata; keeping its files");
            self.send_drop(
                Job::Clear(whole(topic), Initiator::Broker),
                topic,
                Vec::new(),
                commands,
            );
        }
        for TopicGone { id, partitions } in gone {
            self.send_drop(
                Job::Clear(whole(id), Initiator::Controller),
                id,
                (0..partitions).collect(),
                commands,
            );
        }
    }

    /// Keeps a failed drive from holding up the deletions on the others. Those on an offline one wait for the next start.
    fn split_by_drive_health(&self, moved: PartitionsDropped) -> impl Iterator<Item = PartitionsDropped> {
        let topic = moved.topic;
        let at = |index: &u32| PartitionId { topic, index: *index };
        let present = moved
            .partitions
            .into_iter()
            .filter(|it| !self.node.lacks_drive_of(at(it)));
        let (failed, working): (Vec<u32>, Vec<u32>) =
            present.partition(|it| self.node.space.is_on_failed_drive(at(it)));
        let parts = [working, failed].into_iter().filter(|it| !it.is_empty());
        parts.map(move |partitions| PartitionsDropped { topic, partitions })
    }

    /// The failed replicas to report to the controller.
    pub(crate) fn suspects(&self) -> Vec<FailedReplica> {
        self.suspects.report()
    }

    /// Notes that the session with the controller has ended.
    pub fn on_session_ended(&mut self) {
        self.controller = None;
    }

    fn send_metadata(&mut self, topics: Vec<Arc<Topic>>, commands: &mut Commands) {
        let token = self.open(Job::Records);
        // The epochs are in the records.
        let epoch = LeaderEpoch(0);
        commands.extend(self.shards().map(|shard| {
            let topics = topics.clone();
            (shard, ControlCommand::Topics { token, epoch, topics })
        }));
    }

    /// The replicas deleted since the last call.
    pub(crate) fn take_dropped(&mut self) -> Vec<PartitionsDropped> {
        std::mem::take(&mut self.dropped)
    }

    /// Handles replicas whose files have been deleted.
    fn on_cleared(&mut self, mut dropped: PartitionsDropped, initiator: Initiator, commands: &mut Commands) {
        // A partition may have been assigned again during the deletion, so the shards get the topic again.
        let topic = self
            .records
            .as_ref()
            .and_then(|records| records.topic(dropped.topic));
        self.suspects.dropped(&dropped);
        let is_whole = dropped.partitions.is_empty();
        if let Some(topic) = topic.cloned() {
            // Its files return, and the controller could take this report for that of a later deletion.
            let is_assigned = |record: &PartitionRecord| record.replicas.contains(&self.node.node);
            (dropped.partitions)
                .retain(|index| !topic.partitions.get(*index as usize).is_some_and(is_assigned));
            self.send_metadata(vec![topic], commands);
        }
        if initiator == Initiator::Controller && (is_whole || !dropped.partitions.is_empty()) {
            self.dropped.push(dropped);
        }
    }

    /// A partition's leader epoch in the latest metadata; 0 if it is unknown.
    fn epoch_of(&self, at: PartitionId) -> u32 {
        let topic = self.records.as_ref().and_then(|records| records.topic(at.topic));
        let record = topic.and_then(|topic| topic.partitions.get(at.index as usize));
        record.map_or(0, |record| record.leader_epoch)
    }

    /// Relays the controller's response, once this broker has the change that the request made.
    pub fn on_controller_response(
        &mut self,
        origin: RequestOrigin,
        response: Response<BufSlice>,
        change: Option<TopicChange>,
        commands: &mut Commands,
    ) {
        match change.filter(|_| !matches!(response, Response::Refused(_))) {
            Some(change) => {
                self.relay.hold(origin, response, change);
                self.release_responses(commands);
            }
            None => respond(origin, response, commands),
        }
    }

    /// Relays a response whose change has not arrived in time, if it is still held.
    pub fn on_change_overdue(&mut self, origin: RequestOrigin, commands: &mut Commands) {
        self.relay.expire(origin);
        self.release_responses(commands);
    }

    /// Whether a shard has yet to apply a metadata update.
    pub(crate) fn is_applying(&self) -> bool {
        self.open.values().any(|open| matches!(open.job, Job::Records))
    }

    fn release_responses(&mut self, commands: &mut Commands) {
        let is_applying = self.is_applying();
        if let Some(records) = &self.records {
            for (origin, response) in self.relay.release(records, is_applying) {
                respond(origin, response, commands);
            }
        }
    }

    /// Whether the shards have applied the first metadata from the controller.
    pub fn has_joined(&self) -> bool {
        self.joined
    }

    /// All topics: the controller's, or the node's own.
    pub fn topics(&self) -> Result<Vec<Arc<Topic>>, TopicError> {
        match &self.records {
            Some(records) => Ok(records.topics().cloned().collect()),
            None => Ok(self.catalog.topics()?),
        }
    }

    fn topic(&self, name: &str) -> Result<Arc<Topic>, TopicError> {
        match &self.records {
            Some(records) => {
                let found = records.topics().find(|topic| topic.name == name);
                found.cloned().ok_or_else(|| TopicError::Unknown(name.to_owned()))
            }
            None => self.catalog.topic(name),
        }
    }

    fn shards_of(&self, leader: Option<NodeId>) -> u16 {
        let leader = self.records.as_ref().and_then(|records| records.broker(leader));
        leader.map_or(self.node.shards, |broker| broker.shards)
    }

    /// Whether the shards have opened all topics stored at startup.
    pub fn is_serving(&self) -> bool {
        self.serving
    }

    /// Whether this node has handed over all that it can for a controlled shutdown.
    pub fn is_handover_complete(&self) -> bool {
        let records = self.records.as_ref();
        records.is_none_or(|records| records.is_shutdown_complete(self.node.node))
    }

    /// Shards that take no writes until the process restarts.
    pub(crate) fn fenced(&self) -> impl Iterator<Item = ShardId> {
        self.fenced.iter().copied()
    }

    /// Why the node should not get traffic, if so.
    pub fn unhealthy(&self) -> Option<String> {
        let first = self.fenced.first()?;
        let problem = "it refuses writes until the process restarts".to_owned();
        Some(format!(
            "shard {first} is fenced: {}",
            self.node.space.on_drive(*first, problem)
        ))
    }

    /// Handles a shard event. `fresh_id` is a random id for anything that it creates.
    pub fn on_shard_event(
        &mut self,
        shard: ShardId,
        event: ShardEvent,
        fresh_id: [u8; 16],
        now_ms: i64,
        commands: &mut Commands,
    ) {
        match event {
            ShardEvent::AdminRequest { call, request, .. } => {
                self.on_request(
                    RequestOrigin { shard, call },
                    *request,
                    TopicId(fresh_id),
                    now_ms,
                    commands,
                );
            }
            ShardEvent::CommandDone { token, failed } => self.on_command_done(token, failed, commands),
            ShardEvent::ProducerIdsWanted => commands.push((shard, self.producer_block(fresh_id))),
            // A single node has no replication.
            ShardEvent::Dial { .. }
            | ShardEvent::AlterIsr { .. }
            | ShardEvent::LogEnds(_)
            | ShardEvent::Silence(_)
            | ShardEvent::ReadyToHandOver(_) => {
                tracing::error!(news = ?event, "unexpected cluster event on a single node");
            }
            ShardEvent::Report {
                token,
                shard,
                partitions,
                report,
            } => self.on_report(token, shard, partitions, *report, commands),
            ShardEvent::Fenced(reason) => self.on_fenced(shard, reason),
            ShardEvent::ReplicasFailed(partitions) => {
                for at in partitions {
                    self.suspects.mark_failed(at, self.epoch_of(at));
                }
            }
            ShardEvent::ReplicaRepaired(partition) => self.suspects.mark_healthy(partition),
        }
    }

    fn on_fenced(&mut self, shard: ShardId, reason: FenceReason) {
        let reason = self.node.space.on_drive(shard, reason.to_string());
        tracing::error!(shard = shard.0, %reason, "not ready: a shard is fenced");
        self.fenced.insert(shard);
    }

    fn producer_block(&mut self, random: [u8; 16]) -> ControlCommand {
        let random = u128::from_be_bytes(random) as u64;
        let ids = *self.producer_ids.get_or_insert(ProducerIds::new(random));
        match self.catalog.producer_block() {
            Ok(counter) => ControlCommand::ProducerIds(ids.block(counter.start)),
            Err(error) => {
                tracing::error!(%error, "cannot allocate producer ids");
                ControlCommand::NoProducerIds
            }
        }
    }

    fn on_command_done(
        &mut self,
        token: u64,
        failed: Vec<(PartitionId, CommandError)>,
        commands: &mut Commands,
    ) {
        if let Some(open) = self.open.get_mut(&token) {
            open.failed.extend(failed);
            self.on_shard_done(token, commands);
        }
    }

    /// Counts one shard's completion. The last one closes the job.
    fn on_shard_done(&mut self, token: u64, commands: &mut Commands) {
        let Some(open) = self.open.get_mut(&token) else {
            return;
        };
        open.left -= 1;
        if open.left > 0 {
            return;
        }
        let Some(open) = self.open.remove(&token) else {
            return;
        };
        for (partition, error) in &open.failed {
            tracing::error!(%partition, %error, "a control command failed for a partition");
        }
        self.close(open, commands);
    }

    fn close(&mut self, open: PendingJob, commands: &mut Commands) {
        match open.job {
            Job::Start => self.serving = true,
            Job::Closing => {}
            Job::Records => {
                self.joined = true;
                self.release_responses(commands);
            }
            Job::Respond { origin, response } => respond(origin, *response, commands),
            Job::Clear(dropped, initiator) if open.failed.is_empty() => {
                self.on_cleared(dropped, initiator, commands);
            }
            // The deletion stays in the controller's records, and is sent again when this node restarts.
            Job::Clear(dropped, _) => tracing::error!(topic = %dropped.topic, "files could not be deleted"),
            Job::Drop { topic, origin } => {
                if open.failed.is_empty() {
                    // If this fails, the next start repeats the deletion, which is harmless.
                    if let Err(error) = self.catalog.deletion_finished(topic) {
                        tracing::error!(%topic, %error, "cannot remove the tombstone of a completed deletion");
                    }
                }
                let response = if open.failed.is_empty() {
                    Response::DeleteTopic
                } else {
                    Response::Refused(Refusal::because(
                        WireError::StorageError,
                        "the name is free; some partitions' files stay until the broker restarts",
                    ))
                };
                if let Some(origin) = origin {
                    respond(origin, response, commands);
                }
            }
            Job::Report {
                origin,
                shards,
                partitions,
                report,
            } => {
                let response = self.cluster_info(shards, partitions, *report);
                respond(origin, response, commands);
            }
        }
    }
}

fn respond(origin: RequestOrigin, response: Response<BufSlice>, commands: &mut Commands) {
    let command = ControlCommand::AdminResponse {
        call: origin.call,
        response: Box::new(response),
    };
    commands.push((origin.shard, command));
}

fn refused(error: &TopicError) -> Response<BufSlice> {
    Response::Refused(error.refusal())
}

#[cfg(test)]
mod tests;
