//! Tests of how settings are read, layered and refused.

mod security;

use std::assert_matches;
use std::path::PathBuf;

use super::*;
use crate::NodeId;

fn flags(entries: &[(&str, &str)]) -> Layer {
    Layer::flags(entries.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect())
}

fn build(entries: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let mut all = vec![("log.dirs", "data")];
    all.extend_from_slice(entries);
    Config::from_layers(&[flags(&all)])
}

#[test]
fn later_layers_win() {
    let file = Layer::from_toml(
        "node.id = 3\n[log]\ndirs = \"from-file\"\nretention.hours = 2\n[log.segment]\nbytes = 1048576\n",
    )
    .unwrap();
    let env = Layer::from_env(
        [
            ("RINGFENCE_LOG_DIRS".to_owned(), "from-env".to_owned()),
            ("RINGFENCE_NODE_ID".to_owned(), "4".to_owned()),
            ("RINGFENCE_BOOTSTRAP".to_owned(), "not a setting".to_owned()),
            ("PATH".to_owned(), "/bin".to_owned()),
        ]
        .into_iter(),
    );
    let config = Config::from_layers(&[file, env, flags(&[("node.id", "5")])]).unwrap();
    assert_eq!(config.node_id, NodeId(5));
    assert_eq!(config.data_dir, PathBuf::from("from-env"));
    assert_eq!(config.topic_defaults.segment_bytes, 1 << 20);
    assert_eq!(config.topic_defaults.retention_ms, Some(2 * 3_600_000));
}

#[test]
fn listeners_and_cores() {
    let config = build(&[
        ("listeners", "NATIVE://0.0.0.0:19192, ADMIN://[::1]:1"),
        ("advertised.listeners", "NATIVE://broker.example:7"),
        ("shard.cores", "0,2-4"),
    ])
    .unwrap();
    assert_eq!(config.native, "0.0.0.0:19192".parse().unwrap());
    assert_eq!(config.admin, "[::1]:1".parse().unwrap());
    assert_eq!(config.advertised_native.unwrap().to_string(), "broker.example:7");
    assert_eq!(config.cores, Cores::List(vec![0, 2, 3, 4]));
    assert_eq!(build(&[("shard.cores", "4")]).unwrap().cores, Cores::Count(4));
    assert_eq!(
        build(&[("shard.cores", "3-3")]).unwrap().cores,
        Cores::List(vec![3])
    );
}

#[test]
fn bad_values_are_refused_by_name() {
    for (key, value, part) in [
        ("node.id", "-1", "whole number"),
        ("shard.cores", "0", "at least 1"),
        ("shard.cores", "1,1", "twice"),
        ("shard.cores", "5-2", "range"),
        ("log.segment.bytes", "10", "between"),
        ("log.retention.ms", "-0.5", "-1"),
        ("listeners", "OTHER://127.0.0.1:1", "NATIVE"),
        ("listeners", "NATIVE://nonsense", "HOST:PORT"),
        (
            "listeners",
            "KAFKA://127.0.0.1:1,KAFKA://127.0.0.1:2",
            "one KAFKA listener",
        ),
        ("log.message.timestamp.type", "Sometimes", "CreateTime"),
        ("log.durability", "maybe", "sync"),
        ("metadata.store", "zookeeper://h:1", "embedded"),
        ("metadata.store", "etcd://h:x", "etcd"),
        ("etcd.ssl.key", "k", "must be set together"),
        ("log.dirs", "a,b,a/", "listed twice"),
        ("log.journal.dir", "a,b", "one directory"),
    ] {
        let error = build(&[(key, value)]).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(key) && text.contains(part), "{key}={value}: {text}");
    }
    assert_matches!(
        build(&[("no.such.key", "1")]),
        Err(ConfigError::UnknownKey { .. })
    );
    assert_matches!(
        Config::from_layers(&[]),
        Err(ConfigError::Missing { key: "log.dirs", .. })
    );
    assert_matches!(Layer::from_toml("= 3"), Err(ConfigError::Syntax(_)));
    assert_matches!(
        build(&[
            ("socket.request.max.bytes", "200000000"),
            ("max.in.flight.bytes.per.connection", "199999999")
        ]),
        Err(ConfigError::Contradiction(_))
    );
}

#[test]
fn a_setting_of_kafka_that_would_keep_records_is_refused_with_one_that_does() {
    let lag = "log.cleaner.min.compaction.lag.ms";
    for (key, keeping, usual, ours) in [
        ("log.cleaner.enable", "False", "true", lag),
        ("log.cleaner.threads", "0", "2", lag),
        (
            "log.initial.task.delay.ms",
            "3600000",
            "30000",
            "log.retention.check.interval.ms",
        ),
        (
            "log.message.timestamp.difference.max.ms",
            "60000",
            parse::UNLIMITED,
            "log.message.timestamp.before.max.ms",
        ),
    ] {
        let error = build(&[(key, keeping)]).unwrap_err().to_string();
        assert!(error.contains(key) && error.contains(ours), "{error}");
        build(&[(key, usual), (ours, parse::UNLIMITED)]).unwrap();
    }
}

