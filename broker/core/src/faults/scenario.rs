//! Fault scenarios: their validation, and the state that the threads of a broker share while they are armed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};

use ringfence_engine::io::fault::CERTAIN;
use ringfence_engine::io::rng::Rng;
use ringfence_protocol::kafka::{Api, error_names};
use ringfence_protocol::native::scenario::{BROKER, COMMANDS, Kind, Moment, Scenario, Started};

use super::plan::{DEFAULT_SEED, MAX_STALL_MS, RuleError, per_million};
use crate::{PartitionId, TopicId, WireError};

/// How long a broker runs between two pauses.
const RUN_NS: u64 = 900_000_000;
const APIS_WITH_TOPICS: [Api; 4] = [Api::Produce, Api::Fetch, Api::ListOffsets, Api::OffsetCommit];
const APIS_WITH_GROUPS: [Api; 21] = [
    Api::FindCoordinator,
    Api::JoinGroup,
    Api::SyncGroup,
    Api::Heartbeat,
    Api::LeaveGroup,
    Api::ConsumerGroupHeartbeat,
    Api::OffsetCommit,
    Api::OffsetFetch,
    Api::OffsetDelete,
    Api::DescribeGroups,
    Api::ConsumerGroupDescribe,
    Api::DeleteGroups,
    Api::ShareGroupHeartbeat,
    Api::ShareGroupDescribe,
    Api::ShareFetch,
    Api::ShareAcknowledge,
    Api::DescribeShareGroupOffsets,
    Api::AlterShareGroupOffsets,
    Api::DeleteShareGroupOffsets,
    Api::AddOffsetsToTxn,
    Api::TxnOffsetCommit,
];

#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    #[error("{0} takes no {1}; leave it out")]
    Inapplicable(Kind, &'static str),
    #[error("a partition needs its topic")]
    NoTopic,
    #[error("count must be at least 1")]
    Count,
    #[error(transparent)]
    Probability(#[from] RuleError),
    #[error("a seed needs a probability; give one, or leave the seed out")]
    NoProbability,
    #[error("the delay must be 1 to {0} ms")]
    Delay(u32),
    #[error(
        "unknown API {0:?}; give Kafka's name or number of one that is served after the login, such as Produce, Fetch or OffsetCommit"
    )]
    Api(String),
    #[error(
        "unknown error {0:?}; give a name such as NOT_LEADER_OR_FOLLOWER, or any of Kafka's numbers but 0"
    )]
    Code(String),
    #[error("only {APIS_WITH_TOPICS:?} can be limited to a topic; leave it out")]
    ApiWithoutTopics,
    #[error(
        "{0:?} names no group; choose an API that does, such as OffsetCommit or JoinGroup, or use the client id"
    )]
    ApiWithoutGroups(Api),
    #[error("the duration must be at least 1 ms")]
    Duration,
}

fn is_named(name: &str, text: &str) -> bool {
    name.replace('_', "")
        .eq_ignore_ascii_case(&text.replace(['_', '-'], ""))
}

fn api(scenario: &Scenario) -> Result<Api, ScenarioError> {
    let Some(text) = &scenario.api else {
        return Ok(Api::Produce);
    };
    let mut served = Api::ALL
        .iter()
        .copied()
        .filter(|api| !matches!(api, Api::SaslHandshake | Api::SaslAuthenticate));
    served
        .find(|api| is_named(&format!("{api:?}"), text) || text.parse() == Ok(api.key()))
        .ok_or_else(|| ScenarioError::Api(text.clone()))
}

fn error_code(scenario: &Scenario) -> Result<i16, ScenarioError> {
    let Some(text) = &scenario.error else {
        return Ok(WireError::RequestTimedOut.code());
    };
    let of_partitions = WireError::ALL
        .iter()
        .map(|error| (error.name(), error.in_kafka().code()));
    let named = of_partitions
        .chain(error_names::all())
        .find(|(name, _)| is_named(name, text));
    let code = named.map(|(_, code)| code).or(text.parse().ok());
    code.filter(|code| *code != 0)
        .ok_or_else(|| ScenarioError::Code(text.clone()))
}

