//! `compare --security`: what TLS, ACLs and handshakes cost on one broker.

mod figures;

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use ringfence_harness::acl::{Operation, Resource, allow, deny};
use ringfence_harness::certificates::Authority;
use ringfence_harness::kafka::Client;
use ringfence_harness::security::{Identity, password};

use super::cluster::Cluster;
use super::results::System;
use super::runner::topic;
use super::workload::Workload;
use super::{CompareArgs, handshakes, usage};
use crate::figure::Report;
use crate::host::Host;
use crate::kafka_load::admin::{Admin, TEMPORARY_PREFIX};
use crate::kafka_load::endpoint::Endpoint;
use crate::kafka_load::measurement::Produced;
use crate::kafka_load::plan::Plan;
use crate::subject::Outcome;

/// Not a superuser, so that its requests are checked.
const USER: &str = "bench";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Plaintext,
    Before,
    Tls,
    ManyAcls,
    KafkaTls,
    Handshakes,
    Logins,
}

impl Side {
    /// The side whose broker it uses.
    fn broker(self) -> Side {
        match self {
            Side::Handshakes | Side::Logins => Side::Tls,
            side => side,
        }
    }

    fn title(self) -> &'static str {
        match self {
            Side::Plaintext => "plaintext",
            Side::Before => "plaintext of --before",
            Side::Tls => "TLS",
            Side::ManyAcls => "TLS, 10,000 ACLs",
            Side::KafkaTls => "Kafka default with TLS",
            Side::Handshakes => "TLS beside handshakes",
            Side::Logins => "TLS beside PLAIN logins",
        }
    }
}

const SCHEDULE: [(Workload, &[Side]); 3] = [
    (Workload::Light, &[Side::Tls, Side::Handshakes, Side::Logins]),
    (
        Workload::Small,
        &[Side::Plaintext, Side::Before, Side::Tls, Side::ManyAcls],
    ),
    (
        Workload::Large,
        &[Side::Plaintext, Side::Before, Side::Tls, Side::KafkaTls],
    ),
];

struct Sample {
    produced: Produced,
    usage: usage::Usage,
    handshakes_per_s: Option<f64>,
}

type Samples = BTreeMap<Side, Vec<Sample>>;

pub(super) fn run(args: &CompareArgs) -> Outcome<()> {
    let bench = Bench {
        args,
        ca: Authority::new("bench"),
    };
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    for (workload, sides) in SCHEDULE {
        if args.only.is_empty() || args.only.contains(&workload) {
            eprintln!("{}", workload.title());
            report
                .figures
                .extend(figures::of(workload, &bench.alternate(workload, sides)?));
            fs::write(args.out.join("security.json"), report.json())?;
        }
    }
    if report.figures.is_empty() {
        return Err("--security has the workloads light, small and large; check --only".into());
    }
    report.print(false);
    Ok(())
}

struct Bench<'a> {
    args: &'a CompareArgs,
    ca: Authority,
}

