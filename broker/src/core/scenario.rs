//! Fault scenarios: their validation, and the state that the threads of a broker share while they are armed.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ringfence_engine::io::fault::CERTAIN;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{PartitionId, TopicId};

use super::fault::{DEFAULT_SEED, MAX_STALL_MS, RuleError, per_million};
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
        None if scenario.seed.is_some() && scenario.probability.is_none() => {
            Err(ScenarioError::NoProbability)
        }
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

/// A seeded stream of decisions. Each follows from its position alone, whichever shard asks for it.
#[derive(Debug)]
struct Chance {
    per_million: u32,
    key: u64,
    draws: AtomicU64,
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
        }))
    }

    fn draw(&self) -> bool {
        let position = self.draws.fetch_add(1, SeqCst);
        Rng::new(self.key ^ position).odds(self.per_million.into(), CERTAIN.into())
    }
}

#[derive(Debug)]
pub(crate) struct Armed {
    started: Started,
    topic: Option<TopicId>,
    api: Api,
    error: i16,
    chance: Option<Chance>,
    seen: AtomicU64,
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
            chance: Chance::of(&started)?,
            seen: started.seen.unwrap_or(0).into(),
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
            seen: self.kind().hits_requests().then(|| self.seen.load(SeqCst)),
            draws: self.chance.as_ref().map(|it| it.draws.load(SeqCst)),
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
        let default = if self.chance.is_some() { u64::MAX } else { 1 };
        self.scenario().count.unwrap_or(default)
    }

    /// Counts a matching request, and returns whether it is past those to skip.
    fn count_request(&self) -> bool {
        self.seen.fetch_add(1, SeqCst) >= self.scenario().after.unwrap_or(0)
    }

    /// Decides on a request that is past those to skip. `lose-response` fires only with the response.
    fn takes_request(&self) -> bool {
        self.fired() < self.limit()
            && self.chance.as_ref().is_none_or(Chance::draw)
            && (self.kind() == Kind::LoseResponse || self.fire())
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
    fn watching(&self, api: Api) -> impl Iterator<Item = &Arc<Armed>> {
        (self.all.iter())
            .filter(move |it| (it.kind().hits_requests() || it.kind().is_crash()) && it.api == api)
    }

    pub(crate) fn waiting_for(&self, api: Api) -> impl Iterator<Item = &Arc<Armed>> {
        self.watching(api).filter(|it| it.fired() < it.limit())
    }

    /// The first scenario that hits a request about these partitions.
    ///
    /// The later ones count the request too, so that each hits its own Nth. They do not draw for it: with the same
    /// seed, they would only ever choose requests that are taken.
    pub(crate) fn hit(&self, api: Api, partitions: &[PartitionId]) -> Option<Arc<Armed>> {
        let matching = self
            .watching(api)
            .filter(|it| it.topic.is_none() || partitions.iter().any(|at| it.covers(*at)));
        let mut hit = None;
        for armed in matching {
            if armed.count_request() && hit.is_none() && armed.takes_request() {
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
    use crate::protocol::native::scenario::LocalRequest;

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
            is_down: false,
        }
    }

    /// Which of so many requests are hit, counted from 1.
    fn hits(scenarios: &ArmedScenarios, requests: u32) -> Vec<u32> {
        (1..=requests)
            .filter(|_| scenarios.hit(Api::Produce, &[]).is_some())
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
        let fired = Vec::from_iter(scenarios.all.iter().map(|it| it.fired()));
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

    #[test]
    fn only_a_selective_scenario_is_sent_in_a_form_that_older_brokers_refuse() {
        let sent = |options| json!(LocalRequest::arm(started(options)));
        assert!(sent(json!({"count": 2}))["arm"].is_object());
        assert_eq!(sent(json!({"after": 2}))["arm_selective"]["after"], 2);
        assert_eq!(
            sent(json!({"probability": 0.5}))["arm_selective"]["probability"],
            0.5
        );
        let plain = json!(complete(started(json!({})).scenario).unwrap());
        assert!(
            ["after", "probability", "seed"]
                .iter()
                .all(|key| plain.get(key).is_none())
        );
    }
}
