//! Traffic: who causes the load of the shard that has the connection, and of its share of the connection shards.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::ApiVersions;
use super::json::JsonRequest;
use crate::ordered::SharedSort;

/// The most rows of each kind in a response.
pub(crate) const MAX_ROWS: usize = 1_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TrafficRequest {
    /// Rows of each kind.
    pub(crate) limit: usize,
    pub(crate) sort: Sort,
    /// Of the topics, only this one.
    pub(crate) topic: Option<String>,
}

impl JsonRequest for TrafficRequest {
    const API: ApiVersions = ApiVersions {
        api: 68,
        first: 1,
        last: 1,
    };
    type Response = Traffic;
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Sort {
    #[default]
    Bytes,
    Requests,
    Errors,
}

impl Sort {
    /// Orders the busiest first.
    pub(crate) fn key(self, usage: &Usage) -> Reverse<[u64; 2]> {
        Reverse([usage.per_second, usage.total].map(|counts| match self {
            Sort::Bytes => counts.bytes_in + counts.bytes_out,
            Sort::Requests => counts.requests,
            Sort::Errors => counts.errors,
        }))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    /// Requests after which the client had to wait for its quota.
    pub(crate) throttled: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.requests += other.requests;
        self.errors += other.errors;
        self.throttled += other.throttled;
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) per_second: Counts,
    pub(crate) total: Counts,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.per_second += other.per_second;
        self.total += other.total;
    }
}

/// Has the names that its kind of row needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Source {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<u32>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Row {
    #[serde(flatten)]
    pub(crate) source: Source,
    #[serde(flatten)]
    pub(crate) usage: Usage,
}

/// The bytes that a leader takes in and sends out.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PartitionLoad {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) bytes_per_second: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ShardActivity {
    pub(crate) broker: u32,
    pub(crate) shard: u16,
    pub(crate) owns_partitions: bool,
    pub(crate) busy_percent: u64,
    pub(crate) hop_percent: u64,
    pub(crate) busiest_partitions: Vec<PartitionLoad>,
}

/// The file system of a broker's segments, or the sum of its working drives.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Disk {
    pub(crate) total_bytes: u64,
    pub(crate) free_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Traffic {
    pub(crate) topics: Vec<Row>,
    pub(crate) clients: Vec<Row>,
    pub(crate) users: Vec<Row>,
    pub(crate) connections: Vec<Row>,
    /// All connections of clients, listed or not.
    pub(crate) open_connections: usize,
    /// By broker.
    pub(crate) disks: BTreeMap<u32, Disk>,
    /// The busiest first.
    pub(crate) shards: Vec<ShardActivity>,
}

impl Traffic {
    fn tables(&mut self) -> [&mut Vec<Row>; 4] {
        [
            &mut self.topics,
            &mut self.clients,
            &mut self.users,
            &mut self.connections,
        ]
    }

    /// Sums up the reports of shards.
    pub(crate) fn merge(reports: Vec<Traffic>, sort: Sort) -> Traffic {
        let (mut all, mut sums) = (Traffic::default(), <[BTreeMap<Source, Usage>; 4]>::default());
        for mut report in reports {
            for (sums, rows) in sums.iter_mut().zip(report.tables()) {
                rows.drain(..)
                    .for_each(|row| *sums.entry(row.source).or_default() += row.usage);
            }
            all.open_connections += report.open_connections;
            all.disks.extend(report.disks);
            all.shards.extend(report.shards);
        }
        all.shards
            .order_by_key(|it| (Reverse(it.busy_percent), it.broker, it.shard));
        for (sums, rows) in sums.into_iter().zip(all.tables()) {
            rows.extend(sums.into_iter().map(|(source, usage)| Row { source, usage }));
            rows.order_by_key(|row| sort.key(&row.usage));
        }
        all
    }

    pub(crate) fn truncate(&mut self, limit: usize) {
        self.tables().into_iter().for_each(|rows| rows.truncate(limit));
    }
}
