//! The configuration file: TOML, or Java properties as in Kafka's `server.properties`.

use std::path::Path;

use ringfence_protocol::connection::text;

use super::{ConfigError, Layer, Source};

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

    /// Reads TOML if the content is that, and otherwise properties unless it was evidently meant as TOML.
    pub fn from_file(path: &Path, bytes: Vec<u8>) -> Result<Layer, ConfigError> {
        let text = text::decode_for(&bytes, |text| Some(Layer::from_text(path, text).ok()?.entries));
        Layer::from_text(path, &text.map_err(|error| unreadable(path, &error))?)
    }

    fn from_text(path: &Path, text: &str) -> Result<Layer, ConfigError> {
        let not_toml = match Layer::from_toml(text) {
            Err(error) if path.extension() != Some("toml".as_ref()) => error,
            result => return result,
        };
        let entries = text::properties(text).map_err(|error| unreadable(path, &error))?;
        let has_toml_syntax = entries
            .iter()
            .any(|(key, value)| key.starts_with('[') || value.starts_with(['"', '\'']));
        match has_toml_syntax && path.extension() != Some("properties".as_ref()) {
            true => Err(not_toml),
            false => Ok(Layer {
                from: Source::File,
                entries: entries.into_iter().collect(),
            }),
        }
    }
}

fn unreadable(path: &Path, reason: &dyn std::error::Error) -> ConfigError {
    ConfigError::Unreadable {
        path: path.display().to_string(),
        reason: reason.to_string(),
    }
}

fn flatten(prefix: &str, table: &toml::Table, entries: &mut Vec<(String, String)>) {
    for (name, value) in table {
        let key = if prefix.is_empty() {
            name.clone()
        } else {
            format!("{prefix}.{name}")
        };
        match value {
            toml::Value::Table(inner) => flatten(&key, inner, entries),
            toml::Value::Array(items) => {
                let items: Vec<String> = items.iter().map(plain).collect();
                entries.push((key, items.join(",")));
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
