//! Tries each subject of a broker's [list of problems](ringfence_core::host::health), as a broker that started now would find it.

use std::error::Error;
use std::path::Path;

use ringfence_client::executor;
use ringfence_core::host::clock::{NodeClock, describe_downtime, describe_step};
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_core::settings::{Config, MetadataChoice, durability};
use ringfence_engine::io::probe::{Finding, Verdict};
use ringfence_engine::io::uring::now;
use ringfence_protocol::health::{Impact, Problem, Subject};

use super::bucket;
use ringfence_server::datadir::drives::{find_home, has_run};
use ringfence_server::datadir::given_limits::GivenLimitsFile;
use ringfence_server::datadir::last_time::LastTimeFile;
use ringfence_server::oauth;
use ringfence_server::store::etcd::Etcd;
use ringfence_server::tls::Certificates;

/// `certificates` is `None` if they cannot be loaded, which has its own finding.
pub(super) fn examine(
    config: &Config,
    file: Option<&Path>,
    certificates: Option<&Certificates>,
) -> Vec<Finding> {
    let check = |subject| match subject {
        Subject::Etcd => Vec::from_iter(etcd(config)),
        // They are examined with the host, which needs no valid settings.
        Subject::Drive => Vec::new(),
        Subject::Bucket => Vec::from_iter(bucket::examine(config)),
        Subject::TokenKeys => token_keys(config),
        Subject::Certificate => certificates
            .into_iter()
            .flat_map(Certificates::problems)
            .map(|it| of_problem(&it))
            .collect(),
        Subject::Durability => unmet_durability(config),
        Subject::Recovery => Vec::from_iter(file.and_then(|_| lost_defaults(config))),
        Subject::Clock => Vec::from_iter(clock(config)),
        // Only a running broker has shards, and knows its topics.
        Subject::Shard | Subject::Mirror => Vec::new(),
    };
    Subject::ALL.into_iter().flat_map(check).collect()
}

fn of_problem(problem: &Problem) -> Finding {
    let verdict = match problem.impact {
        Impact::Warning => Verdict::Warn,
        Impact::Critical | Impact::StopsRollout | Impact::Unready => Verdict::Fail,
    };
    Finding::new(problem.subject.label(), verdict, problem.to_string(), "")
}

/// A failure is only a warning, because hosts are often checked before their etcd runs.
fn etcd(config: &Config) -> Option<Finding> {
    let MetadataChoice::Etcd(etcd) = &config.metadata else {
        return None;
    };
    let (name, members) = (Subject::Etcd.label(), etcd.endpoints.join(","));
    Some(
        match executor::run(probe(etcd)).unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => Finding::ok(name, format!("{members} takes reads and writes")),
            Err(error) => Finding::warn(
                name,
                format!("{members}: {error}"),
                "check that etcd runs, and the settings metadata.store and etcd.*",
            ),
        },
    )
}

async fn probe(config: &EtcdConfig) -> Result<(), Box<dyn Error>> {
    let store = Etcd::connect(config).await?;
    store.probe_write().await.map_err(|failure| failure.to_string())?;
    Ok(())
}

/// The changes of topics are in the metadata, which only a running broker reads.
fn lost_defaults(config: &Config) -> Option<Finding> {
    let name = Subject::Recovery.label();
    let limits = match GivenLimitsFile::open(&find_home(config)?, config) {
        Ok(stored) => stored.limits(config),
        Err(error) => return Some(Finding::warn(name, error, "")),
    };
    let kept = limits
        .kept()
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect::<Vec<_>>()
        .join(", ");
    limits.held(config).map(|_| {
        Finding::warn(
            name,
            format!("these settings lack the broker's former {kept}, which it keeps"),
            "put the setting back, or decide with `ringfence recovery`",
        )
    })
}

fn clock(config: &Config) -> Option<Finding> {
    let (name, now) = (Subject::Clock.label(), now());
    let recorded = LastTimeFile::new(&find_home(config)?).read();
    let mut clock = NodeClock::new(now, recorded, config.is_clustered());
    let seconds = clock.gap_seconds(now);
    if clock.is_after_downtime(now) {
        return Some(Finding::ok(name, describe_downtime(seconds)));
    }
    (seconds > 0).then(|| Finding::warn(name, describe_step(seconds), ""))
}

fn token_keys(config: &Config) -> Vec<Finding> {
    let policies = config.policies().into_iter();
    let mut endpoints: Vec<_> = policies
        .filter_map(|(it, _)| Some(it.tokens()?.ok()?.keys))
        .collect();
    endpoints.dedup();
    let check = |endpoint| match oauth::probe(endpoint) {
        Ok(()) => Finding::ok(
            Subject::TokenKeys.label(),
            format!("{endpoint} has keys for signatures"),
        ),
        Err(problem) => of_problem(&problem),
    };
    endpoints.iter().map(check).collect()
}

fn unmet_durability(config: &Config) -> Vec<Finding> {
    let refusal = durability::refusal(config).filter(|_| !has_run(config));
    let check = |cause| {
        let is_refused = refusal.as_ref() == Some(&cause);
        let verdict = if is_refused { Verdict::Fail } else { Verdict::Warn };
        Finding::new(Subject::Durability.label(), verdict, cause, "")
    };
    durability::unmet(config).into_iter().map(check).collect()
}
