//! What the comparison measures.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::results::Metric;
use crate::kafka_load::Compression;
use crate::kafka_load::plan::Producers;

/// In the order of measurement. The doc comments are the titles in the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// 100 B single records, 200 connections
    Small,
    /// Keyed, saturated
    Keyed,
    /// Keyed, saturated, idempotent
    KeyedIdempotent,
    /// Keyed, saturated, with consumers
    KeyedConsumers,
    /// Keyed 1 KB records, idempotent, lz4
    KeyedLz4,
    /// Keyed at 50 MB/s
    KeyedSteady,
    /// Keyed at 50 MB/s, idempotent
    KeyedSteadyIdempotent,
    /// Keyed at 50 MB/s, with consumers
    KeyedSteadyConsumers,
    /// 1 MB batches
    Large,
    /// 128 KB batches
    Medium,
    /// 16 KB batches, 160 in flight
    Deep,
    /// 16 KB batches, 16 partitions
    Batches,
    /// 16 KB batches, with consumers
    BatchesConsumers,
    /// 16 KB batches at 100 MB/s
    Steady,
    /// 16 KB batches at 40 % of saturation
    Moderate,
    /// 16 KB batches at rising rates
    Sweep,
    /// OpenMessaging shape: 1 KB at 20,000/s, 100 partitions
    OpenMessaging,
    /// 1 KB at 1,000/s
    Light,
    /// 1 KB at 1,000/s beside 16 backlog readers
    BesideReaders,
    /// 16 backlog readers
    Readers,
    /// 16 backlog readers, caches dropped
    ColdReaders,
    /// One cold reader
    Cold,
    /// 1 KB at 1,000/s beside replica catch-up
    BesideCatchUp,
    /// 1 KB at 1,000/s beside topic deletion
    BesideDeletion,
    /// kafka-producer-perf-test, 1 KB records
    PerfTest,
    /// 16 KB batches, 1,000 partitions
    Partitions,
}

impl Workload {
    pub(super) fn select(only: &[Workload], replicas: i16) -> Vec<Workload> {
        let mut selected = if only.is_empty() { Self::value_variants() } else { only }.to_vec();
        selected.retain(|workload| match workload {
            Self::BesideCatchUp => replicas > 1,
            Self::Sweep | Self::BesideDeletion => replicas == 1 || !only.is_empty(),
            Self::KeyedLz4 | Self::BatchesConsumers => !only.is_empty(),
            _ => true,
        });
        selected.extend(selected.clone().into_iter().flat_map(Self::baselines));
        selected.sort();
        selected.dedup();
        selected
    }

