//! Merges layers into a [`Config`], and checks the rules between settings.

use std::net::SocketAddr;
use std::path::PathBuf;

use ringfence_protocol::connection::security::EtcdTls;
use ringfence_protocol::connection::{HostPort, is_loopback, redact};

use super::etcd::EtcdUser;
use super::key::ValueType;
use super::memory::MIN_REQUEST_MEMORY;
use super::{
    Config, ConfigError, KEYS, Key, Layer, MetadataChoice, Source, conflicts, durability, foreign, gaps,
    layering, listeners, security, units,
};

impl Config {
    /// Settings from `layers`, weakest first, over the defaults.
    ///
    /// # Errors
    /// See [`ConfigError`]; the first problem found is reported.
    pub fn from_layers(layers: &[Layer]) -> Result<Config, ConfigError> {
        Config::reporting(layers, 1)
    }

    /// Names up to `most` refused settings at once, so that a file of Kafka's can be corrected in one go.
    pub fn reporting(layers: &[Layer], most: usize) -> Result<Config, ConfigError> {
        let mut draft = Draft::default();
        let (mut ignored, mut errors) = (Vec::new(), Vec::new());
        for layer in layers {
            // Gives synonyms Kafka's precedence: `.ms` over `.minutes` over `.hours`, `log.dirs` over `log.dir`.
            let mut entries = Vec::from_iter(&layer.entries);
            entries.sort_by_key(|(name, _)| name);
            let providers = layer
                .entries
                .iter()
                .find(|(name, _)| name == "config.providers")
                .map_or("", |(_, names)| names);
            for (name, value) in entries {
                match draft.apply(name, value, layer.from) {
                    Ok(false) => ignored.push(name.as_str()),
                    Ok(true) | Err(ConfigError::BadValue { .. })
                        if foreign::has_placeholder(value, providers) =>
                    {
                        errors.push(ConfigError::Contradiction(format!(
                            "setting '{name}' ({}): placeholders are not expanded; write the value itself",
                            layer.from
                        )));
                    }
                    Ok(true) => {}
                    Err(error) => errors.push(error),
                }
            }
        }
        errors.truncate(most);
        if let count @ 2.. = errors.len() {
            let lines = errors
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("\n  ");
            return Err(ConfigError::Contradiction(format!(
                "{count} settings must change:\n  {lines}"
            )));
        }
        errors.pop().map_or(Ok(()), Err)?;
        draft.warn_of_ignored(&ignored);
        draft.finish()
    }
}

/// An incomplete [`Config`], while layers are being applied.
#[derive(Debug, Clone)]
pub struct Draft {
    pub(super) config: Config,
    pub(super) named: listeners::Named,
    pub(super) history: layering::History,
    /// For the address in `metadata.store`.
    pub(super) etcd_user: EtcdUser,
    /// The files of `etcd.ssl.*`: CA, client certificate, key.
    pub(super) etcd_tls: [Option<PathBuf>; 3],
}

impl Default for Draft {
    fn default() -> Draft {
        let mut draft = Draft {
            config: Config::blank(),
            named: listeners::Named::default(),
            history: layering::History::default(),
            etcd_user: EtcdUser {
                name: String::new(),
                password: String::new(),
            },
            etcd_tls: [None, None, None],
        };
        // Topic settings have the defaults of their own rows already.
        for key in KEYS.iter().filter(|key| key.topic_key().is_none()) {
            if let Some(default) = key.default {
                key.set(&mut draft, default).expect("a row's default is valid");
            }
        }
        draft
    }
}