#[test]
fn a_directory_that_is_not_meant_as_typed_is_refused_in_every_setting() {
    let settings = |path: &str| {
        [
            ("log.dirs", path.to_owned()),
            ("log.dirs", format!("/first, {path}")),
            ("log.journal.dir", path.to_owned()),
            ("metadata.log.dir", path.to_owned()),
        ]
    };
    for path in [
        "\"/data\"",
        "'/data'",
        "\u{201c}/data\u{201d}",
        "[\"/data\"]",
        "[/data]",
        "~/data",
        "~kafka",
        "${DATA}/x",
        "/mnt/$HOST/x",
        "/data-$(POD_NAME)",
        "/data # comment",
        "/data\t#comment",
        "/data ; comment",
        "/data\n/other",
    ] {
        for (key, value) in settings(path) {
            let error = build(&[(key, &value)]).unwrap_err().to_string();
            assert!(error.contains("taken literally"), "{error}");
        }
    }
    assert!(build(&[(tier::URL, "file:///mnt/${BUCKET}")]).is_err());
    for path in ["/home/o'brien/my data", "/mnt/c$/a#1", "./data~", "/mnt/[1]"] {
        for (key, value) in settings(path) {
            build(&[(key, &value)]).unwrap();
        }
    }
}

#[test]
fn the_images_directory_does_not_silently_replace_that_of_the_file() {
    let read = |file: &str, variable: &str, flag: &[(&str, &str)]| {
        let variables = [("RINGFENCE_LOG_DIRS".to_owned(), variable.to_owned())];
        let layers = [
            Layer::from_toml(file).unwrap(),
            Layer::from_env(variables.into_iter()),
            flags(flag),
        ];
        Config::from_layers(&layers).map(|it| it.data_dir)
    };
    let error = read("log.dirs = '/data'", "/var/lib/ringfence", &[]).unwrap_err();
    assert!(error.to_string().contains("RINGFENCE_LOG_DIRS=/data"), "{error}");
    for (file, variable, flag, expected) in [
        ("log.dirs = '/data'", "/data", &[][..], "/data"),
        ("", "/var/lib/ringfence", &[], "/var/lib/ringfence"),
        (
            "log.dirs = '/var/lib/ringfence/'",
            "/var/lib/ringfence",
            &[],
            "/var/lib/ringfence",
        ),
        ("log.dirs = '/var/lib/ringfence'", "/mnt", &[], "/mnt"),
        (
            "log.dirs = '/data'",
            "/var/lib/ringfence",
            &[("log.dirs", "/mnt")],
            "/mnt",
        ),
    ] {
        assert_eq!(read(file, variable, flag), Ok(expected.into()));
    }
}

#[test]
fn a_value_of_kafkas_beyond_our_range_is_taken_as_the_nearest() {
    for (key, kafkas, ours) in [
        ("log.retention.hours", "-5", "-1"),
        ("log.retention.bytes", "-2", "-1"),
        ("message.max.bytes", "104857600", "67108864"),
        ("broker.session.timeout.ms", "600000", "60000"),
        ("queued.max.requests", "50", "100"),
        ("queued.max.request.bytes", "0", "268435456"),
        ("connections.max.idle.ms", "-2", "9223372036854775807"),
        ("ssl.enabled.protocols", "TLSv1.2, TLSv1.1,TLSv1", "TLSv1.2"),
    ] {
        let key = Key::find(key).unwrap();
        assert_eq!(
            foreign::substitute(key, kafkas).as_deref(),
            Some(ours),
            "{}",
            key.name
        );
    }
    assert!(build(&[("ssl.enabled.protocols", "TLSv1.1")]).is_err());
    for key in KEYS {
        for nearest in ["0", parse::UNLIMITED]
            .into_iter()
            .filter_map(|it| key.nearest(it))
        {
            assert_eq!(key.set(&mut Draft::default(), &nearest), Ok(()), "{}", key.name);
        }
    }
}

