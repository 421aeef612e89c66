//! Collects a store's options from the environment and the settings, and checks their values.
//!
//! The library accepts any text, and fails or panics only when it builds a request. No error shows a value, which may be a secret.

use std::collections::BTreeMap;
use std::time::Duration;

use ringfence_core::settings::tier::BucketOptions;
use ringfence_core::tier::TierError;

const ENDPOINTS: [&str; 4] = [
    "aws_endpoint_url_s3",
    "aws_endpoint",
    "google_base_url",
    "azure_storage_endpoint",
];
const STATIC_CREDENTIALS: [&str; 4] = [
    "aws_access_key_id",
    "azure_storage_account_key",
    "azure_storage_sas_key",
    "azure_storage_token",
];

#[derive(Clone, Copy)]
enum Syntax {
    Any,
    Line,
    Url,
    PartOfHost,
    Timeout,
    FrameSize,
}

impl Syntax {
    /// Returns what is expected instead.
    fn check(self, text: &str) -> Result<(), &'static str> {
        let (is_valid, expected) = match self {
            Syntax::Any => return Ok(()),
            Syntax::Line => (
                !text.contains(char::is_control),
                "one line, without a line break at its end",
            ),
            Syntax::Url => (is_url(text), "a URL such as https://HOST:PORT"),
            Syntax::PartOfHost => (
                !text.is_empty()
                    && text
                        .chars()
                        .all(|it| it.is_ascii_alphanumeric() || "-._".contains(it)),
                "a name of letters, digits and hyphens",
            ),
            Syntax::Timeout => (
                humantime::parse_duration(text).is_ok_and(|it| !it.is_zero()),
                "a time such as 30s or 2m",
            ),
            Syntax::FrameSize => (
                matches!(text.parse::<u32>(), Ok(16_384..=16_777_215)),
                "a number from 16384 to 16777215",
            ),
        };
        is_valid.then_some(()).ok_or(expected)
    }
}

/// The library uses both parsers, and each accepts some text that the other refuses.
pub(super) fn is_url(text: &str) -> bool {
    reqwest::Url::parse(text)
        .is_ok_and(|it| matches!(it.scheme(), "http" | "https") && it.fragment().is_none())
        && text.parse::<hyper::Uri>().is_ok_and(|it| it.scheme().is_some())
}

struct Value {
    text: String,
    /// Where the user has set it.
    source: String,
}

/// The values in effect, by the library's full name of each option.
pub(super) struct Options(BTreeMap<String, Value>);

impl Options {
    /// `variables` are those of this store. `full_name` resolves the names that it knows.
    pub(super) fn new(
        variables: Vec<(String, String)>,
        settings: &BucketOptions,
        full_name: fn(&str) -> Option<String>,
    ) -> Result<Options, TierError> {
        let mut values = BTreeMap::new();
        for (name, text) in variables {
            let source = format!("the environment variable {name}");
            values.extend(full_name(&name.to_lowercase()).map(|key| (key, Value { text, source })));
        }
        for (pair, number) in settings.pairs().zip(1..) {
            let (name, text) = pair.unwrap_or_default();
            let (name, text) = (name.trim().to_lowercase(), text.trim().to_owned());
            // By position, because a misplaced comma would make a part of a secret look like a name.
            let key = full_name(&name).ok_or_else(|| {
                TierError::Settings(format!(
                    "option {number} is not NAME=VALUE with a name that this store knows"
                ))
            })?;
            let source = format!("the option {name}");
            values.insert(key, Value { text, source });
        }
        let options = Options(values);
        options.check().map_err(TierError::Settings)?;
        Ok(options)
    }

    pub(super) fn duration(&self, key: &str) -> Option<Duration> {
        humantime::parse_duration(&self.0.get(key)?.text).ok()
    }

    /// Replaces each value that a message of the library quotes with its source.
    pub(super) fn attribute(&self, message: String) -> String {
        self.0.values().fold(message, |message, value| {
            message.replace(&format!("\"{}\"", value.text), &value.source)
        })
    }

    fn is_on(&self, key: &str) -> bool {
        self.0
            .get(key)
            .is_some_and(|it| !["0", "false", "off", "no", "n"].contains(&&*it.text.to_lowercase()))
    }

    /// The option that the requests follow.
    fn endpoint(&self) -> Option<&'static str> {
        ENDPOINTS
            .into_iter()
            .find(|it| self.0.contains_key(*it) && !self.is_on("azure_storage_use_emulator"))
    }

    /// A value without effect may be meant for another program, and does not stop a broker.
    fn syntax(&self, key: &str, text: &str) -> Syntax {
        let (endpoint, has) = (self.endpoint(), |key: &str| self.0.contains_key(key));
        match key {
            _ if endpoint == Some(key) => Syntax::Url,
            "aws_default_region" if has("aws_region") => Syntax::Any,
            "aws_region" | "aws_default_region" | "azure_storage_account_name" if endpoint.is_none() => {
                Syntax::PartOfHost
            }
            "aws_metadata_endpoint"
            | "aws_container_credentials_full_uri"
            | "aws_endpoint_url_sts"
            | "azure_storage_authority_host"
            | "azure_msi_endpoint"
            | "azure_fabric_token_service_url"
                if !text.is_empty() && !STATIC_CREDENTIALS.into_iter().any(has) =>
            {
                Syntax::Url
            }
            "aws_region"
            | "aws_default_region"
            | "aws_access_key_id"
            | "aws_secret_access_key"
            | "aws_session_token"
            | "azure_storage_account_name"
            | "azure_storage_token"
            | "google_bearer_token"
            | "default_content_type"
            | "user_agent" => Syntax::Line,
            "timeout" | "connect_timeout" | "read_timeout" => Syntax::Timeout,
            "http2_max_frame_size" => Syntax::FrameSize,
            _ => Syntax::Any,
        }
    }

    fn check(&self) -> Result<(), String> {
        for (key, Value { text, source }) in &self.0 {
            self.syntax(key, text)
                .check(text)
                .map_err(|expected| format!("{source} must be {expected}"))?;
            if self.endpoint() == Some(key)
                && text.to_lowercase().starts_with("http:")
                && !self.is_on("allow_http")
            {
                return Err(format!(
                    "{source} must begin with https://, unless allow_http=true is set"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_in_effect_are_checked() {
        for (variables, is_valid) in [
            ("AWS_REGION=eu west", false),
            ("AWS_REGION=eu west,AWS_ENDPOINT=https://127.0.0.1", true),
            ("AWS_DEFAULT_REGION=", false),
            ("AWS_DEFAULT_REGION=,AWS_REGION=eu-west-1", true),
            ("AWS_ENDPOINT=", false),
            ("AWS_ENDPOINT=,AWS_ENDPOINT_URL_S3=https://[::1]:9000/", true),
            ("AWS_ENDPOINT_URL_STS=127.0.0.1", false),
            ("AWS_ENDPOINT_URL_STS=127.0.0.1,AWS_ACCESS_KEY_ID=a", true),
            ("AZURE_STORAGE_ACCOUNT_NAME=a/b", false),
            ("GOOGLE_SERVICE_ACCOUNT_KEY={\n}", true),
        ] {
            let pairs = variables.split(',').filter_map(|it| it.split_once('='));
            let pairs = pairs
                .map(|(name, text)| (name.to_owned(), text.to_owned()))
                .collect();
            let options = Options::new(pairs, &BucketOptions::default(), |name| Some(name.to_owned()));
            assert_eq!(options.is_ok(), is_valid, "{variables}");
        }
    }
}
