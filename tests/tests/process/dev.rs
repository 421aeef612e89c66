//! `ringfence dev`: its start, its end, and its fallback.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use kafka_protocol::messages::MetadataRequest;
use ringfence_harness::dev::Dev;
use ringfence_harness::http;
use ringfence_harness::kafka::{Client, PRODUCE_VERSION, produce_request, topic_name};
use ringfence_harness::process::wait_until;
use ringfence_harness::process::{cli, free_address, program, scratch};
use ringfence_harness::security::Identity;
use serde_json::Value;
use tempfile::TempDir;

use super::plain;

pub(crate) const JSON: &str = "Content-Type: application/json";

/// Brokers with the topics `t` and `other`.
pub(crate) struct Sandbox {
    pub(crate) dev: Dev,
    dir: TempDir,
}

impl Sandbox {
    pub(crate) fn new(brokers: u32) -> Sandbox {
        Sandbox::of(Command::new(program()), brokers)
    }

    fn of(program: Command, brokers: u32) -> Sandbox {
        Sandbox::with(program, &format!("--brokers {brokers}"))
    }

    pub(crate) fn with(program: Command, options: &str) -> Sandbox {
        let (dir, options) = (scratch(), format!("{options} --topic t:2 --topic other"));
        let dev = Dev::start(program, &options, dir.path()).expect("dev starts");
        Sandbox { dev, dir }
    }

    #[track_caller]
    pub(crate) fn run(&self, command: &str, input: &str) -> String {
        let line = format!("{command} --bootstrap {}", self.dev.ready.native);
        let output = cli(program(), &line.split(' ').collect::<Vec<_>>(), input.as_bytes());
        assert_eq!(output.code, 0, "{command}: {}", output.stderr);
        String::from_utf8(output.stdout).expect("text")
    }

    #[track_caller]
    pub(crate) fn fault(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("fault {command} --json"), "")).expect("JSON")
    }

    /// Clears the one scenario, which must have fired.
    #[track_caller]
    pub(crate) fn clear(&self) {
        wait_until("the scenario's report", || {
            self.fault("list")["scenarios"][0]["fired"].as_u64() > Some(0)
        });
        self.fault("clear");
    }

    pub(crate) fn http(&self, method: &str, headers: &[&str], body: &str) -> (u16, String) {
        let target = format!("{method} /api/v1/faults");
        http::send(self.dev.ready.admin, &target, headers, body, &Identity::default()).expect("a response")
    }

    /// The leader of partition 0 of `t`, and the size of its ISR.
    pub(crate) fn leader(&self) -> Option<(SocketAddr, usize)> {
        let request = MetadataRequest::default().with_topics(None);
        let topics = Client::connect(self.dev.ready.kafka)
            .ok()?
            .call(9, &request)
            .ok()?
            .topics;
        let first = topics
            .iter()
            .find(|it| it.name == Some(topic_name("t")))?
            .partitions
            .first()?;
        let leader = self
            .dev
            .ready
            .brokers
            .iter()
            .find(|it| it.id.cast_signed() == first.leader_id.0)?;
        Some((leader.kafka, first.isr_nodes.len()))
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.leader().expect("a leader").0).expect("a connection")
    }

    /// One attempt, and its error code.
    pub(crate) fn produce(&self, (topic, index): (&str, i32), value: &str, acks: i16) -> io::Result<i16> {
        let request = produce_request(topic, index, &plain(&[value.as_bytes()])).with_acks(acks);
        Ok(self.connect().call(PRODUCE_VERSION, &request)?.responses[0].partition_responses[0].error_code)
    }

    /// To partition 0 of `t`, with retries.
    #[track_caller]
    pub(crate) fn append(&self, value: &str) {
        self.run("produce t --partition 0", &format!("{value}\n"));
    }

    /// Appends a last record, and returns those before it.
    #[track_caller]
    pub(crate) fn values(&self) -> String {
        self.append("end");
        let lines = self.run("consume t --partition 0", "").replace('\n', " ");
        lines
            .strip_suffix(" end ")
            .unwrap_or_else(|| panic!("read {lines}"))
            .to_owned()
    }
}

#[test]
fn it_is_ready_when_it_says_so_and_leaves_nothing() {
    for brokers in [1, 3] {
        let mut sandbox = Sandbox::new(brokers);
        assert_eq!(sandbox.leader().map(|(_, isr)| isr), Some(brokers as usize));
        sandbox.append("a");
        assert_eq!(sandbox.run("consume t --group g --max 1", ""), "a\n");
        let dev = &mut sandbox.dev;
        assert!((1..u64::from(brokers) * (64 << 20)).contains(&dev.disk_bytes()));
        assert!(dev.ready.kafka.ip().is_loopback() && dev.ready.io_driver == "io_uring");
        assert!(dev.stop().expect("it runs").success());
        assert!(!dev.ready.directory.exists());
    }
}

#[test]
fn brokers_end_with_a_killed_parent_and_the_next_start_removes_their_data() {
    let mut sandbox = Sandbox::new(1);
    let start = || Dev::start(Command::new(program()), "", sandbox.dir.path()).expect("dev starts");
    drop(start());
    sandbox.fault("scenario kill-leader");
    sandbox.clear();
    sandbox.append("its directory is still there");
    sandbox.dev.kill().expect("it runs");
    wait_until("the broker's end", || {
        TcpStream::connect(sandbox.dev.ready.kafka).is_err()
    });
    drop(start());
    assert!(!sandbox.dev.ready.directory.exists());
}

