//! Scenario: faults in an application's terms. The same types are the command's flags and the HTTP API's JSON.

use std::fmt;

use clap::ValueEnum;
use ringfence_engine::types::TopicId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::Api;
use super::json::JsonRequest;

/// The commands and a broker's own clients give these names in their Hello, so that they use up no scenario.
pub const COMMANDS: &str = "ringfence-cli";
pub const BROKER: &str = "ringfence-broker";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Writes fail for lack of space; reads work
    DiskFull,
    /// Each write takes --delay-ms longer
    SlowDisk,
    /// The disk returns I/O errors
    DiskFailure,
    /// The next batch is acknowledged, and then fails its checksum when it is read
    CorruptRecord,
    /// The broker goes down before the next batch is synced
    PowerCut,
    /// The leader of a partition goes down
    KillLeader,
    /// A request succeeds, but its connection closes instead of the response
    LoseResponse,
    /// A request's connection closes before it is handled
    Disconnect,
    /// Requests get --error, and have no effect
    FailRequests,
    /// Whatever the broker sends to clients and other brokers takes --delay-ms longer
    SlowNetwork,
    /// The broker is cut off from the other brokers, but still reaches clients and the controller
    PartitionNetwork,
    /// The broker freezes for --delay-ms, again and again, with 900 ms in between
    PauseBroker,
    /// Each request to the bucket of tiered storage takes --delay-ms longer
    SlowBucket,
    /// Requests to the bucket of tiered storage fail
    FailingBucket,
    /// A request succeeds, but its response comes --delay-ms late
    DelayResponse,
    /// A request has no effect, and its connection stays open without another response
    HangRequests,
    /// A leader hands over to another in-sync replica, as before a planned restart
    Handover,
}

impl Kind {
    pub fn is_crash(self) -> bool {
        matches!(self, Kind::PowerCut | Kind::KillLeader)
    }

    /// Whether it acts on the broker as a whole, whatever the topic.
    pub fn hits_broker(self) -> bool {
        matches!(
            self,
            Kind::SlowNetwork
                | Kind::PartitionNetwork
                | Kind::PauseBroker
                | Kind::SlowBucket
                | Kind::FailingBucket
        )
    }

    pub fn hits_requests(self) -> bool {
        self.hits_response() || matches!(self, Kind::Disconnect | Kind::FailRequests | Kind::HangRequests)
    }

    /// Whether it lets the request take effect, and fires only with the response.
    pub fn hits_response(self) -> bool {
        matches!(self, Kind::LoseResponse | Kind::DelayResponse)
    }

    /// Whether `--topic` stands for the leader of one partition.
    pub fn hits_leader(self) -> bool {
        self.is_crash() || self == Kind::Handover
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            self.to_possible_value()
                .expect("no variant is skipped")
                .get_name(),
        )
    }
}

/// When a broker goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Moment {
    Now,
    /// With the next batch, which kill-leader keeps from the followers, and power-cut from the disk
    NextRecord,
}

#[derive(Debug, Clone, Serialize, Deserialize, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// What happens
    #[arg(value_name = "NAME")]
    #[serde(rename = "scenario")]
    pub kind: Kind,
    /// Only this broker [default: all; for kill-leader, power-cut and handover with --topic, the leader]
    #[arg(long, value_name = "ID")]
    pub broker: Option<u32>,
    /// Only this drive of a broker with several log.dirs, counted from 0
    #[arg(long, value_name = "N")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drive: Option<u16>,
    /// Only this topic
    #[arg(long, value_name = "NAME")]
    pub topic: Option<String>,
    /// Only this partition of the topic [default: all; for kill-leader, power-cut and handover, 0]
    #[arg(long, value_name = "N")]
    pub partition: Option<u32>,
    /// The Kafka API whose requests are hit [default: Produce]
    #[arg(long, value_name = "NAME")]
    #[serde(default, deserialize_with = "name_or_number")]
    pub api: Option<String>,
    /// Only requests with this client.id; ringfence-cli stands for the commands, which are otherwise spared
    #[arg(long, value_name = "ID")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Only requests about this group
    #[arg(long, value_name = "NAME")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Each broker skips this many matching requests first, so 2 hits the third [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = natural)]
    #[serde(default, deserialize_with = "after", skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// Probability for each request after those, such as 0.2 or 20% [default: 1]
    #[arg(long, value_name = "P", allow_negative_numbers = true, value_parser = share)]
    #[serde(
        default,
        deserialize_with = "probability",
        skip_serializing_if = "Option::is_none"
    )]
    pub probability: Option<f64>,
    /// With the same seed, --probability hits the same requests [default: 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = natural)]
    #[serde(default, deserialize_with = "seed", skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// How many requests each broker hits [default: 1; with --probability, unlimited]
    #[arg(long, visible_alias = "times", value_name = "N")]
    #[serde(default, deserialize_with = "count", alias = "times")]
    pub count: Option<u64>,
    /// Kafka's name or number of the error [default: REQUEST_TIMED_OUT]
    #[arg(long, value_name = "ERROR", allow_negative_numbers = true)]
    #[serde(default, deserialize_with = "name_or_number")]
    pub error: Option<String>,
    /// The delay [default: 1000 for slow-disk, slow-bucket and delay-response, 50 for slow-network, 100 for pause-broker]
    #[arg(long, value_name = "MS", value_parser = delay_ms)]
    pub delay_ms: Option<u32>,
    /// When the broker goes down [default: now for kill-leader, next-record for power-cut]
    #[arg(long)]
    pub when: Option<Moment>,
    /// End it this long after its start [default: with `ringfence fault clear`]
    #[arg(long, value_name = "MS", value_parser = delay_ms)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u32>,
}

