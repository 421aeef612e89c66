//! Remembers each layer's listeners and directories, and refuses a merge that leaves the broker more open than a layer
//! intended, or that puts its data elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ringfence_protocol::connection::security::{Settings, list};

use super::listeners::{self, CONTROLLER, canonical};
use super::security::{MAP, Policy, brokers_use_tls, protocol_map};
use super::{Config, Source};

/// Settings that name the listeners on which Kafka's brokers and controllers talk to each other.
const CONTROLLER_LISTENERS: &str = "controller.listener.names";
const INTERNAL_LISTENERS: [&str; 3] = [
    "inter.broker.listener.name",
    "control.plane.listener.name",
    CONTROLLER_LISTENERS,
];

/// The container image's `RINGFENCE_LOG_DIRS`.
const IMAGE_DIRECTORY: &str = "/var/lib/ringfence";

#[derive(Debug, Clone, Default)]
pub(super) struct History {
    /// The values of `log.dirs`.
    directories: BTreeMap<Source, String>,
    /// The names in each value of `listeners`.
    lists: Vec<(Source, Vec<String>)>,
    /// One of them calls the default listener PLAINTEXT.
    is_kafka_plaintext: bool,
    /// Listeners that some protocol map has secured.
    secured: BTreeSet<String>,
    /// Settings of Kafka that have no effect here.
    ignored: Settings,
}

impl History {
    /// Records a valid setting.
    pub(super) fn note(&mut self, key: &str, value: &str, from: Source) {
        if key == "listeners" {
            self.lists.push((from, listeners::names(value)));
            self.is_kafka_plaintext |=
                list(value).any(|it| it.to_ascii_uppercase().starts_with("PLAINTEXT:"));
        } else if key == "log.dirs" {
            self.directories.insert(from, value.to_owned());
        } else if key == MAP {
            let entries = protocol_map(value).into_iter().flatten();
            let secured = entries.filter(|(_, protocol)| protocol.is_secured());
            self.secured.extend(secured.map(|(name, _)| name));
        }
    }

    pub(super) fn ignore(&mut self, key: &str, value: &str) {
        self.ignored.insert(key.to_owned(), value.to_owned());
    }

    /// The listeners that the command line names; `None` if the file or the environment has a list.
    pub(super) fn only_flags(&self) -> Option<Vec<String>> {
        let names = self.lists.iter().flat_map(|(_, names)| names).cloned();
        (self.lists.iter().all(|(from, _)| *from == Source::Flag)).then(|| names.collect())
    }

    pub(super) fn is_kafka_plaintext(&self) -> bool {
        self.is_kafka_plaintext
    }

    pub(super) fn check(&self, config: &Config) -> Result<(), String> {
        self.check_directories()?;
        self.check_lists(config)?;
        self.check_map(config)?;
        self.check_internal_listeners(config)
    }

    /// Nobody has chosen the image's variable, and its volume is often one that goes with the container.
    fn check_directories(&self) -> Result<(), String> {
        let [file, variable, flag] =
            [Source::File, Source::Environment, Source::Flag].map(|it| self.directories.get(&it));
        let is_images = |dir: &String| Path::new(dir) == Path::new(IMAGE_DIRECTORY);
        match file {
            Some(dirs) if !is_images(dirs) && variable.is_some_and(is_images) && flag.is_none() => {
                Err(format!(
                    "the file has log.dirs={dirs}, but RINGFENCE_LOG_DIRS={IMAGE_DIRECTORY}, which the container image sets, overrides that; \
                 remove the file's setting, or set RINGFENCE_LOG_DIRS={dirs} and move there what {IMAGE_DIRECTORY} holds"
                ))
            }
            _ => Ok(()),
        }
    }

    /// In Kafka `listeners` is the whole list, so an operator who lists a secured listener does not expect another
    /// layer to add a plaintext one.
    fn check_lists(&self, config: &Config) -> Result<(), String> {
        let names = config.kafka_listeners().into_iter().map(|listener| listener.name);
        let (secured, open): (Vec<_>, Vec<_>) =
            names.partition(|name| Policy::of(&config.given, name).protocol.is_secured());
        let is_meant = |open: &String| {
            let mut lists = self.lists.iter().filter(|(_, names)| names.contains(open));
            lists
                .any(|(from, names)| *from == Source::Flag || names.iter().any(|name| secured.contains(name)))
        };
        match secured.first().zip(open.iter().find(|open| !is_meant(open))) {
            Some((secured, open)) => Err(format!(
                "one source of the setting listeners has the secured {secured}, and another adds the plaintext {open}; \
                 remove {open}, or list both in one place"
            )),
            None => Ok(()),
        }
    }

    fn check_map(&self, config: &Config) -> Result<(), String> {
        let map = config.given.get(MAP).map(|text| protocol_map(text));
        let mapped: Vec<_> = map
            .into_iter()
            .flatten()
            .flatten()
            .map(|(name, _)| name)
            .collect();
        let mut names = config.policies().into_iter().map(|(policy, _)| policy.name);
        match names.find(|name| self.secured.contains(name) && !mapped.contains(name)) {
            Some(name) => Err(format!(
                "{MAP} secures {name}, but a later source replaces that map with one that lacks {name}; give its protocol there too"
            )),
            None => Ok(()),
        }
    }

    fn check_internal_listeners(&self, config: &Config) -> Result<(), String> {
        let named = |key| {
            self.ignored
                .get(key)
                .into_iter()
                .flat_map(|names| list(names))
                .map(canonical)
        };
        let kafka = config.kafka_listeners();
        if let Some(name) = named(CONTROLLER_LISTENERS).find(|name| kafka.iter().any(|it| it.name == *name)) {
            return Err(format!(
                "{CONTROLLER_LISTENERS} has {name}, which would serve Kafka clients here; call that listener {CONTROLLER}"
            ));
        }
        for key in INTERNAL_LISTENERS {
            if config.is_clustered()
                && !brokers_use_tls(&config.given)
                && !config.given.contains_key("security.inter.broker.protocol")
                && let Some(name) =
                    named(key).find(|name| Policy::of(&config.given, name).protocol.is_secured())
            {
                return Err(format!(
                    "{key} has the secured {name}, but brokers connect to each other's NATIVE and {CONTROLLER} listeners, \
                     which are plaintext; give both SSL in {MAP}"
                ));
            }
        }
        Ok(())
    }
}
