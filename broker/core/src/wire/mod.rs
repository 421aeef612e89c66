//! The messages between a broker and the controller, and topic commands. They hold no state.
//!
//! serde derives their encoding, so a new field needs only its declaration. A reader skips a field that it does not know,
//! and gives a missing one its default. It refuses an unknown variant, so a new one waits for its feature level.

mod codec;
mod heartbeat;
mod packed_copy;
mod profile;
#[cfg(test)]
mod tests;
mod update;
mod v1;

pub use codec::ControllerRequest;
pub(crate) use heartbeat::RemoteStart;
pub use heartbeat::{Heartbeat, IsrChange, IsrRequest, LogPosition, LogReport, Reach, ShardHealth};
pub(crate) use profile::Profile;
pub use update::{LogRequest, Update};
