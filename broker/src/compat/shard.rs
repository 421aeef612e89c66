//! The released items of `shard`.

use std::mem::take;
use std::sync::Arc;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::error::FenceReason;
use ringfence_engine::store::{PartitionView, Store};
use ringfence_engine::types::{Now, PartitionId, ShardId};

use super::config::Limits;
use super::event::{Event, Mail, Outbox, Peer};
use super::stats::ShardStats;
use crate::core::drives::ShardStore;
pub use crate::core::frontend::KAFKA_LISTENER;
use crate::core::message::Message;
pub use crate::core::metadata_cache::NodeInfo;
use crate::core::{event, shard};

/// A message from one shard to another that is not [`Mail`]. Their driver delivers it in order.
#[derive(Debug)]
pub struct Envelope {
    from: ShardId,
    message: Message,
}

/// One shard's state machine: connections, requests, partitions, one store.
#[derive(Debug)]
pub struct Shard {
    id: ShardId,
    inner: shard::Shard,
    envelopes: Vec<(ShardId, Envelope)>,
}

impl Shard {
    /// Creates a shard over a recovered store. It leads no partition until the control thread assigns one.
    #[must_use]
    pub fn new(id: ShardId, node: NodeInfo, limits: Limits, store: Store, stats: Arc<ShardStats>) -> Shard {
        let config = StoreConfig::new(node.node.0, id);
        let store = match store.fenced() {
            _ if !node.is_owner(id) => ShardStore::Absent(config),
            Some(FenceReason::FilesMissing) => ShardStore::DriveOffline(config),
            _ => store.into(),
        };
        Shard {
            id,
            inner: shard::Shard::new(id, store, stats, shard::NodeResources::unshared(node, limits)),
            envelopes: Vec::new(),
        }
    }

    /// When the next [`Event::Tick`] is due, in monotonic nanoseconds.
    #[must_use]
    pub fn next_wake(&self) -> Option<u64> {
        self.inner.next_wake()
    }

    /// Whether shutdown is complete: all accepted records are durable and all responses are sent.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.inner.is_stopped()
    }

    /// The offsets and epoch of the local replica, for outside observers.
    #[must_use]
    pub fn view(&self, at: PartitionId) -> Option<PartitionView> {
        self.inner.view(at)
    }

    /// The partitions that the store has fenced, such as those that recovery found damaged.
    #[must_use]
    pub fn suspects(&self) -> Vec<PartitionId> {
        self.inner.failed_replicas()
    }

    /// Handles one event.
    pub fn step(&mut self, now: Now, event: Event<'_>, out: &mut Outbox) {
        self.run(out, |shard, out| shard.step(now, event.into_internal(), out));
    }

    /// Handles a message from another shard's [`Shard::take_envelopes`].
    pub fn deliver(&mut self, now: Now, envelope: Envelope, out: &mut Outbox) {
        let (from, message) = (Peer::Shard(envelope.from), envelope.message);
        self.run(out, |shard, out| {
            shard.step(now, event::Event::Message { from, message }, out);
        });
    }

    /// Takes the messages for other shards that are not in the outbox. Consumer groups and fetch sessions depend on
    /// their delivery.
    pub fn take_envelopes(&mut self) -> Vec<(ShardId, Envelope)> {
        take(&mut self.envelopes)
    }

    /// Issues the I/O collected during a loop turn. Call it once per turn, after all events.
    pub fn turn_end(&mut self, now: Now, out: &mut Outbox) {
        self.run(out, |shard, out| shard.turn_end(now, out));
    }

    fn run(&mut self, out: &mut Outbox, call: impl FnOnce(&mut shard::Shard, &mut event::Outbox)) {
        let mut inner = event::Outbox {
            disk: take(&mut out.disk),
            net: take(&mut out.net),
            ..Default::default()
        };
        call(&mut self.inner, &mut inner);
        (out.disk, out.net) = (inner.disk, inner.net);
        route(self.id, inner.messages, &mut out.mail, &mut self.envelopes);
    }
}

/// Divides messages between the two released channels.
fn route(
    from: ShardId,
    messages: Vec<(Peer, Message)>,
    mail: &mut Vec<(Peer, Mail)>,
    envelopes: &mut Vec<(ShardId, Envelope)>,
) {
    for (to, message) in messages {
        match (to, Mail::from_internal(message)) {
            (_, Ok(released)) => mail.push((to, released)),
            (Peer::Shard(to), Err(message)) => envelopes.push((to, Envelope { from, message })),
            // An envelope reaches only shards, and the caller's control thread knows only `News`.
            (Peer::Control, Err(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::io::ConnId;
    use ringfence_engine::types::TopicId;

    use super::super::event::{CallRef, News, Order, Work, WorkDone, WorkKind, WorkResult};
    use super::*;
    use crate::core::in_doubt::InDoubt;
    use crate::core::work;
    use crate::protocol::error::WireError;

    #[test]
    fn mail_tells_a_batch_in_doubt_from_a_refused_one() {
        let partition = PartitionId {
            topic: TopicId([1; 16]),
            index: 0,
        };
        let message = Message::WorkDone(Box::new(work::WorkDone {
            times: None,
            call: CallRef {
                home: ShardId(0),
                call: 7,
            },
            result: work::WorkResult::Produce(vec![
                (0, work::ProduceResult::in_doubt(partition, InDoubt::Deposed)),
                (
                    1,
                    work::ProduceResult::failed(partition, InDoubt::Deposed.native()),
                ),
            ]),
        }));
        let Ok(Mail::Done(done)) = Mail::from_internal(message) else {
            panic!("it is not mail")
        };
        let WorkResult::Produce(parts) = &done.result else {
            panic!("{done:?}")
        };
        assert_eq!(
            [parts[0].1.error, parts[1].1.error],
            [WireError::RequestTimedOut, WireError::NotLeaderOrFollower].map(Some)
        );
    }

    #[test]
    fn released_messages_stay_mail_and_others_become_envelopes() {
        let (home, owner) = (ShardId(0), ShardId(1));
        let call = CallRef { home, call: 7 };
        let partition = PartitionId {
            topic: TopicId([1; 16]),
            index: 2,
        };
        let (kind, result) = (
            WorkKind::Producers(vec![(3, partition)]),
            WorkResult::Fetch(Vec::new()),
        );
        let released = [
            (
                Peer::Shard(owner),
                Mail::Work(Box::new(Work {
                    call,
                    deadline: 9,
                    kind,
                })),
            ),
            (Peer::Shard(owner), Mail::Hurry(call)),
            (Peer::Control, Mail::News(News::Suspect(vec![partition]))),
            (
                Peer::Shard(owner),
                Mail::Done(Box::new(WorkDone { call, result })),
            ),
            (Peer::Shard(owner), Mail::Order(Order::Leave)),
        ];
        let expected = format!("{released:?}");
        let mut messages = Vec::from(released.map(|(to, mail)| (to, mail.into_internal())));
        let changed = || {
            Message::Changed(
                ConnId {
                    slot: 1,
                    generation: 1,
                },
                vec![partition],
            )
        };
        messages.insert(1, (Peer::Shard(owner), changed()));
        messages.insert(3, (Peer::Control, changed()));

        let (mut mail, mut envelopes) = (Vec::new(), Vec::new());
        route(home, messages, &mut mail, &mut envelopes);
        assert_eq!(format!("{mail:?}"), expected);
        assert!(matches!(
            envelopes[..],
            [(
                ShardId(1),
                Envelope {
                    from: ShardId(0),
                    message: Message::Changed(..)
                }
            )]
        ));
    }
}
