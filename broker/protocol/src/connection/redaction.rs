//! Hides the parts of addresses that may be secrets: user name, password, query, and the keys of a connection string.

use std::sync::LazyLock;

use regex_lite::Regex;

/// A password may hold any character, even `/`, `,` and `@`, so it ends at the last `@` of a word.
static SECRETS: LazyLock<[(Regex, &str); 4]> = LazyLock::new(|| {
    [
        (r"(://)[^/\s]\S*@", "${1}[hidden]@"),
        (r"(^|[\s'])[^\s'/:]+:[^/\s]\S*@", "${1}[hidden]@"),
        (r#"(://[^/\s][^\s?]*)\?[^\s"')]+"#, "${1}?[hidden]"),
        (
            r#"(?i)((?:secret|key|password|token|signature)=)[^\s;,"']+"#,
            "${1}[hidden]",
        ),
    ]
    .map(|(pattern, shown)| (Regex::new(pattern).expect("a valid pattern"), shown))
});

/// For an address, or a message that may quote one.
pub fn redact(text: &str) -> String {
    if !text.contains(['@', '?', '=']) {
        return text.to_owned();
    }
    SECRETS.iter().fold(text.to_owned(), |text, (secret, shown)| {
        secret.replace_all(&text, *shown).into_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_and_queries_are_hidden() {
        for (text, shown) in [
            ("etcd://root:a/b,c@d@one:2379,two", "etcd://[hidden]@one:2379,two"),
            (
                "AccountName=a;AccountKey=b==;x",
                "AccountName=a;AccountKey=[hidden];x",
            ),
            ("s3://token@bucket/a", "s3://[hidden]@bucket/a"),
            ("to root:secret@one:9192: no", "to [hidden]@one:9192: no"),
            (
                "GET https://a/b?sig=c&d=e in 1s (http://f?g)",
                "GET https://a/b?[hidden] in 1s (http://f?[hidden])",
            ),
        ] {
            assert_eq!(redact(text), shown);
        }
        for text in ["file:///srv/a@b", "https://a:1/b; is it up?", "ann@example.com"] {
            assert_eq!(redact(text), text);
        }
    }
}
