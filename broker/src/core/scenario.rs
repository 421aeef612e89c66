//! Fault scenarios: their validation, and the state that the threads of a broker share while they are armed.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ringfence_engine::types::{PartitionId, TopicId};

use super::fault::MAX_STALL_MS;
use crate::protocol::error::WireError;
use crate::protocol::kafka::{Api, error_names};
use crate::protocol::native::scenario::{Kind, Moment, Scenario, Started};

/// How long a broker runs between two pauses.
const RUN_NS: u64 = 900_000_000;
const APIS_WITH_TOPICS: [Api; 4] = [Api::Produce, Api::Fetch, Api::ListOffsets, Api::OffsetCommit];

#[derive(Debug, thiserror::Error)]
pub(crate) enum ScenarioError {
    #[error("{0} takes no {1}; leave it out")]
    Inapplicable(Kind, &'static str),
    #[error("a partition needs its topic")]
    NoTopic,
    #[error("count must be at least 1")]
    Count,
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
        ("count", scenario.count.is_some(), kind.hits_requests()),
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
        None if scenario.delay_ms.is_some_and(|ms| !(1..=max_delay).contains(&ms)) => {
            Err(ScenarioError::Delay(max_delay))
        }
        None if !APIS_WITH_TOPICS.contains(&api(scenario)?) && scenario.topic.is_some() => {
            Err(ScenarioError::ApiWithoutTopics)
        }
        None => error_code(scenario).map(drop),
    }
}

/// Validates a scenario, and fills in its defaults.
pub(crate) fn complete(mut scenario: Scenario) -> Result<Scenario, ScenarioError> {
    check(&scenario)?;
    if scenario.kind.hits_requests() {
        scenario.api = Some(format!("{:?}", api(&scenario)?));
        scenario.count.get_or_insert(1);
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

#[derive(Debug)]
pub(crate) struct Armed {
    started: Started,
    topic: Option<TopicId>,
    api: Api,
    error: i16,
    fired: AtomicU64,
    /// The request that fired it has its response.
    is_answered: AtomicBool,
}

impl Armed {
    pub(crate) fn new(mut started: Started) -> Result<Armed, ScenarioError> {
        started.scenario = complete(started.scenario)?;
        Ok(Armed {
            topic: started.topic(),
            api: api(&started.scenario)?,
            error: error_code(&started.scenario)?,
            fired: started.fired.into(),
            is_answered: false.into(),
            started,
        })
    }

    pub(crate) fn id(&self) -> u32 {
        self.started.id
    }

    pub(crate) fn scenario(&self) -> &Scenario {
        &self.started.scenario
    }

    pub(crate) fn kind(&self) -> Kind {
        self.scenario().kind
    }

    pub(crate) fn topic(&self) -> Option<TopicId> {
        self.topic
    }

    pub(crate) fn error(&self) -> i16 {
        self.error
    }

    pub(crate) fn status(&self) -> Started {
        Started {
            fired: self.fired(),
            ..self.started.clone()
        }
    }

    pub(crate) fn covers(&self, at: PartitionId) -> bool {
        self.topic.is_none_or(|topic| topic == at.topic)
            && self.scenario().partition.is_none_or(|index| index == at.index)
    }

    pub(crate) fn fired(&self) -> u64 {
        self.fired.load(SeqCst)
    }

    fn limit(&self) -> u64 {
        self.scenario().count.unwrap_or(1)
    }

    /// Takes one of the requests that it may hit, if any is left.
    pub(crate) fn fire(&self) -> bool {
        self.fired
            .fetch_update(SeqCst, SeqCst, |fired| (fired < self.limit()).then(|| fired + 1))
            .is_ok()
    }

    pub(crate) fn delay_ns(&self) -> u64 {
        u64::from(self.scenario().delay_ms.unwrap_or(0)) * 1_000_000
    }

    /// The current or next pause of `pause-broker`. It follows the monotonic clock, so all threads agree.
    pub(crate) fn next_pause(&self, now: u64) -> Range<u64> {
        let start = now - now % (RUN_NS + self.delay_ns()) + RUN_NS;
        start..start + self.delay_ns()
    }

    /// Nanoseconds until the current pause ends.
    pub(crate) fn pause_left(&self, now: u64) -> u64 {
        let pause = self.next_pause(now);
        if pause.contains(&now) { pause.end - now } else { 0 }
    }

    pub(crate) fn count_faults(&self, faults: u64) {
        self.fired.fetch_add(faults, SeqCst);
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.load(SeqCst)
    }

    /// Returns whether the response is lost.
    pub(crate) fn on_response(&self, has_error: bool) -> bool {
        self.is_answered.store(true, SeqCst);
        self.kind() == Kind::LoseResponse && !has_error && self.fire()
    }
}

/// The scenarios that act on one broker.
#[derive(Debug, Default)]
pub(crate) struct ArmedScenarios {
    pub(crate) all: Vec<Arc<Armed>>,
    /// The broker serves nothing but requests about scenarios.
    pub(crate) is_down: bool,
}

impl ArmedScenarios {
    pub(crate) fn waiting_for(&self, api: Api) -> impl Iterator<Item = &Arc<Armed>> {
        self.all.iter().filter(move |it| {
            (it.kind().hits_requests() || it.kind().is_crash()) && it.api == api && it.fired() < it.limit()
        })
    }

    /// The scenario that hits a request about these partitions. `lose-response` fires only with the response.
    pub(crate) fn hit(&self, api: Api, partitions: &[PartitionId]) -> Option<Arc<Armed>> {
        let mut matching = self
            .waiting_for(api)
            .filter(|it| it.topic.is_none() || partitions.iter().any(|at| it.covers(*at)));
        matching
            .find(|it| it.kind() == Kind::LoseResponse || it.fire())
            .cloned()
    }

    pub(crate) fn has_fired(&self, kind: Kind) -> bool {
        self.all.iter().any(|it| it.kind() == kind && it.fired() > 0)
    }
}
