//! Changes of the settings of brokers.

use std::sync::Arc;

use ringfence_protocol::native::{Refusal, Setting};
use serde::{Deserialize, Serialize};

use super::SecurityState;
use super::group_settings::GroupChange;
use super::registry::Edit;
use super::room::Room;
use super::state::{SETTINGS, Write};
use crate::limits::budget::Budget;
use crate::metadata::records::encode;
use crate::settings::GroupConfig;
use crate::settings::live::{self, LiveSettings, Overrides, Scope};
use crate::settings::memory::StateKind;
use crate::{NodeId, WireError};

#[derive(Serialize, Deserialize)]
pub(super) struct SettingsRecord {
    /// `None` for all brokers.
    pub(super) node: Option<NodeId>,
    pub(super) settings: Overrides,
}

/// An authorized change of stored settings.
#[derive(Debug)]
pub enum SettingsChange {
    Group(GroupChange),
    Broker(BrokerChange),
}

impl SettingsChange {
    /// Brokers are few, so their settings are never refused.
    pub fn check_memory(&self, state: &SecurityState, budget: &Budget, edit: &Edit) -> Result<(), Refusal> {
        let SettingsChange::Group(change) = self else {
            return Ok(());
        };
        if Room::new(state, budget).take(edit, state.group_settings(&change.group).is_none()) {
            Ok(())
        } else {
            Err(Refusal::because(
                WireError::InvalidRequest,
                StateKind::Security.refusal(),
            ))
        }
    }

    /// Returns the edit that applies the change to `state`.
    pub fn plan(&self, state: &SecurityState, groups: &GroupConfig) -> Result<Edit, Refusal> {
        let (write, named) = match self {
            SettingsChange::Group(change) => (change.plan(state, groups)?, change.named()),
            SettingsChange::Broker(change) => (change.plan(state)?, change.named()),
        };
        Ok(Edit {
            named,
            ..write.into()
        })
    }
}

/// The key of a broker's settings, or with `None` of the cluster's.
pub(crate) fn settings_key(node: Option<NodeId>) -> String {
    node.map_or(format!("{SETTINGS}cluster"), |node| format!("{SETTINGS}{node}"))
}

pub fn write_settings(node: Option<NodeId>, settings: Overrides) -> Write {
    (
        settings_key(node),
        (!settings.is_empty()).then(|| encode(SettingsRecord { node, settings })),
    )
}

#[derive(Debug)]
pub struct BrokerChange {
    /// `None` for all brokers.
    pub node: Option<NodeId>,
    pub set: Vec<Setting>,
    /// `None` removes all other settings.
    pub unset: Option<Vec<String>>,
    /// Those of the broker that took the request.
    pub current: Arc<LiveSettings>,
}

impl BrokerChange {
    pub(crate) fn plan(&self, state: &SecurityState) -> Result<Write, Refusal> {
        let invalid = |why: String| Refusal::because(WireError::InvalidRequest, why);
        let (node, mut stored) = (self.node, state.settings().clone());
        let scope = node.map_or(Scope::Cluster, Scope::Broker);
        let set = self.set.iter().map(|it| (&*it.key, &*it.value));
        let settings = live::changed(stored.of(scope), set, self.unset.as_deref()).map_err(invalid)?;
        if settings == *stored.of(scope) {
            return Ok(write_settings(node, settings));
        }
        stored.set(scope, settings.clone());
        self.current
            .with_stored(stored)
            .check(&self.current)
            .map_err(invalid)?;
        Ok(write_settings(node, settings))
    }

    /// The settings that the request decides, including the spellings that would take precedence over its values.
    fn named(&self) -> Vec<String> {
        let set = self.set.iter().map(|it| it.key.as_str());
        let finer = set.clone().flat_map(live::finer_spellings);
        let unset = self
            .unset
            .iter()
            .flatten()
            .filter(|name| live::is_live(name))
            .cloned();
        set.map(str::to_owned)
            .chain(finer.map(str::to_owned))
            .chain(unset)
            .collect()
    }
}
