//! `security.memory.bytes`: the room for more users, ACLs, quotas and stored settings.

use super::registry::Edit;
use super::state::SecurityState;
use crate::limits::budget::Budget;
use crate::settings::memory::StateKind;

/// An existing record of up to this size can always change, so a full budget blocks no new password.
const ORDINARY_BYTES: usize = 1_024;

/// A record is in the store, the controller, the broker's copy and the indexes.
pub(super) fn weight(record_bytes: usize) -> usize {
    2_048 + 8 * record_bytes
}

/// The bytes that one request may still add.
#[derive(Debug, Default)]
pub(super) struct Room {
    bytes: usize,
    /// Taken by the request's first refusal, which is counted and logged.
    budget: Option<Budget>,
}

impl Room {
    pub(super) fn new(state: &SecurityState, budget: &Budget) -> Room {
        Room {
            bytes: budget.limit().saturating_sub(state.weight()),
            budget: Some(budget.clone()),
        }
    }

    /// Takes what an edit needs, and returns whether there was enough.
    pub(super) fn take(&mut self, edit: &Edit, is_new: bool) -> bool {
        if edit.value.is_none() || (!is_new && edit.bytes() <= ORDINARY_BYTES) {
            return true;
        }
        let left = self.bytes.checked_sub(weight(edit.bytes()));
        if left.is_none()
            && let Some(budget) = self.budget.take()
        {
            budget.count_refusal();
            tracing::warn!("{}", StateKind::Security.refusal());
        }
        self.bytes = left.unwrap_or(self.bytes);
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::native::Setting;

    use super::*;
    use crate::limits::budget::Budgets;
    use crate::security::broker_settings::SettingsChange;
    use crate::security::group_settings::GroupChange;
    use crate::settings::Config;

    #[test]
    fn a_full_budget_refuses_new_records_until_one_is_removed() {
        let settings = Config::of(&[("security.memory.bytes".into(), "65536".into())].into());
        let budgets = Budgets::new(settings.memory);
        let plan = |state: &SecurityState, number: usize| {
            let change = SettingsChange::Group(GroupChange {
                group: format!("{number:400}"),
                set: vec![Setting {
                    key: "consumer.session.timeout.ms".into(),
                    value: "60000".into(),
                }],
                unset: None,
            });
            let edit = change.plan(state, &settings.groups).unwrap();
            change
                .check_memory(state, &budgets.security, &edit)
                .map(|()| (edit.key, edit.value.unwrap()))
        };
        let mut state = SecurityState::default();
        for number in 0..7 {
            let (key, value) = plan(&state, number).unwrap();
            state.replace(&key, None, Some(value.as_bytes())).unwrap();
        }
        assert!(
            plan(&state, 7)
                .unwrap_err()
                .message
                .contains("security.memory.bytes")
        );
        let (key, value) = plan(&state, 0).unwrap();
        state.replace(&key, Some(value.as_bytes()), None).unwrap();
        assert!(plan(&state, 7).is_ok());
        assert_eq!(budgets.refusals(), 1);
    }
}