impl Draft {
    /// Applies one setting. Returns false for a Kafka setting that has no effect here.
    fn apply(&mut self, name: &str, value: &str, from: Source) -> Result<bool, ConfigError> {
        let (stored, base) = match security::split_override(name) {
            // One spelling, so that a later layer replaces an earlier one.
            Some((of, key)) => (security::own_key(of, key), key),
            None => (foreign::canonical(name).to_owned(), foreign::canonical(name)),
        };
        let Some(key) = Key::find(base) else {
            return self.ignore(name, value, from).map(|()| false);
        };
        let bad_value = |reason| bad_value((key, name), value, from, reason);
        let ours = foreign::substitute(key, value.trim());
        let value = units::normalize(key.name, ours.as_deref().unwrap_or(value.trim())).map_err(bad_value)?;
        key.set(self, &value).map_err(bad_value)?;
        let given = &mut self.config.given;
        let clears = value.is_empty() && given.get(&stored).is_some_and(|earlier| !earlier.is_empty());
        if clears && from == Source::Environment && foreign::is_security(base) {
            // An unset variable in a template expands to this.
            let reason =
                "an empty variable would undo the file's security setting; unset it, or change the file";
            return Err(bad_value(reason.to_owned()));
        }
        for finer in key.finer_units() {
            if given.remove(finer).is_some() {
                tracing::warn!("{name} in the {from} overrides {finer}, which Kafka would prefer");
            }
        }
        self.history.note(&stored, &value, from);
        if super::kept::is_limit(&stored) {
            self.config.limit_entries.push((stored.clone(), value.clone()));
        }
        given.insert(stored, value);
        Ok(true)
    }

    /// Accepts a setting without a row if it is one of Kafka's that can be ignored.
    fn ignore(&mut self, name: &str, value: &str, from: Source) -> Result<(), ConfigError> {
        match foreign::is_ignorable(name, value.trim()) {
            Ok(true) => {
                self.history.ignore(name, value);
                if durability::is_request(name) {
                    self.config.given.insert(name.to_owned(), value.trim().to_owned());
                }
                Ok(())
            }
            Ok(false) => Err(ConfigError::UnknownKey {
                key: name.to_owned(),
                from,
            }),
            // Without the value, which may be a secret.
            Err(reason) => Err(ConfigError::Contradiction(format!(
                "setting '{name}' ({from}): {reason}"
            ))),
        }
    }

    fn warn_of_ignored(&self, ignored: &[&str]) {
        if ignored.is_empty() {
            return;
        }
        let is_cluster = |key: &&str| key.starts_with("controller.quorum.") || *key == "zookeeper.connect";
        let hint = if self.config.metadata == MetadataChoice::Embedded && ignored.iter().any(is_cluster) {
            "; this broker is a single node until metadata.store names an etcd"
        } else {
            ""
        };
        tracing::warn!(
            "these Kafka settings have no effect here: {}{hint}",
            ignored.join(", ")
        );
    }

    fn finish(mut self) -> Result<Config, ConfigError> {
        listeners::apply_defaults(&mut self).map_err(ConfigError::Contradiction)?;
        let mut config = self.config;
        config.data_dir = config.data_dirs.first().cloned().ok_or(ConfigError::Missing {
            key: "log.dirs",
            hint: "name the data directory with --data-dir DIR, log.dirs in the file or RINGFENCE_LOG_DIRS",
        })?;
        if config.data_dirs.len() > 1 && config.journal_dir.is_some() {
            let reason =
                "with several log.dirs, each drive holds its own journals; leave out log.journal.dir";
            return Err(ConfigError::Contradiction(reason.to_owned()));
        }
        config.note_chosen_retention();
        let tls = tls(self.etcd_tls)?;
        if let MetadataChoice::Etcd(etcd) = &mut config.metadata {
            etcd.user = Some(self.etcd_user).filter(|user| !user.name.is_empty());
            etcd.tls = tls;
        }
        self.named
            .finish(&mut config)
            .and_then(|()| config.check_shard_aware())
            .and_then(|()| config.check_security())
            .and_then(|()| self.history.check(&config))
            .and_then(|()| config.check_effects())
            .and_then(|()| gaps::check(&config, self.history.is_kafka_plaintext()))
            .map_err(ConfigError::Contradiction)?;
        check_addresses(&config)?;
        if !config.given.contains_key("max.in.flight.bytes.per.connection") {
            config.limits.max_connection_bytes = default_connection_bytes(&config);
        }
        check_limits(&config)?;
        for conflict in conflicts::of(&config) {
            tracing::warn!("{conflict}");
        }
        Ok(config)
    }
}

/// Leaves out what may be a secret.
fn bad_value((key, name): (&Key, &str), value: &str, from: Source, reason: String) -> ConfigError {
    // A password may have spaces.
    let word = value.replace(char::is_whitespace, "");
    let (value, reason) = match redact(&word) {
        _ if key.value_type == ValueType::Password && !value.is_empty() => ("[hidden]".to_owned(), reason),
        shown if shown == word => (value.to_owned(), reason),
        // The reason may quote any piece of the value.
        shown => {
            let reason = key.set(&mut Draft::default(), &shown).err();
            (
                shown,
                reason.unwrap_or_else(|| "its hidden part is malformed".to_owned()),
            )
        }
    };
    ConfigError::BadValue {
        key: name.to_owned(),
        value,
        from,
        reason,
    }
}

