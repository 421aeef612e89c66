//! A certificate's subject as Kafka writes it in a principal: Java's form of RFC 2253.

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Any, Encode, Tag, Tagged};
use x509_cert::name::{Name, RelativeDistinguishedName};

/// All other attributes are written as their OID and the hex of their encoding.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// PKCS #9's unstructured name and address.
const UNSTRUCTURED: [&str; 2] = ["1.2.840.113549.1.9.2", "1.2.840.113549.1.9.8"];

pub(super) fn java_form(name: &Name) -> String {
    join(name, attribute)
}

/// The spelling in ACLs that were stored before principals had Java's form. A DENY rule among them must keep matching.
pub(super) fn former_form(name: &Name) -> String {
    join(name, |it| match it.to_string() {
        _ if UNSTRUCTURED.contains(&it.oid.to_string().as_str()) => format!("{}={}", it.oid, hex(&it.value)),
        text => match text.strip_prefix("GN=") {
            Some(value) => format!("GIVENNAME={value}"),
            None => text,
        },
    })
}

fn join(name: &Name, attribute: fn(&AttributeTypeAndValue) -> String) -> String {
    let written = |part: &RelativeDistinguishedName| part.iter().map(attribute).collect::<Vec<_>>().join("+");
    let mut parts = Vec::from_iter(name.iter_rdn().map(written));
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue) -> String {
    let oid = attribute.oid.to_string();
    let keyword = KEYWORDS
        .iter()
        .find(|(known, _)| *known == oid)
        .map(|(_, keyword)| *keyword);
    let value = keyword
        .and_then(|_| text(&attribute.value))
        .map_or_else(|| hex(&attribute.value), |text| escaped(&text));
    format!("{}={value}", keyword.unwrap_or(&oid))
}

pub(super) fn text(value: &Any) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => encoding_rs::UTF_16BE
            .decode_without_bom_handling_and_without_replacement(bytes)
            .map(Into::into),
        _ => None,
    }
}

fn hex(value: &Any) -> String {
    format!("#{}", hex::encode(value.to_der().unwrap_or_default()))
}

fn escaped(text: &str) -> String {
    const BLANK: [char; 2] = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(BLANK).len()..text.trim_end_matches(BLANK).len();
    let escape = |(at, letter): (usize, char)| match letter {
        '\0' => "\\00".to_owned(),
        _ if ",=+<>#;\"\\".contains(letter) || !inner.contains(&at) => format!("\\{letter}"),
        _ => letter.to_string(),
    };
    text.char_indices().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_former_spelling_stays_as_stored_rules_have_it() {
        for subject in [
            "EMAIL=d@b,CN=d",
            "CN=e,SERIALNUMBER=42,C=DE",
            "SN=b+GIVENNAME=ann,O=GN=x",
            "1.2.840.113549.1.9.2=#160161,CN=d",
        ] {
            assert_eq!(former_form(&subject.parse().unwrap()), subject);
        }
    }

    #[test]
    fn subjects_are_written_as_java_writes_them() {
        for (subject, expected) in [
            (
                r"CN=a,O=Shop\, Ltd,ST=Hessen,C=DE",
                r"CN=a,O=Shop\, Ltd,ST=Hessen,C=DE",
            ),
            ("CN=b,UID=7,DC=shop,DC=test", "CN=b,UID=7,DC=shop,DC=test"),
            (
                "1.2.840.113549.1.9.1=#1603644062,CN=d",
                "1.2.840.113549.1.9.1=#1603644062,CN=d",
            ),
            ("CN=e,2.5.4.5=#13023432", "CN=e,2.5.4.5=#13023432"),
            ("CN=#0c082020613d2362c3bc", r"CN=\ \ a\=\#bü"),
            ("CN=#1e04006100fc", "CN=aü"),
            ("CN=a+OU=b", "CN=a+OU=b"),
        ] {
            assert_eq!(java_form(&subject.parse().unwrap()), expected);
        }
    }
}