/// The default and the longest delay in milliseconds. The request that clears a slow network or a pause must get through it.
fn delays(kind: Kind) -> Option<(u32, u32)> {
    match kind {
        Kind::SlowBucket | Kind::SlowDisk => Some((1_000, MAX_STALL_MS)),
        Kind::DelayResponse => Some((1_000, u32::MAX)),
        Kind::SlowNetwork => Some((50, 1_000)),
        Kind::PauseBroker => Some((100, 4_000)),
        _ => None,
    }
}

fn check(scenario: &Scenario) -> Result<(), ScenarioError> {
    let kind = scenario.kind;
    let max_delay = delays(kind).map_or(0, |(_, max)| max);
    let options = [
        ("api", scenario.api.is_some(), kind.hits_requests()),
        ("client id", scenario.client_id.is_some(), kind.hits_requests()),
        ("group", scenario.group.is_some(), kind.hits_requests()),
        ("duration", scenario.duration_ms.is_some(), kind != Kind::Handover),
        ("count", scenario.count.is_some(), kind.hits_requests()),
        ("after", scenario.after.is_some(), kind.hits_requests()),
        (
            "probability",
            scenario.probability.is_some(),
            kind.hits_requests(),
        ),
        ("seed", scenario.seed.is_some(), kind.hits_requests()),
        ("error", scenario.error.is_some(), kind == Kind::FailRequests),
        ("delay", scenario.delay_ms.is_some(), max_delay > 0),
        ("topic", scenario.topic.is_some(), !kind.hits_broker()),
        (
            "drive",
            scenario.drive.is_some(),
            matches!(kind, Kind::DiskFull | Kind::SlowDisk | Kind::DiskFailure),
        ),
        ("when", scenario.when.is_some(), kind.is_crash()),
    ];
    match options
        .into_iter()
        .find(|(_, is_given, applies)| *is_given && !applies)
    {
        Some((name, ..)) => Err(ScenarioError::Inapplicable(kind, name)),
        None if scenario.partition.is_some() && scenario.topic.is_none() => Err(ScenarioError::NoTopic),
        None if scenario.count == Some(0) => Err(ScenarioError::Count),
        None if scenario.duration_ms == Some(0) => Err(ScenarioError::Duration),
        None if scenario.seed.is_some() && scenario.probability.is_none() => {
            Err(ScenarioError::NoProbability)
        }
        None if scenario.delay_ms.is_some_and(|ms| !(1..=max_delay).contains(&ms)) => {
            Err(ScenarioError::Delay(max_delay))
        }
        None if !APIS_WITH_TOPICS.contains(&api(scenario)?) && scenario.topic.is_some() => {
            Err(ScenarioError::ApiWithoutTopics)
        }
        None if !APIS_WITH_GROUPS.contains(&api(scenario)?) && scenario.group.is_some() => {
            Err(ScenarioError::ApiWithoutGroups(api(scenario)?))
        }
        None => error_code(scenario).map(drop),
    }
}

/// Validates a scenario, and fills in its defaults.
pub fn complete(mut scenario: Scenario) -> Result<Scenario, ScenarioError> {
    check(&scenario)?;
    if scenario.kind.hits_requests() {
        scenario.api = Some(format!("{:?}", api(&scenario)?));
        if let Some(probability) = scenario.probability {
            scenario.probability = Some(f64::from(per_million(probability)?) / f64::from(CERTAIN));
            scenario.seed.get_or_insert(DEFAULT_SEED);
        } else {
            scenario.count.get_or_insert(1);
        }
    }
    scenario.delay_ms = scenario
        .delay_ms
        .or(delays(scenario.kind).map(|(default, _)| default));
    match scenario.kind {
        Kind::KillLeader => _ = scenario.when.get_or_insert(Moment::Now),
        Kind::PowerCut => _ = scenario.when.get_or_insert(Moment::NextRecord),
        Kind::FailRequests => {
            _ = scenario
                .error
                .get_or_insert_with(|| WireError::RequestTimedOut.name().to_owned());
        }
        _ => {}
    }
    Ok(scenario)
}