impl Scenario {
    /// Whether it lets some matching requests pass before its count is used up.
    pub fn is_selective(&self) -> bool {
        self.after.is_some() || self.probability.is_some()
    }

    /// Those that are set, as `key=value`.
    pub fn options(&self) -> String {
        let fields = serde_json::json!(self);
        let given = fields
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(key, value)| *key != "scenario" && !value.is_null());
        let options: Vec<_> = given
            .map(|(key, value)| format!("{key}={}", value.to_string().trim_matches('"')))
            .collect();
        options.join(" ")
    }
}

pub fn delay_ms(text: &str) -> Result<u32, &'static str> {
    let with_unit = || u32::try_from(humantime::parse_duration(text).ok()?.as_millis()).ok();
    (text.parse().ok().or_else(with_unit)).ok_or("expected milliseconds, or a duration such as 500ms or 2s")
}

fn natural(text: &str) -> Result<u64, &'static str> {
    text.parse()
        .or(Err("expected a whole number that is not negative"))
}

fn share(text: &str) -> Result<f64, &'static str> {
    let (number, whole) = text
        .strip_suffix('%')
        .map_or((text, 1.0), |percent| (percent, 100.0));
    (number.parse::<f64>().map(|number| number / whole)).or(Err("expected a share such as 0.2 or 20%"))
}

/// Serde's own message does not name the key.
fn whole_number<'de, D: Deserializer<'de>>(input: D, key: &str) -> Result<Option<u64>, D::Error> {
    Option::deserialize(input)
        .map_err(|_| D::Error::custom(format!("{key} must be a whole number that is not negative")))
}

fn after<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    whole_number(input, "after")
}

fn seed<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    whole_number(input, "seed")
}

fn count<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    whole_number(input, "count")
}

fn probability<'de, D: Deserializer<'de>>(input: D) -> Result<Option<f64>, D::Error> {
    let parsed = name_or_number(input)?.map(|text| share(&text)).transpose();
    parsed.map_err(|why| D::Error::custom(format!("probability: {why}")))
}

fn name_or_number<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    let value = Option::<serde_json::Value>::deserialize(input)?;
    Ok(value.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)))
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScenarioRequest {
    Start(Box<Scenario>),
    List,
    /// With `restart`, also restarts brokers that a rule has fenced.
    Clear {
        restart: bool,
    },
    /// Ends only the scenarios of this kind.
    End(Kind),
    /// What the broker that took one of the above asks of each broker.
    Local(LocalRequest),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalRequest {
    Arm(Box<Started>),
    List,
    Clear { restart: bool },
    End(Kind),
}

impl ScenarioRequest {
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            ScenarioRequest::List | ScenarioRequest::Local(LocalRequest::List)
        )
    }
}

impl JsonRequest for ScenarioRequest {
    const API: Api = Api::Scenario;
    type Response = ScenarioReport;
}

/// A scenario with its defaults filled in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Started {
    pub id: u32,
    #[serde(flatten)]
    pub scenario: Scenario,
    pub topic_id: Option<String>,
    /// The requests, disk operations or batches that it has hit.
    pub fired: u64,
    /// The requests that have matched, if it hits requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<u64>,
    /// How far it is in its random stream, if it has a probability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub draws: Option<u64>,
    /// When its duration is over, by the wall clock of the broker that reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at_ms: Option<i64>,
    /// Its duration is over. It stays listed for its counts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

impl Started {
    fn add_counts(&mut self, other: &Started) {
        let sum =
            |own: Option<u64>, other: Option<u64>| own.into_iter().chain(other).reduce(u64::saturating_add);
        self.fired += other.fired;
        self.seen = sum(self.seen, other.seen);
        self.draws = sum(self.draws, other.draws);
        self.ended &= other.ended;
    }

    pub fn topic(&self) -> Option<TopicId> {
        TopicId::parse(self.topic_id.as_ref()?)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScenarioReport {
    /// After a start only the new one, and after a clear those that have ended.
    pub scenarios: Vec<Started>,
    /// Brokers that stay down until the faults are cleared.
    pub down: Vec<u32>,
    /// Brokers whose process is being replaced.
    pub restarting: Vec<u32>,
    /// Brokers that refuse writes until a restart.
    pub fenced: Vec<u32>,
    /// Why some brokers are not covered.
    pub missing: Vec<String>,
}

impl ScenarioReport {
    pub fn has_crashed(&self) -> bool {
        self.scenarios
            .iter()
            .any(|it| it.scenario.kind.is_crash() && it.fired > 0 && !it.ended)
    }

    /// How often the scenarios of a kind have fired; `None` if there is none.
    pub fn fired(&self, kind: Kind) -> Option<u64> {
        let named = self.scenarios.iter().filter(|it| it.scenario.kind == kind);
        named.map(|it| it.fired).reduce(u64::saturating_add)
    }

    pub fn merge(&mut self, other: ScenarioReport) {
        for started in other.scenarios {
            match self.scenarios.iter_mut().find(|known| known.id == started.id) {
                Some(known) => known.add_counts(&started),
                None => self.scenarios.push(started),
            }
        }
        self.down.extend(other.down);
        self.restarting.extend(other.restarting);
        self.fenced.extend(other.fenced);
    }
}
