//! A test cluster for the controller: an in-memory store, and brokers that only send heartbeats.

use std::assert_matches;
use std::collections::BTreeMap;

use crate::wire::ControllerRequest;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::{CreateTopic, DiskId, FailedReplica, PartitionsDropped, Setting};

use super::*;
use crate::metadata::MetadataStore;
use crate::metadata::copy::MetadataCopy;
use crate::metadata::handovers::{Phase, PlannedHandover};
use crate::metadata::memory::Memory;
use crate::metadata::records::{CONTROLLER_EPOCH, ControllerEpochRecord, fetch};
use crate::security::registry::{Edit, Mirror};
use crate::security::state::ListenersRecord;
use crate::wire::{Heartbeat, IsrChange, IsrRequest, LogReport, Profile, Reach, ShardHealth, Update};
use crate::{NodeId, Offset, ShardId};

/// A simulated broker: what it has received and what it will report.
#[derive(Debug, Clone, Default)]
pub(super) struct FakeBroker {
    pub(super) generation: u64,
    pub(super) disk: u8,
    pub(super) port: u16,
    pub(super) leaving: bool,
    pub(super) fenced: bool,
    pub(super) exhausted: bool,
    pub(super) suspect: Vec<FailedReplica>,
    pub(super) rebooted: bool,
    /// The incarnation ids on this disk.
    pub(super) lives: Vec<u64>,
    pub(super) up: bool,
    /// Its host is down, so connections are not even refused.
    mute: bool,
    /// Responses to its heartbeats are lost.
    pub(super) deaf: bool,
    /// The number of deletions that it has received.
    pub(super) deletions: usize,
    /// The last controller epoch that it received.
    pub(super) epoch: ControllerEpoch,
    pub(super) followed: ControllerEpoch,
    known: u64,
    pub(super) topics: BTreeMap<TopicId, Topic>,
    pub(super) wanted: Vec<IsrChange>,
    /// It never becomes ready for a planned handover.
    pub(super) holds_handovers: bool,
    /// It never reports that it has loaded a coordinator.
    pub(super) is_loading: bool,
    pub(super) handovers: Vec<PlannedHandover>,
    pub(super) lifetimes: crate::settings::lifetimes::Lifetimes,
    pub(super) dropped: Vec<PartitionsDropped>,
    logs: Vec<LogReport>,
    /// The end offset that it reports for all its logs in a comparison.
    pub(super) end: u64,
    pub(super) start: u64,
}

/// The state of a broker that keeps a copy of the metadata.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    pub(super) records: crate::metadata::view::Records,
    pub(super) copy: MetadataCopy,
    is_wanted: bool,
}

pub(super) struct Rig {
    pub(super) now: Now,
    pub(super) controller: Controller,
    pub(super) store: Memory,
    pub(super) brokers: BTreeMap<u32, FakeBroker>,
    pub(super) keepers: BTreeMap<u32, Keeper>,
    /// What brokers report of their defaults.
    pub(super) profiles: BTreeMap<u32, Profile>,
    pub(super) responses: BTreeMap<u64, Response<BufSlice>>,
    /// Each broker's copy of the registry, with its own store.
    pub(super) mirrors: BTreeMap<u32, (Mirror, Memory)>,
    pub(super) resigned: Option<String>,
    /// The store is full.
    pub(super) full: bool,
    /// Commits that succeed before the controller dies.
    pub(super) commits_left: usize,
    /// The store applies one more commit, whose result is lost.
    pub(super) last_is_lost: bool,
    commits: Vec<(u64, Transaction)>,
    calls: u64,
    asked: BTreeMap<u64, u32>,
    pub(super) settings: Settings,
}

