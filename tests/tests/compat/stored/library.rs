//! A directory of the library, as `tests/releases/write_library.rs` left it.

use std::process::Command;

use ringfence_engine::{Engine, LeaderEpoch, LogHandle, Offset};
use ringfence_tests::process::scratch;

use super::Archive;
use crate::Release;

fn writer(release: Release, archive: &Archive) -> Command {
    let mut command = Command::new(release.program().with_file_name("write_library"));
    command.arg(archive.path("logs"));
    command
}

fn store(release: Release) -> Archive {
    let archive = Archive(scratch());
    let status = writer(release, &archive).status();
    assert!(status.is_ok_and(|status| status.success()));
    archive
}

/// The numbers in the log's records.
fn numbers(log: &LogHandle) -> Vec<u64> {
    let (mut offset, mut numbers) = (log.status().wait().expect("a status").start, Vec::new());
    loop {
        let read = log.read(offset, 1 << 20).wait().expect("records");
        if read.is_empty() {
            return numbers;
        }
        numbers.extend(read.records().map(|record| {
            let text = String::from_utf8_lossy(record.expect("a record").value.expect("a value"));
            text.trim().parse::<u64>().expect("a number")
        }));
        offset = read.next_offset();
    }
}

#[test]
fn a_library_directory_of_every_release_opens_whole() {
    let expected = [
        (0, 6_050..24_000, None),
        (1, 0..12, Some("second vote")),
        (2, 500..503, None),
        (4, 0..0, Some("only a value")),
    ];
    for release in Release::ALL.into_iter().filter(|it| *it >= Release::Seventh) {
        let archive = Archive::open(release, "library", store);
        let engine = Engine::open(archive.path("logs")).expect("it opens");
        assert!(!engine.logs().wait().expect("a list").contains(&3));
        for (number, offsets, value) in expected.clone() {
            let log = engine.log(number).wait().expect("a log");
            assert_eq!(numbers(&log), Vec::from_iter(offsets.clone()), "log {number}");
            assert_eq!(log.value().wait().expect("a value"), value.map(Vec::from));
            assert_eq!(log.append(b"0").wait().expect("an offset"), Offset(offsets.end));
        }
        let raft = engine.log(1).wait().expect("a log");
        let end = raft.epoch_end(LeaderEpoch(0)).wait().expect("an answer");
        assert_eq!(end, Some((LeaderEpoch(0), Offset(7))));
    }
}

#[test]
fn the_seventh_release_refuses_a_directory_that_has_been_converted() {
    let archive = Archive::open(Release::Seventh, "library", store);
    let engine = Engine::open(archive.path("logs")).expect("it opens");
    engine.close().expect("it closes");
    let output = writer(Release::Seventh, &archive).output().expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("format version 6 is not 3"), "{error}");
}
