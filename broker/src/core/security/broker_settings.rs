//! Changes of the settings of brokers. They are stored with users and ACLs, because a broker needs them without a controller.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::SecurityState;
use super::group_settings::GroupChange;
use super::state::{SETTINGS, Write};
use crate::core::metadata::records::encode;
use crate::protocol::error::WireError;
use crate::protocol::native::{Refusal, Setting};
use crate::settings::GroupConfig;
use crate::settings::live::{self, LiveSettings, Overrides, Scope};

#[derive(Serialize, Deserialize)]
pub(super) struct SettingsRecord {
    /// `None` for all brokers.
    pub(super) node: Option<u32>,
    pub(super) settings: Overrides,
}

/// An authorized change of stored settings.
#[derive(Debug)]
pub(crate) enum SettingsChange {
    Group(GroupChange),
    Broker(BrokerChange),
}

impl SettingsChange {
    pub(crate) fn sets_topic_default(&self) -> bool {
        let is_default = |setting: &Setting| live::is_topic_default(&setting.key);
        matches!(self, SettingsChange::Broker(change) if change.set.iter().any(is_default))
    }

    /// Returns the write that applies the change to `state`, if it changes anything.
    pub(crate) fn plan(&self, state: &SecurityState, groups: &GroupConfig) -> Result<Option<Write>, Refusal> {
        match self {
            SettingsChange::Group(change) => change.plan(state, groups),
            SettingsChange::Broker(change) => change.plan(state),
        }
    }
}

#[derive(Debug)]
pub(crate) struct BrokerChange {
    /// `None` for all brokers.
    pub(crate) node: Option<u32>,
    pub(crate) set: Vec<Setting>,
    /// `None` removes all other settings.
    pub(crate) unset: Option<Vec<String>>,
    /// Those of the broker that took the request.
    pub(crate) current: Arc<LiveSettings>,
}

impl BrokerChange {
    pub(crate) fn plan(&self, state: &SecurityState) -> Result<Option<Write>, Refusal> {
        let invalid = |why: String| Refusal::because(WireError::InvalidRequest, why);
        let (node, mut stored) = (self.node, state.settings().clone());
        let scope = node.map_or(Scope::Cluster, Scope::Broker);
        let mut settings = stored.of(scope).clone();
        settings.retain(|name, _| self.unset.as_ref().is_some_and(|unset| !unset.contains(name)));
        for Setting { key, value } in &self.set {
            settings.insert(key.clone(), live::validate(key, value).map_err(invalid)?);
        }
        if settings == *stored.of(scope) {
            return Ok(None);
        }
        stored.set(scope, settings.clone());
        self.current
            .with_stored(stored)
            .check(&self.current)
            .map_err(invalid)?;
        let key = node.map_or(format!("{SETTINGS}cluster"), |node| format!("{SETTINGS}{node}"));
        Ok(Some((
            key,
            (!settings.is_empty()).then(|| encode(SettingsRecord { node, settings })),
        )))
    }
}
