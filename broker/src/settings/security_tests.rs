//! A security setting takes effect or is refused, whichever source it comes from.

use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;

use super::security::{ClientAuth, Policy};
use super::*;

const TLS: &str = "ssl.keystore.location=k\nssl.truststore.location=t\n";
const MAP: &str = "listener.security.protocol.map";
const CLUSTER: &str = "metadata.store=etcd://localhost\n";

fn pairs(text: &str) -> impl Iterator<Item = (String, String)> {
    let pairs = text.lines().map(|line| line.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned()))
}

/// From lines of properties, of variables without their prefix, and of flags.
fn build(file: &str, environment: &str, flags: &str) -> Result<Config, String> {
    let file = Layer::from_file("a.properties".as_ref(), format!("log.dirs=/d\n{file}").into()).unwrap();
    let environment =
        Layer::from_env(pairs(environment).map(|(name, value)| (format!("{ENV_PREFIX}{name}"), value)));
    Config::from_layers(&[file, environment, Layer::flags(pairs(flags).collect())])
        .map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused(result: Result<Config, String>, part: &str) {
    let error = result.expect_err(part);
    assert!(error.contains(part), "{error}");
}

#[test]
fn the_environment_sets_a_listeners_own_settings() {
    for (listener, variable) in [
        ("KAFKA", "KAFKA"),
        ("KAFKA", "PLAINTEXT"),
        ("MY_SSL", "MY_SSL"),
        ("MY_SSL", "MY__SSL"),
        ("MY-SSL", "MY___SSL"),
    ] {
        let own = listener.to_lowercase();
        let file = format!(
            "{TLS}listeners={listener}://localhost:1\n{MAP}={listener}:SSL\nlistener.name.{own}.ssl.client.auth=none"
        );
        let config = build(
            &file,
            &format!("LISTENER_NAME_{variable}_SSL_CLIENT_AUTH=required"),
            "",
        )
        .unwrap();
        assert_eq!(
            Policy::of(&config.given, listener).client_auth,
            ClientAuth::Required,
            "{variable}"
        );
    }
}

#[test]
fn the_environment_is_refused_for_security_settings_that_are_unknown() {
    for (variable, part) in [
        ("SSL_CIPHER_SUITES=a", "not supported"),
        ("SSL_CLIENTAUTH=required", "did you mean 'ssl.client.auth'"),
        ("LISTENER_NAME_KAFKA_PLAIN_SASL_JAAS_CONFIG=a", "not supported"),
        ("LISTENER_NAME_KAFAK_SSL_CLIENT_AUTH=required", "not in listeners"),
        ("LISTENERS_SECURITY_PROTOCOL_MAP=KAFKA:SSL", "did you mean"),
        ("AUTHORISER_CLASS_NAME=StandardAuthorizer", "did you mean"),
        ("ETCD_SSL_CACERT=a", "not supported"),
        ("LOG_CLEANUP_POLICY=compacted", "cleanup.policy"),
        ("AUTHORIZER_CLASS_NAME=", "empty variable"),
    ] {
        assert_refused(
            build("authorizer.class.name=StandardAuthorizer", variable, ""),
            part,
        );
    }
    let others =
        "BOOTSTRAP=a\nLOG=debug\nADMIN_PASSWORD=a\nSSL_SERVICE_HOST=a\nSSL_PORT_9093_TCP=a\nNUM_IO_THREADS=8";
    assert_eq!(
        build("", &format!("{others}\nBROKER_ID=4"), "").unwrap().node_id,
        4
    );
    let latin = |name: &str| [(name.into(), std::ffi::OsString::from_vec(vec![0xe4]))].into_iter();
    assert!(Layer::from_os_env(latin("RINGFENCE_SSL_CRL_LOCATION")).is_err());
    assert!(Layer::from_os_env(latin("HOME")).is_ok());
}

#[test]
fn the_finest_unit_wins_within_each_source_and_a_later_source_over_an_earlier() {
    for (config, expected) in [
        (build("", "LOG_RETENTION_MS=-1\nLOG_RETENTION_HOURS=1", ""), None),
        (build("", "", "log.retention.ms=-1\nlog.retention.hours=1"), None),
        (
            build("log.retention.ms=-1", "", "log.retention.hours=1"),
            Some(3_600_000),
        ),
    ] {
        let config = config.unwrap();
        let described = config.settings().topic.settings;
        assert_eq!(
            [config.topic_defaults.retention_ms, described.retention_ms],
            [expected; 2]
        );
    }
}

#[test]
fn the_listeners_of_the_image_are_a_default() {
    let image = "DEFAULT_LISTENERS=KAFKA://:9092,NATIVE://:9192,CONTROLLER://:9193,ADMIN://:9644";
    let public = |file: &str, flags| {
        let policies = build(file, image, flags).unwrap().policies().into_iter();
        let public = policies.filter(|(_, address)| !address.ip().is_loopback());
        Vec::from_iter(public.map(|(policy, address)| format!("{}:{}", policy.name, address.port())))
            .join(" ")
    };
    assert_eq!(public("", ""), "KAFKA:9092 NATIVE:9192 ADMIN:9644");
    assert_eq!(
        public("", "listeners=KAFKA://:1"),
        "KAFKA:1 NATIVE:9192 ADMIN:9644"
    );
    assert_eq!(public("listeners=KAFKA://:1", ""), "KAFKA:1");
    assert_eq!(
        public(&format!("{TLS}listeners=SASL_SSL://:9093"), ""),
        "SASL_SSL:9093"
    );
    assert_eq!(public(TLS, "listeners=SASL_SSL://:9093"), "SASL_SSL:9093");
    assert_eq!(public(&format!("{TLS}{MAP}=KAFKA:SASL_SSL"), ""), "KAFKA:9092");
}

#[test]
fn merging_sources_opens_no_port() {
    let (plain, secured) = (
        format!("{TLS}listeners=PLAINTEXT://:1"),
        format!("{TLS}listeners=SSL://:2"),
    );
    assert_refused(
        build(&plain, "LISTENERS=SSL://:2", ""),
        "adds the plaintext KAFKA",
    );
    assert_refused(
        build(&plain, "", "listeners=SSL://:2"),
        "adds the plaintext KAFKA",
    );
    assert_refused(
        build(&secured, "LISTENERS=KAFKA://:1", ""),
        "adds the plaintext KAFKA",
    );
    build(&secured, "LISTENERS=KAFKA://:1,SSL://:2", "").unwrap();
    build(&plain, "LISTENERS=KAFKA://:1,SSL://:2", "").unwrap();
    build(&secured, "", "listeners=KAFKA://:1").unwrap();
    let mapped = format!("{TLS}{MAP}=KAFKA:SSL");
    assert_refused(build(&mapped, "", &format!("{MAP}=ADMIN:SSL")), "lacks KAFKA");
    build(&mapped, "", &format!("{MAP}=ADMIN:SSL,KAFKA:PLAINTEXT")).unwrap();
}

#[test]
fn a_setting_without_effect_is_refused() {
    for (file, part) in [
        (TLS.to_owned(), "ssl.keystore.location would have no effect"),
        ("ssl.client.auth=required".to_owned(), "ssl.client.auth would"),
        ("sasl.enabled.mechanisms=PLAIN".to_owned(), "SASL_SSL"),
        (
            format!("{TLS}{MAP}=KAFKA:SASL_SSL\nssl.client.auth=required"),
            "listener.name.NAME.ssl.client.auth",
        ),
        (
            format!("{TLS}{MAP}=ADMIN:SSL\nlistener.name.kafka.ssl.client.auth=required"),
            "kafka.ssl.client.auth would",
        ),
        (
            format!("{TLS}{MAP}=KAFKA:SSL\nlistener.name.kafka.sasl.enabled.mechanisms=PLAIN"),
            "mechanisms would",
        ),
        (
            "allow.everyone.if.no.acl.found=false".to_owned(),
            "authorizer.class.name",
        ),
        (format!("{CLUSTER}etcd.password=a"), "etcd.username"),
        (
            format!("{CLUSTER}security.cluster.name=prod"),
            "NATIVE and CONTROLLER",
        ),
        (
            "sasl.bootstrap.username=a\nsasl.bootstrap.password=${file:/a:b}".to_owned(),
            "placeholders",
        ),
        (
            "log.cleaner.authorizer.class.name=StandardAuthorizer".to_owned(),
            "first [table]",
        ),
        (
            format!("listeners=QUORUM://:1\n{MAP}=QUORUM:PLAINTEXT\ncontroller.listener.names=QUORUM"),
            "would serve Kafka clients",
        ),
        (
            format!("{CLUSTER}{TLS}listeners=SSL://:1\ninter.broker.listener.name=SSL"),
            "which are plaintext",
        ),
    ] {
        assert_refused(build(&file, "", ""), part);
    }
}

#[test]
fn what_protects_only_in_part_is_warned_of() {
    let found = |file: String| {
        Vec::from_iter(
            build(&file, "", "")
                .unwrap()
                .exposures()
                .into_iter()
                .map(|it| it.found),
        )
    };
    let remote = "metadata.store=etcd://192.0.2.1\nlisteners=NATIVE://:1,CONTROLLER://:2\n";
    for (file, part) in [
        (format!("{TLS}{MAP}=KAFKA:SASL_SSL"), "on NATIVE anybody"),
        (
            format!("{TLS}{MAP}=KAFKA:SASL_SSL,NATIVE:SSL\nssl.client.auth=required"),
            "SASL listeners KAFKA",
        ),
        ("super.users=User:admin".to_owned(), "without an authorizer"),
        (
            format!("{remote}etcd.username=a\netcd.password=b"),
            "in plaintext",
        ),
    ] {
        let found = found(file);
        assert!(matches!(&found[..], [only] if only.contains(part)), "{found:?}");
    }
    assert!(found(format!("{TLS}{MAP}=KAFKA:SASL_SSL,NATIVE:SASL_SSL")).is_empty());
    let cluster = format!("{CLUSTER}{TLS}{MAP}=NATIVE:SSL,CONTROLLER:SSL");
    let is_advised = |flags| build(&cluster, "", flags).unwrap().unnamed_cluster().is_some();
    assert_eq!(["", "security.cluster.name=prod"].map(is_advised), [true, false]);
}

#[test]
fn a_limit_for_a_mapped_address_applies_to_the_address() {
    let limits = security::address_limits("[::ffff:192.0.2.1]:3").unwrap();
    assert_eq!(limits.get(&IpAddr::from([192, 0, 2, 1])), Some(&3));
}
