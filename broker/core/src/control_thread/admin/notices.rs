//! What the controller says about brokers, lifetimes and handovers. The shards hear of it only when it changes.

use std::sync::Arc;

use ringfence_protocol::slow_broker::SlowBroker;

use super::{Commands, to_all};
use crate::mailbox::control::ControlCommand;
use crate::metadata::drives::FailedDrives;
use crate::metadata::unreached::UnreachedBrokers;
use crate::metadata::view::Records;
use crate::settings::lifetimes::Lifetimes;

pub(super) struct Notices {
    pub(super) slow: Option<SlowBroker>,
    failed_drives: FailedDrives,
    unreached: UnreachedBrokers,
    lifetimes: Lifetimes,
    has_handovers: bool,
}

impl Notices {
    pub(super) fn of(records: &Records) -> Notices {
        Notices {
            slow: records.slow_broker(),
            failed_drives: records.failed_drives().clone(),
            unreached: records.unreached().clone(),
            lifetimes: records.lifetimes(),
            has_handovers: !records.handovers().is_empty(),
        }
    }

    /// Sends the changes that must precede the topics. Returns whether that includes handovers.
    pub(super) fn announce_changes(&self, records: &Records, shards: u16, commands: &mut Commands) -> bool {
        if *records.unreached() != self.unreached {
            commands.extend(to_all(shards, || {
                ControlCommand::Unreached(records.unreached().clone())
            }));
        }
        if records.lifetimes() != self.lifetimes {
            commands.extend(to_all(shards, || ControlCommand::Lifetimes(records.lifetimes())));
        }
        let has_handovers = self.has_handovers || !records.handovers().is_empty();
        if has_handovers {
            let listed: Arc<[_]> = records.handovers().into();
            commands.extend(to_all(shards, || ControlCommand::Handovers(Arc::clone(&listed))));
        }
        if *records.failed_drives() != self.failed_drives {
            commands.extend(to_all(shards, || {
                ControlCommand::FailedDrives(records.failed_drives().clone())
            }));
        }
        has_handovers
    }
}