    fn baselines(self) -> &'static [Workload] {
        match self {
            Self::Moderate | Self::Sweep => &[Self::Batches],
            Self::BesideReaders => &[Self::Light, Self::Readers],
            Self::BesideCatchUp | Self::BesideDeletion => &[Self::Light],
            _ => &[],
        }
    }

    pub(super) fn title(self) -> String {
        super::help(&self)
    }

    /// Whether it needs only topics: no other result, no Java, and no access to the brokers' files.
    pub(super) fn is_portable(self) -> bool {
        match self {
            Self::BesideReaders => true,
            Self::Cold | Self::ColdReaders | Self::PerfTest => false,
            _ => self.baselines().is_empty(),
        }
    }

    fn is_light(self) -> bool {
        self == Self::Light || self.baselines().contains(&Self::Light)
    }

    /// Batches per request.
    fn width(self) -> usize {
        match self {
            Self::Keyed | Self::KeyedIdempotent | Self::KeyedConsumers => 100,
            Self::KeyedSteady | Self::KeyedSteadyIdempotent | Self::KeyedSteadyConsumers | Self::KeyedLz4 => {
                25
            }
            _ => 1,
        }
    }

    fn is_keyed(self) -> bool {
        self == Self::OpenMessaging || self.width() > 1
    }

    /// Of the topic that is produced to.
    pub(super) fn partitions(self) -> Option<u32> {
        match self {
            Self::Readers | Self::ColdReaders | Self::Cold => None,
            Self::Partitions => Some(1000),
            _ if self.is_keyed() => Some(100),
            _ if self.is_light() => Some(1),
            _ => Some(16),
        }
    }

    pub(super) fn readers(self) -> Option<usize> {
        match self {
            Self::BesideReaders | Self::Readers | Self::ColdReaders => Some(16),
            Self::Cold => Some(1),
            _ => None,
        }
    }

    /// Whether the backlog is read once, from the drive.
    pub(super) fn is_cold(self) -> bool {
        matches!(self, Self::ColdReaders | Self::Cold)
    }

    /// Consumers that follow the producers.
    pub(super) fn consumers(self) -> usize {
        match self {
            Self::OpenMessaging
            | Self::KeyedConsumers
            | Self::KeyedSteadyConsumers
            | Self::BatchesConsumers => 4,
            _ => 0,
        }
    }

    /// Whether a run writes enough for buffers to matter, so that it must find them full.
    pub(super) fn needs_lead_in(self) -> bool {
        use Workload::{Batches, Deep, Large, Medium, Moderate, Partitions, Steady};
        matches!(
            self,
            Large | Medium | Deep | Batches | Steady | Moderate | Partitions
        )
    }

    pub(super) fn producers(self) -> Producers {
        let (connections, in_flight, record_bytes, batch_bytes, rate) = match self {
            Self::Small => (200, 1, 100, 100, None),
            Self::Keyed | Self::KeyedIdempotent | Self::KeyedConsumers => (8, 5, 100, 320, None),
            Self::KeyedSteady | Self::KeyedSteadyIdempotent | Self::KeyedSteadyConsumers => {
                (4, 5, 1000, 1000, Some(50_000.0))
            }
            Self::KeyedLz4 => (4, 5, 1000, 8300, None),
            Self::Large => (4, 4, 1000, 1_000_000, None),
            Self::Medium => (8, 5, 1000, 128 << 10, None),
            Self::Deep => (32, 5, 1000, 16 << 10, None),
            Self::OpenMessaging => (4, 5, 1000, 4200, Some(5000.0)),
            Self::Steady => (8, 5, 1000, 16 << 10, Some(6170.0)),
            _ if self.is_light() => (1, 5, 1000, 1000, Some(1000.0)),
            _ => (8, 5, 1000, 16 << 10, None),
        };
        Producers {
            connections,
            in_flight,
            record_bytes,
            batch_bytes,
            rate,
            width: self.width(),
            keyed: self.is_keyed(),
            idempotent: matches!(
                self,
                Self::KeyedIdempotent | Self::KeyedSteadyIdempotent | Self::KeyedLz4
            ),
            compression: match self {
                Self::KeyedLz4 => Compression::Lz4,
                _ => Compression::None,
            },
            ..Producers::default()
        }
    }

    /// The first is the one in the summary chart.
    pub(super) fn metrics(self) -> &'static [Metric] {
        match self {
            Self::Small => &[Metric::Records, Metric::P99],
            Self::Large | Self::Medium | Self::Deep | Self::Batches | Self::Partitions | Self::PerfTest => {
                &[Metric::Written, Metric::P99]
            }
            Self::Keyed | Self::KeyedIdempotent | Self::KeyedLz4 => {
                &[Metric::Written, Metric::Records, Metric::P99]
            }
            Self::KeyedConsumers | Self::BatchesConsumers => {
                &[Metric::Written, Metric::P99, Metric::EndToEndP99]
            }
            Self::KeyedSteady | Self::KeyedSteadyIdempotent | Self::Steady | Self::Moderate => {
                &[Metric::P99, Metric::P50, Metric::Written]
            }
            Self::KeyedSteadyConsumers | Self::OpenMessaging => &[
                Metric::EndToEndP99,
                Metric::EndToEndP50,
                Metric::P99,
                Metric::Records,
            ],
            Self::Sweep => &[Metric::Knee],
            Self::Readers | Self::ColdReaders | Self::Cold => &[Metric::Read],
            _ => &[
                Metric::P99,
                Metric::P50,
                Metric::Records,
                Metric::Read,
                Metric::CatchUp,
            ],
        }
    }
}
