//! Decrypts the private key of a PEM file.

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use p12_keystore::Pkcs12Archive;
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::PrivateKeyDer;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Encode, Tag};
use zeroize::Zeroizing;

use super::encoding::{explicit, fields, wrap};

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const SHROUDED_KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");

#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(super) enum DecryptError {
    #[error("it is not valid PEM")]
    Malformed,
    #[error("its key cannot be decrypted; check ssl.key.password")]
    Password,
    #[error("its key's encryption is not supported; convert it with `openssl pkcs8 -topk8 -v2 aes256`")]
    Scheme,
}

/// The header of OpenSSL's own format.
const CIPHER: &str = "DEK-Info";

pub(super) fn is_encrypted(section: &str) -> bool {
    section.starts_with("-----BEGIN ENCRYPTED PRIVATE KEY-----") || section.contains(CIPHER)
}

pub(super) fn decrypt(section: &str, password: &str) -> Result<PrivateKeyDer<'static>, DecryptError> {
    let section = pem::parse(section).map_err(|_| DecryptError::Malformed)?;
    let Some(header) = section.headers().get(CIPHER) else {
        return Ok(PrivateKeyDer::Pkcs8(pkcs8(section.contents(), password)?.into()));
    };
    let key = traditional(header.trim(), section.contents(), password)?;
    match section.tag() {
        "RSA PRIVATE KEY" => Ok(PrivateKeyDer::Pkcs1(key.into())),
        _ => Ok(PrivateKeyDer::Sec1(key.into())),
    }
}

fn pkcs8(der: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    use p12_keystore::error::Error::UnsupportedEncryptionScheme;
    if let Ok(info) = EncryptedPrivateKeyInfoRef::try_from(der)
        && info.encryption_algorithm.pbes2().is_some()
    {
        let key = info.decrypt(password).map_err(|_| DecryptError::Password)?;
        return Ok(key.as_bytes().to_vec());
    }
    let store = as_store(der).ok_or(DecryptError::Malformed)?;
    match Pkcs12Archive::from_pkcs12(&store, password).map(|mut it| it.keys.pop()) {
        Ok(Some(bag)) => Ok(bag.key.as_der().to_vec()),
        Err(UnsupportedEncryptionScheme) => Err(DecryptError::Scheme),
        _ => Err(DecryptError::Password),
    }
}

/// Keys for Java often have `-v1 PBE-SHA1-3DES`, a scheme of PKCS#12. The library decrypts that only inside a store.
fn as_store(encrypted_key: &[u8]) -> Option<Vec<u8>> {
    let typed = |kind: ObjectIdentifier, value: &[u8]| {
        wrap(
            Tag::Sequence,
            &[&kind.to_der().ok()?, &wrap(explicit(0), &[value])?],
        )
    };
    let list_of = |item: &[u8]| typed(DATA, &wrap(Tag::OctetString, &[&wrap(Tag::Sequence, &[item])?])?);
    let safes = list_of(&list_of(&typed(SHROUDED_KEY_BAG, encrypted_key)?)?)?;
    wrap(Tag::Sequence, &[&wrap(Tag::Integer, &[&[3]])?, &safes])
}

/// OpenSSL's own format, whose header is `CIPHER,IV`. `openssl ec -aes256` writes it, and librdkafka reads it.
fn traditional(header: &str, data: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    let (cipher, iv) = header.split_once(',').ok_or(DecryptError::Malformed)?;
    let iv = hex::decode(iv)
        .ok()
        .filter(|it| it.len() >= 8)
        .ok_or(DecryptError::Malformed)?;
    let digest = |last: &[u8]| Md5::digest(&*Zeroizing::new([last, password.as_bytes(), &iv[..8]].concat()));
    let first = digest(&[]);
    let secret = Zeroizing::new([&first[..], &digest(&first)[..]].concat());
    let key = match cipher {
        "AES-128-CBC" => decrypt_cbc::<aes::Aes128>(&secret[..16], &iv, data),
        "AES-192-CBC" => decrypt_cbc::<aes::Aes192>(&secret[..24], &iv, data),
        "AES-256-CBC" => decrypt_cbc::<aes::Aes256>(&secret, &iv, data),
        "DES-EDE3-CBC" => decrypt_cbc::<des::TdesEde3>(&secret[..24], &iv, data),
        _ => return Err(DecryptError::Scheme),
    };
    // A wrong password now and then yields valid padding.
    key.filter(|it| fields(it).is_some())
        .ok_or(DecryptError::Password)
}

fn decrypt_cbc<C: KeyInit + BlockCipherDecrypt>(key: &[u8], iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let cipher = cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?;
    cipher.decrypt_padded_vec::<Pkcs7>(data).ok()
}
