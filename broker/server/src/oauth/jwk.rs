//! One key of a key set (RFC 7517), as providers really write it.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde_json::Value;

const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Why a key verifies nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unfit {
    #[error("it is not for signatures: its {0} is {1:.60}")]
    Purpose(&'static str, String),
    #[error("its {0} is {1:.60}, but only RSA, P-256, P-384 and Ed25519 are supported")]
    Kind(&'static str, String),
    #[error("its {0} is missing or malformed")]
    Field(&'static str),
    #[error("it has {0} bits, but RSA needs 2048 to 8192")]
    Size(usize),
}

pub(super) struct Key {
    id: Option<String>,
    algorithm: Option<Algorithm>,
    pub(super) public: DecodingKey,
}

impl Key {
    pub(super) fn parse(json: &Value) -> Result<Key, Unfit> {
        check_purpose(json)?;
        let unknown = |field| Unfit::Kind(field, json[field].to_string());
        let public = match (json["kty"].as_str(), json["crv"].as_str()) {
            (Some("RSA"), _) => rsa(json)?,
            (Some("EC"), Some("P-256")) => point(json, 32)?,
            (Some("EC"), Some("P-384")) => point(json, 48)?,
            (Some("OKP"), Some("Ed25519")) => {
                let x = bytes(json, "x").ok().filter(|it| it.len() == 32);
                DecodingKey::from_ed_der(&x.ok_or(Unfit::Field("x"))?)
            }
            (Some("EC" | "OKP"), _) => return Err(unknown("crv")),
            _ => return Err(unknown("kty")),
        };
        Ok(Key {
            id: json["kid"].as_str().map(str::to_owned),
            algorithm: json["alg"].as_str().and_then(|it| it.parse().ok()),
            public,
        })
    }

    pub(super) fn fits(&self, header: &Header) -> bool {
        (header.kid.is_none() || header.kid == self.id)
            && self.public.family() == header.alg.family()
            && self.algorithm.is_none_or(|it| it == header.alg)
    }
}

/// Each of three optional fields can reserve a key for something else.
fn check_purpose(json: &Value) -> Result<(), Unfit> {
    let encrypts = |name: &str| {
        ["RSA-OAEP", "RSA1_5", "ECDH-"]
            .iter()
            .any(|it| name.starts_with(it))
    };
    let verifies = |operations: &Vec<Value>| operations.iter().any(|it| it == "verify");
    for (field, allows) in [
        ("use", json["use"] == "sig"),
        ("key_ops", json["key_ops"].as_array().is_some_and(verifies)),
        ("alg", !json["alg"].as_str().is_some_and(encrypts)),
    ] {
        if !allows && !json[field].is_null() {
            return Err(Unfit::Purpose(field, json[field].to_string()));
        }
    }
    Ok(())
}

/// Like Kafka, takes either alphabet of base64, padding and line breaks.
fn bytes(json: &Value, field: &'static str) -> Result<Vec<u8>, Unfit> {
    let text = json[field].as_str().ok_or(Unfit::Field(field))?;
    let text = String::from_iter(text.split_whitespace())
        .replace('+', "-")
        .replace('/', "_");
    BASE64_URL_SAFE_NO_PAD
        .decode(text.trim_end_matches('='))
        .map_err(|_| Unfit::Field(field))
}

/// Without leading zeros. Java's integers have one as their sign, and some providers drop those of a coordinate.
fn number(json: &Value, field: &'static str) -> Result<Vec<u8>, Unfit> {
    let bytes = bytes(json, field)?;
    let first = bytes.iter().position(|it| *it != 0).ok_or(Unfit::Field(field))?;
    Ok(bytes[first..].to_vec())
}

fn rsa(json: &Value) -> Result<DecodingKey, Unfit> {
    let (modulus, exponent) = (number(json, "n")?, number(json, "e")?);
    // In whole bytes, as ring counts.
    match modulus.len() * 8 {
        bits if RSA_BITS.contains(&bits) => Ok(DecodingKey::from_rsa_raw_components(&modulus, &exponent)),
        bits => Err(Unfit::Size(bits)),
    }
}

/// The uncompressed form of SEC 1.
fn point(json: &Value, width: usize) -> Result<DecodingKey, Unfit> {
    let mut point = vec![4];
    for field in ["x", "y"] {
        let number = number(json, field)?;
        let zeros = width.checked_sub(number.len()).ok_or(Unfit::Field(field))?;
        point.extend(std::iter::repeat_n(0, zeros).chain(number));
    }
    Ok(DecodingKey::from_ec_der(&point))
}
