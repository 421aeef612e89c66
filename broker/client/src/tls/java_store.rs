//! Keystores and truststores in Java's JKS format.

use ring::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN};
use rustls::pki_types::CertificateDer;
use zeroize::Zeroizing;

pub(super) struct JavaStore {
    store: jks::KeyStore,
    aliases: Vec<String>,
}

/// What a store ends with. The phrase is part of the format.
fn checksum(password: &str, content: &[u8]) -> Digest {
    let mut digest = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    password
        .encode_utf16()
        .for_each(|unit| digest.update(&unit.to_be_bytes()));
    digest.update(b"Mighty Aphrodite");
    digest.update(content);
    digest.finish()
}

impl JavaStore {
    /// As in Java, a store opens without its password, but unchecked. The library insists on one, and checks it only after it has
    /// trusted the lengths in the file.
    pub(super) fn open(bytes: &[u8], password: Option<&str>) -> Option<JavaStore> {
        let (content, stored) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>()?;
        if password.is_some_and(|it| checksum(it, content).as_ref() != stored) {
            return None;
        }
        let mut store = jks::KeyStore::new();
        store
            .load(&*[content, checksum("", content).as_ref()].concat(), b"")
            .ok()?;
        let mut aliases = store.aliases();
        aliases.sort();
        Some(JavaStore { store, aliases })
    }

    fn key_alias(&self) -> Option<&String> {
        self.aliases
            .iter()
            .rfind(|alias| self.store.is_private_key_entry(alias))
    }

    fn chain_of(&self, alias: &str) -> impl Iterator<Item = CertificateDer<'static>> {
        self.store
            .get_private_key_entry_certificate_chain(alias)
            .into_iter()
            .flatten()
            .map(|it| it.content.into())
    }

    pub(super) fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.key_alias()
            .into_iter()
            .flat_map(|alias| self.chain_of(alias))
            .collect()
    }

    /// As in Java, a key's own certificate is trusted too.
    pub(super) fn trusted(&self) -> Vec<CertificateDer<'static>> {
        let of = |alias: &String| {
            self.store
                .get_trusted_certificate_entry(alias)
                .ok()
                .map(|it| it.certificate.content.into())
                .or_else(|| self.chain_of(alias).next())
        };
        self.aliases.iter().filter_map(of).collect()
    }

    /// In PKCS#8. The library takes passwords in Latin-1.
    pub(super) fn key(&self, password: &str) -> Option<Zeroizing<Vec<u8>>> {
        let password: Vec<u8> = password
            .chars()
            .map(|it| u8::try_from(it).ok())
            .collect::<Option<_>>()?;
        Some(
            self.store
                .get_private_key_entry(self.key_alias()?, &Zeroizing::new(password))
                .ok()?
                .private_key
                .into(),
        )
    }
}
