//! The command line against a running broker.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringfence_tests::process::{CliOutput, cli, program, scratch};

use super::{Fixture, setup};

#[track_caller]
fn done(output: CliOutput) -> String {
    assert_eq!(output.code, 0, "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn the_version_names_a_commit_and_heads_the_changelog() {
    let version = env!("CARGO_PKG_VERSION");
    let line = done(cli(program(), &["--version"], b""));
    let commit = line
        .strip_prefix(&format!("ringfence {version} ("))
        .and_then(|rest| rest.strip_suffix(")\n"));
    let is_hash = |text: &str| text.len() == 7 && u32::from_str_radix(text, 16).is_ok();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let is_checkout = root.join(".git").exists();
    assert!(
        commit.is_some_and(|commit| is_hash(commit) || (commit == "unknown" && !is_checkout)),
        "{line}"
    );
    let changelog = fs::read_to_string(root.join("CHANGELOG.md")).expect("a changelog");
    let mut headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    assert_eq!(headings.next(), Some(version));
}

#[test]
fn lines_go_in_and_come_out() {
    let f = Fixture::new();
    done(
        f.broker
            .cli(&["topics", "create", "lines", "--partitions", "1"], b""),
    );
    let input = b"first\n\nthird with \xff\xfe bytes\nlast without newline";
    done(f.broker.cli(&["produce", "lines"], input));
    let output = f
        .broker
        .cli(&["consume", "lines", "--from", "beginning", "--max", "4"], b"");
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(output.stdout, [&input[..], b"\n"].concat());
    let json = done(
        f.broker
            .cli(&["consume", "lines", "--from", "2", "--max", "2", "--json"], b""),
    );
    let records: Vec<serde_json::Value> = json
        .lines()
        .map(|line| serde_json::from_str(line).expect("a JSON record per line"))
        .collect();
    assert_eq!(records.len(), 2);
    assert_eq!(records[1]["offset"], 3);
    assert_eq!(records[1]["value"], "last without newline");
}

#[test]
fn many_lines_over_many_partitions() {
    let f = Fixture::new();
    done(
        f.broker
            .cli(&["topics", "create", "many", "--partitions", "4"], b""),
    );
    let input: Vec<u8> = (0..50_000)
        .flat_map(|n| format!("line {n}\n").into_bytes())
        .collect();
    done(f.broker.cli(&["produce", "many"], &input));
    let out = done(
        f.broker
            .cli(&["consume", "many", "--from", "beginning", "--max", "50000"], b""),
    );
    let mut found: Vec<&str> = out.lines().collect();
    found.sort_unstable_by_key(|line| {
        line.trim_start_matches("line ")
            .parse::<u32>()
            .unwrap_or(u32::MAX)
    });
    let text = String::from_utf8(input).expect("text");
    assert_eq!(found, text.lines().collect::<Vec<_>>());
}

#[test]
fn topics_are_managed() {
    let f = Fixture::new();
    done(f.broker.cli(
        &[
            "topics",
            "create",
            "managed",
            "--partitions",
            "3",
            "--config",
            "retention.ms=1000000",
        ],
        b"",
    ));
    let list = done(f.broker.cli(&["topics", "list"], b""));
    assert!(list.contains("managed"), "{list}");
    let described = done(f.broker.cli(&["topics", "describe", "managed", "--json"], b""));
    serde_json::from_str::<serde_json::Value>(&described).expect("JSON");
    assert!(
        described.contains("retention.ms") && described.contains("1000000"),
        "{described}"
    );
    done(f.broker.cli(
        &["topics", "alter", "managed", "--config", "retention.ms=2000000"],
        b"",
    ));
    let described = done(f.broker.cli(&["topics", "describe", "managed"], b""));
    assert!(described.contains("2000000"), "{described}");
    let cluster = done(f.broker.cli(&["cluster"], b""));
    assert!(cluster.contains("managed"), "{cluster}");
    done(f.broker.cli(&["topics", "delete", "managed"], b""));
    let list = done(f.broker.cli(&["topics", "list"], b""));
    assert!(!list.contains("managed"), "{list}");
}

#[test]
fn failures_have_status_1_and_a_message() {
    let f = Fixture::new();
    for args in [
        &["consume", "nobody", "--from", "beginning", "--max", "1"][..],
        &["topics", "delete", "nobody"],
        &["topics", "create", "a/b", "--partitions", "1"],
        &[
            "topics",
            "create",
            "x",
            "--partitions",
            "1",
            "--config",
            "nonsense=1",
        ],
    ] {
        let output = f.broker.cli(args, b"");
        assert_eq!(output.code, 1, "{args:?}: {output:?}");
        assert!(!output.stderr.is_empty(), "{args:?}");
        assert!(!output.stderr.contains("panicked"), "{output:?}");
    }
    let nobody = cli(program(), &["topics", "list", "--bootstrap", "127.0.0.1:1"], b"");
    assert_eq!(nobody.code, 1, "{nobody:?}");
    assert!(nobody.stderr.contains("127.0.0.1:1"), "{nobody:?}");
    let usage = cli(program(), &["topics", "fly"], b"");
    assert_eq!(usage.code, 2, "{usage:?}");
}

#[test]
fn doctor_looks_at_the_machine() {
    let f = Fixture::new();
    let dir = f.dir.path().to_str().expect("scratch folders have plain names");
    let output = cli(program(), &["doctor", "--data-dir", dir], b"");
    let text = String::from_utf8_lossy(&output.stdout).to_lowercase();
    for word in ["kernel", "memlock", "direct"] {
        assert!(text.contains(word), "{word}: {output:?}");
    }
}

#[test]
fn doctor_gives_tuning_advice_without_failing() {
    let dir = scratch();
    let dir = dir.path().to_str().expect("scratch folders have plain names");
    let doctor = |pid: &str| {
        cli(
            program(),
            &["doctor", "--data-dir", dir, "--json", "--pid", pid],
            b"",
        )
    };
    let report = done(doctor(&std::process::id().to_string()));
    for check in [
        "mount options",
        "CPU governor",
        "NUMA",
        "cgroup CPU",
        "cgroup I/O",
    ] {
        assert!(report.contains(&format!("\"{check}\"")), "{check}: {report}");
    }
    let missing = doctor("0");
    assert_eq!(missing.code, 1, "{missing:?}");
    assert!(missing.stderr.contains("process 0 does not exist"), "{missing:?}");
}

#[test]
fn doctor_judges_the_limits_of_the_broker() {
    let dir = scratch();
    let broker = setup(&dir).wrapper(&["prlimit", "--nofile=777"]).start();
    let (dir, pid) = (dir.path().display().to_string(), broker.pid().to_string());
    let report = done(cli(
        program(),
        &["doctor", "--data-dir", &dir, "--pid", &pid],
        b"",
    ));
    for words in ["RLIMIT_NOFILE 777,", "may write to", "sees the same"] {
        assert!(report.contains(words), "{words}: {report}");
    }
}

/// All files below `dir`.
fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir)
        .expect("the data directory is readable")
        .flatten()
    {
        let path = entry.path();
        if path.is_dir() {
            files(&path, found);
        } else {
            found.push(path);
        }
    }
}

