//! A security setting takes effect or is refused, whichever source it comes from.

use std::assert_matches;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;

use ringfence_protocol::connection::security::ClientAuth;

use crate::NodeId;
use crate::settings::protection::Protection;
use crate::settings::security::Policy;
use crate::settings::*;

const TLS: &str = "ssl.keystore.location=k\nssl.truststore.location=t\n";
const MAP: &str = "listener.security.protocol.map";
const OPEN: &str = "NATIVE:PLAINTEXT,ADMIN:PLAINTEXT";
const AUTHORIZER: &str = "authorizer.class.name=StandardAuthorizer";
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
            "{TLS}listeners={listener}://localhost:1\n{MAP}={listener}:SSL,{OPEN}\nlistener.name.{own}.ssl.client.auth=none"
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
        NodeId(4)
    );
    let latin = |name: &str| [(name.into(), std::ffi::OsString::from_vec(vec![0xe4]))].into_iter();
    assert!(Environment::read(latin("RINGFENCE_SSL_CRL_LOCATION")).is_err());
    assert!(Environment::read(latin("HOME")).is_ok());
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
        assert_eq!(
            [
                config.topic_defaults.retention_ms,
                Config::of(&config.given).topic_defaults.retention_ms
            ],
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
    let secured = format!("{TLS}{MAP}={OPEN}");
    assert_eq!(
        public(&format!("{secured}\nlisteners=SASL_SSL://:9093"), ""),
        "SASL_SSL:9093"
    );
    assert_eq!(public(&secured, "listeners=SASL_SSL://:9093"), "SASL_SSL:9093");
    assert_eq!(public(&format!("{secured},KAFKA:SASL_SSL"), ""), "KAFKA:9092");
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
    build(&secured, "LISTENERS=PLAINTEXT://:1,SSL://:2", "").unwrap();
    build(&plain, "LISTENERS=KAFKA://:1,SSL://:2", "").unwrap();
    build(&secured, "", "listeners=PLAINTEXT://:1").unwrap();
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
            "sasl.bootstrap.username=a\nsasl.bootstrap.password=b".to_owned(),
            "SASL_SSL",
        ),
        ("super.users=User:admin".to_owned(), AUTHORIZER),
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
fn a_certificate_that_only_some_listeners_require_is_warned_of() {
    let found = |more: &str| {
        let file =
            format!("{TLS}{MAP}=KAFKA:SASL_SSL,NATIVE:SSL,ADMIN:SSL\nssl.client.auth=required\n{more}");
        build(&file, "", "")
            .unwrap()
            .exposures()
            .into_iter()
            .map(|it| it.found)
            .collect::<Vec<_>>()
    };
    assert_matches!(&found("")[..], [only] if only.contains("SASL listeners KAFKA"));
    assert!(found("listener.name.kafka.ssl.client.auth=required").is_empty());
}

#[test]
fn a_gap_is_refused_with_the_line_that_closes_it() {
    let between = format!("{TLS}{MAP}=NATIVE:SSL,CONTROLLER:SSL");
    let remote = format!(
        "metadata.store=etcd://localhost,192.0.2.1\nlisteners=NATIVE://:1,CONTROLLER://:2\nsecurity.cluster.name=a\n{between},KAFKA:SSL,ADMIN:SSL"
    );
    let trusted = "etcd.plaintext.allowed=true".to_owned();
    for (file, line) in [
        (
            "listeners=SASL_PLAINTEXT://localhost:1".to_owned(),
            format!("{MAP}=NATIVE:SASL_PLAINTEXT,ADMIN:SASL_PLAINTEXT"),
        ),
        (
            format!("{TLS}listeners=PLAINTEXT://:1,SSL://:2\nssl.client.auth=required"),
            format!("{MAP}=NATIVE:SSL,ADMIN:SSL"),
        ),
        (
            format!("{TLS}{MAP}=PLAINTEXT:PLAINTEXT,ADMIN:SASL_SSL,NATIVE:PLAINTEXT"),
            format!("{MAP}=PLAINTEXT:PLAINTEXT,ADMIN:SASL_SSL,NATIVE:PLAINTEXT,KAFKA:SASL_SSL"),
        ),
        (
            format!("{TLS}listeners=SSL://:1,NATIVE://:2"),
            format!("{MAP}=NATIVE:SSL"),
        ),
        (
            format!("{CLUSTER}{TLS}listeners=SASL_SSL://:1\nsecurity.cluster.name=none"),
            format!("{MAP}=NATIVE:SASL_SSL,ADMIN:SASL_SSL,CONTROLLER:SSL"),
        ),
        (
            format!("{CLUSTER}{between}\nsecurity.cluster.name=a"),
            format!("{MAP}=NATIVE:SSL,CONTROLLER:SSL,KAFKA:SSL,ADMIN:SSL"),
        ),
        (
            format!("{TLS}{MAP}=KAFKA:SASL_SSL,NATIVE:SSL,ADMIN:PLAINTEXT\nssl.client.auth=none"),
            "listener.name.native.ssl.client.auth=required".to_owned(),
        ),
        (
            format!("{CLUSTER}{between},KAFKA:SSL,ADMIN:SSL"),
            "security.cluster.name=NAME".to_owned(),
        ),
        (format!("{remote}\n{AUTHORIZER}"), trusted.clone()),
        (format!("{remote}\nssl.client.auth=required"), trusted.clone()),
        (format!("{remote}\netcd.username=a"), trusted),
    ] {
        assert_refused(build(&file, "", ""), &line);
        build(&format!("{file}\n{line}"), "", "").unwrap();
    }
    for file in [
        String::new(),
        format!("{TLS}listeners=SSL://:1"),
        format!("{MAP}=KAFKA:SASL_PLAINTEXT,{OPEN}"),
        format!("{remote}\n{AUTHORIZER}\netcd.ssl.ca=c"),
        remote,
    ] {
        build(&file, "", "").unwrap();
    }
}