/// Who has sent a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sender<'a> {
    /// With its client id.
    Kafka(&'a [u8]),
    /// With the `name/version` of its Hello.
    Native(&'a str),
}

impl Sender<'_> {
    fn is(self, client_id: &str) -> bool {
        match self {
            Sender::Kafka(own) => own == client_id.as_bytes(),
            Sender::Native(software) => {
                software == client_id || software.split('/').next() == Some(client_id)
            }
        }
    }

    fn is_observer(self) -> bool {
        matches!(self, Sender::Native(_)) && (self.is(COMMANDS) || self.is(BROKER))
    }
}

/// What the filters of a scenario see of a request.
#[derive(Debug)]
pub(crate) struct RequestFacts<'a> {
    pub(crate) api: Api,
    pub(crate) sender: Sender<'a>,
    /// Each with its topic's name.
    pub(crate) partitions: Vec<(PartitionId, &'a str)>,
    pub(crate) groups: Vec<&'a str>,
    pub(crate) is_in_cluster: bool,
}

/// Seeded streams of decisions. Each follows from its stream and position alone, whichever shard asks for it.
///
/// A single broker has one stream. In a cluster, each partition and group has its own, so that the hits do not depend on who leads it.
#[derive(Debug)]
struct Chance {
    per_million: u32,
    key: u64,
    draws: AtomicU64,
    /// The positions of the streams of partitions and groups.
    positions: Mutex<BTreeMap<u64, u64>>,
}

impl Chance {
    fn of(started: &Started) -> Result<Option<Chance>, ScenarioError> {
        let (Some(probability), Some(seed)) = (started.scenario.probability, started.scenario.seed) else {
            return Ok(None);
        };
        Ok(Some(Chance {
            per_million: per_million(probability)?,
            key: Rng::new(seed).bits(),
            draws: started.draws.unwrap_or(0).into(),
            positions: Mutex::default(),
        }))
    }

    /// Topic ids are random, so a stream follows from the name.
    fn stream(name: &str, index: u32) -> u64 {
        name.bytes().fold(Rng::new(index.into()).bits(), |key, byte| {
            Rng::new(key ^ u64::from(byte)).bits()
        })
    }

    fn draw(&self, stream: Option<u64>) -> bool {
        let mut position = self.draws.fetch_add(1, SeqCst);
        if let Some(stream) = stream {
            let mut positions = self.positions.lock().unwrap_or_else(PoisonError::into_inner);
            let next = positions.entry(stream).or_default();
            position = stream ^ *next;
            *next += 1;
        }
        Rng::new(self.key ^ position).odds(self.per_million.into(), CERTAIN.into())
    }
}

#[derive(Debug)]
pub struct Armed {
    started: Started,
    topic: Option<TopicId>,
    api: Api,
    error: i16,
    chance: Option<Chance>,
    seen: AtomicU64,
    fired: AtomicU64,
    /// The request that fired it has its response.
    is_answered: AtomicBool,
    has_ended: AtomicBool,
}

impl Armed {
    pub fn new(mut started: Started) -> Result<Armed, ScenarioError> {
        started.scenario = complete(started.scenario)?;
        Ok(Armed {
            topic: started.topic(),
            api: api(&started.scenario)?,
            error: error_code(&started.scenario)?,
            chance: Chance::of(&started)?,
            seen: started.seen.unwrap_or(0).into(),
            fired: started.fired.into(),
            is_answered: false.into(),
            has_ended: started.ended.into(),
            started,
        })
    }

    pub fn id(&self) -> u32 {
        self.started.id
    }

    pub fn scenario(&self) -> &Scenario {
        &self.started.scenario
    }

    pub fn kind(&self) -> Kind {
        self.scenario().kind
    }

