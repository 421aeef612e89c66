//! Wrong settings of a bucket. All have static credentials and an endpoint on loopback.

use std::fs;
use std::path::Path;

use ringfence_harness::members::Members;
use ringfence_harness::process::{Setup, cli, program, scratch, wait_until};
use serde_json::{Value, json};

use super::cluster::create;
use super::mock::{Mock, URL};
use super::{TIERED, files, filled, in_directory, url};

/// The verdict and the text of the finding about the bucket.
pub(super) fn doctor(data: &Path, url: &str, options: &str) -> (Value, String) {
    let dir = scratch();
    let file = dir.path().join("server.properties");
    let settings = format!(
        "log.dirs={}\nremote.storage.url={url}\nremote.storage.options={options}\n",
        data.display()
    );
    fs::write(&file, settings).expect("it is writable");
    let output = cli(
        Path::new("env"),
        &[
            "-i",
            &program().to_string_lossy(),
            "doctor",
            "--json",
            "--config",
            &file.to_string_lossy(),
        ],
        b"",
    );
    assert!(!output.stderr.contains("panicked"), "{}", output.stderr);
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    let finding = findings
        .iter()
        .find(|it| it["check"] == "bucket")
        .expect("the bucket is tried");
    (finding["verdict"].clone(), finding.to_string())
}

#[test]
fn a_wrong_value_stops_the_start_and_is_named_but_not_shown() {
    let (s3, dir) = (Mock::start(), scratch());
    let at = s3.address;
    let azure = |endpoint: &str| format!("account_name=test,account_key=dGVzdA==,endpoint={endpoint}");
    let assert_refused = |url: &str, options: &str, variable: &str, cause: &str| {
        let setup = Setup::new(dir.path()).small().wrapper(&["env", "-i", variable]);
        let (status, output) = setup
            .text("remote.storage.url", url)
            .text("remote.storage.options", options)
            .refused();
        assert!(!status.success() && output.contains(cause), "{cause}: {output}");
        assert!(
            !output.contains("panicked") && !output.contains("s3cret"),
            "{output}"
        );
    };
    for (url, options, cause) in [
        (
            URL,
            s3.options(&format!("endpoint={at}")),
            "endpoint must be a URL",
        ),
        (
            URL,
            s3.options(&format!("endpoint=http://{at}/ s3cret")),
            "endpoint must be a URL",
        ),
        (URL, s3.options("allow_http=false"), "unless allow_http=true"),
        (URL, s3.options("allow_http=true s3cret"), "the option allow_http"),
        (URL, s3.options("timeout=30"), "timeout must be a time"),
        (URL, s3.options("http2_max_frame_size=1"), "must be a number"),
        (URL, s3.options("s3cret=="), "option 6 is not"),
        ("s3://my logs", s3.options(""), "the bucket's name"),
        ("az://logs", azure(&at.to_string()), "endpoint must be a URL"),
        (
            "gs://logs",
            format!("bearer_token=test,base_url={at}"),
            "base_url must be a URL",
        ),
    ] {
        assert_refused(url, &options, "LANG=C", cause);
    }
    for (url, options, name, value) in [
        (URL, s3.options(""), "AWS_SESSION_TOKEN", "s3cret\n"),
        (URL, s3.options(""), "AWS_ENDPOINT_URL_S3", &at.to_string()),
        (URL, s3.options(""), "AWS_CA_BUNDLE", "/dev/null"),
        (
            "az://logs",
            azure(&format!("https://{at}")),
            "AZURE_STORAGE_TOKEN",
            "s3cret\n",
        ),
    ] {
        assert_refused(url, &options, &format!("{name}={value}"), &format!("{name} must"));
    }
    assert_eq!(s3.state().requests, []);
}

#[test]
fn a_wrong_address_in_a_key_file_is_an_error() {
    let (s3, dir) = (Mock::start(), scratch());
    let (file, address) = (dir.path().join("key.json"), format!("http://{}/a b", s3.address));
    let key = json!({"gcs_base_url": address, "disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": ""});
    fs::write(&file, key.to_string()).expect("it is writable");
    let (verdict, text) = doctor(
        dir.path(),
        "gs://logs",
        &format!("service_account={}", file.display()),
    );
    assert!(
        verdict == "fail" && text.contains("a file of credentials"),
        "{text}"
    );
}

#[test]
fn doctor_compares_the_bucket_with_the_local_metadata() {
    let (bucket, empty) = (scratch(), scratch());
    let (mut f, _) = filled(bucket.path(), 1, |setup| setup);
    let (data, right, wrong) = (f.broker.setup.data.clone(), url(bucket.path()), url(empty.path()));
    let assert_finds = |data: &Path, url: &str, expected: &str, cause: &str| {
        let (verdict, text) = doctor(data, url, "");
        assert!(verdict == expected && text.contains(cause), "{text}");
    };
    wait_until("the identity", || {
        doctor(&data, &wrong, "").1.contains("lacks the identity")
    });
    f.broker.kill();
    assert_finds(&data, &right, "ok", "has what this broker has recorded");
    assert_finds(&data, &wrong, "fail", "lacks the identity");
    assert_finds(&data, "", "warn", "name no bucket");
    assert_finds(empty.path(), &right, "ok", "cannot know");
    for file in files(bucket.path(), "/topic/") {
        fs::remove_file(file).expect("it is writable");
    }
    assert_finds(&data, &right, "fail", "lacks the descriptors of 1");
    for file in files(&data, ".redb") {
        fs::write(file, "").expect("it is writable");
    }
    assert_finds(&data, &right, "warn", "cannot know");
}

#[test]
fn doctor_knows_the_bucket_on_a_member_without_replicas() {
    let (test, bucket, empty) = (
        "doctor_knows_the_bucket_on_a_member_without_replicas",
        scratch(),
        scratch(),
    );
    let Some(cluster) = Members::start(test, 2, |setup| in_directory(setup, bucket.path())) else {
        return;
    };
    create(&cluster, &format!("{TIERED} --replica-assignment 1"));
    let data = &cluster.brokers[1].setup.data;
    for (dir, cause) in [
        (&empty, "lacks the identity"),
        (&bucket, "has what this broker has recorded"),
    ] {
        wait_until(cause, || doctor(data, &url(dir.path()), "").1.contains(cause));
    }
}
