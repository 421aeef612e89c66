//! Input as people type it.

use ringfence_tests::process::{Setup, cli, scratch};

#[test]
fn units_aliases_blank_lines_and_relative_positions() {
    let dir = scratch();
    let broker = Setup::new(dir.path())
        .args(&[
            "--journal-bytes",
            "64MiB",
            "--set",
            "num.io.threads=8",
            "--set",
            "num.network.threads=3",
        ])
        .start();
    assert!(
        broker
            .output()
            .contains("no effect here: num.io.threads, num.network.threads")
    );
    let run = |line: &str, input: &str| {
        let output = broker.cli(&line.split(' ').collect::<Vec<_>>(), input.as_bytes());
        String::from_utf8_lossy(&output.stdout).into_owned() + &output.stderr
    };
    assert!(run("topics create t --config retension.ms=7d", "").contains("did you mean 'retention.ms'"));
    run("topics create t --config retention.ms=7d", "");
    assert!(run("topics describe t", "").contains("604800000"));
    let summary = run(
        "produce t --key-separator : --batch-bytes 1KiB",
        "a:1\n\nb:2\n \r\nc:3\n",
    );
    assert!(
        summary.contains("3 of 3") && summary.contains("2 blank"),
        "{summary}"
    );
    for (from, expected) in [
        ("-2", "2\n3\n"),
        ("-10", "1\n2\n3\n"),
        ("2020-12-01T00:00:00+01:00", "1\n2\n3\n"),
        ("2999-01-01", ""),
    ] {
        assert_eq!(run(&format!("consume t --from {from}"), ""), expected);
    }
    let list = |address: std::net::SocketAddr| {
        cli(
            &broker.setup.program,
            &["topics", "list", "--bootstrap-server", &address.to_string()],
            b"",
        )
    };
    assert_eq!(list(broker.setup.native).code, 0);
    assert!(list(broker.setup.kafka).stderr.contains("this is the Kafka port"));
}