    pub fn topic(&self) -> Option<TopicId> {
        self.topic
    }

    pub(crate) fn error(&self) -> i16 {
        self.error
    }

    pub fn status(&self) -> Started {
        Started {
            fired: self.fired(),
            seen: self.kind().hits_requests().then(|| self.seen.load(SeqCst)),
            draws: self.chance.as_ref().map(|it| it.draws.load(SeqCst)),
            ended: self.has_ended(),
            ..self.started.clone()
        }
    }

    /// Whether its duration is over.
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    pub fn end(&self) {
        self.has_ended.store(true, SeqCst);
    }

    /// Whether it had fired before this process replaced another.
    pub fn has_fired_earlier(&self) -> bool {
        self.started.fired > 0
    }

    /// Whether it fails the disk for one topic only.
    pub fn fails_topic(&self) -> bool {
        matches!(self.kind(), Kind::DiskFull | Kind::DiskFailure) && self.topic.is_some()
    }

    /// A crash scenario fires on the next record of any client, including the commands.
    fn applies_to(&self, sender: Sender<'_>) -> bool {
        match &self.scenario().client_id {
            Some(client_id) => sender.is(client_id),
            None => self.kind().is_crash() || !sender.is_observer(),
        }
    }

    fn matches(&self, request: &RequestFacts<'_>) -> bool {
        let group = self.scenario().group.as_deref();
        (self.topic.is_none() || request.partitions.iter().any(|(at, _)| self.covers(*at)))
            && group.is_none_or(|group| request.groups.contains(&group))
    }

    fn stream(&self, request: &RequestFacts<'_>) -> Option<u64> {
        let partition = request.partitions.iter().find(|(at, _)| self.covers(*at));
        let group = request.groups.first().map(|group| (*group, u32::MAX));
        let (name, index) = group.or(partition.map(|(at, topic)| (*topic, at.index)))?;
        request.is_in_cluster.then(|| Chance::stream(name, index))
    }

    pub fn covers(&self, at: PartitionId) -> bool {
        self.topic.is_none_or(|topic| topic == at.topic)
            && self.scenario().partition.is_none_or(|index| index == at.index)
    }

    pub fn fired(&self) -> u64 {
        self.fired.load(SeqCst)
    }

    fn limit(&self) -> u64 {
        let default = if self.chance.is_some() { u64::MAX } else { 1 };
        self.scenario().count.unwrap_or(default)
    }

    /// Counts a matching request, and returns whether it is past those to skip.
    fn count_request(&self) -> bool {
        self.seen.fetch_add(1, SeqCst) >= self.scenario().after.unwrap_or(0)
    }

    /// Decides on a request that is past those to skip.
    fn takes_request(&self, request: &RequestFacts<'_>) -> bool {
        self.fired() < self.limit()
            && self
                .chance
                .as_ref()
                .is_none_or(|it| it.draw(self.stream(request)))
            && (self.kind().hits_response() || self.fire())
    }

    /// Takes one of the requests that it may hit, if any is left.
    pub fn fire(&self) -> bool {
        self.fired
            .try_update(SeqCst, SeqCst, |fired| (fired < self.limit()).then(|| fired + 1))
            .is_ok()
    }

    pub fn delay_ns(&self) -> u64 {
        u64::from(self.scenario().delay_ms.unwrap_or(0)) * 1_000_000
    }

    /// The current or next pause of `pause-broker`. It follows the monotonic clock, so all threads agree.
    pub fn next_pause(&self, now: u64) -> Range<u64> {
        let start = now - now % (RUN_NS + self.delay_ns()) + RUN_NS;
        start..start + self.delay_ns()
    }

    /// Nanoseconds until the current pause ends.
    pub fn pause_left(&self, now: u64) -> u64 {
        let pause = self.next_pause(now);
        if pause.contains(&now) { pause.end - now } else { 0 }
    }

    pub fn count_faults(&self, faults: u64) {
        self.fired.fetch_add(faults, SeqCst);
    }

