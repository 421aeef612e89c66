//! The links of a shard, and each followed partition's place on its link.

use std::collections::{BTreeSet, VecDeque};

use ringfence_engine::io::{ConnId, NetOp, Socket};
use ringfence_protocol::native::push::{PartHeader, PushedPart, Registration};
use ringfence_protocol::native::replication::Ack;

use super::LinkId;
use super::link::{Link, Windows};
use super::open_fetch::OpenFetch;
use super::probe::Probing;
use crate::mailbox::step::Outbox;
use crate::metadata_cache::{MetadataCache, NodeInfo};
use crate::replica::follower::Stage;
use crate::replica::parts;
use crate::shard::partition::Partition;
use crate::shard::partitions::{Partitions, Slot};
use crate::shard::peer_reads::{PeerReads, Purpose};
use crate::util::table::Map;
use crate::{MonoTime, NodeId, Now, Offset, PartitionId, ShardId};

/// The position of a link. Links are never removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LinkNo(usize);

/// A partition's link. An entry in that link's queues counts only while its flag is set, so that a failover searches no
/// queue.
#[derive(Debug, Default)]
pub(in crate::shard) struct Attachment {
    link: Option<LinkNo>,
    is_ready: bool,
    /// Of the fetch that the leader has, or is about to get.
    registration: Option<Registration>,
    pub(super) open: Option<OpenFetch>,
    is_unacked: bool,
    /// For catching up. It returns once the store has taken the parts, which bounds what waits there.
    pub(super) owed_credit: usize,
    pub(super) probing: Probing,
}

impl Attachment {
    /// Whether the partition is replicated on an open connection.
    pub(in crate::shard) fn is_fetching(&self) -> bool {
        self.probing.has_passed()
    }

    /// Spares the first connection of an epoch its fork check.
    pub(in crate::shard) fn skip_fork_check(&mut self) {
        self.probing.skip();
    }

    /// Whether a part that was pushed on this link is of the current fetch.
    #[inline]
    pub(super) fn awaits(&self, no: LinkNo, part: &PartHeader) -> bool {
        self.link == Some(no) && self.registration.is_some_and(|it| parts::belongs_to(part, it))
    }

    #[inline]
    pub(super) fn is_continued_by(&self, part: &PartHeader, log_end: Offset) -> bool {
        self.registration
            .is_some_and(|it| parts::continues(part, it, log_end))
    }

    pub(super) fn next_held(&mut self) -> Option<(LinkNo, PushedPart)> {
        self.link.zip(self.open.as_mut()?.next_held())
    }
}

#[derive(Debug)]
pub(in crate::shard) struct Links {
    links: Vec<Link>,
    by_id: Map<LinkId, LinkNo>,
    conns: Map<ConnId, LinkNo>,
    /// Connections to each shard of a leader.
    lanes: u16,
    /// Partitions in backoff, as (monotonic retry time, slot).
    in_backoff: BTreeSet<(MonoTime, Slot)>,
    /// When the held parts of a partition may be overdue, in that order.
    holding: VecDeque<(MonoTime, Slot)>,
}

