//! Loads a window from the group's coordinator, and stores it there.
//!
//! One call is in flight, and later changes merge. Nothing is rolled back: a failed store is repeated with the newest window.

use ringfence_protocol::kafka::wire::Nullable;
use ringfence_protocol::native::share::{Progress, ShareState, StateRequest, StateResponse};
use ringfence_protocol::native::transaction::Stamp;
use ringfence_protocol::native::{EpochLookup, OffsetLookup, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};

use super::Identity;
use crate::settings::share::{OffsetReset, ShareSettings};
use crate::share::context::ShareIo;
use crate::share::window::Window;
use crate::{GroupError, LeaderEpoch, MonoTime, Now, WireError};

const RETRY_MS: u64 = 50;
/// The delay of changes that nobody waits for.
const LAZY_STORE_MS: u64 = 500;
/// An unchanged window is sent this often, to find a reset. The coordinator does not write it again.
const RECHECK_MS: u64 = 5_000;
const UNASSIGNED: &str = "the group has no state in this partition; join it with a subscription to the topic";

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Loading,
    /// Looks up where a new group begins.
    Locating,
    /// The same by time, with the end of the log in case that no record is recent enough. A new leader may not know its end yet.
    LocatingByTime(Option<Box<StateResponse>>),
    /// Looks up the end of this epoch, that of the window's last record.
    Comparing(LeaderEpoch),
    Loaded,
    Refused(GroupError),
}

/// The coordinator no longer accepts the token.
pub(super) struct Fenced;

#[derive(Debug, Default)]
pub(super) struct Storage {
    stage: Stage,
    pub(super) token: Stamp,
    /// The time and the window's version of the call in flight.
    call: Option<(Now, i64)>,
    retry_at: MonoTime,
    /// The version that the coordinator has committed.
    stored: i64,
    /// When the last call was sent that showed the token to be valid, and the start to be stored.
    verified_at: Option<Now>,
    /// Someone waits for this version, and for a call that is sent at this time or later.
    wanted: (i64, MonoTime),
}