#[test]
fn only_a_setting_takes_a_protection_away() {
    let mutual = format!("{TLS}{MAP}=KAFKA:SSL,{OPEN}\nssl.client.auth=required");
    let logins = format!("{TLS}{MAP}=KAFKA:SASL_SSL,{OPEN}");
    let no_certificate = "listener.name.kafka.ssl.client.auth=none".to_owned();
    let plaintext = format!("{MAP}=KAFKA:PLAINTEXT");
    let restart = |before: &str, after: &str| {
        let [before, after] = [before, after].map(|file| build(file, "", "").unwrap());
        Protection::of(&before).check_successor(&after).map(|()| after)
    };
    for (before, after, line) in [
        (logins.clone(), String::new(), plaintext.clone()),
        (
            format!("{TLS}listeners=SSL://:1"),
            "listeners=PLAINTEXT://:1".to_owned(),
            plaintext,
        ),
        (
            mutual.clone(),
            format!("{TLS}{MAP}=KAFKA:SSL"),
            no_certificate.clone(),
        ),
        (
            format!("{logins}\nlistener.name.kafka.ssl.client.auth=required"),
            logins.clone(),
            no_certificate,
        ),
        (
            format!("{mutual}\nssl.crl.location=l"),
            mutual.clone(),
            "listener.name.kafka.ssl.crl.location=none".to_owned(),
        ),
        (
            AUTHORIZER.to_owned(),
            "authorizer.class.name=".to_owned(),
            "authorizer.class.name=none".to_owned(),
        ),
    ] {
        restart(&before, &before).unwrap();
        restart(&after, &before).unwrap();
        assert_refused(restart(&before, &after), &line);
        restart(&before, &format!("{after}\n{line}")).unwrap();
    }
    for (before, after) in [
        (&mutual, logins.clone()),
        (&logins, mutual.clone()),
        (&logins, format!("{TLS}listeners=SASL_SSL://:1\n{MAP}={OPEN}")),
    ] {
        restart(before, &after).unwrap();
    }
}

#[test]
fn a_refused_value_is_shown_without_its_secret() {
    for line in [
        "metadata.store=etcd://root:hunter2@a:1",
        "metadata.store=etcd://root:hunter2/x, y@a:1",
        "metadata.store=root:hunter2@a:1",
        "listeners=KAFKA://me:hunter2@localhost:x",
        "remote.storage.url=s3://id:hunter2/x@bucket/a",
        "remote.storage.url=az://a/b?sig=hunter2",
        "remote.storage.url=AccountName=a;AccountKey=hunter2",
        "sasl.oauthbearer.jwks.endpoint.url=https://me:hunter2@a/keys",
        "etcd.password=${hunter2}",
    ] {
        let error = build(line, "", "").unwrap_err();
        assert!(
            error.contains("[hidden]") && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn a_limit_for_a_mapped_address_applies_to_the_address() {
    let limits = security::address_limits("[::ffff:192.0.2.1]:3").unwrap();
    assert_eq!(limits.get(&IpAddr::from([192, 0, 2, 1])), Some(&3));
}
