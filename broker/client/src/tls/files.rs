//! Reads certificates, keys and revocation lists from PEM files and from PKCS#12 and JKS stores. The content decides the format.

use std::path::Path;

use p12_keystore::Pkcs12Archive;
use ringfence_protocol::connection::security::Settings;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

use super::TlsError;
use super::encrypted::{decrypt, is_encrypted};
use super::java_store::JavaStore;

/// A file, and the password for it.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    path: &'a Path,
    settings: Option<&'a Settings>,
}

enum Content {
    Pem(Zeroizing<String>),
    Store(Pkcs12Archive),
    Java(JavaStore),
}

impl<'a> Source<'a> {
    pub(super) fn new(path: &'a Path, settings: Option<&'a Settings>) -> Source<'a> {
        Source { path, settings }
    }

    fn error(self, cause: impl ToString) -> TlsError {
        TlsError::file(self.path, cause)
    }

    fn missing(self, what: &'static str) -> TlsError {
        let path = self.path.display().to_string();
        TlsError::Missing { path, what }
    }

    fn setting(self, key: &str) -> Option<&'a str> {
        self.settings?.get(key).map(String::as_str)
    }

    fn key_password(self) -> Option<&'a str> {
        self.setting("ssl.key.password")
            .or(self.setting("ssl.keystore.password"))
    }

    fn open(self, password_key: &str) -> Result<Content, TlsError> {
        let bytes = Zeroizing::new(std::fs::read(self.path).map_err(|error| self.error(error))?);
        match **bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] => JavaStore::open(&bytes, self.setting(password_key))
                .map(Content::Java)
                .ok_or_else(|| self.error(format!("{password_key} is wrong, or the JKS store is damaged"))),
            [0xce, 0xce, 0xce, 0xce, ..] => Err(self.error(
                "JCEKS is not supported; convert it with `keytool -importkeystore -srckeystore OLD -destkeystore NEW -deststoretype PKCS12`",
            )),
            // An ASN.1 sequence with a long length. No text begins like that.
            [0x30, 0x80..=0x84, ..] => self.open_store(&bytes, password_key),
            _ => Ok(Content::Pem(encoding_rs::UTF_8.decode(&bytes).0.into_owned().into())),
        }
    }

    fn open_store(self, bytes: &[u8], password_key: &str) -> Result<Content, TlsError> {
        use p12_keystore::error::Error::{DerError, MacError};
        let password = self.setting(password_key);
        Pkcs12Archive::from_pkcs12(bytes, password.unwrap_or_default())
            .map(Content::Store)
            .map_err(|error| match error {
                MacError(_) if password.is_none() => self.error(format!("this PKCS#12 store has a password; set {password_key}")),
                MacError(_) => self.error(format!("{password_key} is wrong, or the PKCS#12 store is damaged")),
                DerError(_) => self.error("it is binary, but no PKCS#12 store; convert a DER file with `openssl x509 -inform der` or `openssl pkey -inform der`"),
                other => self.error(format!("{other}; convert the store to PEM with `openssl pkcs12 -noenc`")),
            })
    }

    fn sections<T: PemObject>(self, text: &str) -> Result<Vec<T>, TlsError> {
        let plain = split_sections(text).filter(|section| !is_encrypted(section));
        let all = plain.filter_map(|section| T::pem_slice_iter(section.as_bytes()).next());
        all.collect::<Result<_, _>>()
            .map_err(|_| self.error("it is not valid PEM"))
    }

    fn at_least_one<T>(self, items: Vec<T>, what: &'static str) -> Result<Vec<T>, TlsError> {
        (!items.is_empty())
            .then_some(items)
            .ok_or_else(|| self.missing(what))
    }

    /// The holder's certificate and its issuers, in any order.
    pub(super) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let all = match self.open("ssl.keystore.password")? {
            Content::Pem(text) => self.sections(&text)?,
            Content::Java(store) => store.chain(),
            Content::Store(store) => store
                .certs
                .iter()
                .map(|bag| bag.cert.as_der().to_vec().into())
                .collect(),
        };
        self.at_least_one(all, "certificate")
    }

    pub(super) fn trusted(self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let all = match self.open("ssl.truststore.password")? {
            Content::Pem(text) => self.sections(&text)?,
            Content::Java(store) => store.trusted(),
            Content::Store(store) => {
                // As in Java, the issuers that merely complete a key's chain are not trusted.
                let bags = store.certs.iter();
                let entries =
                    bags.filter(|bag| bag.trusted || bag.local_key_id.is_some() || store.keys.is_empty());
                entries.map(|bag| bag.cert.as_der().to_vec().into()).collect()
            }
        };
        self.at_least_one(all, "certificate")
    }

    pub(super) fn revocation_lists(self) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let all = match self.open("ssl.truststore.password")? {
            Content::Pem(text) => self.sections(&text)?,
            Content::Store(_) | Content::Java(_) => Vec::new(),
        };
        self.at_least_one(all, "revocation list")
    }

    /// The last key of the file.
    pub(super) fn key(self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let key = match self.open("ssl.keystore.password")? {
            Content::Pem(text) => match self.sections(&text)?.pop() {
                None => self.encrypted_key(&text)?,
                plain => plain,
            },
            Content::Java(store) => {
                let key = self.key_password().and_then(|password| store.key(password));
                Some(pkcs8_key(&key.ok_or_else(|| {
                    self.error("its key cannot be decrypted; check ssl.key.password")
                })?))
            }
            Content::Store(store) => store.keys.last().map(|bag| pkcs8_key(bag.key.as_der())),
        };
        key.ok_or_else(|| self.missing("private key"))
    }

    fn encrypted_key(self, text: &str) -> Result<Option<PrivateKeyDer<'static>>, TlsError> {
        let Some(key) = split_sections(text)
            .filter(|section| is_encrypted(section))
            .last()
        else {
            return Ok(None);
        };
        let password = self.key_password().ok_or_else(|| {
            self.error("its key is encrypted; set ssl.key.password, or decrypt it with `openssl pkey`")
        })?;
        decrypt(&key, password)
            .map(Some)
            .map_err(|error| self.error(error))
    }
}

fn pkcs8_key(der: &[u8]) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(der.to_vec()).into()
}

/// A section need not begin a line, because files get concatenated.
fn split_sections(text: &str) -> impl Iterator<Item = Zeroizing<String>> {
    const BEGIN: &str = "-----BEGIN";
    text.split(BEGIN)
        .skip(1)
        .map(|rest| [BEGIN, rest].concat().into())
}