    pub fn is_answered(&self) -> bool {
        self.is_answered.load(SeqCst)
    }

    /// Returns whether it hits the response.
    pub(crate) fn on_response(&self, has_error: bool) -> bool {
        self.is_answered.store(true, SeqCst);
        match self.kind() {
            Kind::LoseResponse => !has_error && self.fire(),
            Kind::DelayResponse => self.fire(),
            _ => false,
        }
    }
}

/// The scenarios that act on one broker.
#[derive(Debug, Default)]
pub struct ArmedScenarios {
    pub all: Vec<Arc<Armed>>,
    /// The broker serves nothing but requests about scenarios.
    pub is_down: bool,
    /// The broker belongs to `ringfence dev`.
    pub is_disposable: bool,
}

impl ArmedScenarios {
    fn watching(&self, api: Api, sender: Sender<'_>) -> impl Iterator<Item = &Arc<Armed>> {
        let watchers = self
            .all
            .iter()
            .filter(|it| it.kind().hits_requests() || it.kind().is_crash());
        watchers.filter(move |it| it.api == api && it.applies_to(sender))
    }

    pub(crate) fn wait_for(&self, api: Api, sender: Sender<'_>) -> bool {
        self.watching(api, sender).any(|it| it.fired() < it.limit())
    }

    pub fn has(&self, armed: &Arc<Armed>) -> bool {
        self.all.iter().any(|it| Arc::ptr_eq(it, armed))
    }

    /// Whether any slowness of the broker is the host's doing, on which a test must not depend.
    pub(crate) fn excuse_slowness(&self) -> bool {
        let slows = |it: &Arc<Armed>| match it.kind() {
            Kind::SlowDisk => it.topic.is_none(),
            kind => matches!(
                kind,
                Kind::SlowNetwork | Kind::PartitionNetwork | Kind::PauseBroker
            ),
        };
        self.is_disposable && !self.all.iter().any(slows)
    }

    /// The first scenario that hits a request.
    ///
    /// The later ones count the request too, so that each hits its own Nth. They do not draw for it: with the same
    /// seed, they would only ever choose requests that are taken.
    pub(crate) fn hit(&self, request: &RequestFacts<'_>) -> Option<Arc<Armed>> {
        let matching = self
            .watching(request.api, request.sender)
            .filter(|it| it.matches(request));
        let mut hit = None;
        for armed in matching {
            if armed.count_request() && hit.is_none() && armed.takes_request(request) {
                hit = Some(Arc::clone(armed));
            }
        }
        hit
    }

    pub(crate) fn has_fired(&self, kind: Kind) -> bool {
        self.all.iter().any(|it| it.kind() == kind && it.fired() > 0)
    }
}

#[cfg(test)]
mod tests {

    use serde_json::{Value, json};

    use super::*;

    fn started(mut options: Value) -> Started {
        (options["id"], options["fired"]) = (1.into(), 0.into());
        options["scenario"] = "disconnect".into();
        serde_json::from_value(options).unwrap()
    }

    fn arm(all: impl IntoIterator<Item = Started>) -> ArmedScenarios {
        ArmedScenarios {
            all: all
                .into_iter()
                .map(|it| Arc::new(Armed::new(it).unwrap()))
                .collect(),
            ..ArmedScenarios::default()
        }
    }

