//! The unclean elections that running brokers remember.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use ringfence_engine::types::PartitionId;
use serde::{Deserialize, Serialize};

use crate::broker_report::BrokerReport;
use crate::native::{NodeId, TopicName};

const MAX_LISTED: usize = 10;
/// The end of the year 9999. A later time cannot be formatted.
const MAX_TIME_MS: i64 = 253_402_300_799_999;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanElection {
    pub partition: PartitionId,
    pub leader_epoch: u32,
    pub time_ms: i64,
}

#[derive(Debug, Serialize)]
pub struct NamedElection {
    pub topic: String,
    pub partition: u32,
    pub time_ms: i64,
}

/// What the brokers remember together.
#[derive(Debug, Serialize)]
pub struct UncleanHistory {
    pub total: usize,
    /// The newest first.
    pub newest: Vec<NamedElection>,
    /// Earlier ones may be missing. `None` if any may be, because a broker has not reported.
    pub known_since_ms: Option<i64>,
}

impl UncleanHistory {
    /// `nodes` are the brokers that should have reported. Deleted topics are left out, and those that the reader does not see are only counted.
    pub fn of(
        reports: &[BrokerReport],
        topics: &[TopicName],
        nodes: &BTreeSet<NodeId>,
        sees: impl Fn(&str) -> bool,
    ) -> UncleanHistory {
        let names = BTreeMap::from_iter(topics.iter().map(|it| (it.id, &it.name)));
        let named = first_seen(reports).into_iter().filter_map(|((at, _), time_ms)| {
            Some(NamedElection {
                topic: String::clone(names.get(&at.topic)?),
                partition: at.index,
                time_ms,
            })
        });
        let mut newest = Vec::from_iter(named);
        let total = newest.len();
        newest.retain(|it| sees(&it.topic));
        newest.sort_by_key(|it| std::cmp::Reverse(it.time_ms));
        newest.truncate(MAX_LISTED);
        let known_since_ms = nodes.iter().try_fold(0_i64, |latest, node| {
            Some(
                latest.max(
                    reports
                        .iter()
                        .find(|it| it.node == *node)?
                        .unclean_known_since_ms?,
                ),
            )
        });
        UncleanHistory {
            total,
            newest,
            known_since_ms,
        }
    }
}

/// By partition and leader epoch. A replica that was cut off learns of an election late.
fn first_seen(reports: &[BrokerReport]) -> BTreeMap<(PartitionId, u32), i64> {
    let mut times = BTreeMap::<_, i64>::new();
    for seen in reports.iter().flat_map(|it| &it.unclean_elections) {
        let time_ms = times
            .entry((seen.partition, seen.leader_epoch))
            .or_insert(seen.time_ms);
        *time_ms = seen.time_ms.min(*time_ms);
    }
    times
}

fn time(ms: i64) -> impl fmt::Display {
    let since_1970 = Duration::from_millis(ms.clamp(0, MAX_TIME_MS).cast_unsigned());
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_1970)
}

/// Whole lines.
impl fmt::Display for UncleanHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} unclean election(s) known; ", self.total)?;
        match self.known_since_ms {
            Some(ms) => writeln!(f, "any before {} may be forgotten", time(ms))?,
            None => writeln!(f, "not every broker has reported its own")?,
        }
        for NamedElection {
            topic,
            partition,
            time_ms,
        } in &self.newest
        {
            let when = time(*time_ms);
            writeln!(
                f,
                "  {when} may have lost records; see `ringfence epochs {topic} --partition {partition}`"
            )?;
        }
        match self.total - self.newest.len() {
            0 => Ok(()),
            more => writeln!(f, "  ... {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::TopicId;

    use super::*;

    const TOPIC: TopicId = TopicId([1; 16]);

    /// Each election is a partition's index and a time.
    fn report(node: u32, known_since_ms: i64, elections: &[(u32, i64)]) -> BrokerReport {
        let elections = elections.iter().map(|&(index, time_ms)| UncleanElection {
            partition: PartitionId { topic: TOPIC, index },
            leader_epoch: 2,
            time_ms,
        });
        BrokerReport {
            node: NodeId(node),
            unclean_elections: elections.collect(),
            unclean_known_since_ms: Some(known_since_ms),
            ..BrokerReport::default()
        }
    }

    fn history(reports: &[BrokerReport], is_seen: bool) -> UncleanHistory {
        let topics = [TopicName {
            id: TOPIC,
            name: "t".to_owned(),
        }];
        let nodes = BTreeSet::from([NodeId(1), NodeId(2)]);
        UncleanHistory::of(reports, &topics, &nodes, |_| is_seen)
    }

    #[test]
    fn an_election_is_listed_once_and_the_youngest_broker_limits_what_is_known() {
        let reports = [
            report(1, 1000, &[(0, 5000), (1, 7000)]),
            report(2, 6000, &[(0, 9000)]),
        ];
        assert_eq!(
            history(&reports, true).to_string(),
            "2 unclean election(s) known; any before 1970-01-01T00:00:06Z may be forgotten\n  \
             1970-01-01T00:00:07Z may have lost records; see `ringfence epochs t --partition 1`\n  \
             1970-01-01T00:00:05Z may have lost records; see `ringfence epochs t --partition 0`\n"
        );
    }

    #[test]
    fn what_is_missing_or_hidden_is_said() {
        let hidden = history(&[report(1, 1000, &[(0, 5000)])], false);
        assert_eq!(
            hidden.to_string(),
            "1 unclean election(s) known; not every broker has reported its own\n  ... 1 more\n"
        );
    }
}
