//! The alert rules, the dashboard and the manual's JMX table, against a real Prometheus that scrapes a real cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::types::PartitionId;
use ringfence_tests::kafka::Client;
use ringfence_tests::members::Members;
use ringfence_tests::native::{From, Native};
use ringfence_tests::process::{PATIENCE, free_address, scratch, skip};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{partition, plain};

/// Does not begin with `ringfence`, so the rules must recognize it by its metrics.
const JOB: &str = "logs";

/// Exported only with etcd 3.6 and newer, and only with TLS.
const OPTIONAL_METRICS: [&str; 2] = [
    "ringfence_etcd_quota_bytes",
    "ringfence_tls_certificate_expiry_timestamp_seconds",
];

/// Of the metrics that `ringfence mirror run` exports, and no broker.
const MIRROR_PREFIX: &str = "ringfence_mirror_";

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).expect(file)
}

fn is_installed(test: &str, program: &str) -> bool {
    let found = Command::new(program).arg("--version").output().is_ok();
    if !found {
        skip(test, &format!("there is no {program} in PATH"));
    }
    found
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// Repeats `missing` until it returns nothing; a failure lists what was left.
#[track_caller]
fn wait_for_all(mut missing: impl FnMut() -> Vec<String>) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let missing = missing();
        if missing.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "still missing: {missing:#?}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// A Prometheus with the shipped rules. Its process and data go when it is dropped.
struct Prometheus {
    child: Child,
    address: SocketAddr,
    _dir: TempDir,
}

impl Prometheus {
    fn start(cluster: &Members) -> Prometheus {
        let (dir, address) = (scratch(), free_address());
        let targets: Vec<_> = cluster.brokers.iter().map(|broker| broker.setup.admin).collect();
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [path("packaging/monitoring/alerts.yml")],
            "scrape_configs": [{"job_name": JOB, "static_configs": [{"targets": targets}]}],
        });
        fs::write(dir.path().join("prometheus.yml"), config.to_string()).expect("it is writable");
        let log = dir.path().join("log");
        let child = Command::new("prometheus")
            .current_dir(dir.path())
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"))
            .stderr(File::create(&log).expect("it is writable"))
            .spawn()
            .expect("Prometheus starts");
        let mut prometheus = Prometheus {
            child,
            address,
            _dir: dir,
        };
        wait_for_all(|| {
            let exit = prometheus.child.try_wait().expect("it is our child");
            assert_eq!(exit, None, "{}", fs::read_to_string(&log).unwrap_or_default());
            match prometheus.get("/-/ready") {
                Ok(response) if response.starts_with("HTTP/1.0 200") => Vec::new(),
                other => vec![format!("Prometheus is not ready: {other:?}")],
            }
        });
        prometheus
    }

    /// Uses HTTP/1.0, because the harness's client cannot read a chunked response.
    fn get(&self, path: &str) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    /// The data of a successful API response.
    fn api(&self, path: &str) -> Value {
        let response = self.get(&format!("/api/v1/{path}")).expect("Prometheus responds");
        let (_, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
        let mut body: Value = serde_json::from_str(body).expect(body);
        assert_eq!(body["status"], "success", "{path}: {body}");
        body["data"].take()
    }

    /// Whether the query yields a number.
    fn has_data(&self, query: &str) -> bool {
        let encode = |byte: u8| {
            if byte.is_ascii_alphanumeric() || byte == b'_' {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        let query: String = query.bytes().map(encode).collect();
        let data = self.api(&format!("query?query={query}"));
        items(&data["result"])
            .iter()
            .any(|series| series["value"][1] != "NaN")
    }

    fn wait_for(&self, query: &str) {
        wait_for_all(|| Vec::from_iter((!self.has_data(query)).then(|| query.to_owned())));
    }

    fn rules(&self) -> Vec<Value> {
        let data = self.api("rules");
        let groups = items(&data["groups"]).iter();
        groups.flat_map(|group| items(&group["rules"]).to_vec()).collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Every query of the dashboard, with its variables replaced as Grafana would.
fn dashboard_queries(prometheus: &Prometheus) -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read("packaging/monitoring/dashboard.json")).expect("JSON");
    let variables = items(&dashboard["templating"]["list"]);
    let job = variables.iter().find(|variable| variable["name"] == "job");
    let query = text(&job.expect("a job variable")["query"]);
    let metric = query
        .strip_prefix("label_values(")
        .and_then(|rest| rest.strip_suffix(", job)"));
    let jobs = prometheus.api(&format!("label/job/values?match[]={}", metric.expect(query)));
    assert_eq!(jobs, json!([JOB]));

    let mut queries = Vec::new();
    for panel in items(&dashboard["panels"]) {
        assert!(
            items(&panel["panels"]).is_empty(),
            "a collapsed row hides queries"
        );
        assert_eq!(
            items(&panel["targets"]).is_empty(),
            panel["type"] == "row",
            "{panel}"
        );
        for target in items(&panel["targets"]) {
            let query = text(&target["expr"]);
            assert!(query.contains("$job"), "{query} mixes clusters");
            assert_eq!(panel["datasource"]["uid"], "${datasource}");
            queries.push(query.replace("$job", JOB).replace("$__rate_interval", "10m"));
        }
    }
    assert!(!queries.is_empty());
    queries
}

/// The metrics that the loaded rules name.
fn rule_metrics(prometheus: &Prometheus) -> BTreeSet<String> {
    let rules = prometheus.rules();
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let words = rules
        .iter()
        .flat_map(|rule| text(&rule["query"]).split(is_separator));
    let metrics = words.filter(|word| word.starts_with("ringfence_") && !OPTIONAL_METRICS.contains(word));
    let metrics: BTreeSet<String> = metrics.map(str::to_owned).collect();
    assert!(!metrics.is_empty());
    metrics
}

/// The selectors in the right column of the manual's table of JMX names.
fn jmx_selectors() -> Vec<String> {
    let page = read("docs/reference/metrics.md");
    let (_, section) = page.split_once("## Kafka's JMX metrics").expect("the section");
    let lines = section
        .lines()
        .skip_while(|line| !line.starts_with("|---"))
        .skip(1);
    let mut selectors = Vec::new();
    for row in lines.take_while(|line| line.starts_with('|')) {
        let cell = row.split('|').nth(2).expect("two columns");
        assert!(cell.contains('`'), "{row} names no metric");
        selectors.extend(
            cell.split('`')
                .skip(1)
                .step_by(2)
                .map(|name| format!("ringfence_{name}")),
        );
    }
    assert!(!selectors.is_empty());
    selectors
}

/// Requests of both protocols, one of which fails.
fn send_traffic(cluster: &Members, partition: PartitionId) {
    cluster.produce(1, "t", 0..3);
    let leader = cluster.leader(partition).expect("a leader");
    let setup = &cluster.brokers[leader as usize - 1].setup;
    let mut kafka = Client::connect(setup.kafka).expect("a connection");
    kafka.produce("t", 0, &plain(&[b"value"]));
    kafka.fetch("t", 0, 0);
    let mut native = Native::connect(setup.native, None).expect("a connection");
    let response = native
        .fetch(From::offset(partition, 1 << 40))
        .expect("a response");
    assert!(response.error.is_some());
}

#[test]
fn every_alert_passes_its_unit_tests() {
    let tests = "packaging/monitoring/alerts.test.yml";
    let (rules, cases) = (read("packaging/monitoring/alerts.yml"), read(tests));
    for alert in rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        assert!(
            cases.contains(&format!("alertname=\"{alert}\"")),
            "no test fires {alert}"
        );
    }
    if !is_installed("every_alert_passes_its_unit_tests", "promtool") {
        return;
    }
    let output = Command::new("promtool")
        .args(["test", "rules"])
        .arg(path(tests))
        .output();
    let output = output.expect("promtool runs");
    let report = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&report));
}

