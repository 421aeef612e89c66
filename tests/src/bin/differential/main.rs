//! The differential test: sends seeded requests to Apache Kafka and to Ringfence on two shards, and compares every field of the
//! responses. `scripts/differential` provides Kafka.
//!
//! A newly served API needs a generator in [`generate`]. A difference is a violation unless [`intended`] lists it.

#![forbid(unsafe_code)]

mod batches;
mod compare;
mod connection;
mod generate;
mod intended;
mod json;
mod run;
mod schema;
mod side;
mod symbols;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use ringfence_tests::etcd::Etcd;
use ringfence_tests::process::{Setup, scratch, target_dir};
use serde_json::json;

use connection::{Connection, PASSWORD, Request, USER};
use generate::Versions;
use json::{int, items};
use run::{Runner, Tally};
use schema::Schemas;
use side::{Product, Side};

/// Enough to reach every served version and every intended difference.
const DEFAULT_SEEDS: u64 = generate::SEED_CYCLE;

/// Compares Ringfence with Apache Kafka.
#[derive(Parser)]
struct Args {
    /// Address of a Kafka that `scripts/differential` started.
    #[arg(long)]
    kafka: SocketAddr,
    /// Address of its SASL listener.
    #[arg(long)]
    kafka_sasl: SocketAddr,
    /// Directory with Kafka's message schemas.
    #[arg(long)]
    schemas: PathBuf,
    /// The program to test [default: the one beside this program].
    #[arg(long)]
    ringfence: Option<PathBuf>,
    /// Runs seeds 0 to N-1.
    #[arg(long, value_name = "N", default_value_t = DEFAULT_SEEDS)]
    seeds: u64,
    /// Runs one seed and prints every request and response.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let schemas = Schemas::load(&args.schemas).expect("--schemas holds Kafka's message schemas");
    let scratch = scratch();
    let program = args.ringfence.unwrap_or_else(|| target_dir().join("ringfence"));
    let etcd = Etcd::start("differential").expect("etcd is in PATH");
    let standalone = setup(&program, &scratch.path().join("standalone")).start();
    let clustered = setup(&program, &scratch.path().join("clustered"))
.config("metadata.store", &format!("\"etcd://{}\"", etcd.address))
// An overloaded machine must not cause an election.
.config("broker.session.timeout.ms", "60000")
.start();
    let secured = with_authorizer(setup(&program, &scratch.path().join("secured"))).start();
    let ringfence = |seed: u64| match seed % 4 {
        _ if generate::has_acls(seed) => Side::connect(Product::Standalone, &schemas, secured.setup.kafka)
            .with_sasl(&schemas, sasl_address(&secured.setup)),
        3 => Side::connect(Product::Clustered, &schemas, clustered.setup.kafka),
        _ => Side::connect(Product::Standalone, &schemas, standalone.setup.kafka),
    };
    let kafka = Side::connect(Product::Kafka, &schemas, args.kafka).with_sasl(&schemas, args.kafka_sasl);
    let mut runner = Runner::new(kafka, ringfence(0), args.seed.is_some());
    let versions = served_versions(&schemas, secured.setup.kafka);
    if args.seed.is_none() {
        runner.run_examples();
    }
    for seed in args.seed.map_or(0..args.seeds, |seed| seed..seed + 1) {
        runner.switch_to(ringfence(seed));
        runner.run_seed(seed, &versions);
    }
    if args.seed.is_none() && args.seeds >= DEFAULT_SEEDS {
        check_coverage(&mut runner.tally, &versions);
    }
    summarize(&runner.tally)
}

fn setup(program: &Path, scratch: &Path) -> Setup {
    Setup::of(program.to_owned(), scratch)
        .cores("2")
        .config("node.id", "1")
        .config("num.partitions", "2")
        .config("group.initial.rebalance.delay.ms", "0")
        .config("group.consumer.session.timeout.ms", "600000")
        .config("log.journal.bytes", "67108864")
}

/// The host belongs to this process, and the harness assigns higher ports.
fn sasl_address(setup: &Setup) -> SocketAddr {
    SocketAddr::new(setup.kafka.ip(), 9_095)
}

fn with_authorizer(setup: Setup) -> Setup {
    let listeners = format!("KAFKA://{},SASL://{}", setup.kafka, sasl_address(&setup));
    let settings = [
        ("listeners", &*listeners),
        ("listener.security.protocol.map", "SASL:SASL_PLAINTEXT"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.bootstrap.username", USER),
        ("sasl.bootstrap.password", PASSWORD),
        ("authorizer.class.name", "StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ];
    settings.iter().fold(setup, |setup, (key, value)| {
        setup.config(key, &format!("{value:?}"))
    })
}

fn served_versions(schemas: &Schemas, ringfence: SocketAddr) -> Versions {
    let response = Connection::open(schemas, ringfence).call(&Request::new("ApiVersions", 0, json!({})));
    let served = items(&response["ApiKeys"]).iter().map(|api| {
        let name = schemas
            .api_name(&api["ApiKey"])
            .expect("Kafka has every served API");
        // Both advertise Produce 0 to 2 and refuse them; `intended` has the examples.
        let first = if name == "Produce" {
            3
        } else {
            int(&api["MinVersion"]) as i16
        };
        (name.to_owned(), first..=int(&api["MaxVersion"]) as i16)
    });
    served.collect()
}

fn check_coverage(tally: &mut Tally, versions: &Versions) {
    for (api, range) in versions {
        for version in range.clone() {
            if !tally.versions.contains(&(api, version)) {
                tally.violation(&format!(
                    "{api} v{version} is served but was never sent; add a generator or raise its weight"
                ));
            }
        }
    }
    for intended in intended::INTENDED {
        if !tally.intended.contains(intended.reason) {
            tally.violation(&format!(
                "an intended difference never appeared; remove it: {}",
                intended.reason
            ));
        }
    }
}

fn summarize(tally: &Tally) -> ExitCode {
    println!(
        "{} requests in {} API versions drew {} distinct error codes and {} intended differences",
        tally.requests,
        tally.versions.len(),
        tally.error_codes.len(),
        tally.intended.len()
    );
    println!("{} runs, {} violations", tally.runs, tally.violations);
    ExitCode::from(u8::from(tally.violations > 0))
}
