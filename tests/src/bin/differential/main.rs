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
mod replicated;
mod run;
mod schema;
mod shares;
mod side;
mod symbols;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Parser;
use ringfence_tests::etcd::Etcd;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Setup, scratch, target_dir};
use serde_json::json;

use connection::{Connection, PASSWORD, Request, USER};
use generate::Versions;
use intended::Evidence;
use json::{int, items};
use replicated::{BROKERS, Replicated};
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
    /// Addresses of Kafka's brokers 2 and 3. With them, clusters of three are compared instead of single brokers.
    #[arg(long, value_delimiter = ',', requires = "kafka_last_pid")]
    kafka_others: Vec<SocketAddr>,
    /// The process of Kafka's broker 3, which the run stops.
    #[arg(long)]
    kafka_last_pid: Option<u32>,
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
    let program = args.ringfence.clone();
    let program = program.unwrap_or_else(|| target_dir().join("ringfence"));
    summarize(&match args.kafka_last_pid {
        Some(pid) => compare_clusters(&args, &schemas, &program, pid),
        None => compare_brokers(&args, &schemas, &program),
    })
}

fn compare_clusters(args: &Args, schemas: &Schemas, program: &Path, kafka_pid: u32) -> Tally {
    let folders = (0..BROKERS).map(|_| scratch()).collect();
    let cluster = Members::of("differential", program, folders, |_, setup| {
        // An overloaded machine must cause neither an election nor an ISR shrink.
        like_kafka(setup)
            .without("message.max.bytes")
            .config("broker.session.timeout.ms", "60000")
            .config("replica.lag.time.max.ms", "60000")
    });
    let mut cluster = cluster.expect("etcd is in PATH");
    let addresses: Vec<_> = cluster.brokers.iter().map(|it| it.setup.kafka).collect();
    let ringfence =
        Side::connect(Product::Clustered, schemas, addresses[0]).with_others(schemas, &addresses[1..]);
    let kafka = Side::connect(Product::Kafka, schemas, args.kafka).with_others(schemas, &args.kafka_others);
    let mut runner = Runner::new(kafka, ringfence, args.seed.is_some());
    let versions = served_versions(schemas, addresses[0]);
    Replicated::run(&mut runner, args.seed.unwrap_or(0), &versions, || {
        let signalled = Command::new("bash")
            .args(["-c", "kill $0", &kafka_pid.to_string()])
            .status();
        assert!(signalled.is_ok_and(|status| status.success()));
        assert!(cluster.node(BROKERS as u32).stop().success());
    });
    if args.seed.is_none() {
        check_intended(&mut runner.tally, true);
    }
    runner.tally
}

fn compare_brokers(args: &Args, schemas: &Schemas, program: &Path) -> Tally {
    let scratch = scratch();
    let etcd = Etcd::start("differential").expect("etcd is in PATH");
    let standalone = setup(program, &scratch.path().join("standalone")).start();
    let clustered = setup(program, &scratch.path().join("clustered"))
        .config("metadata.store", &format!("\"etcd://{}\"", etcd.address))
        // An overloaded machine must not cause an election.
        .config("broker.session.timeout.ms", "60000")
        .start();
    let secured = with_authorizer(setup(program, &scratch.path().join("secured"))).start();
    let ringfence = |seed: u64| match seed % 4 {
        _ if generate::has_acls(seed) => Side::connect(Product::Standalone, schemas, secured.setup.kafka)
            .with_sasl(schemas, sasl_address(&secured.setup)),
        3 => Side::connect(Product::Clustered, schemas, clustered.setup.kafka),
        _ => Side::connect(Product::Standalone, schemas, standalone.setup.kafka),
    };
    let kafka = Side::connect(Product::Kafka, schemas, args.kafka).with_sasl(schemas, args.kafka_sasl);
    let mut runner = Runner::new(kafka, ringfence(0), args.seed.is_some());
    let versions = served_versions(schemas, secured.setup.kafka);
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
    runner.tally
}

fn setup(program: &Path, scratch: &Path) -> Setup {
    like_kafka(Setup::of(program.to_owned(), scratch)).config("node.id", "1")
}

/// The settings of `tests/differential/server.properties`.
fn like_kafka(setup: Setup) -> Setup {
    setup
        .small_server()
        .config("group.consumer.max.session.timeout.ms", "600000")
        .config("num.partitions", "2")
        .config("group.share.max.record.lock.duration.ms", "600000")
        .config("group.share.session.timeout.ms", "600000")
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
        (
            "listener.security.protocol.map",
            "SASL:SASL_PLAINTEXT,KAFKA:PLAINTEXT,NATIVE:PLAINTEXT,ADMIN:PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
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
        let first = if name == "Produce" { 3 } else { int(&api["MinVersion"]) as i16 };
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
    check_intended(tally, false);
}

fn check_intended(tally: &mut Tally, is_replicated: bool) {
    let listed = intended::INTENDED.iter();
    for intended in listed.filter(|it| matches!(it.evidence, Evidence::Replicated(_)) == is_replicated) {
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