impl Bench<'_> {
    fn alternate(&self, workload: Workload, sides: &[Side]) -> Outcome<Samples> {
        let mut order = sides.to_vec();
        order.retain(|side| match side {
            Side::Before => self.args.before.is_some(),
            Side::KafkaTls => self.args.systems.contains(&System::Kafka),
            _ => true,
        });
        let mut clusters = BTreeMap::new();
        for &side in order.iter().filter(|side| side.broker() == **side) {
            let mut cluster = self.start(side)?;
            self.warm_up(&mut cluster, side, workload)?;
            clusters.insert(side, cluster);
        }
        let mut samples = Samples::new();
        for round in 1..=self.args.rounds {
            for &side in &order {
                let cluster = clusters.get_mut(&side.broker()).expect("every side is started");
                let sample = self.measure(cluster, side, workload, self.args.seconds)?;
                let Sample { produced, usage, .. } = &sample;
                eprintln!(
                    "  round {round} {:<24}{produced}; CPU {:.2} (JIT {:.2})",
                    side.title(),
                    usage.cpu_cores,
                    usage.jit_cores
                );
                samples.entry(side).or_default().push(sample);
            }
            order.rotate_left(1);
        }
        Ok(samples)
    }

    fn start(&self, side: Side) -> Outcome<Cluster> {
        match side {
            Side::Plaintext => Cluster::start(self.args, false, 1, None),
            Side::Before => Cluster::start(&self.args.of_earlier_build(), false, 1, None),
            Side::KafkaTls => Cluster::start(self.args, true, 1, Some(&self.ca)),
            Side::ManyAcls => self.start_with_acls(10_000),
            Side::Tls | Side::Handshakes | Side::Logins => self.start_with_acls(1),
        }
    }

    fn start_with_acls(&self, count: usize) -> Outcome<Cluster> {
        let mut cluster = Cluster::start(self.args, false, 1, Some(&self.ca))?;
        let ours = Resource::TopicPrefix(TEMPORARY_PREFIX);
        // The others share the user, the resource or the start of its name, so that no index skips them all.
        let mut acls = Vec::from_iter((1..count).map(|index| {
            let name = format!("{TEMPORARY_PREFIX}{index}-other");
            match index % 4 {
                0 => allow(&name, Operation::Write, ours),
                1 => deny(USER, Operation::Write, Resource::TopicPrefix(&name)),
                2 => allow(USER, Operation::Write, Resource::Topic(&name)),
                _ => allow(&name, Operation::Read, Resource::Topic(&name)),
            }
        }));
        acls.push(allow(USER, Operation::All, ours));
        let broker = &cluster.ringfence[0];
        broker.add_user(USER);
        Client::connect_as(broker.setup.kafka, broker.setup.identity())?.create_acls(&acls);
        cluster.admin = Admin(Endpoint::new(
            broker.setup.kafka,
            Identity::user(&self.ca, USER).credentials(),
        ));
        Ok(cluster)
    }

    /// The JVM's ciphers are slow until they are compiled.
    fn warm_up(&self, cluster: &mut Cluster, side: Side, workload: Workload) -> Outcome<()> {
        let seconds = self.args.jvm_warm_up;
        match side {
            Side::KafkaTls => [Workload::Batches, workload]
                .into_iter()
                .try_for_each(|workload| self.measure(cluster, side, workload, seconds / 2.0).map(drop)),
            _ => self.measure(cluster, side, workload, seconds / 20.0).map(drop),
        }
    }

    fn measure(
        &self,
        cluster: &mut Cluster,
        side: Side,
        workload: Workload,
        seconds: f64,
    ) -> Outcome<Sample> {
        let system = if side == Side::KafkaTls {
            System::Kafka
        } else {
            System::Ringfence
        };
        let topic = topic(
            cluster,
            system,
            workload.partitions().expect("the workload produces"),
        )?;
        let length = Duration::try_from_secs_f64(seconds)?;
        let plan = Plan {
            topic: Some(&topic),
            producers: workload.producers(),
            length,
            ..Plan::default()
        };
        // The producers' own handshakes are not part of the CPU time.
        let load = plan.connect()?;
        let (address, visitor) = (cluster.admin.0.address, self.visitor(side));
        let (measured, rate) = thread::scope(|scope| {
            let visits = scope.spawn(|| visitor.map(|identity| handshakes::run(address, &identity, length)));
            (usage::during(&cluster.pids(), load), visits.join())
        });
        let (measurement, usage) = measured?;
        // Large batches would fill the disk.
        cluster.retain(|_| workload != Workload::Large)?;
        Ok(Sample {
            produced: measurement?.produce.expect("the plan has a topic"),
            usage,
            handshakes_per_s: rate.expect("handshakes do not panic").transpose()?,
        })
    }

    /// Who connects again and again during a run. With PLAIN it is the broker that hashes the password.
    fn visitor(&self, side: Side) -> Option<Identity> {
        match side {
            Side::Handshakes => Some(Identity::anonymous(&self.ca)),
            Side::Logins => Some(Identity::sasl(&self.ca, "PLAIN", USER, &password(USER))),
            _ => None,
        }
    }
}