impl Storage {
    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.stage, Stage::Loaded)
    }

    pub(super) fn has_stored(&self, version: i64) -> bool {
        self.verified_at.is_some() && self.stored >= version
    }

    /// What the coordinator has said at `since` or later, if anything.
    pub(super) fn verdict(&self, since: MonoTime) -> Option<Result<(), GroupError>> {
        self.verified_at.filter(|at| at.instant() >= since)?;
        match self.stage {
            Stage::Loaded => Some(Ok(())),
            Stage::Refused(error) => Some(Err(error)),
            _ => None,
        }
    }

    pub(super) fn want_stored(&mut self, version: i64) {
        self.wanted.0 = version;
    }

    pub(super) fn want_verdict(&mut self, now: Now, since: MonoTime) {
        self.wanted.1 = self.wanted.1.max(since);
        if matches!(self.stage, Stage::Refused(_)) && self.retry_at <= now.instant() {
            self.verified_at = None;
        }
    }

    pub(super) fn postpone(&mut self, now: Now) {
        self.retry_at = now.instant().after_ms(RETRY_MS);
    }

    /// When [`Self::next_call`] is due.
    pub(super) fn next_wake(&self, window: &Window) -> Option<MonoTime> {
        let (version, since) = self.wanted;
        let due = match (self.verdict(since), self.verified_at) {
            _ if self.call.is_some() => return None,
            (Some(Err(_)), _) => return None,
            (Some(Ok(())), Some(at)) if self.stored == window.version() => at.instant().after_ms(RECHECK_MS),
            (Some(Ok(())), Some(at)) if self.stored >= version => at.instant().after_ms(LAZY_STORE_MS),
            _ => since,
        };
        Some(due.max(self.retry_at))
    }

    pub(super) fn next_call(
        &mut self,
        now: Now,
        of: &Identity,
        settings: &ShareSettings,
        window: &Window,
    ) -> ShareIo {
        self.call = Some((now, window.version()));
        let (partition, current, leader_epoch) = (of.partition, Some(of.epoch), of.epoch.0.cast_signed());
        let request = |state| {
            ShareIo::State(StateRequest {
                group: Some(of.group.to_string()),
                leader_epoch,
                state: Nullable(state),
                ..StateRequest::about(partition)
            })
        };
        let lookup = |timestamp| {
            ShareIo::Offset(OffsetLookup {
                partition,
                current,
                timestamp,
            })
        };
        match (&self.stage, settings.reset) {
            (Stage::Loading | Stage::Refused(_), _) => request(None),
            (Stage::LocatingByTime(_), OffsetReset::ByDuration(ms)) => {
                lookup(now.wall_ms.saturating_sub(ms).max(0))
            }
            (Stage::Locating | Stage::LocatingByTime(_), OffsetReset::Earliest) => lookup(TIMESTAMP_EARLIEST),
            (Stage::Locating | Stage::LocatingByTime(_), _) => lookup(TIMESTAMP_LATEST),
            (&Stage::Comparing(epoch), _) => ShareIo::EpochEnd(EpochLookup {
                partition,
                current,
                epoch,
            }),
            (Stage::Loaded, _) => request(Some(ShareState {
                leader_epoch,
                token: self.token,
                sequence: window.version(),
                progress: window.progress(),
            })),
        }
    }

    pub(super) fn on_response(
        &mut self,
        now: Now,
        response: StateResponse,
        reset: OffsetReset,
        window: &mut Window,
    ) -> Result<(), Fenced> {
        let (sent_at, version) = self.call.take().expect("each call has one result");
        if matches!(
            (&self.stage, reset),
            (Stage::Locating, OffsetReset::ByDuration(_))
        ) {
            self.stage = Stage::LocatingByTime((response.error == 0).then(|| Box::new(response)));
            return Ok(());
        }
        if response.error != 0 {
            return self.on_error(now, sent_at, response.error);
        }
        match std::mem::replace(&mut self.stage, Stage::Loaded) {
            Stage::Loading | Stage::Refused(_) => {
                self.on_loaded(sent_at, &response.state.0.unwrap_or_default(), window);
            }
            Stage::LocatingByTime(None) if response.offset < 0 => {
                self.stage = Stage::Locating;
                self.postpone(now);
            }
            Stage::LocatingByTime(Some(end)) if response.offset < 0 => *window = starting_at(&end),
            Stage::Locating | Stage::LocatingByTime(_) => *window = starting_at(&response),
            Stage::Comparing(_) => {
                window.truncate(response.leader_epoch, response.offset.max(0).cast_unsigned());
            }
            Stage::Loaded => (self.stored, self.verified_at) = (version, Some(sent_at)),
        }
        Ok(())
    }

    fn on_loaded(&mut self, sent_at: Now, state: &ShareState, window: &mut Window) {
        self.token = state.token;
        if state.progress.start < 0 {
            // Nothing is served before the start is stored, or a successor would choose a later one.
            (self.stage, self.verified_at) = (Stage::Locating, None);
            return;
        }
        (*window, self.verified_at) = (Window::restore(&state.progress), Some(sent_at));
        if let Ok(epoch) = state.progress.epoch.try_into() {
            self.stage = Stage::Comparing(LeaderEpoch(epoch));
        }
    }

    fn on_error(&mut self, now: Now, sent_at: Now, code: i16) -> Result<(), Fenced> {
        self.postpone(now);
        let refusal = match GroupError::from_code(code) {
            Some(GroupError::FENCED_STATE_EPOCH) => WireError::NotLeaderOrFollower.into(),
            Some(GroupError::GROUP_NOT_FOUND) => {
                GroupError::from(WireError::UnknownServerError).because(UNASSIGNED)
            }
            _ => return Ok(()),
        };
        if self.is_loaded() {
            return Err(Fenced);
        }
        (self.stage, self.verified_at) = (Stage::Refused(refusal), Some(sent_at));
        Ok(())
    }
}

fn starting_at(found: &StateResponse) -> Window {
    Window::restore(&Progress::starting_at(found))
}