impl Rig {
    /// `count` brokers in session, and no topic.
    pub(super) fn new(count: u32) -> Rig {
        let now = Now {
            mono: 1_000 * MS,
            wall_ms: 1_700_000_000_000,
        };
        let settings = Settings {
            rebalance_ms: 0,
            ..Settings::default()
        };
        let mut out = Vec::new();
        let controller =
            Controller::new(settings.clone(), ControllerEpoch(1), Vec::new(), now, &mut out).unwrap();
        let mut rig = Rig {
            now,
            controller,
            store: Memory::default(),
            brokers: BTreeMap::new(),
            keepers: BTreeMap::new(),
            profiles: BTreeMap::new(),
            responses: BTreeMap::new(),
            mirrors: BTreeMap::new(),
            resigned: None,
            full: false,
            commits_left: usize::MAX,
            last_is_lost: false,
            commits: Vec::new(),
            calls: 0,
            asked: BTreeMap::new(),
            settings,
        };
        rig.execute(out);
        rig.commit_all();
        for node in 1..=count {
            rig.start(node, node as u8);
        }
        rig.run(3);
        rig
    }

    /// Starts a new incarnation of a broker on this disk.
    pub(super) fn start(&mut self, node: u32, disk: u8) {
        if let Some(fake) = self.brokers.get(&node).filter(|fake| !fake.mute) {
            // The previous process closes its connection; the probe finds the new one listening.
            let generation = fake.generation;
            self.step(Event::Disconnected {
                node: NodeId(node),
                generation,
            });
        }
        let fake = self.brokers.entry(node).or_default();
        let mut lives = std::mem::take(&mut fake.lives);
        if fake.disk != disk {
            lives.clear();
        }
        lives.push(crate::metadata::features::incarnation_id(fake.generation + 1));
        self.mirrors.entry(node).or_insert_with(|| {
            let (local, listeners) = (
                Memory::default(),
                ListenersRecord {
                    node: NodeId(node),
                    ..Default::default()
                },
            );
            (Mirror::load(&local, &listeners).unwrap(), local)
        });
        *fake = FakeBroker {
            lives,
            generation: fake.generation + 1,
            disk,
            up: true,
            end: fake.end,
            followed: fake.followed,
            ..FakeBroker::default()
        };
    }

    /// A broker's process ends, and its connections with it.
    pub(super) fn kill(&mut self, node: u32) {
        let fake = self.brokers.get_mut(&node).unwrap();
        fake.up = false;
        let generation = fake.generation;
        self.step(Event::Disconnected {
            node: NodeId(node),
            generation,
        });
    }

    /// A broker's host fails silently.
    pub(super) fn vanish(&mut self, node: u32) {
        let fake = self.brokers.get_mut(&node).unwrap();
        (fake.up, fake.mute) = (false, true);
    }

    /// Another controller takes over; returns the previous one.
    pub(super) fn take_over(&mut self) -> Controller {
        let stored = fetch::<ControllerEpochRecord>(&self.store, CONTROLLER_EPOCH).unwrap();
        let stored = stored.map_or(0, |(record, _)| record.epoch);
        let epoch = ControllerEpoch(self.controller.epoch().0.max(stored) + 1);
        let mut out = Vec::new();
        let records = self.store.snapshot();
        let next = Controller::new(self.settings.clone(), epoch, records, self.now, &mut out).unwrap();
        let previous = std::mem::replace(&mut self.controller, next);
        (self.commits_left, self.last_is_lost, self.resigned) = (usize::MAX, false, None);
        self.commits.clear();
        self.asked.clear();
        // The term enters the lineage at once.
        let lineage = out.remove(0);
        self.execute(vec![lineage]);
        self.commit_all();
        self.execute(out);
        previous
    }

    pub(super) fn call(&mut self, request: Request<BufSlice>) -> u64 {
        self.calls += 1;
        let call = self.calls;
        let mut fresh = TopicId([0; 16]);
        fresh.0[8..].copy_from_slice(&call.to_be_bytes());
        match request.try_into() {
            Ok(ControllerRequest::Heartbeat(heartbeat)) => self.step(Event::Heartbeat { call, heartbeat }),
            Ok(ControllerRequest::Admin(command)) => self.step(Event::Command { call, command, fresh }),
            Err(refusal) => _ = self.responses.insert(call, Response::Refused(refusal)),
        }
        call
    }

    /// Sends a request, and runs until its response arrives.
    pub(super) fn response(&mut self, request: Request<BufSlice>) -> Response<BufSlice> {
        let call = self.call(request);
        self.await_response(call)
    }

    pub(super) fn propose(&mut self, base: Option<Position>, edits: Vec<Edit>) -> u64 {
        self.calls += 1;
        let (call, proposal) = (self.calls, Proposal { base, edits });
        self.step(Event::Proposed { call, proposal });
        call
    }