#[test]
fn it_refuses_bad_options_and_those_of_a_lasting_cluster() {
    let dir = scratch();
    for (options, cause) in [
        ("--set listeners=PLAINTEXT://127.0.0.1:0", "ringfence serve"),
        ("--set log.dirs=data", "ringfence serve"),
        ("--set no.such=1", "no.such"),
        ("--brokers 10", "1..=9"),
        ("--topic t:0", "partitions"),
        ("--topic a/b", "a/b"),
        ("--advertise kafka", "--port"),
        ("--port 9092 --advertise kafka:9092", "without a port"),
        ("--port 65535 --brokers 2", "choose a lower one"),
    ] {
        let error = Dev::start(Command::new(program()), options, dir.path()).expect_err(options);
        assert!(error.to_string().contains(cause), "{options}: {error}");
        assert_eq!(
            dir.path().read_dir().expect("it exists").count(),
            1,
            "only the log is left"
        );
    }
}

#[test]
fn it_falls_back_where_seccomp_forbids_io_uring() {
    for brokers in [1, 3] {
        let mut filtered = Command::new(env!("CARGO_BIN_EXE_without-io-uring"));
        filtered.arg(program());
        let sandbox = Sandbox::of(filtered, brokers);
        assert_eq!(sandbox.dev.ready.io_driver, "portable");
        assert!(sandbox.dev.log().contains("portable I/O driver"));
        sandbox.append("a");
        sandbox.fault("scenario power-cut --when now");
        sandbox.clear();
        assert_eq!(sandbox.values(), "a");
    }
}

#[test]
fn the_portable_driver_works_without_pwritev2() {
    let mut filtered = Command::new(env!("CARGO_BIN_EXE_without-io-uring"));
    filtered.arg("--no-pwritev2").arg(program());
    let sandbox = Sandbox::of(filtered, 1);
    sandbox.append("a");
    sandbox.fault("scenario power-cut --when now");
    sandbox.clear();
    assert_eq!(sandbox.values(), "a");
}

#[test]
fn it_ends_with_its_input() {
    let (reader, writer) = io::pipe().expect("a pipe");
    let mut command = Command::new(program());
    command.stdin(reader);
    let sandbox = Sandbox::with(command, "--stop-on-eof");
    sandbox.append("a");
    drop(writer);
    wait_until("its end", || !sandbox.dev.ready.directory.exists());
}

#[test]
fn it_takes_fixed_ports_and_advertises_them() {
    for brokers in [1, 3] {
        let (kafka, admin) = (free_address(), free_address());
        let (ip, port) = (kafka.ip(), kafka.port());
        let options = format!(
            "--brokers {brokers} --bind {ip} --port {port} --admin-port {} --advertise {ip}",
            admin.port()
        );
        let sandbox = Sandbox::with(Command::new(program()), &options);
        assert_eq!((sandbox.dev.ready.kafka, sandbox.dev.ready.admin), (kafka, admin));
        let metadata = sandbox
            .connect()
            .call(9, &MetadataRequest::default())
            .expect("a response");
        assert_eq!(metadata.brokers.len(), brokers);
        for broker in metadata.brokers {
            let offset = if brokers == 1 { 0 } else { broker.node_id.0 };
            assert_eq!(
                (broker.host.to_string(), broker.port),
                (ip.to_string(), i32::from(port) + offset)
            );
        }
        assert_eq!(
            sandbox.http("POST", &[JSON], r#"{"scenario": "disconnect"}"#).0,
            200
        );
        sandbox.produce(("t", 0), "a", 1).expect_err("the scenario fires");
    }
}

#[test]
fn its_journal_fits_a_raised_message_limit() {
    let sandbox = Sandbox::with(Command::new(program()), "--set message.max.bytes=3MB");
    assert_eq!(
        sandbox.produce(("t", 0), &"x".repeat(2_900_000), -1).ok(),
        Some(0)
    );
}

#[test]
fn it_serves_faults_and_records_under_its_advertised_name() {
    for (brokers, name) in [(1, "kafka"), (2, "kafka.tests.example")] {
        let (dir, kafka, admin) = (scratch(), free_address(), free_address());
        let options = format!(
            "dev --stop-on-eof --topic t --set num.io.threads=2 --brokers {brokers} --bind {} --port {} --admin-port {} --advertise {name}",
            kafka.ip(),
            kafka.port(),
            admin.port()
        );
        let mut command = Command::new(program());
        command.args(options.split(' ')).env("TMPDIR", dir.path());
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let dev = command.spawn().expect("dev starts");
        wait_until("its admin port", || TcpStream::connect(admin).is_ok());
        for (target, body) in [
            ("GET /api/v1/topic-records?topic=t", ""),
            ("POST /api/v1/faults", r#"{"scenario": "slow-disk"}"#),
            ("DELETE /api/v1/faults", ""),
        ] {
            for (host, expected) in [(name, 200), ("other", 403), ("other.example", 403)] {
                let headers = [JSON, &format!("Host: {host}:{}", admin.port())];
                let (status, text) =
                    http::send(admin, target, &headers, body, &Identity::default()).expect("a response");
                assert_eq!(status, expected, "{target} at {host}: {text}");
            }
        }
        let log = dev.wait_with_output().expect("it ends with its input").stderr;
        assert!(String::from_utf8_lossy(&log).contains("no effect here: num.io.threads"));
    }
}
