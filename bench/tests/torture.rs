//! `ringfence-bench torture` against real brokers: faults it must survive, and lies it must catch.
//!
//! Commands that torture runs meet the test half-way: they say that they have come ([`Meeting`]) and wait until the test
//! has done to the broker what the case is about.

mod transactions;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, CliOutput, PATIENCE, Setup, cli, scratch};
use serde_json::Value;
use tempfile::TempDir;

const TOPIC: &str = "tortured";

fn bench() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_ringfence-bench"))
}

/// A broker, and a run of torture on it; the run and the broker go before the folder.
struct Case {
    run: Option<Child>,
    broker: Broker,
    dir: TempDir,
}

impl Drop for Case {
    fn drop(&mut self) {
        if let Some(mut run) = self.run.take() {
            // It is still there only when the test fails.
            let _ = run.kill();
            let _ = run.wait();
        }
    }
}

/// A command of torture that waits for the test, the first time it is run.
struct Meeting {
    come: PathBuf,
    done: PathBuf,
}

impl Meeting {
    fn in_dir(dir: &Path, name: &str) -> Meeting {
        Meeting {
            come: dir.join(format!("{name}-come")),
            done: dir.join(format!("{name}-done")),
        }
    }

    fn command(&self) -> String {
        let (come, done) = (self.come.display(), self.done.display());
        // Bounded, so that a test that fails leaves nothing behind for long.
        format!("touch {come}; for i in $(seq 10000); do [ ! -e {done} ] || exit 0; sleep 0.02; done; exit 1")
    }

