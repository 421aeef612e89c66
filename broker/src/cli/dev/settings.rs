//! The settings of disposable brokers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use ringfence_core::settings::{Config, Layer, TopicSettings};
use ringfence_engine::io::uring::{Reactor, RingConfig};

use super::Dev;
use crate::cli::output::CliError;
use ringfence_server::runtime::max_batch_bytes;

pub(super) const IO_DRIVER: &str = "io.driver";

/// In MiB, small for a fast start. The journal is the smallest that takes batches of Kafka's default maximum.
const SIZES: [(&str, usize); 2] = [("log.journal.bytes", 42), ("log.memory.bytes", 16)];
const DEFAULTS: [(&str, &str); 4] = [
    // Leaders move only for injected faults, and `fault clear` brings them back.
    ("auto.leader.rebalance.enable", "false"),
    // A test would wait three seconds for each new group.
    ("group.initial.rebalance.delay.ms", "0"),
    // Nobody recovers a topic here, and the temporary directory may be small.
    ("file.delete.delay.ms", "0"),
    (ringfence_core::settings::tier::GRACE, "0"),
];

/// Prefixes of the settings that would let data last, or other hosts connect.
const FIXED: [&str; 8] = [
    "listeners",
    "advertised.",
    "log.dir",
    "log.journal.dir",
    "metadata.",
    "etcd.",
    "node.id",
    "broker.id",
];

pub(super) fn parse(text: &str) -> Result<(String, String), String> {
    if FIXED.iter().any(|prefix| text.trim_start().starts_with(prefix)) {
        Err("these brokers are disposable; see --port and --bind, or use `ringfence serve` to choose listeners, directories or a metadata store".to_owned())
    } else {
        crate::cli::key_value(text)
    }
}

pub(super) fn of(
    dev: &Dev,
    directory: &Path,
    store: Option<SocketAddr>,
) -> Result<BTreeMap<String, String>, CliError> {
    let mut settings = Vec::from(DEFAULTS.map(|(key, value)| (key, value.to_owned())));
    settings.extend(SIZES.map(|(key, mebibytes)| (key, format!("{mebibytes}MiB"))));
    let bucket = std::path::absolute(directory.join("bucket"))
        .and_then(|path| std::fs::create_dir(&path).map(|()| path))
        .map_err(super::failed("create a directory"))?;
    settings.push((
        ringfence_core::settings::tier::URL,
        format!("file://{}", bucket.display()),
    ));
    if let Some(store) = store {
        settings.extend([
            ("metadata.store", format!("etcd://{store}")),
            // The store in memory keeps no history.
            ("etcd.compaction", "never".to_owned()),
        ]);
        // No broker joins later, so topics must not wait for a third replica.
        settings.extend(
            ["default.replication.factor", "offsets.topic.replication.factor"]
                .map(|key| (key, dev.brokers.min(3).to_string())),
        );
    }
    settings.extend(dev.io_driver.clone().map(|driver| (IO_DRIVER, driver)));
    let mut settings: BTreeMap<_, _> = settings
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .chain(dev.settings.clone())
        .collect();
    settings
        .entry(IO_DRIVER.to_owned())
        .or_insert_with(|| working_driver(directory).to_owned());
    fit_messages(dev, &mut settings)?;
    // The brokers log only errors.
    for warning in crate::cli::warnings::collect(|| config(&settings)).1 {
        eprintln!("warning: {warning}");
    }
    Ok(settings)
}

fn config(settings: &BTreeMap<String, String>) -> Result<Config, CliError> {
    let all = settings
        .clone()
        .into_iter()
        .chain([("log.dirs".to_owned(), "unused".to_owned())]);
    Config::from_layers(&[Layer::flags(all.collect())]).map_err(|error| CliError::Usage(error.to_string()))
}

/// Grows the journal and the memory with a raised `message.max.bytes`, unless their sizes are given too.
fn fit_messages(dev: &Dev, settings: &mut BTreeMap<String, String>) -> Result<(), CliError> {
    let wanted = config(settings)?.topic_defaults.max_message_bytes;
    let scale = wanted.div_ceil(TopicSettings::default().max_message_bytes);
    if scale <= 1 {
        return Ok(());
    }
    for (key, mebibytes) in SIZES {
        if dev.settings.iter().all(|(given, _)| given != key) {
            settings.insert(key.to_owned(), format!("{}MiB", 2 * mebibytes * scale));
        }
    }
    match max_batch_bytes(&config(settings)?) {
        most if most < wanted => Err(CliError::Usage(format!(
            "the journal takes batches of at most {most} bytes; lower message.max.bytes, or raise log.journal.bytes"
        ))),
        _ => Ok(()),
    }
}

/// Unlike `serve`, falls back by itself, because the containers of tests often forbid io_uring.
fn working_driver(directory: &Path) -> &'static str {
    let needs = RingConfig {
        recv_buffers: 1,
        ..RingConfig::new(directory)
    };
    let why = match Reactor::new(&needs) {
        Ok(reactor) if reactor.features().deferred => return "io_uring",
        Ok(_) => "io_uring needs Linux 6.1".to_owned(),
        Err(error) => error.to_string(),
    };
    eprintln!("using the portable I/O driver, which is as durable but slower: {why}");
    "portable"
}
