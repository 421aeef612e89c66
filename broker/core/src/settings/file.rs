//! The configuration file: TOML, or Java properties as in Kafka's `server.properties`.

use std::ffi::OsStr;
use std::path::Path;

use ringfence_protocol::connection::text;

use super::{ConfigError, Layer, Source};

const QUOTES: [char; 2] = ['"', '\''];

impl Layer {
    /// Reads the text of a configuration file. Dotted keys and tables mean the same: `log.dirs = "x"` and
    /// `[log]` with `dirs = "x"`.
    ///
    /// # Errors
    /// [`ConfigError::Syntax`] when the text is not TOML.
    pub fn from_toml(text: &str) -> Result<Layer, ConfigError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            // Without the line's text, which may hold a password.
            let line = text[..error.span().map_or(0, |span| span.start)]
                .matches('\n')
                .count()
                + 1;
            ConfigError::Syntax(format!("line {line}: {}", error.message()))
        })?;
        let mut entries = Vec::new();
        flatten("", &table, &mut entries);
        Ok(Layer {
            from: Source::File,
            entries,
        })
    }

    /// A file with a quoted value must be TOML throughout, so that no other line makes the quotes part of that value.
    pub fn from_file(path: &Path, bytes: Vec<u8>) -> Result<Layer, ConfigError> {
        let text = text::decode_for(&bytes, |text| Some(Layer::from_text(path, text).ok()?.entries));
        Layer::from_text(path, &text.map_err(|error| unreadable(path, &error))?)
    }

    fn from_text(path: &Path, text: &str) -> Result<Layer, ConfigError> {
        let (toml, ending) = (Layer::from_toml(text), path.extension().and_then(OsStr::to_str));
        let is_properties = ending == Some("properties");
        if ending == Some("toml") || (toml.is_ok() && !is_properties) {
            return toml;
        }
        let properties = Layer::from_properties(path, text);
        let is_of_toml = |(key, value): &&(String, String)| {
            key.starts_with('[') || is_quoted(value) || (value.starts_with(QUOTES) && !is_properties)
        };
        let Some((key, _)) = properties.iter().flat_map(|it| &it.entries).find(is_of_toml) else {
            return properties.or_else(|error| toml.map_err(|_| error));
        };
        toml.map_err(|error| match error {
            ConfigError::Syntax(cause) => ConfigError::Syntax(format!(
                "{cause}; '{key}' has TOML's quotes or brackets, so quote all text values, or none for a properties file"
            )),
            other => other,
        })
    }

    fn from_properties(path: &Path, text: &str) -> Result<Layer, ConfigError> {
        let entries = text::properties(text).map_err(|error| unreadable(path, &error))?;
        Ok(Layer {
            from: Source::File,
            entries: entries.into_iter().collect(),
        })
    }
}

/// Whether TOML would read it as a string or a list of strings. A password may only happen to begin with a quote.
fn is_quoted(value: &str) -> bool {
    let start = value.trim_start_matches(['[', ' ']);
    let is_value = || format!("key = {value}").parse::<toml::Table>().is_ok();
    start.starts_with(QUOTES) && is_value()
}

fn unreadable(path: &Path, reason: &dyn std::error::Error) -> ConfigError {
    ConfigError::Unreadable {
        path: path.display().to_string(),
        reason: reason.to_string(),
    }
}

fn flatten(prefix: &str, table: &toml::Table, entries: &mut Vec<(String, String)>) {
    for (name, value) in table {
        let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        match value {
            toml::Value::Table(inner) => flatten(&key, inner, entries),
            toml::Value::Array(items) => {
                let items: Vec<String> = items.iter().map(plain).collect();
                // A principal's name may have commas.
                let separator = if key == "super.users" { ";" } else { "," };
                entries.push((key, items.join(separator)));
            }
            other => entries.push((key, plain(other))),
        }
    }
}

fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::settings::Config;

    fn read(name: &str, text: &str) -> Result<Config, ConfigError> {
        Config::from_layers(&[Layer::from_file(name.as_ref(), text.into())?])
    }

    #[test]
    fn kafkas_file_is_read_as_kafka_reads_it() {
        let text = "\u{feff}! comment\nbroker.id : 4\nlog.dirs=/dätä\nlisteners=PLAINTEXT://:9092,\\\n  CONTROLLER://:9093\n\
                    log.retention.ms=5 \nlog.retention.hours=1\nnum.io.threads=8\nlistener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL\n";
        for text in [text.to_owned(), text.replace('\n', "\r\n")] {
            let config = read("server.properties", &text).unwrap();
            assert_eq!((config.node_id.0, config.data_dir.to_str()), (4, Some("/dätä")));
            assert_eq!(config.kafka, "0.0.0.0:9092".parse().ok());
            assert_eq!(config.cluster.control.port(), 9093);
            assert_eq!(config.topic_defaults.retention_ms, Some(5));
        }
    }

    #[test]
    fn encodings_and_kafkas_unlimited_values_give_the_clean_files_result() {
        let clean = read("server.properties", "log.dirs=/dätä").unwrap();
        let unlimited = "log.dirs=/dätä\r\nmax.connections=2147483647\r\nqueued.max.request.bytes=-1\r\n\
                         leader.replication.throttled.rate=9223372036854775807";
        for (name, text) in [("server.properties", unlimited), ("a.toml", "log.dirs = '/dätä'")] {
            for bytes in text::variants(text) {
                let config = Config::from_layers(&[Layer::from_file(name.as_ref(), bytes).unwrap()]).unwrap();
                assert_eq!(config.data_dir, clean.data_dir);
                assert_eq!(format!("{:?}", config.limits), format!("{:?}", clean.limits));
            }
        }
    }

    #[test]
    fn an_invalid_byte_is_refused_only_in_a_key_or_value() {
        let layer = |name: &str, bytes: &[u8]| Layer::from_file(name.as_ref(), bytes.into());
        assert!(layer("a.properties", b"# B\xfccher\nlog.dirs=/a").is_ok());
        assert!(layer("a.toml", b"# B\xfccher\nlog.dirs = '/a' # \xfc").is_ok());
        for (name, bytes) in [
            ("a.properties", &b"# \xfc\nlog.dirs=/\xfc"[..]),
            ("a.toml", b"# \xfc\nlog.dirs = '/\xfc'"),
            ("a.toml", b"# \xfc\nlog.d\xfcrs = '/a'"),
        ] {
            let error = layer(name, bytes).err().unwrap().to_string();
            assert!(error.contains("line 2 is not valid text"), "{error}");
        }
    }

    #[test]
    fn another_line_never_changes_what_a_value_means() {
        for line in [
            "log.dirs = \"/data\"",
            "log.dirs = '/data' # fast",
            "log.dirs = [\"/data\"]",
            "log.dirs=/d\nbroker.rack=\"a\"",
        ] {
            for other in ["", "\nnum.partitions=2", "\ncompression.type=lz4"] {
                let text = format!("{line}{other}");
                for name in ["server.properties", "broker.conf", "broker.toml"] {
                    match read(name, &text) {
                        Ok(config) => assert_eq!(config.data_dir, Path::new("/data")),
                        Err(error) => assert_matches!(error, ConfigError::Syntax(_)),
                    }
                }
            }
        }
        assert!(read("server.properties", "log.dirs = \"/data\"").is_ok());
        let numeric = Layer::from_file("a.properties".as_ref(), "broker.rack=1.10".into());
        assert_eq!(numeric.unwrap().entries[0].1, "1.10");
        let config = read("server.properties", "log.dirs=/d\nbroker.rack='a'b").unwrap();
        assert_eq!(config.cluster.rack, "'a'b");
    }

    #[test]
    fn super_users_may_be_an_array() {
        let text = "log.dirs = ['/a', '/b']\nauthorizer.class.name = 'StandardAuthorizer'\nsuper.users = ['User:admin', 'User:CN=ops,O=shop']";
        let config = read("a.toml", text).unwrap();
        assert_eq!(
            Vec::from_iter(&config.super_users),
            ["User:CN=ops,O=shop", "User:admin"]
        );
        assert_eq!(config.data_dirs.len(), 2);
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        for (line, part) in [
            ("log.retension.ms=1", "did you mean 'log.retention.ms'"),
            ("delegation.token.secret.key=hunter2", "security setting"),
            ("listener.name.kafka.max.connections=5", "for the whole broker"),
            (
                "listeners=PLAINTEXT://:1\nlistener.security.protocol.map=PLAINTEXT:SSL",
                "SSL",
            ),
            ("listener.security.protocol.map=NATIV:SSL", "spelling"),
            ("listeners=SASL_PLAINTEXT://:1", "SASL_SSL"),
            (
                "metadata.store=etcd://localhost\nauthorizer.class.name=StandardAuthorizer",
                "needs TLS",
            ),
            ("process.roles=controller", "etcd"),
            ("broker.rack = \"a\"", "not valid TOML"),
        ] {
            let error = read("broker.conf", &format!("log.dirs=/d\n{line}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(part) && !error.contains("hunter2"), "{error}");
        }
    }
}
