//! Starting and growing a cluster and limiting its clients, with the brokers' default settings.

pub(super) mod balancing;
pub(super) mod dev;
pub(super) mod quotas;
mod steady;

use ringfence_client::Credentials;
use ringfence_harness::process::{Broker, Setup};
use tempfile::TempDir;

use super::Plan;
use crate::figure::{Figure, Target};
use crate::kafka_load::admin::{Admin, Topic};
use crate::kafka_load::endpoint::Endpoint;
use crate::kafka_load::plan::{Plan as Load, Producers};
use crate::latency::median;
use crate::subject::Outcome;

const RUNS: u64 = 3;

/// A measurement and its reference, from the same run.
type Pair = [f64; 2];

fn repeat<T>(plan: &Plan, mut run: impl FnMut() -> Outcome<T>) -> Outcome<Vec<T>> {
    (0..plan.scaled(RUNS)).map(|_| run()).collect()
}

/// The median of the runs' values.
fn absolute(name: &str, unit: &str, values: &[f64], at_most: f64) -> Figure {
    Figure {
        name: name.to_owned(),
        measured: format!("{} {unit}", median(values)),
        reference: String::new(),
        value: median(values),
        target: Some(Target::AtMost(at_most)),
        notes: vec![format!("median of {values:.3?}")],
    }
}

/// The median of the runs' ratios.
fn ratio(name: &str, [unit, reference]: [&str; 2], pairs: &[Pair], at_most: f64) -> Figure {
    let side = |index: usize| median(&Vec::from_iter(pairs.iter().map(|pair| pair[index])));
    let ratios = Vec::from_iter(pairs.iter().map(|[measured, reference]| measured / reference));
    Figure {
        measured: format!("{:.2} {unit}", side(0)),
        reference: format!("{reference}: {:.2} {unit}", side(1)),
        ..absolute(name, unit, &ratios, at_most)
    }
}

fn folder(plan: &Plan) -> std::io::Result<TempDir> {
    tempfile::Builder::new()
        .prefix("ringfence-bench-")
        .tempdir_in(plan.dir())
}

/// Drops the settings that the harness chooses for tests.
fn with_defaults(mut setup: Setup) -> Setup {
    setup
        .config
        .retain(|(key, _)| key == "node.id" || key == "metadata.store");
    setup
}

fn admin(broker: &Broker) -> Admin {
    Admin(Endpoint::new(broker.setup.kafka, Credentials::default()))
}

/// Producers that send as fast as they can, and ignore throttle times.
fn flood() -> Producers {
    Producers {
        connections: 8,
        in_flight: 5,
        record_bytes: 1 << 10,
        batch_bytes: 64 << 10,
        ..Producers::default()
    }
}

fn fill(topic: &Topic, bytes: u64) -> Outcome<()> {
    // Equally many connections for each of three leaders.
    let producers = Producers {
        bytes: Some(bytes),
        connections: 9,
        ..flood()
    };
    Load {
        topic: Some(topic),
        producers,
        ..Load::default()
    }
    .run()?;
    Ok(())
}
