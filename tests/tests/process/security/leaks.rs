//! What other users of the host, readers of the log and web pages get to see.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ringfence_harness::http;
use ringfence_harness::process::{cli, free_address, program, scratch, wait_until};
use ringfence_harness::security::Identity;

use super::{ALICE, run};
use crate::Fixture;

const SECRET: &str = "hunter2";

/// Everything below `dir`, with its permissions.
fn modes(dir: &Path) -> Vec<(PathBuf, u32)> {
    let mut found = Vec::new();
    for entry in dir.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        found.push((
            path.clone(),
            path.metadata().expect("it exists").permissions().mode(),
        ));
        if path.is_dir() {
            found.extend(modes(&path));
        }
    }
    found
}

#[test]
fn no_file_is_open_to_other_users_whatever_the_umask() {
    let bucket = scratch();
    let mut f = Fixture::with(|setup| {
        setup
            .small()
            .text(
                "remote.storage.url",
                format!("file://{}", bucket.path().display()),
            )
            .wrapper(&["sh", "-c", r#"umask 0; exec "$@""#, "sh"])
    });
    f.broker.add_user(ALICE);
    run(&f.broker, "topics create t --config remote.storage.enable=true");
    run(&f.broker, "produce t");
    wait_until("an object", || {
        bucket.path().read_dir().is_ok_and(|mut it| it.next().is_some())
    });
    assert!(f.broker.stop().success());
    // As an earlier release or a restore has left it.
    let metadata = f.broker.setup.data.join("metadata.redb");
    fs::set_permissions(metadata, fs::Permissions::from_mode(0o644)).expect("our file");
    assert!(f.broker.setup.start().stop().success());
    let mut all = [modes(&f.broker.setup.data), modes(bucket.path())].concat();
    all.retain(|(_, mode)| mode & 0o027 != 0);
    assert_eq!(all, []);
}

#[test]
fn a_secret_in_an_address_is_not_printed() {
    let (dir, closed) = (scratch(), free_address());
    let file = dir.path().join("server.properties");
    let oauth = format!(
        "listener.security.protocol.map=KAFKA:SASL_PLAINTEXT,NATIVE:PLAINTEXT,ADMIN:PLAINTEXT\nsasl.enabled.mechanisms=OAUTHBEARER\n\
         sasl.oauthbearer.expected.issuer=a\nsasl.oauthbearer.expected.audience=a\nsasl.oauthbearer.jwks.endpoint.url=http://{closed}/keys?id={SECRET}"
    );
    let options = "remote.storage.options=allow_http=true";
    for lines in [
        format!("metadata.store=etcd://root:{SECRET}@{closed}"),
        format!(
            "remote.storage.url=s3://a\n{options},access_key_id=a,secret_access_key=b,endpoint=http://me:{SECRET}@{closed}"
        ),
        format!(
            "remote.storage.url=az://a\n{options},account_name=a,sas_key=sig={SECRET},endpoint=http://{closed}"
        ),
        oauth.clone(),
    ] {
        fs::write(&file, format!("log.dirs={}\n{lines}", dir.path().display())).expect("a scratch file");
        let args = [
            "-i",
            &program().to_string_lossy(),
            "doctor",
            "--config",
            &file.to_string_lossy(),
        ];
        let output = cli(Path::new("env"), &args, b"");
        let shown = String::from_utf8_lossy(&output.stdout).into_owned() + &output.stderr;
        assert!(shown.contains("FAIL") && !shown.contains(SECRET), "{shown}");
    }
    let f = Fixture::with(|setup| {
        let pairs = oauth.lines().filter_map(|line| line.split_once('='));
        pairs.fold(setup.small(), |setup, (key, value)| setup.text(key, value))
    });
    wait_until("the failure", || {
        f.broker.output().contains("cannot read the identity")
    });
    let bootstrap = format!("me:{SECRET}@{closed}");
    for shown in [
        f.broker.output(),
        f.broker.shown(&["cluster"]),
        f.broker.shown(&["config", "list", "--broker", "1", "--all"]),
        f.broker.admin("/api/v1/health"),
        cli(program(), &["topics", "list", "--bootstrap", &bootstrap], b"").stderr,
    ] {
        assert!(
            shown.contains(&closed.to_string()) && !shown.contains(SECRET),
            "{shown}"
        );
    }
}

#[test]
fn a_foreign_name_gets_nothing_but_the_status_of_probes() {
    let f = Fixture::with(|setup| setup.small().text("admin.allowed.hosts", "scraper.example"));
    let get = |host: &str, path: &str| {
        let (target, host) = (format!("GET {path}"), format!("Host: {host}"));
        http::send(f.broker.setup.admin, &target, &[&host], "", &Identity::default()).expect("a response")
    };
    for path in ["/metrics", "/", "/api/v1/topics"] {
        let statuses = ["stranger.example", "scraper.example", "localhost"].map(|host| get(host, path).0);
        assert_eq!(statuses, [403, 200, 200], "{path}");
    }
    for path in ["/livez", "/readyz", "/readyz/in-sync"] {
        assert_eq!(get("stranger.example", path), (200, "ok\n".to_owned()));
    }
}
