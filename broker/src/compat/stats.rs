//! The released items of `stats`.

pub use crate::core::stats::{
    BOUNDS, FollowerLag, Followers, Group, Histogram, Kind, METRICS, Metric, MetricCell as Figure,
    ShardStats, TruncationKind as CutCause,
};
