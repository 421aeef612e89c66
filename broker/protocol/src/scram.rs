//! The keys and proofs of SCRAM (RFC 5802), from ring's primitives. As in Kafka, passwords are not normalized.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use ring::{digest, hmac, pbkdf2, rand};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::sasl::Hash;

pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;
const SALT_BYTES: usize = 24;

/// For salts and nonces.
pub fn random() -> [u8; SALT_BYTES] {
    rand::generate(&rand::SystemRandom::new())
        .expect("getrandom does not fail on a running kernel")
        .expose()
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

impl Hash {
    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Hash::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Hash::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    pub fn output_len(self) -> usize {
        self.algorithms().0.digest_algorithm().output_len()
    }

    fn mac(self, key: &[u8], message: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), message.as_bytes())
            .as_ref()
            .to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), bytes)
            .as_ref()
            .to_vec()
    }

    /// Takes milliseconds.
    pub fn salted(self, password: &str, salt: &[u8], iterations: u32) -> Zeroizing<Vec<u8>> {
        let (mac, derivation) = self.algorithms();
        let mut salted = Zeroizing::new(vec![0; mac.digest_algorithm().output_len()]);
        pbkdf2::derive(
            derivation,
            NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN),
            salt,
            password.as_bytes(),
            &mut salted,
        );
        salted
    }

    /// A client's proof, and the signature that it expects back.
    pub(crate) fn prove(self, salted: &[u8], exchange: &str) -> (Vec<u8>, Vec<u8>) {
        let keys = Verifier::new(self, Vec::new(), 0, salted);
        (
            xor(
                &self.mac(salted, "Client Key"),
                &self.mac(&keys.stored_key, exchange),
            ),
            self.mac(&keys.server_key, exchange),
        )
    }
}

/// What the server keeps of a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    pub hash: Hash,
    pub salt: Vec<u8>,
    pub iterations: u32,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl Verifier {
    pub fn new(hash: Hash, salt: Vec<u8>, iterations: u32, salted: &[u8]) -> Verifier {
        Verifier {
            hash,
            salt,
            iterations,
            stored_key: hash.digest(&hash.mac(salted, "Client Key")),
            server_key: hash.mac(salted, "Server Key"),
        }
    }

    pub fn of_password(hash: Hash, password: &str) -> Verifier {
        let (salt, iterations) = (random(), *ITERATIONS.start());
        Verifier::new(
            hash,
            salt.to_vec(),
            iterations,
            &hash.salted(password, &salt, iterations),
        )
    }

    /// A verifier for an unknown user. No password matches it, and its salt is the same at each attempt.
    pub fn decoy(hash: Hash, user: &str) -> Verifier {
        static SECRET: LazyLock<[u8; SALT_BYTES]> = LazyLock::new(random);
        Verifier::new(
            hash,
            hash.mac(&*SECRET, user)[..SALT_BYTES].to_vec(),
            *ITERATIONS.start(),
            &random(),
        )
    }

    /// Takes milliseconds.
    pub fn accepts(&self, password: &str) -> bool {
        let salted = self.hash.salted(password, &self.salt, self.iterations);
        Verifier::new(self.hash, Vec::new(), 0, &salted)
            .stored_key
            .ct_eq(&self.stored_key)
            .into()
    }

    /// The server's signature, if the proof is right.
    pub fn verify(&self, exchange: &str, proof: &[u8]) -> Option<Vec<u8>> {
        let client_key = xor(proof, &self.hash.mac(&self.stored_key, exchange));
        let is_right = bool::from(self.hash.digest(&client_key).ct_eq(&self.stored_key))
            && proof.len() == self.stored_key.len();
        is_right.then(|| self.hash.mac(&self.server_key, exchange))
    }
}