/// Kafka has no such limit, so a file of Kafka's raises only the size of a request.
fn default_connection_bytes(config: &Config) -> usize {
    let usual = Config::built_in().limits.max_connection_bytes;
    usual.max(config.limits.max_request_bytes)
}

fn check_limits(config: &Config) -> Result<(), ConfigError> {
    let limits = &config.limits;
    if limits.max_connection_bytes < limits.max_request_bytes {
        return Err(ConfigError::Contradiction(format!(
            "max.in.flight.bytes.per.connection ({}) must hold one request of socket.request.max.bytes ({})",
            limits.max_connection_bytes, limits.max_request_bytes
        )));
    }
    // A small host has such limits by default, and then a connection gets half of the shard's.
    let is_like_default = limits.max_shard_bytes as u64 >= MIN_REQUEST_MEMORY
        && limits.max_connection_bytes <= default_connection_bytes(config);
    if limits.max_shard_bytes < limits.max_connection_bytes && !is_like_default {
        return Err(ConfigError::Contradiction(format!(
            "queued.max.request.bytes ({}) must not be below max.in.flight.bytes.per.connection ({})",
            limits.max_shard_bytes, limits.max_connection_bytes
        )));
    }
    check_message_size(config)
}

pub(super) fn check_message_size(config: &Config) -> Result<(), ConfigError> {
    let limits = &config.limits;
    if config.topic_defaults.max_message_bytes + 4096 > limits.max_request_bytes {
        return Err(ConfigError::Contradiction(format!(
            "message.max.bytes ({}) does not fit a request of socket.request.max.bytes ({})",
            config.topic_defaults.max_message_bytes, limits.max_request_bytes
        )));
    }
    Ok(())
}

/// Refuses to advertise a loopback address in a cluster that spans hosts. Otherwise broker 2 would fetch broker 1's
/// records from itself. An explicit advertised address is trusted, since all brokers may be on one host.
fn check_addresses(config: &Config) -> Result<(), ConfigError> {
    let MetadataChoice::Etcd(etcd) = &config.metadata else {
        return Ok(());
    };
    let effective_address = |own: SocketAddr, advertised: &Option<HostPort>| {
        let advertised = advertised.as_ref().map(HostPort::to_string);
        advertised.unwrap_or_else(|| own.to_string())
    };
    let cluster = &config.cluster;
    let native = effective_address(config.native, &config.advertised_native);
    let control = effective_address(cluster.control, &cluster.advertised_control);
    let hidden = [
        ("native", &native, config.advertised_native.is_none()),
        ("control", &control, cluster.advertised_control.is_none()),
    ];
    let hidden = hidden
        .into_iter()
        .find(|(_, address, is_own)| *is_own && is_loopback(address));
    let mut others = etcd.endpoints.iter().chain([&native, &control]);
    let elsewhere = others.find(|address| !is_loopback(address));
    match (hidden, elsewhere) {
        (Some((name, address, _)), Some(elsewhere)) => Err(ConfigError::Contradiction(format!(
            "with {elsewhere} the cluster may span hosts, but other hosts cannot reach the loopback address \
             {address}: set an address of this host with --{name}, for instance --{name} 10.0.0.12:{}; if \
             all brokers are on this host, pass --advertised-{name} {address}",
            address.rsplit(':').next().unwrap_or_default()
        ))),
        _ => Ok(()),
    }
}

/// The TLS settings for etcd, if any.
fn tls([ca, certificate, key]: [Option<PathBuf>; 3]) -> Result<Option<EtcdTls>, ConfigError> {
    let contradiction = |text: &str| Err(ConfigError::Contradiction(text.to_owned()));
    let identity = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return contradiction("etcd.ssl.certificate and etcd.ssl.key must be set together"),
    };
    match ca {
        Some(ca) => Ok(Some(EtcdTls { ca, identity })),
        None if identity.is_some() => contradiction("etcd.ssl.certificate needs etcd.ssl.ca"),
        None => Ok(None),
    }
}
