//! Client properties about TLS that cannot be honoured. Ignoring them would leave a connection weaker than they say.

use ringfence_protocol::connection::security::Settings;
use ringfence_protocol::connection::spelling::{is_typo, suggestion};

const HONOURED: &[&str] = &[
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.cipher.suites",
    "ssl.crl.location",
    "ssl.enabled.protocols",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// Safe to ignore: these configure another TLS library, or request what is always done.
const HARMLESS: &[&str] = &[
    "ssl.ca.certificate.stores",
    "ssl.client.auth",
    "ssl.endpoint.identification.algorithm",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.provider",
    "ssl.providers",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// Refuses unsupported `ssl.*` properties. Called only when TLS is enabled.
pub(super) fn check(settings: &Settings) -> Result<(), String> {
    let is_known = |key: &str| HONOURED.contains(&key) || HARMLESS.contains(&key);
    let mut all = settings.iter();
    match all.find(|(key, value)| key.starts_with("ssl.") && !value.is_empty() && !is_known(key)) {
        Some((key, _)) => Err(format!(
            "{key} is not supported{}; remove it, and name certificates and keys as files",
            suggestion(key, HONOURED.iter().copied().filter(|known| is_typo(key, known)))
        )),
        None => Ok(()),
    }
}

/// Whether properties without `security.protocol` evidently intend TLS or SASL.
pub(super) fn expect_security(settings: &Settings) -> bool {
    settings.keys().any(|key| {
        let key = key.to_ascii_lowercase().replace(['_', '-'], ".");
        key.starts_with("ssl.") || key.starts_with("sasl.") || is_typo(&key, "security.protocol")
    })
}

#[cfg(test)]
mod tests {
    use crate::Credentials;

    #[test]
    fn what_would_be_ignored_is_refused() {
        for (properties, part) in [
            ("security.protocl=SSL", "set security.protocol"),
            ("SECURITY_PROTOCOL=SSL", "set security.protocol"),
            (
                "security.protocol=SSL\nssl.crl.locaton=x",
                "did you mean 'ssl.crl.location'",
            ),
            (
                "security.protocol=SSL\nssl.keystore.key=hunter2",
                "ssl.keystore.key is not supported",
            ),
            (
                "security.protocol=SSL\nssl.curves.list=P-384",
                "ssl.curves.list is not supported",
            ),
            (
                "security.protocol=SSL\nssl.cipher.suites=RC4",
                "ssl.cipher.suites",
            ),
        ] {
            let error = Credentials::from_properties(properties).unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("hunter2"), "{error}");
        }
        Credentials::from_properties("acks=all\nsecurity.providers=\nclient.id=a").unwrap();
    }
}
