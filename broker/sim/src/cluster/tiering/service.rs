//! The way to the cluster's bucket, which delays, fails, refuses and corrupts requests.

use ringfence_core::tier::{Op, Reply, TierError};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::NodeId;

use super::bucket::Bucket;
use crate::cluster::{MS, Plan, SECOND};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Served,
    Slow,
    Lost,
    /// It fails, and takes effect all the same.
    Late,
    /// One bit flips on the way.
    Corrupted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refused {
    Nothing,
    Writes,
    Deletions,
    Everything,
}

pub(super) struct Service {
    /// For single requests.
    rng: Rng,
    trouble_rng: Rng,
    /// What happens to one request in so many, and until when.
    trouble: (Fate, u64),
    trouble_until: u64,
    stalled_until: u64,
    /// The stall holds up only this node.
    stalled_node: Option<NodeId>,
    refused: Refused,
}

impl Service {
    pub(super) fn new(plan: Plan) -> Service {
        let mut rng = Rng::new(plan.seed.rotate_left(41));
        Service {
            trouble_rng: rng.fork(),
            rng,
            trouble: (Fate::Served, 1),
            trouble_until: if plan.scripts_bucket() { u64::MAX } else { SECOND },
            stalled_until: 0,
            stalled_node: None,
            refused: Refused::Nothing,
        }
    }

    pub(super) fn refuse(&mut self, refused: Refused) {
        self.refused = refused;
    }

    pub(super) fn stall(&mut self, until: u64) {
        (self.stalled_until, self.stalled_node) = (until, None);
    }

    pub(super) fn stall_node(&mut self, node: NodeId, until: u64) {
        (self.stalled_until, self.stalled_node) = (until, Some(node));
    }

    /// The fate and the delay of a new request.
    pub(super) fn draw(&mut self, now: u64, node: NodeId, is_healed: bool) -> (Fate, u64) {
        if self.trouble_until <= now {
            self.trouble = (
                *self.trouble_rng.pick(&[
                    Fate::Served,
                    Fate::Served,
                    Fate::Slow,
                    Fate::Lost,
                    Fate::Late,
                    Fate::Corrupted,
                ]),
                *self.trouble_rng.pick(&[1, 5, 20]),
            );
            self.trouble_until = now + self.trouble_rng.between(100, 1_500) * MS;
        }
        let fate = if !is_healed && self.rng.odds(1, self.trouble.1) { self.trouble.0 } else { Fate::Served };
        let longest = if matches!(fate, Fate::Slow | Fate::Late) {
            *self.rng.pick(&[100 * MS, 3 * SECOND])
        } else {
            10 * MS
        };
        let stall = if self.stalled_node.is_none_or(|it| it == node) {
            self.stalled_until.saturating_sub(now)
        } else {
            0
        };
        (fate, stall + self.rng.between(MS, longest))
    }

    fn flip(&mut self, piece: &mut BufSlice) {
        let mut bytes = piece.to_vec();
        bytes[self.rng.index(piece.len())] ^= 1 << self.rng.below(8);
        *piece = BufSlice::copy_of(&bytes);
    }

    pub(super) fn serve(&mut self, bucket: &mut Bucket, mut op: Op, fate: Fate) -> Result<Reply, TierError> {
        if let (Refused::Everything, _)
        | (Refused::Writes, Op::Create(..))
        | (Refused::Deletions, Op::Delete(_)) = (self.refused, &op)
        {
            return Err(TierError::Bucket("refused".to_owned()));
        }
        if let (Op::Create(_, pieces), Fate::Corrupted) = (&mut op, fate) {
            self.flip(&mut pieces[0]);
        }
        let mut reply = bucket.apply(&op)?;
        if let (Reply::Bytes(bytes, crc), Fate::Corrupted) = (&mut reply, fate) {
            self.flip(bytes);
            *crc = crc32fast::hash(bytes);
        }
        Ok(reply)
    }
}
