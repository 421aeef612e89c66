//! What a request to the controller asks for besides an ISR.
//!
//! It travels as a last member with the highest node id, in a generation that no broker reaches. So an older controller drops it.

use crate::protocol::native::NodeId;

const FIRST_GENERATION: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    /// The leader asks to be replaced.
    Yield,
    /// The leader asks to make the ISR the [voters](crate::core::metadata::quorum).
    BeginQuorum,
    /// Every ISR member has every committed record, and commits wait for all of them until the next partition record.
    EndQuorum,
    /// A voter has [stopped](super::safety_stop), so the others must not go on without it.
    KeepQuorum,
    /// A candidate claims the partition because the leader has forgotten records, so the leader's log must not win again.
    Dispute,
}

impl Intent {
    /// Their positions are part of the protocol.
    const ALL: [Intent; 5] = [
        Intent::Yield,
        Intent::BeginQuorum,
        Intent::EndQuorum,
        Intent::KeepQuorum,
        Intent::Dispute,
    ];

    pub(crate) fn member(self) -> (u32, u64) {
        (NodeId::MAX.0, FIRST_GENERATION + self as u64)
    }

    pub(crate) fn of(members: &[(u32, u64)]) -> Option<Intent> {
        Intent::ALL
            .into_iter()
            .find(|intent| members.last() == Some(&intent.member()))
    }
}