#[test]
fn what_kafka_accepts_is_accepted_unless_it_could_not_be_honored() {
    let refused = [
        // No cluster could work with these.
        "min.insync.replicas=2147483647",
        "num.partitions=2147483647",
        "offsets.topic.replication.factor=32767",
        "socket.request.max.bytes=1",
        // The feature does not exist.
        "errors.deadletterqueue.group.enable=True",
        "log.cleaner.threads=0",
    ];
    let only_in_a_file = [
        // They have an effect, and are read at startup.
        "log.cleaner.dedupe.buffer.size",
        "log.segment.delete.delay.ms",
        "num.replica.fetchers",
        "producer.id.expiration.ms",
        "remote.log.manager.copy.max.bytes.per.second",
        "remote.log.manager.fetch.max.bytes.per.second",
        // Their user relies on an effect, and only a file's settings get a warning.
        "cordoned.log.dirs",
        "max.connection.creation.rate",
        "metric.reporters",
    ];
    let groups = build(&[]).unwrap().groups;
    let mut wrong = Vec::new();
    for line in include_str!("kafka_values.txt")
        .lines()
        .filter(|it| !it.starts_with('#'))
    {
        let [scope, key, values @ ..] = &line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        for value in values.iter().map(|it| it.trim_matches('"')) {
            let is_accepted = match *scope {
                "topic" => TopicConfig::new([(*key, value)]).is_ok(),
                "group" => groups.check_override(key, value).is_ok(),
                _ => build(&[(key, value)]).is_ok(),
            };
            let is_wanted = !refused.contains(&&*format!("{key}={value}"));
            let is_live = is_wanted && !only_in_a_file.contains(key);
            if is_accepted != is_wanted || (*scope == "live" && live::validate(key, value).is_ok() != is_live)
            {
                wrong.push(format!("{scope} {key}={value}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn brokers_of_several_hosts_name_addresses_that_lead_to_them() {
    const FAR: (&str, &str) = ("metadata.store", "etcd://10.0.0.1:2379");
    const NEAR: (&str, &str) = ("metadata.store", "etcd://127.0.0.1:2379,localhost,[::1]:5");
    const BOTH: &str = "NATIVE://10.0.0.2:9192,CONTROLLER://0.0.0.0:9193";
    for (entries, refused) in [
        (&[NEAR][..], None),
        (&[FAR], Some("--native 10.0.0.12:9192")),
        (&[FAR, ("listeners", "NATIVE://10.0.0.2:9192")], Some("--control")),
        // Each host may have an etcd of its own.
        (
            &[NEAR, ("listeners", "NATIVE://10.0.0.2:9192")],
            Some("--control"),
        ),
        (&[FAR, ("listeners", BOTH)], None),
        (
            &[
                FAR,
                (
                    "advertised.listeners",
                    "NATIVE://127.0.0.1:9192,CONTROLLER://127.0.0.1:9193",
                ),
            ],
            None,
        ),
    ] {
        let error = build(entries).err().map(|error| error.to_string());
        assert_eq!(error.is_some(), refused.is_some(), "{entries:?}: {error:?}");
        let error = error.unwrap_or_default();
        assert!(
            error.contains(refused.unwrap_or_default()),
            "{entries:?}: {error}"
        );
    }
}

#[test]
fn keys_are_unique_and_documented() {
    let mut names: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), KEYS.len());
    assert!(KEYS.iter().all(|key| !key.doc.is_empty()));
}

#[test]
fn stated_defaults_agree_with_those_of_the_topic_settings() {
    for key in KEYS {
        let mut draft = Draft::default();
        if let Some(default) = key.default {
            key.set(&mut draft, default).expect(key.name);
        }
        assert_eq!(
            format!("{:?}", draft.config),
            format!("{:?}", Config::built_in()),
            "{}",
            key.name
        );
    }
}

#[test]
fn settings_of_services_are_typed_too() {
    let config = build(&[
        ("group.max.size", "7"),
        ("offsets.retention.minutes", "1h"),
        ("etcd.compaction", "never"),
        ("authorizer.class.name", "StandardAuthorizer"),
        ("super.users", "User:a; User:b"),
        ("num.partitions", "3"),
    ])
    .unwrap();
    let settings = &config;
    assert_eq!(
        (settings.groups.max_members, settings.groups.max_leaving()),
        (7, 10_000)
    );
    assert_eq!(settings.groups.retention_ms, 3_600_000);
    assert_eq!(settings.etcd_compaction, etcd::CompactionMode::Never);
    assert_eq!(Vec::from_iter(&settings.super_users), ["User:a", "User:b"]);
    assert_eq!(config.num_partitions, 3);
    assert!(settings.validates_compressed && settings.journal_dir.is_none());
}

#[test]
fn settings_that_a_program_adds_unchecked_apply_if_they_parse() {
    let given = [
        ("group.min.session.timeout.ms", "0"),
        ("group.max.size", "many"),
        ("no.such.key", "1"),
    ];
    let groups = Config::of(&given.map(|(key, value)| (key.into(), value.into())).into()).groups;
    assert_eq!((groups.session_timeout_ms.min, groups.max_members), (0, 10_000));
}
