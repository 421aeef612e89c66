//! Key sets as providers serve them, and what a token gets while its key is not known yet.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::Receiver;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD, Engine};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

use super::*;

struct Issuer(&'static str, EcdsaKeyPair);

impl Issuer {
    fn new(id: &'static str) -> Issuer {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Issuer(
            id,
            EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap(),
        )
    }

    fn encoded(&self, encode: fn(&[u8]) -> String) -> Value {
        let (x, y) = self.1.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": self.0, "x": encode(x), "y": encode(y)})
    }

    fn key(&self, more: Value) -> Value {
        let mut key = self.encoded(base64);
        key.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        key
    }

    fn token(&self, algorithm: &str) -> BearerToken {
        let parts = [
            json!({"alg": algorithm, "kid": self.0}),
            json!({"sub": "app", "exp": u32::MAX}),
        ];
        let signed = parts.map(|it| base64(it.to_string().as_bytes())).join(".");
        let signature = self.1.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        BearerToken {
            text: format!("{signed}.{}", base64(signature.as_ref())).as_str().into(),
            authorization_id: None,
        }
    }
}

fn base64(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn policy(url: &str) -> TokenPolicy {
    let hour = Duration::from_secs(3600);
    TokenPolicy {
        keys: Endpoint::parse(url).unwrap(),
        refresh: hour,
        backoff: hour,
        max_backoff: hour,
        issuer: None,
        audiences: Vec::new(),
        skew_seconds: 0,
        subject_claim: "sub".to_owned(),
    }
}

fn key_set(keys: &[Value]) -> KeySet {
    signatures::install();
    KeySet::parse(format!("\u{feff}{}", json!({"keys": keys})).as_bytes()).unwrap()
}

fn user(keys: &KeySet, token: &BearerToken) -> Result<String, SaslError> {
    Ok(keys.validate(token, &policy("file:keys"))?.user)
}

#[test]
fn a_key_is_read_however_its_numbers_are_written() {
    // One in 256 begins with a zero.
    let mut issuers = std::iter::repeat_with(|| Issuer::new("a"));
    let issuer = issuers.find(|it| it.1.public_key().as_ref()[1] == 0).unwrap();
    for key in [
        issuer.encoded(|it| BASE64_URL_SAFE.encode(it)),
        issuer.encoded(|it| BASE64_STANDARD.encode(it) + "\r\n"),
        issuer.encoded(|it| base64(&[&[0], it].concat())),
        issuer.encoded(|it| base64(it.strip_prefix(&[0]).unwrap_or(it))),
        issuer.key(json!({"use": "sig", "alg": "ES256", "key_ops": ["sign", "verify"], "x5t#S256": "a"})),
        issuer.key(json!({"use": null, "alg": "EC", "x5c": "not a list"})),
    ] {
        let keys = key_set(std::slice::from_ref(&key));
        assert_eq!(user(&keys, &issuer.token("ES256")).as_deref(), Ok("app"), "{key}");
    }
}

#[test]
fn a_key_that_is_left_out_is_named_and_verifies_nothing() {
    let (unfit, fit) = (Issuer::new("unfit"), Issuer::new("fit"));
    for (change, cause) in [
        (json!({"use": "enc"}), r#"its use is "enc""#),
        (json!({"key_ops": ["encrypt"]}), r#"its key_ops is ["encrypt"]"#),
        (json!({"use": "sig", "key_ops": []}), "its key_ops is []"),
        (json!({"alg": "ECDH-ES"}), r#"its alg is "ECDH-ES""#),
        (json!({"crv": "P-521"}), r#"its crv is "P-521""#),
        (json!({"kty": "oct", "k": "c2VjcmV0"}), r#"its kty is "oct""#),
        (json!({"y": "?"}), "its y is missing or malformed"),
        (
            json!({"kty": "RSA", "n": base64(&[255; 128]), "e": "AQAB"}),
            "it has 1024 bits",
        ),
    ] {
        let keys = key_set(&[unfit.key(change), fit.key(json!({}))]);
        let notes: Vec<_> = keys.left_out.iter().map(ToString::to_string).collect();
        assert_matches!(&notes[..], [note] if note.starts_with(r#"key "unfit""#) && note.contains(cause),
            "{notes:?}");
        assert_eq!(
            user(&keys, &unfit.token("ES256")),
            Err(TokenError::Signature.into())
        );
        assert_eq!(user(&keys, &fit.token("ES256")).as_deref(), Ok("app"));
    }
}

#[test]
fn errors_name_what_is_wrong_with_a_key_set_or_an_algorithm() {
    for (text, cause) in [
        ("{\"keys\": [\n{},]}", "line 2 column 4"),
        (r#"{"jwks_uri": "https://a/certs"}"#, "https://a/certs"),
        (r#"{"keys": [{"use": "enc"}]}"#, "key number 1 is left out"),
        ("[]", "not a JWKS"),
    ] {
        let error = KeySet::parse(text.as_bytes()).err().unwrap().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let issuer = Issuer::new("a");
    let keys = key_set(&[issuer.key(json!({}))]);
    for (algorithm, error) in [
        ("ES512", TokenError::Algorithm),
        ("HS256", TokenError::Format),
        ("none", TokenError::Format),
    ] {
        assert_eq!(user(&keys, &issuer.token(algorithm)), Err(error.into()));
    }
}

/// Waits for the next request, which must accept the media type of RFC 7517.
fn request(provider: &TcpListener) -> TcpStream {
    let (stream, _) = provider.accept().unwrap();
    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let head = String::from_iter(lines.take_while(|it| !it.is_empty()));
    assert!(head.contains("accept: application/jwk-set+json"), "{head}");
    stream
}

fn respond(mut stream: TcpStream, status: u16, issuer: &Issuer) {
    let body = json!({"keys": [issuer.key(json!({}))]});
    write!(stream, "HTTP/1.0 {status} \r\n\r\n{body}").unwrap();
}

fn submit(handle: &Handle, issuer: &Issuer) -> Receiver<Result<String, SaslError>> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let done: Done = Box::new(move |result| sender.send(result.map(|it| it.user)).unwrap());
    assert!(handle.jobs.try_send((issuer.token("ES256"), done)).is_ok());
    receiver
}

#[test]
fn only_keys_that_were_requested_after_a_token_arrived_refuse_it() {
    let provider = TcpListener::bind("127.0.0.1:0").unwrap();
    let handle = spawn(policy(&format!("http://{}", provider.local_addr().unwrap()))).unwrap();
    let [old, new, foreign] = ["old", "new", "foreign"].map(Issuer::new);

    let early = request(&provider);
    let login = submit(&handle, &new);
    respond(early, 200, &old);
    respond(request(&provider), 200, &new);
    assert_eq!(login.recv().unwrap().as_deref(), Ok("app"));

    for (status, error) in [(503, SaslError::UnknownKey), (200, TokenError::Signature.into())] {
        let login = submit(&handle, &foreign);
        respond(request(&provider), status, &new);
        assert_eq!(login.recv().unwrap(), Err(error));
    }
}
