//! Which of the parts that a leader pushes a follower may apply.

use ringfence_protocol::native::push::{PartHeader, Registration};

use crate::{Canary, Offset};

#[inline]
pub(crate) fn belongs_to(part: &PartHeader, registration: Registration) -> bool {
    part.registration == registration || Canary::ReplacedPartIsAppended.is_on()
}

/// Whether a follower with this fetch and log end may apply the part.
#[inline]
pub fn continues(part: &PartHeader, registration: Registration, log_end: Offset) -> bool {
    belongs_to(part, registration) && (part.first == log_end || Canary::GapIsAccepted.is_on())
}