impl Links {
    pub(in crate::shard) fn new(lanes: u16) -> Links {
        Links {
            links: Vec::new(),
            by_id: Map::default(),
            conns: Map::default(),
            lanes,
            in_backoff: BTreeSet::new(),
            holding: VecDeque::new(),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = LinkNo> + use<> {
        (0..self.links.len()).map(LinkNo)
    }

    #[inline]
    pub(super) fn get(&mut self, no: LinkNo) -> &mut Link {
        &mut self.links[no.0]
    }

    fn open(&mut self, id: LinkId) -> LinkNo {
        *self.by_id.entry(id).or_insert_with(|| {
            self.links.push(Link::new(id));
            LinkNo(self.links.len() - 1)
        })
    }

    /// Queues a ping on each of these links, and on no other.
    pub(in crate::shard) fn ping(&mut self, ids: &[LinkId]) {
        for id in ids {
            self.open(*id);
        }
        self.links
            .iter_mut()
            .for_each(|link| link.want_ping(ids.contains(&link.id)));
    }

    /// The link to the leader of a followed partition.
    fn id_for(&self, metadata: &MetadataCache, state: &Partition) -> Option<LinkId> {
        self.id_to(metadata, state.id(), state.follower()?.leader()?)
    }

    fn id_to(&self, metadata: &MetadataCache, partition: PartitionId, node: NodeId) -> Option<LinkId> {
        let shards = metadata.brokers().get(&node)?.shards.max(1);
        Some(LinkId::of(partition, node, shards, self.lanes))
    }

    /// Connects the link that a partition will need once `node` leads it. Returns whether that is done.
    pub(super) fn prepare(&mut self, metadata: &MetadataCache, partition: PartitionId, node: NodeId) -> bool {
        let no = self.id_to(metadata, partition, node).map(|id| self.open(id));
        no.is_some_and(|no| self.get(no).prepare())
    }

    /// How many links replicate if every other broker leads something, and has as many shards as this one.
    pub(super) fn expected(&self, metadata: &MetadataCache) -> usize {
        metadata.brokers().len().saturating_sub(1).max(1) * usize::from(self.lanes)
    }

    /// Returns the credit that a partition owes.
    #[inline]
    pub(super) fn settle(&mut self, state: &mut Partition) {
        if let (Some(no), bytes @ 1..) = (
            state.attachment.link,
            std::mem::take(&mut state.attachment.owed_credit),
        ) {
            self.get(no).feedback.return_catch_up_credit(bytes);
        }
    }

    /// Returns the partition's link. It keeps that link until it is detached.
    #[inline]
    fn attach(&mut self, metadata: &MetadataCache, state: &mut Partition) -> Option<&mut Link> {
        if state.attachment.link.is_none() {
            let id = self.id_for(metadata, state)?;
            let no = self.open(id);
            self.get(no).attached += 1;
            state.attachment.link = Some(no);
        }
        self.links.get_mut(state.attachment.link?.0)
    }

    /// Whether a change of the brokers has left the partition on the wrong link.
    pub(super) fn is_misplaced(&self, metadata: &MetadataCache, state: &Partition) -> bool {
        state
            .attachment
            .link
            .is_some_and(|no| Some(self.links[no.0].id) != self.id_for(metadata, state))
    }

    /// Removes the partition's fetch and acknowledgement from its link.
    pub(super) fn detach(&mut self, state: &mut Partition, reads: &mut PeerReads) {
        self.reset_probing(state, reads);
        self.end_open_fetch(state);
        self.settle(state);
        let attachment = std::mem::take(&mut state.attachment);
        let Some(no) = attachment.link else { return };
        let link = self.get(no);
        link.registered -= usize::from(attachment.registration.is_some());
        link.attached -= 1;
        if link.attached == 0 {
            link.ready.clear();
            link.deferred.clear();
            link.unacked.clear();
        }
    }

    #[inline]
    pub(super) fn queue_fetch(&mut self, metadata: &MetadataCache, state: &mut Partition) {
        if let Some(link) = self.attach(metadata, state)
            && !std::mem::replace(&mut state.attachment.is_ready, true)
        {
            link.ready.push_back(state.slot());
        }
    }

    pub(super) fn defer_fetch(&mut self, now: Now, metadata: &MetadataCache, state: &mut Partition) {
        if let Some(link) = self.attach(metadata, state)
            && !std::mem::replace(&mut state.attachment.is_ready, true)
        {
            link.defer(now, state.slot(), metadata.tuning());
        }
    }

    /// Queues an acknowledgement after more of a followed partition became durable.
    #[inline]
    pub(in crate::shard) fn queue_ack(&mut self, metadata: &MetadataCache, state: &mut Partition) {
        if let Some(link) = self.attach(metadata, state)
            && !std::mem::replace(&mut state.attachment.is_unacked, true)
        {
            link.unacked.push_back(state.slot());
        }
    }

    #[inline]
    pub(super) fn next_ready(&mut self, no: LinkNo, partitions: &mut Partitions) -> Option<Slot> {
        let slot = self.get(no).ready.pop_front()?;
        let attachment = &mut partitions.get_mut(slot)?.attachment;
        (attachment.link == Some(no) && std::mem::take(&mut attachment.is_ready)).then_some(slot)
    }

    /// Takes the acknowledgements of one request.
    pub(super) fn take_acks(
        &mut self,
        no: LinkNo,
        partitions: &mut Partitions,
        ack: impl Fn(&Partition) -> Option<Ack>,
    ) -> Vec<Ack> {
        let link = self.get(no);
        let count = link.unacked.len().min(link.max_partitions);
        let mut acks = Vec::with_capacity(count + 1);
        for slot in link.unacked.drain(..count) {
            if let Some(state) = partitions.get_mut(slot)
                && state.attachment.link == Some(no)
                && std::mem::take(&mut state.attachment.is_unacked)
                && let Some(ack) = ack(state)
            {
                acks.push(ack);
            }
        }
        acks.extend(link.feedback.take_credit());
        acks
    }

    /// Notes that the partition's fetch is in its link's next request.
    #[inline]
    pub(super) fn register(&mut self, state: &mut Partition) {
        debug_assert!(
            state.attachment.open.is_none(),
            "a partition with an open fetch sends no other"
        );
        if let Some(no) = state.attachment.link {
            let link = self.get(no);
            link.registered += usize::from(
                state
                    .attachment
                    .registration
                    .replace(link.next_registration())
                    .is_none(),
            );
        }
    }

    /// Forgets the partition's fetch, and returns whether it had one on this link.
    #[inline]
    pub(super) fn unregister(&mut self, no: LinkNo, state: &mut Partition) -> bool {
        let attachment = &mut state.attachment;
        if attachment.link != Some(no) || attachment.registration.take().is_none() {
            return false;
        }
        let link = self.get(no);
        link.registered -= 1;
        if let Some(open) = attachment.open.take() {
            open.into_held()
                .iter()
                .for_each(|part| link.feedback.on_dropped(part));
        }
        true
    }

    /// The leader learns of it from the next fetch, or when a part is dropped.
    pub(super) fn end_open_fetch(&mut self, state: &mut Partition) {
        if let (Some(no), Some(_)) = (state.attachment.link, &state.attachment.open) {
            self.unregister(no, state);
        }
    }

    pub(super) fn connected(&mut self, state: &Partition) -> Option<(&mut Link, ConnId)> {
        let link = self.get(state.attachment.link?);
        let conn = link.conn()?;
        Some((link, conn))
    }

    /// Limits the wait of the partition's held parts.
    pub(super) fn watch_held(&mut self, now: Now, state: &mut Partition) {
        if let Some(until) = state
            .attachment
            .open
            .as_mut()
            .and_then(|it| it.begin_waiting(now))
        {
            self.holding.push_back((until, state.slot()));
        }
    }

    /// Ends the open fetches of logs that stay busy. They fetch again when they are idle.
    #[inline]
    pub(super) fn drop_overdue(&mut self, now: Now, partitions: &mut Partitions) {
        while let Some((_, slot)) = self
            .holding
            .front()
            .copied()
            .filter(|(at, _)| *at <= now.instant())
        {
            self.holding.pop_front();
            if let Some(state) = partitions.get_mut(slot)
                && state
                    .attachment
                    .open
                    .as_ref()
                    .is_some_and(|it| it.is_overdue(now))
            {
                self.end_open_fetch(state);
            }
        }
    }

    /// Handles the end of a link's connection. Returns whether the partition was registered on it.
    pub(super) fn on_disconnected(
        &mut self,
        no: LinkNo,
        state: &mut Partition,
        reads: &mut PeerReads,
    ) -> bool {
        if state.attachment.link == Some(no) {
            self.reset_probing(state, reads);
            state.attachment.owed_credit = 0;
        }
        self.unregister(no, state)
    }

    pub(super) fn reset_probing(&mut self, state: &mut Partition, reads: &mut PeerReads) {
        if let Some(follower) = state.follower_mut() {
            follower.forget_leader_high_watermark();
        }
        if std::mem::take(&mut state.attachment.probing).is_comparing() {
            reads.cancel(Purpose::ForkCheck, state.id());
        }
    }

    /// Delays the partition's next fetch.
    pub(super) fn back_off(&mut self, state: &mut Partition, until: MonoTime) {
        self.end_open_fetch(state);
        if let Some(follower) = state.follower_mut() {
            follower.enter(Stage::Resting(until));
            self.in_backoff.insert((until, state.slot()));
        }
    }

    #[inline]
    pub(super) fn next_rested(&mut self, now: Now) -> Option<(MonoTime, Slot)> {
        self.in_backoff.first().filter(|(at, _)| *at <= now.instant())?;
        self.in_backoff.pop_first()
    }

    pub(super) fn open_for_reads(&mut self, reads: &PeerReads) {
        reads.queued_links().for_each(|id| _ = self.open(id));
    }

    pub(super) fn resting(&self) -> usize {
        self.in_backoff.len()
    }

    /// Handles the result of the control thread's connection attempt.
    pub(in crate::shard) fn on_dialed(
        &mut self,
        now: Now,
        node: NodeId,
        shard: ShardId,
        socket: Option<Socket>,
        out: &mut Outbox,
    ) {
        // Connections to one shard are interchangeable, so any link that is dialing it may take this one.
        let waits = |link: &&mut Link| (link.id.node, link.id.shard) == (node, shard) && link.is_dialing();
        if let Some(link) = self.links.iter_mut().find(waits) {
            link.on_dialed(now, socket, out);
        }
    }

    pub(super) fn on_adopted(
        &mut self,
        now: Now,
        conn: ConnId,
        id: LinkId,
        me: &NodeInfo,
        windows: Windows,
        out: &mut Outbox,
    ) {
        match self
            .by_id
            .get(&id)
            .copied()
            .filter(|no| self.links[no.0].is_adopting())
        {
            Some(no) => {
                self.conns.insert(conn, no);
                self.get(no).greet(now, conn, me, windows, out);
            }
            None => out.net.push(NetOp::Close { conn, abort: true }),
        }
    }

    /// Whether `conn` belongs to a link.
    #[inline]
    pub(in crate::shard) fn has(&self, conn: ConnId) -> bool {
        self.of_conn(conn).is_some()
    }

    #[inline]
    pub(super) fn of_conn(&self, conn: ConnId) -> Option<LinkNo> {
        self.conns.get(&conn).copied()
    }

    pub(super) fn forget_conn(&mut self, conn: ConnId) -> Option<LinkNo> {
        self.conns.remove(&conn)
    }

    /// Monotonic time of the next reconnect, request timeout, or end of a backoff or hold.
    pub(in crate::shard) fn next_wake(&self) -> Option<MonoTime> {
        let links = self.links.iter().filter_map(Link::next_wake);
        let waits = self.in_backoff.first().into_iter().chain(self.holding.front());
        links.chain(waits.map(|(at, _)| *at)).min()
    }
}
