//! Traffic: who causes the load of the shard that has the connection, and of its share of the connection shards.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::Api;
use super::json::JsonRequest;

/// The most rows of each kind in a response.
pub const MAX_ROWS: usize = 1_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficRequest {
    /// Rows of each kind.
    pub limit: usize,
    pub sort: Sort,
    /// Of the topics, only this one.
    pub topic: Option<String>,
}

impl JsonRequest for TrafficRequest {
    const API: Api = Api::Traffic;
    type Response = Traffic;
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    #[default]
    Bytes,
    Requests,
    Errors,
}

impl Sort {
    /// Orders the busiest first.
    pub fn key(self, usage: &Usage) -> Reverse<[u64; 2]> {
        Reverse([usage.per_second, usage.total].map(|counts| match self {
            Sort::Bytes => counts.bytes_in + counts.bytes_out,
            Sort::Requests => counts.requests,
            Sort::Errors => counts.errors,
        }))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub requests: u64,
    pub errors: u64,
    /// Requests after which the client had to wait for its quota.
    pub throttled: u64,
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
pub struct Usage {
    pub per_second: Counts,
    pub total: Counts,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.per_second += other.per_second;
        self.total += other.total;
    }
}

/// Has the names that its kind of row needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<u32>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    #[serde(flatten)]
    pub source: Source,
    #[serde(flatten)]
    pub usage: Usage,
}

/// The bytes that a leader takes in and sends out.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PartitionLoad {
    pub topic: String,
    pub partition: u32,
    pub bytes_per_second: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardActivity {
    pub broker: u32,
    pub shard: u16,
    pub owns_partitions: bool,
    pub busy_percent: u64,
    pub hop_percent: u64,
    pub busiest_partitions: Vec<PartitionLoad>,
}

/// The file system of a broker's segments, or the sum of its working drives.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Disk {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub topics: Vec<Row>,
    pub clients: Vec<Row>,
    pub users: Vec<Row>,
    pub connections: Vec<Row>,
    /// All connections of clients, listed or not.
    pub open_connections: usize,
    /// By broker.
    pub disks: BTreeMap<u32, Disk>,
    /// The busiest first.
    pub shards: Vec<ShardActivity>,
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
    pub fn merge(reports: Vec<Traffic>, sort: Sort) -> Traffic {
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
            .sort_by_key(|it| (Reverse(it.busy_percent), it.broker, it.shard));
        for (sums, rows) in sums.into_iter().zip(all.tables()) {
            rows.extend(sums.into_iter().map(|(source, usage)| Row { source, usage }));
            rows.sort_by_key(|row| sort.key(&row.usage));
        }
        all
    }

    pub fn truncate(&mut self, limit: usize) {
        self.tables().into_iter().for_each(|rows| rows.truncate(limit));
    }
}