    fn wait(&self) {
        let deadline = Instant::now() + PATIENCE;
        while !self.come.exists() {
            assert!(Instant::now() < deadline, "torture did not run its command");
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn done(&self) {
        fs::write(&self.done, "").expect("the folder of the test is writable");
    }
}

impl Case {
    fn new() -> Case {
        Case::with_journal("33554432")
    }

    fn with_journal(bytes: &str) -> Case {
        Case::with(|setup| {
            setup
                .eight_cores()
                .config("log.journal.bytes", bytes)
                .config("log.memory.bytes", "134217728")
        })
    }

    fn with(configure: impl FnOnce(Setup) -> Setup) -> Case {
        let dir = scratch();
        let broker = configure(Setup::new(dir.path())).start();
        Case {
            run: None,
            broker,
            dir,
        }
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn meeting(&self, name: &str) -> Meeting {
        Meeting::in_dir(self.dir.path(), name)
    }

    /// Starts a short run.
    fn torture(&mut self, more: &[&str]) {
        let address = self.broker.setup.native.to_string();
        let (history, marks) = (self.file("history"), self.file("marks"));
        let mut args = vec!["torture", "--bootstrap", &address, "--topic", TOPIC, "--json"];
        args.extend(["--producers", "2", "--seed", "7"]);
        if !more.contains(&"--partitions") {
            args.extend(["--partitions", "3"]);
        }
        if !more.contains(&"--quiet") {
            args.extend(["--quiet", "0.1"]);
        }
        args.extend(["--history", &history, "--marks", &marks]);
        args.extend(more);
        let run = Command::new(bench())
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        self.run = Some(run.expect("torture starts"));
    }

    /// Waits for the end of the run; its exit status and report.
    fn end(&mut self) -> (i32, Value) {
        let run = self.run.take().expect("a run was started");
        let output = run.wait_with_output().expect("its output can be read");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let report = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {stderr}{}", String::from_utf8_lossy(&output.stdout)));
        (output.status.code().unwrap_or(-1), report)
    }

    fn bench(&self, args: &[&str]) -> CliOutput {
        cli(bench(), args, b"")
    }

    /// The report of judging the history again, which must be the same.
    fn check_again(&self, code: i32, report: &Value) {
        let again = self.bench(&["torture", "check", &self.file("history"), "--json"]);
        assert_eq!(again.code, code, "{}", again.stderr);
        assert_eq!(
            serde_json::from_slice::<Value>(&again.stdout).expect("JSON"),
            *report
        );
    }
}

fn number(report: &Value, name: &str) -> u64 {
    report[name]
        .as_u64()
        .unwrap_or_else(|| panic!("{name} in {report}"))
}

#[test]
fn sixteen_shards_keep_what_they_acknowledged_through_a_kill() {
    // With `--cores`, all sixteen are owners.
    let mut case = Case::with(|setup| setup.small().cores("16"));
    let meeting = case.meeting("final");
    case.torture(&[
        "--partitions",
        "32",
        "--records",
        "1000",
        "--final-command",
        &meeting.command(),
    ]);
    meeting.wait();
    case.broker.kill_and_restart();
    meeting.done();
    let (code, report) = case.end();
    assert_eq!((code, number(&report, "acknowledged")), (0, 1000), "{report}");
}

#[test]
fn a_broker_that_is_killed_in_the_middle_passes() {
    let mut case = Case::new();
    let meeting = case.meeting("break");
    case.torture(
        &[
            "--records",
            "9000",
            "--rate",
            "3000",
            // Consumers that lag behind shall see everything, too.
            "--quiet",
            "5",
            "--break-every",
            "0.5",
            "--break-command",
        ]
        .into_iter()
        .chain([meeting.command().as_str()])
        .collect::<Vec<_>>(),
    );
    meeting.wait();
    let marked = case.bench(&[
        "torture",
        "mark",
        "--marks",
        &case.file("marks"),
        "SIGKILL",
        "now",
    ]);
    assert_eq!(marked.code, 0, "{}", marked.stderr);
    case.broker.kill_and_restart();
    meeting.done();
    let (code, report) = case.end();
    assert_eq!(
        (code, &report["outcome"]),
        (0, &Value::from("passed")),
        "{report}"
    );
    assert_eq!(number(&report, "sent"), 9000);
    assert_eq!(
        number(&report, "acknowledged"),
        9000,
        "producers go on over a restart"
    );
    assert_eq!(number(&report, "final_reads"), 9000);
    assert_eq!(
        number(&report, "live_reads"),
        18_000,
        "two consumers saw everything"
    );
    let faults = report["faults"].as_array().expect("a list");
    let mark = faults.iter().find(|fault| fault["text"] == "SIGKILL now");
    let mark = mark.unwrap_or_else(|| panic!("the mark by hand is there: {report}"));
    assert!(mark["silence_ms"].as_f64().expect("a number") > 1.0, "{report}");
    case.check_again(0, &report);
    // The same for people.
    let text = case.bench(&["torture", "check", &case.file("history")]);
    let text = String::from_utf8(text.stdout).expect("text");
    assert!(
        text.starts_with("torture passed") && text.contains("SIGKILL now"),
        "{text}"
    );
}

#[test]
fn a_broker_that_stands_still_passes_and_a_failing_command_proves_nothing() {
    let mut case = Case::new();
    let pid = case.broker.pid();
    let (stop, go) = (format!("kill -STOP {pid}"), format!("kill -CONT {pid}"));
    case.torture(&[
        "--minutes",
        "0.04",
        "--break-every",
        "0.4",
        "--break-for",
        "0.3",
        "--break-command",
        &stop,
        "--mend-command",
        &go,
        "--final-command",
        "exit 7",
    ]);
    let (code, report) = case.end();
    assert_eq!(
        (code, &report["outcome"]),
        (1, &Value::from("incomplete")),
        "{report}"
    );
    assert!(
        report["violations"].as_array().expect("a list").is_empty(),
        "{report}"
    );
    let problems = report["problems"].as_array().expect("a list");
    assert!(
        problems.len() == 1 && problems[0].to_string().contains('7'),
        "{report}"
    );
    assert_eq!(report["acknowledged"], report["final_reads"], "{report}");
    let faults = report["faults"].as_array().expect("a list");
    let silence = |fault: &Value| fault["silence_ms"].as_f64().expect("a number");
    // It stands still from a little after the break until a little after the mend, for at least half of 0.3 s. Only a
    // last one that the end of the load cuts short may be shorter.
    let long = |fault: &&Value| fault["text"].to_string().contains("-CONT") && silence(fault) >= 140.0;
    assert!(faults.iter().any(|fault| long(&fault)), "{report}");
    case.check_again(1, &report);
}

#[test]
fn a_topic_recreated_during_the_run_has_lost_its_records() {
    let mut case = Case::new();
    let meeting = case.meeting("final");
    case.torture(&[
        "--records",
        "500",
        "--rate",
        "0",
        "--final-command",
        &meeting.command(),
    ]);
    meeting.wait();
    let mut native =
        Native::connect(case.broker.setup.native, Some(0)).expect("the broker takes connections");
    native.delete_topic(TOPIC).expect("it exists");
    native.create_topic(TOPIC, 3, &[]).expect("the name is free");
    meeting.done();
    let (code, report) = case.end();
    assert_eq!(
        (code, &report["outcome"]),
        (3, &Value::from("violation")),
        "{report}"
    );
    let lost = &report["violations"][0];
    assert_eq!(lost["kind"], "lost-ack", "{report}");
    assert_eq!(number(lost, "cases"), 500);
    // The proof: it was sent, it was acknowledged, the log ends before it.
    let excerpt = lost["excerpt"].as_array().expect("a list");
    let kinds: String = excerpt
        .iter()
        .filter_map(|quote| quote["raw"].as_str()?.chars().next())
        .collect();
    assert!(kinds.starts_with("SA") && kinds.ends_with('E'), "{report}");
    let history = fs::read_to_string(case.file("history")).expect("the history is text");
    let lines: Vec<&str> = history.lines().collect();
    for quote in excerpt {
        let line = number(quote, "line") as usize;
        assert_eq!(quote["raw"], lines[line - 1], "the excerpt quotes the file");
    }
    case.check_again(3, &report);
}

#[test]
fn records_that_are_given_up_are_unknown_and_neither_lost_nor_doubled() {
    let mut case = Case::new();
    let meeting = case.meeting("break");
    let command = meeting.command();
    case.torture(&[
        "--records",
        "4000",
        "--rate",
        "500",
        "--delivery-timeout",
        "0.5",
        "--break-every",
        "0.5",
        "--break-command",
        &command,
    ]);
    meeting.wait();
    // Longer than the producers go on with a record; what they gave up is in the broker's sockets and stored later.
    case.broker.signal("STOP");
    thread::sleep(Duration::from_millis(1500));
    case.broker.signal("CONT");
    meeting.done();
    let (code, report) = case.end();
    assert_eq!(
        (code, &report["outcome"]),
        (0, &Value::from("passed")),
        "{report}"
    );
    let (acknowledged, unknown) = (number(&report, "acknowledged"), number(&report, "unknown"));
    assert!(unknown > 0 && acknowledged > 0, "{report}");
    assert_eq!(acknowledged + unknown, 4000);
    assert_eq!(
        number(&report, "final_reads"),
        acknowledged + number(&report, "unknown_stored"),
        "what is stored is acknowledged or unknown"
    );
    let reasons = report["reasons"].as_object().expect("an object").values();
    assert_eq!(
        reasons.filter_map(Value::as_u64).sum::<u64>(),
        unknown,
        "{report}"
    );
}

#[test]
fn an_interrupt_ends_the_load_and_another_one_the_run() {
    let mut case = Case::new();
    let meeting = case.meeting("final");
    case.torture(&["--minutes", "10", "--final-command", &meeting.command()]);
    let history = case.file("history");
    let deadline = Instant::now() + PATIENCE;
    while !fs::read_to_string(&history).is_ok_and(|text| text.contains("\nA ")) {
        assert!(Instant::now() < deadline, "nothing was acknowledged");
        thread::sleep(Duration::from_millis(20));
    }
    let interrupt = |case: &Case| {
        let pid = case.run.as_ref().expect("a run was started").id().to_string();
        let status = Command::new("kill").args(["-INT", &pid]).status();
        assert!(status.is_ok_and(|status| status.success()));
    };
    interrupt(&case);
    // The load has ended and the final read is next.
    meeting.wait();
    interrupt(&case);
    let mut run = case.run.take().expect("a run was started");
    run.wait().expect("it is our child");
    // The command outlives it and holds its standard error.
    meeting.done();
    let output = run.wait_with_output().expect("its output can be read");
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
    // What it left behind is judged as far as it goes.
    let check = case.bench(&["torture", "check", &history, "--json"]);
    let report: Value = serde_json::from_slice(&check.stdout).expect("JSON");
    assert_eq!(
        (check.code, &report["outcome"]),
        (1, &Value::from("incomplete")),
        "{report}"
    );
    assert!(
        report["violations"].as_array().expect("a list").is_empty(),
        "{report}"
    );
    assert!(number(&report, "acknowledged") > 0);
}

#[test]
fn damage_on_the_only_copy_is_told_apart() {
    // The journal is small, so that it does not hold the first segments any more, and the records are large.
    let mut case = Case::with_journal("8388608");
    let meeting = case.meeting("final");
    case.torture(&[
        "--records",
        "4000",
        "--rate",
        "0",
        "--record-bytes",
        "16384",
        "--topic-config",
        "segment.bytes=1048576",
        "--final-command",
        &meeting.command(),
    ]);
    meeting.wait();
    assert!(case.broker.stop().success());
    let logs = fs::read_dir(case.broker.setup.data.join("logs")).expect("the data has logs");
    let mut logs = logs.map(|entry| entry.expect("a folder").path());
    let first = logs.find(|path| path.to_string_lossy().ends_with("-0"));
    let segment = first
        .expect("partition 0 has a folder")
        .join("00000000000000000000.log");
    let mut bytes = fs::read(&segment).expect("the first segment is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&segment, bytes).expect("the data is writable");
    case.broker = case.broker.setup.start();
    meeting.done();
    let (code, report) = case.end();
    assert_eq!(
        (code, &report["outcome"]),
        (4, &Value::from("unreadable")),
        "{report}"
    );
    let violations = report["violations"].as_array().expect("a list");
    assert_eq!(violations.len(), 1, "{report}");
    assert_eq!(
        (&violations[0]["kind"], &violations[0]["partition"]),
        (&Value::from("unreadable"), &Value::from(0))
    );
    let refused = number(&violations[0], "cases");
    assert!((1..500).contains(&refused), "{report}");
    assert_eq!(
        number(&report, "final_reads") + refused,
        4000,
        "all others are served"
    );
    case.check_again(4, &report);
}

#[test]
fn a_record_that_nobody_sent_is_a_phantom() {
    let mut case = Case::new();
    let meeting = case.meeting("final");
    case.torture(&[
        "--records",
        "300",
        "--rate",
        "0",
        "--final-command",
        &meeting.command(),
    ]);
    meeting.wait();
    let wrote = case
        .broker
        .cli(&["produce", TOPIC, "--partition", "1"], b"who wrote this?\n");
    assert_eq!(wrote.code, 0, "{}", wrote.stderr);
    meeting.done();
    let (code, report) = case.end();
    assert_eq!(code, 3, "{report}");
    let violations = report["violations"].as_array().expect("a list");
    assert_eq!(violations.len(), 1, "{report}");
    assert_eq!(
        (&violations[0]["kind"], number(&violations[0], "cases")),
        (&Value::from("phantom"), 1)
    );
    assert_eq!(violations[0]["partition"], 1);
}

#[test]
fn without_a_broker_or_with_a_spoilt_history_nothing_is_proven() {
    let mut case = Case::new();
    case.torture(&["--records", "100", "--rate", "0"]);
    let (code, report) = case.end();
    assert_eq!(code, 0, "{report}");
    let history = case.file("history");
    let text = fs::read_to_string(&history).expect("the history is text");
    // An existing history is never written over.
    let address = case.broker.setup.native.to_string();
    let again = case.bench(&[
        "torture",
        "--bootstrap",
        &address,
        "--history",
        &history,
        "--topic",
        "other",
    ]);
    assert_eq!(again.code, 1, "{}", again.stderr);
    assert_eq!(fs::read_to_string(&history).expect("it is there"), text);
    // A lost line is told by the checksum; a cut file is judged as far as it goes.
    fs::write(&history, text.replacen("\nA ", "\nN ", 1)).expect("writable");
    assert_eq!(case.bench(&["torture", "check", &history]).code, 1);
    let cut = &text[..text.rfind("\nE ").expect("the final read has an end")];
    fs::write(&history, cut).expect("writable");
    let cut = case.bench(&["torture", "check", &history, "--json"]);
    let report: Value = serde_json::from_slice(&cut.stdout).expect("JSON");
    assert_eq!(
        (cut.code, &report["outcome"]),
        (1, &Value::from("incomplete")),
        "{report}"
    );
    // Nobody listens.
    case.broker.kill();
    let gone = case.bench(&[
        "torture",
        "--bootstrap",
        &address,
        "--history",
        &case.file("none"),
    ]);
    assert_eq!(gone.code, 1, "{}", gone.stderr);
    assert!(!Path::new(&case.file("none")).exists());
    assert_eq!(case.bench(&["torture", "--partitions", "0"]).code, 2);
    assert_eq!(
        case.bench(&["torture", "--topic-config", "retention.ms=1"]).code,
        2
    );
}