    /// Changes the registry, and runs until that is acknowledged.
    pub(super) fn edit(&mut self, edits: Vec<Edit>) {
        let call = self.propose(None, edits);
        let response = self.await_response(call);
        assert_matches!(response, Response::AlterTopic);
    }

    pub(super) fn await_response(&mut self, call: u64) -> Response<BufSlice> {
        for _ in 0..200 {
            if let Some(answer) = self.responses.remove(&call) {
                return answer;
            }
            self.run(1);
        }
        panic!("no answer");
    }

    pub(super) fn create(&mut self, name: &str, partitions: u32, settings: &[(&str, &str)]) -> TopicId {
        match self.response(create(name, partitions, settings)) {
            Response::CreateTopic(made) => made.id,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a topic with an explicit assignment.
    pub(super) fn create_on(&mut self, name: &str, replicas: &[&[u32]]) -> TopicId {
        match self.response(create_on(name, replicas)) {
            Response::CreateTopic(made) => made.id,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn step(&mut self, event: Event) {
        let mut out = Vec::new();
        self.controller.handle(self.now, event, &mut out);
        self.execute(out);
    }

    fn execute(&mut self, out: Outbox) {
        for effect in out {
            match effect {
                Effect::Update { call, update } => {
                    let response = update.into_response::<BufSlice>(ProtocolVersion::default());
                    match self.asked.remove(&call) {
                        Some(node) => self.hear(node, Update::of_response(response).unwrap()),
                        None => _ = self.responses.insert(call, response),
                    }
                }
                Effect::Answer { call, response } => {
                    if let Some(keeper) = self
                        .asked
                        .remove(&call)
                        .and_then(|node| self.keepers.get_mut(&node))
                    {
                        keeper.is_wanted = true;
                    }
                    self.responses.insert(call, *response);
                }
                Effect::Commit { write, transaction } => self.commits.push((write, transaction)),
                Effect::Probe { broker } => {
                    let (node, generation) = (broker.node.0, broker.generation);
                    let fake = &self.brokers[&node];
                    if !fake.mute && (!fake.up || fake.generation != generation) {
                        self.step(Event::Refused {
                            node: NodeId(node),
                            generation,
                        });
                    }
                }
                Effect::Resign { why } | Effect::StandBack { why } => self.resigned = Some(why),
            }
        }
    }

    fn hear(&mut self, node: u32, update: Update) {
        let mut page = update.metadata;
        let fake = self.brokers.get_mut(&node).unwrap();
        if !fake.up || fake.deaf || page.controller_epoch == ControllerEpoch(0) {
            return;
        }
        if let Some((mirror, local)) = self.mirrors.get_mut(&node) {
            mirror.on_response(update.registry, &mut page, fake.followed);
            mirror.save(local);
            mirror.confirm();
        }
        if let Some(Keeper { records, copy, .. }) = self.keepers.get_mut(&node) {
            if let Some(update) = records.apply(page.clone(), &TopicSettings::default()) {
                copy.save(&mut Memory::default(), records, &update).unwrap();
            }
            fake.followed = page.controller_epoch;
        }
        if page.begins_full_update {
            fake.topics.clear();
        }
        if page.is_last {
            (fake.handovers, fake.lifetimes) = (page.handovers, page.lifetimes);
        }
        (fake.epoch, fake.known) = (page.controller_epoch, page.revision);
        for state in page.topics {
            let known = fake.topics.get(&state.id).cloned();
            let topic = state.into_topic(known, &TopicSettings::default());
            let moved = (0u32..)
                .zip(&topic.partitions)
                .filter(|(_, record)| record.dropping.contains(&NodeId(node)));
            let partitions: Vec<u32> = moved.map(|(index, _)| index).collect();
            if !partitions.is_empty() {
                let topic = topic.id;
                fake.dropped.push(PartitionsDropped { topic, partitions });
            }
            fake.topics.insert(topic.id, topic);
        }
        fake.deletions += page.deleted.len();
        for gone in page.deleted {
            fake.topics.remove(&gone.id);
            let (topic, partitions) = (gone.id, Vec::new());
            fake.dropped.push(PartitionsDropped { topic, partitions });
        }
        for request in update.log_requests {
            fake.start = request.start.map_or(fake.start, |start| start.0);
            fake.logs.push(LogReport {
                partition: request.partition,
                positions: vec![
                    (None, Offset(fake.start)),
                    (Some(LeaderEpoch(1)), Offset(fake.end)),
                ],
                accepted: LeaderEpoch(1),
                fenced_in: None,
                remote_start: None,
            });
        }
    }

    /// Runs rounds in which every live broker sends a heartbeat and the store commits.
    pub(super) fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.now.mono += 50 * MS;
            let up: Vec<u32> = self
                .brokers
                .iter()
                .filter(|(_, fake)| fake.up)
                .map(|(node, _)| *node)
                .collect();
            for node in up {
                self.send_heartbeat(node);
            }
            self.step(Event::Tick);
            self.commit_all();
        }
        assert_eq!(self.controller.check_invariants(), Ok(()));
    }

    pub(super) fn send_heartbeat(&mut self, node: u32) {
        let fake = self.brokers.get_mut(&node).unwrap();
        let mut request = Heartbeat {
            reach: Reach {
                is_reached: true,
                ..Reach::default()
            },
            clock: None,
            keeps_spares: false,
            ready_handovers: fake
                .handovers
                .iter()
                .filter(|it| {
                    if it.successor == NodeId(node) {
                        it.phase == Phase::Announced && !fake.is_loading
                    } else {
                        it.phase == Phase::Holding && !fake.holds_handovers
                    }
                })
                .map(|it| it.id)
                .collect(),
            broker: BrokerInfo {
                node: NodeId(node),
                generation: fake.generation,
                host: "h".into(),
                port: fake.port,
                shards: 1,
                kafka_host: String::new(),
                kafka_port: 0,
                rack: String::new(),
            },
            disk: DiskId([fake.disk; 16]),
            followed: fake.followed,
            seen: 0,
            controller_epoch: fake.epoch,
            known: fake.known,
            max_wait_ms: 500,
            is_leaving: fake.leaving,
            shards: ShardHealth {
                failed: Vec::from_iter(fake.fenced.then_some(ShardId(0))),
                exhausted: Vec::from_iter(fake.exhausted.then_some(ShardId(0))),
            },
            failed_replicas: fake.suspect.clone(),
            is_unverified: fake.rebooted,
            incarnations: fake.lives.clone(),
            isr_changes: std::mem::take(&mut fake.wanted),
            dropped: std::mem::take(&mut fake.dropped),
            logs: std::mem::take(&mut fake.logs),
            profile: self.profiles.get(&node).cloned().unwrap_or_default(),
            drives: Default::default(),
            latencies: Default::default(),
            counts: Default::default(),
            stamp: Default::default(),
            copy: None,
            registry: self.mirrors[&node].0.report(),
        };
        if let Some(keeper) = self.keepers.get_mut(&node) {
            request.stamp = keeper.copy.head.stamp;
            request.copy = std::mem::take(&mut keeper.is_wanted).then(|| Box::new(keeper.copy.clone()));
        }
        self.asked.insert(self.calls + 1, node);
        self.call(request.into_request(ProtocolVersion::default()));
    }

    fn commit_all(&mut self) {
        while !self.commits.is_empty() {
            for (write, transaction) in std::mem::take(&mut self.commits) {
                if self.commits_left == 0 {
                    // The controller has died and never sees the result.
                    if std::mem::take(&mut self.last_is_lost) {
                        let commit = self.store.commit(transaction).unwrap();
                        assert_matches!(commit, Commit::Applied(_));
                    }
                    continue;
                }
                self.commits_left -= 1;
                let result =
                    if self.full { Err(MetadataError::Full) } else { self.store.commit(transaction) };
                self.step(Event::Committed { write, result });
            }
        }
    }

    pub(super) fn record(&self, topic: TopicId, index: u32) -> PartitionRecord {
        self.controller
            .record(PartitionId { topic, index })
            .unwrap()
            .clone()
    }

    /// The leader of a topic's first partition requests an ISR change.
    pub(super) fn request_isr(&mut self, topic: TopicId, isr: &[(u32, u64)]) {
        self.want(topic, 0, isr);
        self.run(2);
    }

    /// All replicas have caught up, so the topic's leaders request to expand their ISRs.
    pub(super) fn catch_up(&mut self, topic: TopicId) {
        let partitions = self.controller.topics.get(&topic);
        let partitions = partitions.map_or_else(Vec::new, |held| held.topic.partitions.clone());
        for (index, record) in (0u32..).zip(partitions) {
            let lives = |node: u32| self.brokers[&node].up;
            let there: Vec<u32> = record
                .replicas
                .iter()
                .map(|it| it.0)
                .filter(|node| lives(*node))
                .collect();
            if record.leader.is_some_and(|it| lives(it.0)) && there.len() > record.isr.len() {
                let isr: Vec<(u32, u64)> = there.into_iter().map(|node| (node, 0)).collect();
                self.want(topic, index, &isr);
            }
        }
        self.run(2);
        self.finish_handovers();
    }

    /// Runs until the planned handovers have led to their elections.
    pub(super) fn finish_handovers(&mut self) {
        let is_pending = |rig: &Rig| {
            let mut known = rig
                .brokers
                .values()
                .filter(|it| it.up)
                .flat_map(|it| &it.handovers);
            known.any(|it| {
                rig.controller
                    .record(it.partition)
                    .is_some_and(|record| record.leader_epoch == it.epoch.0)
            })
        };
        for _ in 0..10 {
            if is_pending(self) {
                self.run(1);
            }
        }
    }

    pub(super) fn want(&mut self, topic: TopicId, index: u32, isr: &[(u32, u64)]) {
        let member = |&(node, generation): &(u32, u64)| ringfence_protocol::native::InSync {
            node: NodeId(node),
            generation,
        };
        self.request_as_leader(topic, index, IsrRequest::Set(isr.iter().map(member).collect()));
    }

    pub(super) fn request_as_leader(&mut self, topic: TopicId, index: u32, request: IsrRequest) {
        let record = self.record(topic, index);
        let wanted = IsrChange {
            partition: PartitionId { topic, index },
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
            request,
        };
        self.brokers
            .get_mut(&record.leader.unwrap().0)
            .unwrap()
            .wanted
            .push(wanted);
    }

    /// Checks that every live broker has the store's metadata.
    pub(super) fn check_metadata_propagated(&self) {
        for (node, fake) in self.brokers.iter().filter(|(_, fake)| fake.up) {
            let received: Vec<Topic> = fake.topics.values().cloned().collect();
            let mut true_ones: Vec<Topic> = self.controller.topics().cloned().collect();
            // These brokers report no profile, so they get no goal, and inherited values as overrides.
            for topic in &mut true_ones {
                topic.config = crate::settings::TopicConfig::new(topic.config.applied()).unwrap();
                topic.state.goal = None;
                topic.resolve(&TopicSettings::default());
            }
            assert_eq!(received, true_ones, "broker {node}");
        }
        let mut out = Vec::new();
        let again = Controller::new(
            self.settings.clone(),
            ControllerEpoch(99),
            self.store.snapshot(),
            self.now,
            &mut out,
        )
        .unwrap();
        assert!(
            again.topics().eq(self.controller.topics()),
            "the store has something else"
        );
    }
}

pub(super) fn create(name: &str, partitions: u32, settings: &[(&str, &str)]) -> Request<BufSlice> {
    let settings = settings.iter().map(|(key, value)| Setting {
        key: (*key).into(),
        value: (*value).into(),
    });
    Request::CreateTopic(CreateTopic {
        name: name.into(),
        partitions,
        replication_factor: 0,
        assignment: Vec::new(),
        settings: settings.collect(),
        validate_only: false,
    })
}

/// A creation request with an explicit assignment.
pub(super) fn create_on(name: &str, replicas: &[&[u32]]) -> Request<BufSlice> {
    let Request::CreateTopic(mut topic) = create(name, 0, &[]) else {
        panic!()
    };
    topic.assignment = assignment(replicas);
    Request::CreateTopic(topic)
}

pub(super) fn assignment(replicas: &[&[u32]]) -> Vec<Vec<NodeId>> {
    let nodes = |one: &&[u32]| one.iter().copied().map(NodeId).collect();
    replicas.iter().map(nodes).collect()
}
