//! Changes of the settings of consumer groups. They are stored with users and ACLs, because every broker needs them too.

use ringfence_protocol::native::{Refusal, Setting};
use serde::{Deserialize, Serialize};

use super::SecurityState;
use super::state::{GROUPS, Write};
use crate::WireError;
use crate::metadata::records::encode;
use crate::settings::GroupConfig;
use crate::settings::group::{GroupOverrides, is_group_setting};

/// The longest id of a group that can have settings.
pub(crate) const MAX_GROUP_BYTES: usize = super::acl::MAX_TEXT_BYTES;

#[derive(Serialize, Deserialize)]
pub(super) struct GroupRecord {
    pub(super) group: String,
    pub(super) settings: GroupOverrides,
}

/// An authorized change, whose values are valid each by itself.
#[derive(Debug)]
pub struct GroupChange {
    pub group: String,
    pub set: Vec<Setting>,
    /// `None` removes all other settings.
    pub unset: Option<Vec<String>>,
}

impl GroupChange {
    /// Returns the write that applies the change to `state`.
    pub(crate) fn plan(&self, state: &SecurityState, config: &GroupConfig) -> Result<Write, Refusal> {
        let old = state.group_settings(&self.group);
        let mut settings = old.cloned().unwrap_or_default();
        settings.retain(|name, _| self.unset.as_ref().is_some_and(|unset| !unset.contains(name)));
        settings.extend(
            self.set
                .iter()
                .map(|it| (it.key.clone(), it.value.trim().to_owned())),
        );
        config
            .check_overrides(&settings)
            .map_err(|why| Refusal::because(WireError::InvalidConfig, why))?;
        if old.is_none() && !settings.is_empty() && state.room() == 0 {
            let message = "there can be at most 100000 users, ACLs and groups with settings; remove some";
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        let (key, group) = (format!("{GROUPS}{}", self.group), self.group.clone());
        let record = (!settings.is_empty()).then(|| encode(GroupRecord { group, settings }));
        Ok((key, record))
    }

    /// The settings that the request decides.
    pub(super) fn named(&self) -> Vec<String> {
        let names = self
            .set
            .iter()
            .map(|it| &it.key)
            .chain(self.unset.iter().flatten());
        names.filter(|name| is_group_setting(name)).cloned().collect()
    }
}