    fn produce(partition: Option<(&str, u32)>) -> RequestFacts<'_> {
        let named = |(name, index)| {
            (
                PartitionId {
                    topic: TopicId::default(),
                    index,
                },
                name,
            )
        };
        RequestFacts {
            api: Api::Produce,
            sender: Sender::Kafka(b"app"),
            partitions: Vec::from_iter(partition.map(named)),
            groups: Vec::new(),
            is_in_cluster: partition.is_some(),
        }
    }

    #[test]
    fn in_a_cluster_each_partition_has_its_own_hits_wherever_it_is_led() {
        let broker = || arm([started(json!({"probability": 0.3}))]);
        let ask = |broker: &ArmedScenarios, index| broker.hit(&produce(Some(("t", index)))).is_some();
        let (apart, together) = ([broker(), broker()], broker());
        let mut differences = 0;
        for _ in 0..100 {
            let hits = [ask(&apart[0], 0), ask(&apart[1], 1)];
            assert_eq!([ask(&together, 0), ask(&together, 1)], hits);
            differences += u32::from(hits[0] != hits[1]);
        }
        assert!((25..60).contains(&differences), "{differences}");
    }

    #[test]
    fn observers_are_hit_only_by_name() {
        for (client_id, sender, is_hit) in [
            (None, Sender::Native("ringfence/0.6.0"), true),
            (None, Sender::Native("ringfence-cli/0.6.0"), false),
            (None, Sender::Native("ringfence-broker/0.6.0"), false),
            (None, Sender::Kafka(b"ringfence-cli"), true),
            (Some("ringfence-cli"), Sender::Native("ringfence-cli/0.6.0"), true),
            (Some("app"), Sender::Kafka(b"app"), true),
            (Some("app"), Sender::Kafka(b"app/2"), false),
        ] {
            let scenarios = arm([started(json!({"client_id": client_id}))]);
            let request = RequestFacts {
                sender,
                ..produce(None)
            };
            assert_eq!(
                scenarios.hit(&request).is_some(),
                is_hit,
                "{client_id:?} {sender:?}"
            );
        }
    }

    /// Which of so many requests are hit, counted from 1.
    fn hits(scenarios: &ArmedScenarios, requests: u32) -> Vec<u32> {
        (1..=requests)
            .filter(|_| scenarios.hit(&produce(None)).is_some())
            .collect()
    }

    /// Users' tests depend on these sequences, so they may not change between releases.
    #[test]
    fn the_options_fix_which_requests_are_hit() {
        for (options, wanted) in [
            (json!({}), &[1][..]),
            (json!({"after": 0}), &[1]),
            (json!({"after": 2}), &[3]),
            (json!({"after": 2, "times": 2}), &[3, 4]),
            (json!({"after": u64::MAX}), &[]),
            (json!({"after": 17, "probability": 1}), &[18, 19, 20]),
            (json!({"probability": 0.3}), &[1, 6, 11, 12, 14, 16, 17]),
            (
                json!({"probability": "30%", "seed": 1}),
                &[1, 6, 11, 12, 14, 16, 17],
            ),
            (json!({"probability": 0.3, "seed": 7}), &[1, 7, 17, 18, 20]),
            (
                json!({"probability": 0.3, "seed": 7, "after": 5, "count": 2}),
                &[6, 12],
            ),
        ] {
            assert_eq!(hits(&arm([started(options.clone())]), 20), wanted, "{options}");
        }
    }

    #[test]
    fn each_scenario_counts_requests_that_another_hits() {
        let scenarios = arm([1, 3].map(|after| started(json!({"after": after}))));
        assert_eq!(hits(&scenarios, 9), [2, 4]);
        assert!(scenarios.all.iter().all(|it| it.status().seen == Some(9)));
    }

    #[test]
    fn a_scenario_does_not_hide_another_with_the_same_seed() {
        let scenarios = arm([0.1, 0.1].map(|share| started(json!({"probability": share}))));
        hits(&scenarios, 10_000);
        let fired: Vec<_> = scenarios.all.iter().map(|it| it.fired()).collect();
        assert!(fired.iter().all(|it| (800..1100).contains(it)), "{fired:?}");
    }

    #[test]
    fn threads_share_one_count_and_one_stream() {
        let options = json!({"after": 1000, "probability": 0.5});
        let [alone, shared] = [(); 2].map(|()| arm([started(options.clone())]));
        hits(&alone, 20_000);
        std::thread::scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| hits(&shared, 5000));
            }
        });
        assert_eq!(json!(shared.all[0].status()), json!(alone.all[0].status()));
    }
}
