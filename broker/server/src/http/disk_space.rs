//! The metrics of disk space.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use ringfence_core::host::space::DiskSpace;
use ringfence_core::stats::Kind;

use super::encoding::encode_value;

/// Exports the total and free space of the data directory's file systems.
#[derive(Debug)]
pub(super) struct SpaceMetrics(pub(super) Arc<DiskSpace>);

impl SpaceMetrics {
    fn by_drive(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        value: impl Fn(usize) -> Option<u64>,
    ) -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (number, drive) in self.0.drives.iter().enumerate() {
            // The encoder does not escape labels.
            let path = drive
                .path
                .replace(|it: char| it.is_control() || matches!(it, '"' | '\\'), "?");
            let labels = [("drive", number.to_string()), ("path", path)];
            if let Some(value) = value(number) {
                encode_value(Kind::Gauge, value, family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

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
        let usage = |drive: usize| self.0.drives[drive].usage.get();
        self.by_drive(
            &mut encoder,
            "drive_total_bytes",
            "Total bytes of each of several drives",
            |it| Some(usage(it)?.0),
        )?;
        self.by_drive(
            &mut encoder,
            "drive_free_bytes",
            "Usable bytes of each of several drives",
            |it| Some(usage(it)?.1),
        )?;
        let help = "1 for each of several drives unless it is missing, has failed or hangs";
        self.by_drive(&mut encoder, "drive_online", help, |it| {
            Some(u64::from(!self.0.drives[it].has_failed()))
        })
    }
}
