//! Certificates, keys and stores as OpenSSL and editors write them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringfence_harness::etcd::Etcd;
use ringfence_harness::process::{Broker, CliOutput, Setup, scratch, wait_until};
use tempfile::TempDir;

use crate::bad_days::assert_refused;

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const VERSION_1: &str = "";
const VERSION_3: &str = "-copy_extensions copy";

/// A CA, and a broker's certificate from it.
struct Pki(TempDir);

impl Pki {
    fn new() -> Pki {
        let pki = Pki(scratch());
        pki.authority("ca", P256);
        pki.issue("broker", "/CN=broker", (P256, VERSION_3), "ca");
        pki
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    #[track_caller]
    fn openssl(&self, args: &str) -> String {
        let mut command = Command::new("openssl");
        let output = command
            .args(args.split_whitespace())
            .current_dir(&self.0)
            .output();
        let output = output.expect("openssl is installed");
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn authority(&self, name: &str, key: &str) {
        self.openssl(&format!(
            "req -x509 -config /dev/null -noenc -newkey {key} -subj /CN={name} -keyout {name}.key -out {name}.crt \
             -addext basicConstraints=critical,CA:TRUE"
        ));
    }

    fn issue(&self, name: &str, subject: &str, (key, version): (&str, &str), ca: &str) {
        let ip = ringfence_harness::process::own_address();
        self.openssl(&format!(
            "req -config /dev/null -new -noenc -newkey {key} -subj {subject} -keyout {name}.key -out csr -addext subjectAltName=IP:{ip}"
        ));
        // OpenSSL 3.2 and later make version 1 only on request, and only with this command.
        let has_flag = self.openssl("list -options req").contains("x509v1");
        self.openssl(&if version == VERSION_1 && has_flag {
            format!("req -config /dev/null -x509v1 -in csr -CA {ca}.crt -CAkey {ca}.key -out {name}.crt")
        } else {
            format!("x509 -req -in csr -CA {ca}.crt -CAkey {ca}.key -out {name}.crt {version}")
        });
        let text = self.openssl(&format!("x509 -noout -text -in {name}.crt"));
        assert_eq!(text.contains("Version: 1"), version == VERSION_1);
    }

    fn bundle(&self, name: &str, parts: &[&str], encode: fn(String) -> Vec<u8>) -> PathBuf {
        let read = |part: &&str| fs::read_to_string(self.path(part)).expect("a text file");
        fs::write(self.path(name), encode(parts.iter().map(read).collect())).expect("a scratch file");
        self.path(name)
    }

    /// The keystore of `CN=unfit`, whose key may not sign.
    fn encryption_only(&self) -> PathBuf {
        fs::write(self.path("usage"), "keyUsage=critical,keyEncipherment").expect("a scratch file");
        let options = format!("{VERSION_3} -extfile usage");
        self.issue("unfit", "/CN=unfit", ("rsa:2048", &options), "ca");
        self.bundle("unfit.pem", &["unfit.crt", "unfit.key"], String::into_bytes)
    }

    fn setup(&self, keystore: &Path) -> Setup {
        Setup::new(self.0.path())
            .small()
            .text(
                "listener.security.protocol.map",
                "KAFKA:SSL,NATIVE:SSL,ADMIN:PLAINTEXT",
            )
            .text("ssl.keystore.location", keystore.display())
            .text("ssl.truststore.location", self.path("ca.crt").display())
            .text("ssl.client.auth", "required")
    }

    fn plain_setup(&self) -> Setup {
        self.setup(&self.bundle("broker.pem", &["broker.crt", "broker.key"], String::into_bytes))
    }

    /// Runs a command with these client properties, in which `@` is the folder.
    fn cli(&self, broker: &Broker, properties: &str, command: &str) -> CliOutput {
        let text = format!("security.protocol=SSL\nssl.truststore.location=@/ca.crt\n{properties}");
        let file = self.path("client.properties");
        fs::write(&file, utf16(text.replace('@', &self.0.path().to_string_lossy()))).expect("a scratch file");
        let args: Vec<_> = command
            .split(' ')
            .chain(["--command-config", file.to_str().expect("UTF-8")])
            .collect();
        broker.cli(&args, b"")
    }

    fn cli_as(&self, broker: &Broker, name: &str, command: &str) -> CliOutput {
        let properties = format!("ssl.certificate.location=@/{name}.crt\nssl.key.location=@/{name}.key");
        self.cli(broker, &properties, command)
    }

    /// Whether the broker accepts the handshake of OpenSSL's client.
    fn admits(&self, broker: &Broker, name: &str, version: &str) -> bool {
        const API_VERSIONS_THEN_GARBAGE: &[u8] = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0\xff\xff\xff\xff";
        fs::write(self.path("request"), API_VERSIONS_THEN_GARBAGE).expect("a scratch file");
        let args = format!(
            "s_client -quiet {version} -cert {name}.crt -key {name}.key -connect {}",
            broker.setup.kafka
        );
        let request = fs::File::open(self.path("request")).expect("it was just written");
        let mut command = Command::new("openssl");
        let output = command
            .args(args.split(' '))
            .current_dir(&self.0)
            .stdin(request)
            .output();
        !output.expect("openssl is installed").stdout.is_empty()
    }
}

fn utf16(text: String) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn marked_sections(text: String) -> Vec<u8> {
    text.replace("-----BEGIN", "\u{feff}-----BEGIN").into_bytes()
}

#[test]
fn clients_get_in_with_the_certificates_that_kafka_takes() {
    let pki = Pki::new();
    pki.authority("p521-ca", P521);
    fs::rename(pki.path("ca.crt"), pki.path("real.crt")).expect("a scratch file");
    fs::rename(pki.path("ca.key"), pki.path("real.key")).expect("a scratch file");
    // It has the real one's name.
    pki.authority("ca", P256);
    let trusted = pki.bundle("trusted", &["real.crt", "p521-ca.crt"], marked_sections);
    let broker = pki
        .plain_setup()
        .text("ssl.truststore.location", trusted.display())
        .start();
    for (kind, ca, is_admitted) in [
        ((P256, VERSION_1), "real", true),
        (("rsa:2048", VERSION_1), "real", true),
        ((P521, VERSION_3), "real", true),
        ((P521, VERSION_1), "p521-ca", true),
        ((P256, VERSION_3), "p521-ca", true),
        ((P256, VERSION_1), "ca", false),
        ((P256, VERSION_1), "broker", false),
    ] {
        pki.issue("client", "/CN=client", kind, ca);
        for version in ["-tls1_2", "-tls1_3"] {
            assert_eq!(
                pki.admits(&broker, "client", version),
                is_admitted,
                "{kind:?} from {ca}, {version}"
            );
        }
    }
}

#[test]
fn a_certificate_for_encryption_only_is_refused_on_both_sides() {
    let pki = Pki::new();
    let keystore = pki.encryption_only();
    let broker = pki
        .plain_setup()
        .text("listener.name.native.ssl.keystore.location", keystore.display())
        .start();
    assert!(broker.output().contains("peers may refuse this broker"));
    for version in ["-tls1_2", "-tls1_3"] {
        assert_eq!(
            ["broker", "unfit"].map(|name| pki.admits(&broker, name, version)),
            [true, false]
        );
    }
    let output = pki.cli_as(&broker, "broker", "topics list");
    assert!(
        output.code == 1 && output.stderr.contains("CN=unfit lacks digitalSignature"),
        "{output:?}"
    );
}

#[test]
fn the_same_rules_hold_for_etcds_certificate() {
    let pki = Pki::new();
    let keystore = pki.encryption_only().display().to_string();
    let args = ["--cert-file", &keystore, "--key-file", &keystore];
    let Some(etcd) = Etcd::with("the_same_rules_hold_for_etcds_certificate", "https", &args) else {
        return;
    };
    let setup = Setup::new(pki.0.path())
        .small()
        .text("metadata.store", format!("etcd://{}", etcd.address))
        .text("etcd.ssl.ca", pki.path("ca.crt").display());
    let broker = setup.spawn().expect("the broker runs");
    wait_until("the refusal", || {
        broker.output().contains("CN=unfit lacks digitalSignature")
    });
}

#[test]
fn acls_match_kafkas_spelling_of_a_subject_and_the_earlier_one() {
    let pki = Pki::new();
    pki.issue("client", "/CN=d/emailAddress=d@b", (P256, VERSION_1), "ca");
    let broker = pki
        .plain_setup()
        .text("authorizer.class.name", "StandardAuthorizer")
        .text("super.users", "User:CN=broker")
        .start();
    let (kafka, earlier) = (
        "User:1.2.840.113549.1.9.1=#1603644062,CN=d",
        "User:EMAIL=d@b,CN=d",
    );
    for (topic, rules, code) in [
        ("a", vec![("allow", kafka)], 0),
        ("b", vec![("allow", earlier)], 0),
        ("c", vec![("allow", "User:*"), ("deny", kafka)], 1),
        ("d", vec![("allow", "User:*"), ("deny", earlier)], 1),
    ] {
        for (permission, principal) in rules {
            let add = format!("acls add --{permission} {principal} --operation all --topic {topic}");
            assert_eq!(pki.cli_as(&broker, "broker", &add).code, 0);
        }
        assert_eq!(
            pki.cli_as(&broker, "client", &format!("topics create {topic}"))
                .code,
            code,
            "{topic}"
        );
    }
}

#[test]
fn stores_encrypted_keys_and_bundles_in_any_order_are_read() {
    let pki = Pki::new();
    pki.openssl(
        "pkcs12 -export -in broker.crt -inkey broker.key -certfile ca.crt -passout pass:one -out own.p12",
    );
    pki.openssl("pkcs12 -export -nokeys -in ca.crt -passout pass:two -out trusted.p12");
    pki.openssl("pkcs8 -topk8 -in broker.key -passout pass:three -out encrypted.key");
    let stores = pki
        .setup(&pki.path("own.p12"))
        .text("ssl.keystore.type", "PKCS12")
        .text("ssl.keystore.password", "one")
        .text("ssl.truststore.location", pki.path("trusted.p12").display())
        .text("ssl.truststore.password", "two");
    let encrypted = pki.setup(&pki.bundle("a.pem", &["ca.crt", "encrypted.key", "broker.crt"], utf16));
    for setup in [
        stores.clone(),
        encrypted.clone().text("ssl.key.password", "three"),
    ] {
        let client = "ssl.keystore.location=@/own.p12\nssl.keystore.password=one";
        let output = pki.cli(&setup.start(), client, "topics list");
        assert_eq!(output.code, 0, "{}", output.stderr);
    }
    assert_refused(
        &stores.clone().without("ssl.keystore.password"),
        &["set ssl.keystore.password"],
    );
    assert_refused(
        &stores.text("ssl.truststore.password", "one"),
        &["ssl.truststore.password is wrong"],
    );
    assert_refused(&encrypted, &["set ssl.key.password"]);
    assert_refused(
        &encrypted.text("ssl.key.password", "one"),
        &["cannot be decrypted"],
    );
}

#[test]
fn a_key_works_in_each_form_that_openssl_writes() {
    let pki = Pki::new();
    pki.issue("own", "/CN=own", (P521, VERSION_3), "ca");
    let broker = pki
        .setup(&pki.bundle("own.pem", &["own.crt", "own.key"], String::into_bytes))
        .start();
    assert!(pki.admits(&broker, "broker", "-tls1_2"));
    for (kind, conversions) in [
        (
            P256,
            &[
                "ec -no_public",
                "ec -aes128",
                "ec -no_public -aes192",
                "pkcs8 -topk8 -v1 PBE-SHA1-3DES",
            ][..],
        ),
        (
            "ec -pkeyopt ec_paramgen_curve:P-384",
            &["ec -no_public", "ec -conv_form compressed"],
        ),
        (P521, &["ec -no_public", "ec -aes256"]),
        (
            "rsa:2048",
            &[
                "rsa -traditional",
                "rsa -traditional -des3",
                "pkcs8 -topk8 -v2 des3",
            ],
        ),
        ("ed25519", &["pkcs8 -topk8 -scrypt"]),
    ] {
        pki.issue("client", "/CN=client", (kind, VERSION_3), "ca");
        for conversion in conversions {
            pki.openssl(&format!(
                "{conversion} -in client.key -passout pass:word -out form.key"
            ));
            pki.bundle("client.pem", &["form.key", "client.crt"], String::into_bytes);
            let with = |password| format!("ssl.keystore.location=@/client.pem\nssl.key.password={password}");
            let output = pki.cli(&broker, &with("word"), "topics list");
            assert_eq!(output.code, 0, "{kind}, {conversion}: {}", output.stderr);
            if conversion.contains("3DES") || conversion.contains("-des3") {
                let output = pki.cli(&broker, &with("guess"), "topics list");
                assert!(output.stderr.contains("check ssl.key.password"), "{output:?}");
            }
        }
    }
}

#[test]
fn a_file_that_cannot_be_used_is_named_with_the_command_that_fixes_it() {
    let pki = Pki::new();
    pki.issue("small", "/CN=small", ("rsa:1024", VERSION_3), "ca");
    pki.openssl("ec -in broker.key -camellia128 -passout pass:word -out rare.key");
    pki.openssl("ec -in ca.key -no_public -out bare.key");
    fs::write(pki.path("old.jceks"), [0xce; 6]).expect("a scratch file");
    for (parts, words) in [
        (
            ["small.crt", "small.key"],
            ["RSA of another size", "openssl genpkey"],
        ),
        (
            ["broker.crt", "rare.key"],
            ["encryption is not supported", "openssl pkcs8 -topk8"],
        ),
        (
            ["broker.crt", "ca.key"],
            ["do not belong together", "ssl.key.location"],
        ),
        (
            ["broker.crt", "bare.key"],
            ["do not belong together", "ssl.key.location"],
        ),
    ] {
        let setup = pki.setup(&pki.bundle("own.pem", &parts, String::into_bytes));
        assert_refused(&setup.text("ssl.key.password", "word"), &words);
    }
    assert_refused(
        &pki.setup(&pki.path("old.jceks")),
        &["JCEKS", "keytool -importkeystore"],
    );
}
