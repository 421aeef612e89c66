//! Distinguished names, compared as RFC 5280, 7.1, requires.

use unicode_normalization::UnicodeNormalization;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::Encode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::name::{Name, RelativeDistinguishedName};

use super::principal::text;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Text(String),
    Encoded(Vec<u8>),
}

type Attribute = (ObjectIdentifier, Value);

/// A name without its string types, case and insignificant spaces. Principals keep those, as in Kafka.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CanonicalName(Vec<Vec<Attribute>>);

impl CanonicalName {
    pub(super) fn of(name: &Name) -> CanonicalName {
        CanonicalName(name.iter_rdn().map(attribute_set).collect())
    }
}

fn attribute_set(part: &RelativeDistinguishedName) -> Vec<Attribute> {
    let mut attributes: Vec<_> = part.iter().map(attribute).collect();
    // Their order in a certificate depends on their encoding.
    attributes.sort();
    attributes
}

fn attribute(attribute: &AttributeTypeAndValue) -> Attribute {
    let value = match text(&attribute.value) {
        Some(text) => Value::Text(fold(&text)),
        None => Value::Encoded(attribute.value.to_der().unwrap_or_default()),
    };
    (attribute.oid, value)
}

fn fold(text: &str) -> String {
    // The step through upper case equates letters such as ß and ss.
    let upper = text.nfkd().flat_map(char::to_uppercase);
    let folded: String = upper.flat_map(char::to_lowercase).nfkc().collect();
    folded.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_in_any_string_type_case_and_spacing() {
        for (first, second, expected) in [
            ("CN=#0c026361", "CN=#13026361", true),
            ("CN=#0c026361", "CN=#1e0400430041", true),
            ("CN=ü", "CN=#1401dc", true),
            ("CN=ü", "CN=u\u{308}", true),
            ("CN=Straße", "CN=STRASSE", true),
            ("CN=a b", "CN=#0c06206120206220", true),
            ("CN=a b+O=cccc", "CN=a    b+O=cccc", true),
            ("CN=a b", "CN=ab", false),
            ("CN=ü", "CN=u", false),
            ("CN=a", "O=a", false),
            ("CN=a,O=b", "O=b,CN=a", false),
            ("CN=a,O=b", "CN=a+O=b", false),
        ] {
            let [a, b] = [first, second].map(|name| CanonicalName::of(&name.parse().unwrap()));
            assert_eq!(a == b, expected, "{first} and {second}");
        }
    }
}