#[test]
fn dump_verifies_files_and_finds_a_flipped_bit() {
    let mut f = Fixture::new();
    done(
        f.broker
            .cli(&["topics", "create", "dumped", "--partitions", "1"], b""),
    );
    let line = "x".repeat(999) + "\n";
    done(f.broker.cli(&["produce", "dumped"], line.repeat(2000).as_bytes()));
    assert!(f.broker.stop().success());
    let mut all = Vec::new();
    files(&f.broker.setup.data.join("logs"), &mut all);
    let segment = all.into_iter().find(|path| {
        path.extension().is_some_and(|e| e == "log") && path.metadata().is_ok_and(|m| m.len() > 1 << 20)
    });
    let segment = segment.expect("two megabytes are written back at a clean stop");
    let path = segment.to_str().expect("scratch folders have plain names");
    let good = cli(program(), &["dump", "--verify", path], b"");
    assert_eq!(good.code, 0, "{good:?}");
    let mut bytes = fs::read(&segment).expect("the segment is readable");
    bytes[500_000] ^= 4;
    fs::write(&segment, bytes).expect("the segment is writable");
    let bad = cli(program(), &["dump", "--verify", path], b"");
    assert_eq!(bad.code, 1, "{bad:?}");
    let epochs = segment.with_file_name("leader-epoch-checkpoint");
    let epochs = cli(program(), &["dump", epochs.to_str().expect("a plain name")], b"");
    let is_entry = |line: &str| {
        line.trim()
            .split_once(' ')
            .is_some_and(|(epoch, start)| epoch.parse::<u32>().is_ok() && start == "0")
    };
    assert!(
        String::from_utf8_lossy(&epochs.stdout).lines().any(is_entry),
        "{epochs:?}"
    );
}

#[test]
fn dump_names_the_records_that_are_only_in_the_journal() {
    let mut f = Fixture::new();
    done(
        f.broker
            .cli(&["topics", "create", "fresh", "--partitions", "1"], b""),
    );
    done(f.broker.cli(&["produce", "fresh"], b"a\nb\nc\n"));
    let data = f.broker.setup.data.clone();
    let dump = || {
        String::from_utf8(cli(program(), &["dump", "--records", data.to_str().unwrap()], b"").stdout).unwrap()
    };
    let running = dump();
    assert!(
        running.contains("base_offset=0 next_offset=3 cause=these records are only in the journal"),
        "{running}"
    );
    assert!(f.broker.stop().success());
    let stopped = dump();
    assert!(
        stopped.contains("value=c") && !stopped.contains("left out"),
        "{stopped}"
    );
}

