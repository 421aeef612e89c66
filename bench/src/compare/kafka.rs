//! Runs Apache Kafka's broker and its producer performance test.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ringfence_harness::process::Setup;

use crate::kafka_load::admin::retry;
use crate::kafka_load::measurement::{Distribution, Produced};
use crate::subject::Outcome;

const SETTINGS: &str = include_str!("../../kafka/server.properties");
const LOGGING: &str = include_str!("../../kafka/log4j2.properties");
/// As in `kafka-server-start.sh`.
const BROKER_JVM: &str =
    "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35";
/// The optimizing compiler would take a core from the broker for most of a tool's short life.
pub(super) const TOOL_JVM: &str = "-Xmx512M -XX:+UseSerialGC -XX:TieredStopAtLevel=1";
const RECORD_BYTES: u32 = 1000;

/// A broker that is killed when dropped.
pub(super) struct Kafka {
    child: Child,
    address: SocketAddr,
    log: PathBuf,
}

impl Kafka {
    /// Takes addresses and data directory from `setup`. The node that owns `controller` has both roles.
    pub(super) fn spawn(lib: &Path, node: i32, setup: &Setup, controller: SocketAddr) -> Outcome<Kafka> {
        fs::create_dir_all(&setup.data)?;
        let [config, logging, log] = ["server.properties", "log4j2.properties", "kafka.log"]
            .map(|name| setup.data.with_file_name(name));
        fs::write(&logging, LOGGING)?;
        let (address, data) = (setup.kafka, setup.data.display());
        let listeners = format!("PLAINTEXT://{address}");
        let roles = if setup.control == controller {
            format!("process.roles=broker,controller\nlisteners={listeners},CONTROLLER://{controller}")
        } else {
            format!("process.roles=broker\nlisteners={listeners}")
        };
        fs::write(
            &config,
            format!(
                "{SETTINGS}{roles}\nnode.id={node}\ncontroller.quorum.voters=1@{controller}\nlog.dirs={data}\n"
            ),
        )?;
        format_storage(lib, &config)?;
        let file = File::create(&log)?;
        let child = java(lib, BROKER_JVM)
            .arg(format!("-Dlog4j2.configurationFile={}", logging.display()))
            .arg("kafka.Kafka")
            .arg(&config)
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()?;
        Ok(Kafka { child, address, log })
    }

    pub(super) fn wait_ready(&mut self) -> Outcome<()> {
        let listening = retry(|| match self.child.try_wait()? {
            Some(_) => Ok(false),
            None => TcpStream::connect(self.address).map(|_| true),
        });
        match listening {
            Ok(true) => Ok(()),
            _ => Err(format!("Kafka did not start:\n{}", self.output()?).into()),
        }
    }

    pub(super) fn output(&self) -> io::Result<String> {
        fs::read_to_string(&self.log)
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        // Fails only when the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn format_storage(lib: &Path, config: &Path) -> Outcome<()> {
    let arguments = "kafka.tools.StorageTool format -t cmluZ2ZlbmNlLXRlc3RzIQ -c";
    output(java(lib, TOOL_JVM).args(arguments.split(' ')).arg(config)).map(drop)
}

pub(super) fn version(lib: &Path) -> Outcome<String> {
    let mut jars = fs::read_dir(lib).into_iter().flatten().flatten();
    let version = jars.find_map(|jar| {
        Some(
            jar.file_name()
                .to_str()?
                .strip_prefix("kafka_2.13-")?
                .strip_suffix(".jar")?
                .to_owned(),
        )
    });
    Ok(version.ok_or_else(|| format!("no Kafka in {}; run scripts/compare setup", lib.display()))?)
}

/// Runs `kafka-producer-perf-test` unthrottled, with the Java producer's defaults.
pub(super) fn perf_test(lib: &Path, address: SocketAddr, topic: &str, records: u64) -> Outcome<Produced> {
    let arguments = format!(
        "org.apache.kafka.tools.ProducerPerformance --bootstrap-server {address} --topic {topic} \
         --num-records {records} --record-size {RECORD_BYTES} --throughput -1"
    );
    let printed = output(java(lib, TOOL_JVM).args(arguments.split(' ')))?;
    Ok(parse_summary(&printed, records)
        .ok_or_else(|| format!("kafka-producer-perf-test did not send all records:\n{printed}"))?)
}

pub(super) fn parse_summary(printed: &str, count: u64) -> Option<Produced> {
    let line = printed
        .lines()
        .rfind(|line| line.starts_with(&format!("{count} records sent")))?;
    let before = |unit: &str| line.split_once(unit)?.0.rsplit(' ').next()?.parse::<f64>().ok();
    let (records_per_s, p50_ms, p99_ms) = (before(" records/sec")?, before(" ms 50th")?, before(" ms 99th")?);
    let curve = vec![
        (50.0, p50_ms),
        (95.0, before(" ms 95th")?),
        (99.0, p99_ms),
        (99.9, before(" ms 99.9th")?),
    ];
    Some(Produced {
        records_per_s,
        mb_per_s: records_per_s * f64::from(RECORD_BYTES) / 1e6,
        latency: Distribution {
            count,
            p50_ms,
            p99_ms,
            max_ms: before(" ms max")?,
            curve,
            ..Distribution::default()
        },
        ..Produced::default()
    })
}

pub(super) fn java(lib: &Path, options: &str) -> Command {
    // The kernel ends the JVM with this process.
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL", "java", "-XX:-UsePerfData"])
        .args(options.split(' '));
    command
        .arg("-cp")
        .arg(lib.join("*"))
        .env("LC_ALL", "C.UTF-8")
        .stdin(Stdio::null());
    command
}

pub(super) fn output(command: &mut Command) -> Outcome<String> {
    let output = command.output()?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(printed)
    } else {
        Err(format!("{command:?} failed; the comparison needs Java 25 or newer:\n{printed}").into())
    }
}
