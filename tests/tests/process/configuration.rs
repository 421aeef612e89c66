//! Which configuration files are accepted, and what `doctor` says of them.

use ringfence_core::settings::{Config, KEYS, Layer};
use ringfence_harness::process::{cli, program, scratch};

fn read(key: &str, value: &str) -> Result<Config, String> {
    let layer = |key: &str, value: &str| Layer::flags(vec![(key.into(), value.into())]);
    Config::from_layers(&[layer("log.dirs", "d"), layer(key, value)]).map_err(|error| error.to_string())
}

#[test]
fn every_setting_of_kafka_is_known_and_takes_its_default() {
    // There is no Kerberos, and ids are not generated.
    let refused = ["sasl.enabled.mechanisms=GSSAPI", "broker.id=-1", "node.id=-1"];
    for line in include_str!("kafka-defaults.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        match line.split_once('=') {
            Some((key, value)) => {
                let error = read(key, value).err();
                assert_eq!(error.is_some(), refused.contains(&line), "{line}: {error:?}");
            }
            None => assert!(
                !read(line, "1").is_err_and(|error| error.contains("unknown setting")),
                "{line}"
            ),
        }
    }
    assert!(read("sasl.kerberos.principal.to.local.rules", "RULE:[1:$1]").is_err());
}

#[test]
fn a_misspelling_of_any_setting_is_refused() {
    for key in KEYS {
        let (name, value) = (key.name, key.default_value().unwrap_or_default());
        let shortened = std::iter::once(name[..name.len() - 1].to_owned());
        let without_unit = name.strip_suffix(".ms").map(str::to_owned);
        for typo in shortened.chain(without_unit).chain([format!("{name}s")]) {
            assert!(
                read(&typo, &value).is_err_and(|error| error.contains(&typo)),
                "{typo}"
            );
        }
    }
}

#[test]
fn doctor_checks_the_broker_of_the_file() {
    let scratch = scratch();
    let dir = scratch.path().to_str().expect("text");
    let file = format!("{dir}/server.properties");
    for (lines, code, expected) in [
        ("", 0, "data directory: DIR"),
        ("log.dirs=DIR/new/data", 0, "DIR/new/data does not exist"),
        ("log.dirs=DIR/server.properties", 1, "not a directory"),
        ("log.journal.dir=DIR/server.properties", 1, "log.journal.dir: "),
        ("metadata.log.dir=DIR/server.properties", 1, "metadata.log.dir: "),
        ("metadata.log.dirs=DIR", 1, "did you mean 'metadata.log.dir'"),
        ("shard.cores=1023", 1, "1023 asked for"),
        (
            "socket.request.max.bytes=209715200\nauto.include.jmx.reporter=true",
            0,
            "no effect here: auto.include.jmx.reporter",
        ),
        ("num.partitions=100001", 0, "max.partitions.per.topic"),
        ("max.connections=2147483647", 0, "is taken as 10000"),
        (
            "config.providers=env\nbroker.rack=${env:R}\nssl.provider=a",
            1,
            "2 settings must change",
        ),
        (
            "listeners=SASL_PLAINTEXT://:0",
            1,
            "sasl.plaintext.allowed.listeners",
        ),
        (
            "listeners=SASL_PLAINTEXT://:0\nsasl.plaintext.allowed.listeners=SASL_PLAINTEXT\n\
             listener.security.protocol.map=NATIVE:SASL_PLAINTEXT,ADMIN:SASL_PLAINTEXT",
            0,
            "can read passwords",
        ),
        (
            "listener.security.protocol.map=KAFKA:SASL_PLAINTEXT\nsasl.enabled.mechanisms=OAUTHBEARER",
            1,
            "jwks.endpoint.url",
        ),
        ("etcd.username=a", 0, "single node"),
        ("log.journal.bytes=16MiB", 0, "journal is too small"),
        ("log.memory.bytes=1099511627776", 0, "remove log.memory.bytes"),
    ] {
        std::fs::write(&file, format!("log.dirs=DIR\n{lines}").replace("DIR", dir)).expect("a file");
        let output = cli(program(), &["doctor", "--config", &file], b"");
        let report = String::from_utf8_lossy(&output.stdout).replace(dir, "DIR");
        assert!(
            output.code == code && report.contains(expected),
            "{lines}: {report}"
        );
    }
    assert!(!scratch.path().join("new").exists());
}