#[test]
fn dump_and_scrub_miss_what_was_deleted() {
    let mut f = Fixture::new();
    let create = [
        "topics",
        "create",
        "cut",
        "--partitions",
        "1",
        "--config",
        "segment.bytes=9000000",
    ];
    done(f.broker.cli(&create, b""));
    let line = "x".repeat(999) + "\n";
    done(f.broker.cli(&["produce", "cut"], line.repeat(60_000).as_bytes()));
    // Of the first segment only a checkpoint tells: the second one from now on began when all of these were there.
    let checkpoints = || f.broker.metric("ringfence_checkpoints_total");
    let enough = checkpoints() + 2.0;
    while checkpoints() < enough {
        done(f.broker.cli(&["produce", "cut"], line.repeat(2_000).as_bytes()));
    }
    assert!(f.broker.stop().success());
    let data = f.broker.setup.data.clone();
    let data = data.to_str().expect("scratch folders have plain names");
    let good = cli(program(), &["dump", "--verify", data], b"");
    assert_eq!(good.code, 0, "{good:?}");
    let mut all = Vec::new();
    files(&f.broker.setup.data, &mut all);
    all.retain(|path| path.extension().is_some_and(|e| e == "log"));
    all.sort();
    assert!(all.len() > 4, "{all:?}");
    let journal = f.broker.setup.data.join("journal/1/0/001");
    for path in [&all[0], &all[2], &journal] {
        let aside = path.with_extension("aside");
        fs::rename(path, &aside).expect("the data directory is writable");
        let bad = cli(program(), &["dump", "--verify", data], b"");
        assert_eq!(bad.code, 1, "{path:?}: {}", String::from_utf8_lossy(&bad.stdout));
        fs::rename(&aside, path).expect("the data directory is writable");
    }
    for (gone, ranges) in [(0, 1), (2, 2)] {
        fs::remove_file(&all[gone]).expect("the data directory is writable");
        f.broker = f.broker.setup.start();
        let scrub = f.broker.cli(&["scrub", "cut", "--json"], b"");
        let report = String::from_utf8_lossy(&scrub.stdout).into_owned();
        assert_eq!(scrub.code, 1, "{scrub:?}");
        assert!(
            report.contains(&format!("\"damaged_ranges\":{ranges}")),
            "{report}"
        );
        assert!(f.broker.stop().success());
    }
}

#[test]
fn a_line_that_the_topic_does_not_take_is_named() {
    let f = Fixture::new();
    let create = [
        "topics",
        "create",
        "narrow",
        "--partitions",
        "1",
        "--config",
        "max.message.bytes=2000",
    ];
    done(f.broker.cli(&create, b""));
    let lines = format!("{}{}\nlast\n", "short line\n".repeat(500), "x".repeat(3000));
    let output = f.broker.cli(&["produce", "narrow"], lines.as_bytes());
    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.stderr.contains("line 501 ") && output.stderr.contains("max.message.bytes"),
        "{output:?}"
    );
    let stored = done(
        f.broker
            .cli(&["consume", "narrow", "--from", "beginning", "--max", "500"], b""),
    );
    assert_eq!(stored.lines().count(), 500);
}

/// Records that a full disk refuses are sent again, and the user hears why.
#[test]
fn produce_says_why_it_waits() {
    let f = Fixture::with(|setup| setup.args(&["--enable-fault-injection"]));
    done(
        f.broker
            .cli(&["topics", "create", "full", "--partitions", "1"], b""),
    );
    f.broker.run("fault scenario disk-full", "");
    let mut produce = Command::new(program())
        .args([
            "produce",
            "full",
            "--bootstrap",
            &f.broker.setup.native.to_string(),
        ])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let mut input = produce.stdin.take().expect("it is piped");
    input.write_all(b"one\ntwo\n").expect("the command reads");
    drop(input);
    let mut told = BufReader::new(produce.stderr.take().expect("it is piped"));
    let mut line = String::new();
    told.read_line(&mut line).expect("text");
    assert!(line.contains("DISK_FULL"), "{line}");
    assert!(
        f.broker.output().contains("the disk is full"),
        "{}",
        f.broker.output()
    );
    done(f.broker.cli(&["fault", "clear"], b""));
    assert!(produce.wait().expect("it ends").success());
}

/// What shells and `man` read is made by the program itself.
#[test]
fn completions_and_manual_pages_are_there() {
    let dir = scratch();
    for shell in ["bash", "zsh", "fish"] {
        let script = done(cli(program(), &["completions", shell], b""));
        assert!(
            script.contains("ringfence") && script.contains("consume"),
            "{shell}:\n{script}"
        );
    }
    let script = done(cli(program(), &["completions", "bash"], b""));
    done(cli(Path::new("bash"), &["-n"], script.as_bytes()));
    let pages = dir.path().join("man");
    let path = pages.to_str().expect("scratch folders have plain names");
    done(cli(program(), &["man", path], b""));
    for page in ["ringfence.1", "ringfence-serve.1", "ringfence-produce.1"] {
        let text = fs::read_to_string(pages.join(page)).expect(page);
        assert!(text.contains(".TH") && text.contains(".SH"), "{page}:\n{text}");
    }
}
