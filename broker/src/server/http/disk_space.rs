//! The metrics of disk space.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::encoding::encode_value;
use crate::core::space::DiskSpace;
use crate::core::stats::Kind;

/// Exports the total and free space of the data directory's file systems.
#[derive(Debug)]
pub(super) struct SpaceMetrics(pub(super) Arc<DiskSpace>);

impl Collector for SpaceMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (prefix, what, usage) in [
            ("disk", "the segments", &self.0.segments),
            ("journal_disk", "the journal", &self.0.journal),
        ] {
            let Some((total, free)) = usage.get() else {
                continue;
            };
            for (name, which, bytes) in [("total", "Total", total), ("free", "Usable", free)] {
                let name = format!("{prefix}_{name}_bytes");
                let help = format!("{which} bytes of the file system that holds {what}");
                encode_value(
                    Kind::Gauge,
                    bytes,
                    encoder.encode_descriptor(&name, &help, None, MetricType::Gauge)?,
                )?;
            }
        }
        Ok(())
    }
}
