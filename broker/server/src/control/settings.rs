//! Keeps the node's live settings current: from the metadata store, and from its file on SIGHUP.

use std::path::Path;
use std::sync::Arc;

use ringfence_core::host::health::{Held, Target};
use ringfence_core::settings::kept::GivenLimits;
use ringfence_core::settings::live::{LiveSettings, Reloaded};
use ringfence_core::settings::log_levels::LogLevels;
use ringfence_core::settings::{Config, ConfigError};
use ringfence_protocol::native::held::HeldDefaults;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::datadir::DataDirError;
use crate::datadir::given_limits::GivenLimitsFile;

/// What the program that runs the broker does for it.
pub trait Host: Send + Sync {
    /// Reads file, environment and flags again.
    fn read_settings(&self) -> Result<Config, ConfigError>;
    /// `None` restores the default.
    fn set_log_levels(&self, levels: Option<&LogLevels>);
}

/// Adds the defaults that a missing setting would take away.
pub(crate) struct DefaultsGate {
    file: GivenLimitsFile,
    limits: GivenLimits,
    /// The last reading, without them.
    read: Config,
}

impl DefaultsGate {
    pub(crate) fn open(home: &Path, read: &Config) -> Result<DefaultsGate, DataDirError> {
        let mut file = GivenLimitsFile::open(home, read)?;
        let limits = file.limits(read);
        file.save(&limits);
        let read = read.clone();
        Ok(DefaultsGate { file, limits, read })
    }

    pub(crate) fn config(&self) -> Config {
        self.limits.over(&self.read)
    }
}

pub(crate) struct SettingsService {
    gate: DefaultsGate,
    current: watch::Sender<Arc<LiveSettings>>,
    /// `None` where the broker is a library of another program.
    host: Option<Arc<dyn Host>>,
    reading: Option<JoinHandle<Result<Config, ConfigError>>>,
}

impl SettingsService {
    pub(crate) fn new(
        settings: LiveSettings,
        gate: DefaultsGate,
        host: Option<Box<dyn Host>>,
    ) -> SettingsService {
        SettingsService {
            gate,
            current: watch::Sender::new(Arc::new(settings)),
            host: host.map(Arc::from),
            reading: None,
        }
    }

    pub(super) fn current(&self) -> Arc<LiveSettings> {
        Arc::clone(&self.current.borrow())
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<LiveSettings>> {
        self.current.subscribe()
    }

    /// Reads the file again, on another thread: heartbeats must not wait for its disk.
    pub(super) fn begin_reload(&mut self) {
        match self.host.clone() {
            Some(host) => self.reading = Some(tokio::task::spawn_blocking(move || host.read_settings())),
            None => tracing::info!("SIGHUP: there is no configuration file to read"),
        }
    }

    pub(super) fn is_reloading(&self) -> bool {
        self.reading.is_some()
    }

    /// Waits for the file, and returns whether its settings were taken. Cancel-safe.
    pub(super) async fn end_reload(&mut self) -> bool {
        let Some(reading) = &mut self.reading else {
            return false;
        };
        let fresh = match reading.await {
            Ok(fresh) => fresh.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        self.reading = None;
        let found = match fresh.and_then(|fresh| self.reload(fresh)) {
            Ok(found) => found,
            Err(error) => {
                tracing::error!("SIGHUP: nothing was changed, because the settings are invalid: {error}");
                return false;
            }
        };
        tracing::info!(applied = found.applied.join(", "), "SIGHUP: settings reloaded");
        if !found.overridden.is_empty() {
            tracing::warn!(
                "stored settings override {}; see `ringfence config unset`",
                found.overridden.join(", ")
            );
        }
        if !found.need_restart.is_empty() {
            tracing::warn!("these changes need a restart: {}", found.need_restart.join(", "));
        }
        self.publish(Arc::new(found.settings));
        true
    }

    /// Changes nothing if the settings are refused.
    fn reload(&mut self, read: Config) -> Result<Reloaded, String> {
        let mut limits = self.gate.limits.clone();
        limits.read(&read);
        self.adopt(limits, read)
    }

    fn adopt(&mut self, limits: GivenLimits, read: Config) -> Result<Reloaded, String> {
        let reloaded = self.current().reload(&limits.over(&read))?;
        self.gate.file.save(&limits);
        (self.gate.limits, self.gate.read) = (limits, read);
        Ok(reloaded)
    }

    fn change_limits(&mut self, limits: GivenLimits) -> Result<(), String> {
        let reloaded = self.adopt(limits, self.gate.read.clone())?;
        self.publish(Arc::new(reloaded.settings));
        Ok(())
    }

    /// Drops the kept defaults that a stored setting has replaced. Returns whether the current settings have changed.
    pub(super) fn yield_to_stored(&mut self) -> bool {
        let mut limits = self.gate.limits.clone();
        limits.yield_to(self.current().stored(), &self.gate.read) && self.change_limits(limits).is_ok()
    }

    pub(super) fn decide(&mut self, decision: HeldDefaults) -> Result<(), String> {
        let mut limits = self.gate.limits.clone();
        match decision {
            HeldDefaults::Confirm => limits.confirm(&self.gate.read),
            HeldDefaults::Discard => limits.discard(),
        }
        self.change_limits(limits)
    }

    pub(super) fn held(&self) -> Option<Held> {
        self.gate.limits.held(&self.gate.read).map(|change| Held {
            target: Target::Broker(self.gate.read.node_id),
            change,
        })
    }

    pub(super) fn publish(&self, settings: Arc<LiveSettings>) {
        if let Some(host) = &self.host {
            host.set_log_levels(settings.config().log_levels.as_ref());
        }
        self.current.send_replace(settings);
    }
}