/// The cluster below has no mirror, so these names are looked up in its source.
#[test]
fn alerts_name_only_metrics_that_the_mirror_registers() {
    let rules = read("packaging/monitoring/alerts.yml");
    let source = read("broker/src/cli/mirror/metrics.rs");
    assert!(source.contains(r#"with_prefix("ringfence_mirror")"#));
    assert!(rules.contains(MIRROR_PREFIX));
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in words.filter_map(|word| word.strip_prefix(MIRROR_PREFIX)) {
        assert!(source.contains(&format!("\"{name}\",")), "no metric {name}");
    }
}

#[test]
fn every_query_finds_data_in_a_real_cluster() {
    let test = "every_query_finds_data_in_a_real_cluster";
    if !is_installed(test, "prometheus") {
        return;
    }
    let Some(mut cluster) = Members::start(test, 3, |setup| {
        setup
            .config("group.lag.interval.ms", "200")
            .args(&["--enable-fault-injection"])
    }) else {
        return;
    };
    let prometheus = Prometheus::start(&cluster);
    let partition = partition(cluster.create("t", 1, &[]), 0);
    cluster.wait_in_sync(partition.topic, 1);
    cluster.produce(1, "t", 0..3);
    prometheus.wait_for("sum(ringfence_produced_records_total) == 3");
    prometheus.wait_for(r#"count(ringfence_topic_size_bytes{topic="t"} > 0) == 3"#);
    let consumed = cluster.brokers[0].cli(&["consume", "t", "--group", "g", "--max", "1"], b"");
    assert_eq!(consumed.code, 0, "{}", consumed.stderr);
    prometheus.wait_for("count(ringfence_build_info) == 3");

    // Losing a follower changes the ISR, and sets off the rules that should notice it.
    let follower = cluster.leader(partition).expect("a leader") % 3 + 1;
    cluster.node(follower).kill();
    for alert in ["RingfenceBrokerDown", "RingfenceUnderReplicated"] {
        prometheus.wait_for(&format!("ALERTS{{alertname=\"{alert}\", job=\"{JOB}\"}}"));
    }
    cluster.restart(follower);
    cluster.wait_in_sync(partition.topic, 1);

    // The gauge exists only while a broker is slow.
    let operator = &cluster.brokers[0];
    operator.run("config set slow.broker.eviction.enable=true", "");
    // The delay may precede the first ping, and a link that has never been faster passes for distant up to 240 ms.
    operator.run("fault scenario slow-network --broker 3 --delay-ms 300", "");
    prometheus.wait_for(r#"ALERTS{alertname="RingfenceBrokerSlow", node="3", part="link"}"#);
    operator.run("config set slow.broker.eviction.enable=false", "");
    operator.run("fault clear", "");
    cluster.wait_in_sync(partition.topic, 1);

    let mut queries = dashboard_queries(&prometheus);
    queries.extend(rule_metrics(&prometheus));
    queries.retain(|query| query != "ringfence_broker_slow");
    queries.retain(|query| !query.starts_with(MIRROR_PREFIX));
    queries.extend(jmx_selectors());
    wait_for_all(|| {
        send_traffic(&cluster, partition);
        queries.retain(|query| !prometheus.has_data(query));
        queries.clone()
    });
    wait_for_all(|| {
        let rules = prometheus.rules().into_iter();
        let failing = rules.filter(|rule| rule["health"] != "ok");
        failing.map(|rule| rule.to_string()).collect()
    });
}
