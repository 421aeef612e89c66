//! A broker as a witness of [silence](crate::metadata::silence).

use crate::metadata::silence::{SilentPeer, Suspect};
use crate::{MonoTime, ShardId};

#[derive(Debug)]
pub(super) struct Witness {
    /// By owner shard.
    silent_peers: Vec<Option<SilentPeer>>,
    /// The controller if it may be deposed, and when it last responded.
    controller: Option<(Suspect, MonoTime)>,
}

impl Witness {
    pub(super) fn new(owners: u16) -> Witness {
        Witness {
            silent_peers: vec![None; owners.into()],
            controller: None,
        }
    }

    /// Returns whether the controller must hear of it at once.
    pub(super) fn on_report(&mut self, shard: ShardId, peer: Option<SilentPeer>) -> bool {
        let before = self.silent_peer();
        self.silent_peers[usize::from(shard.0)] = peer;
        self.silent_peer() != before
    }

    pub(super) fn on_response(&mut self, now: MonoTime, deposable: Option<Suspect>) {
        self.controller = deposable.map(|it| (it, now));
    }

    /// The peer that responds to no shard. One that responds to some is busy.
    pub(super) fn silent_peer(&self) -> Option<SilentPeer> {
        let first = (*self.silent_peers.first()?)?;
        self.silent_peers.iter().try_fold(first, |most, peer| {
            let peer = peer.filter(|it| it.node == first.node)?;
            Some(std::cmp::max_by_key(most, peer, |it| it.patience_ns))
        })
    }

    pub(super) fn silent_controller(&self, now: MonoTime) -> Option<Suspect> {
        let (peer, (controller, heard_at)) = self.silent_peer().zip(self.controller)?;
        (peer.node == controller.node && now >= heard_at + peer.patience_ns).then_some(controller)
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::native::ControllerEpoch;

    use super::*;
    use crate::NodeId;

    /// Broker 3 is the controller, and has last responded at time 0. Each shard's patience is 10 more than the one before.
    fn accuses(peers: [Option<u32>; 2], is_deposable: bool, now: u64) -> bool {
        let mut witness = Witness::new(2);
        let controller = Suspect {
            node: NodeId(3),
            epoch: ControllerEpoch(1),
        };
        witness.on_response(MonoTime::ZERO, is_deposable.then_some(controller));
        for (shard, peer) in (0..).zip(peers) {
            let peer = peer.map(|node| SilentPeer {
                node: NodeId(node),
                patience_ns: 10 + 10 * u64::from(shard),
            });
            witness.on_report(ShardId(shard), peer);
        }
        witness.silent_controller(MonoTime(now)).is_some()
    }

    #[test]
    fn a_controller_is_silent_only_if_neither_it_nor_any_of_its_shards_responds() {
        assert!(accuses([Some(3); 2], true, 20));
        assert!(!accuses([Some(3); 2], true, 19));
        assert!(!accuses([Some(3); 2], false, 20));
        for peers in [[Some(3), None], [Some(3), Some(2)], [Some(2); 2]] {
            assert!(!accuses(peers, true, 20), "{peers:?}");
        }
    }
}
