//! What `load --json` prints and `merge` reads.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::LoadArgs;
use crate::host;
use crate::kafka_load::measurement::{Measurement, Period};
use crate::threads::GeneratorUsage;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LoadResult {
    #[serde(flatten)]
    pub(crate) measurement: Measurement,
    /// The shape of the requests, without their rate or the number of clients.
    pub(crate) workload: String,
    pub(crate) sources: Vec<Source>,
}

/// One process that generated load.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) period: Period,
    pub(crate) generator: GeneratorUsage,
}

impl LoadResult {
    pub(crate) fn new(measurement: Measurement, args: &LoadArgs, protocol: &str) -> LoadResult {
        LoadResult {
            workload: format!(
                "{} B records in {} B batches, acks={:?}, {protocol}",
                args.record_bytes, args.batch_bytes, args.acks
            ),
            sources: vec![Source {
                id: host::unique_id(),
                host: host::name(),
                period: measurement.period,
                generator: measurement.generator,
            }],
            measurement,
        }
    }
}

impl fmt::Display for LoadResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.measurement)?;
        self.sources
            .iter()
            .try_for_each(|source| write!(f, "\n{}: {}", source.host.escape_debug(), source.generator))
    }
}
