//! The group resources of DescribeConfigs, IncrementalAlterConfigs and AlterConfigs.

use ringfence_protocol::native::Refusal;

use super::handler::Handler;
use crate::WireError;
use crate::security::group_settings::{GroupChange, MAX_GROUP_BYTES};
use crate::settings::describe::{Described, Describer};

fn check_group(group: &str) -> Result<(), Refusal> {
    let message = "groups have no default resource; name a group, or set group.consumer.* on the brokers";
    if group.is_empty() {
        Err(Refusal::because(WireError::InvalidRequest, message))
    } else {
        Ok(())
    }
}

impl Handler<'_> {
    /// As in Kafka, a group need not exist to have settings.
    pub(super) fn group_settings(&self, group: &str) -> Result<Vec<Described>, Refusal> {
        check_group(group)?;
        let own = self.metadata.group_settings(group);
        Ok(Describer::new(&self.metadata.node().config.given).group(own))
    }

    /// Validates a change against the settings that this broker knows. The control thread checks it again.
    pub(super) fn check_group_change(&self, change: &GroupChange) -> Result<(), Refusal> {
        check_group(&change.group)?;
        if change.group.len() > MAX_GROUP_BYTES {
            let message =
                format!("only a group whose id has at most {MAX_GROUP_BYTES} bytes can have settings");
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        let config = self.metadata.group_config();
        // A value that the group has already stays valid when the bounds narrow.
        let own = self.metadata.group_settings(&change.group);
        for setting in change
            .set
            .iter()
            .filter(|it| own.and_then(|own| own.get(&it.key)) != Some(&it.value))
        {
            config
                .check_override(&setting.key, &setting.value)
                .map_err(|why| Refusal::because(WireError::InvalidConfig, why))?;
        }
        let state = self.metadata.security();
        state.map_or(Ok(()), |state| change.plan(state, config).map(drop))
    }
}
