//! Connections that wait for the shard's budget: each gets its turn, and only a wait without a cause is a lock.

use ringfence_protocol::kafka::Api;

use super::*;

const BUDGET: usize = 64 << 10;

fn small_bench() -> Bench {
    bench(Limits {
        max_connections: 100,
        max_requests: 6,
        max_shard_bytes: BUDGET,
        ..limits()
    })
}

fn conn(slot: usize) -> ConnId {
    ConnId {
        slot: slot as u32,
        generation: 1,
    }
}

impl Bench {
    fn open_kafka(&mut self, id: ConnId, address: u8) {
        let peer = SocketAddr::from(([10, 0, 0, address], 1));
        self.listener
            .accept(at(0), id, peer, Protocol::Kafka, (), &mut self.net);
    }

    /// Returns how many of them end the waits of fetches.
    fn review(&mut self, times: usize) -> usize {
        (0..times)
            .filter(|_| self.listener.review(at(2), &mut self.net))
            .count()
    }
}

fn kafka_frame(api: Api, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    bytes[..4].copy_from_slice(&(len as u32 - 4).to_be_bytes());
    bytes[4..6].copy_from_slice(&(api as i16).to_be_bytes());
    bytes
}

/// Clients whose sockets obey pauses.
struct Crowd {
    bench: Bench,
    unsent: Vec<Vec<u8>>,
    is_paused: Vec<bool>,
    in_progress: Vec<Incoming>,
    served: usize,
}

impl Crowd {
    fn send(&mut self, slot: usize, bytes: usize) {
        let unsent = &mut self.unsent[slot];
        if !self.is_paused[slot] {
            let data: Vec<_> = unsent.drain(..bytes.min(unsent.len())).collect();
            self.bench.receive(conn(slot), &data);
            self.settle();
        }
    }

    fn respond(&mut self, index: usize) {
        if !self.in_progress.is_empty() {
            let Incoming { conn, seq, .. } = self.in_progress.swap_remove(index % self.in_progress.len());
            self.bench.listener.skip(at(1), conn, seq, &mut self.bench.net);
            self.served += 1;
            self.settle();
        }
    }

    fn settle(&mut self) {
        self.in_progress.extend(self.bench.frames());
        for op in self.bench.net.drain(..) {
            match op {
                NetOp::Pause { conn } => self.is_paused[conn.slot as usize] = true,
                NetOp::Resume { conn } => self.is_paused[conn.slot as usize] = false,
                NetOp::Close { conn, .. } => panic!("{conn} is closed"),
                _ => {}
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// No review helps here, so a lost wake-up leaves connections paused with nothing in flight.
    #[test]
    fn every_request_of_a_crowd_is_dispatched_in_any_order_of_events(
        clients in proptest::collection::vec(proptest::collection::vec(20usize..50_000, 1..4), 20..50),
        steps in proptest::collection::vec((0usize..1_000, 0usize..9_000, 0u8..8), 0..400),
        has_one_address: bool,
    ) {
        let stream = |lens: &Vec<usize>| lens.iter().flat_map(|len| kafka_frame(Api::Produce, *len)).collect();
        let mut crowd = Crowd {
            bench: small_bench(),
            unsent: clients.iter().map(stream).collect(),
            is_paused: vec![false; clients.len()],
            in_progress: Vec::new(),
            served: 0,
        };
        (0..clients.len()).for_each(|it| crowd.bench.open_kafka(conn(it), if has_one_address { 1 } else { it as u8 }));
        for (index, bytes, kind) in steps {
            match kind {
                0 => crowd.respond(index),
                _ => crowd.send(index % clients.len(), bytes),
            }
        }
        let requests: usize = clients.iter().map(Vec::len).sum();
        for _ in 0..20 * requests {
            (0..clients.len()).for_each(|it| crowd.send(it, 4_096));
            crowd.respond(0);
        }
        prop_assert_eq!(crowd.served, requests);
        prop_assert_eq!(crowd.bench.stats.held_bytes.get(), 0);
    }
}

/// One request of this API holds the budget, and the first bytes of another wait.
fn behind(api: Api, early: usize) -> Bench {
    let mut bench = small_bench();
    bench.listener = bench.listener.with_budgets(&Budgets::default());
    bench.open_kafka(CONN, 1);
    bench.open_kafka(OTHER, 2);
    bench.receive(CONN, &kafka_frame(api, BUDGET));
    bench.receive(OTHER, &kafka_frame(api, 10_000)[..early]);
    assert_eq!(bench.frames().len(), 1);
    bench
}

#[test]
fn a_member_that_waits_for_its_group_leaves_room_for_the_others() {
    for (api, admitted) in [(Api::JoinGroup, 1), (Api::SyncGroup, 1), (Api::Produce, 0)] {
        let mut bench = behind(api, 10_000);
        bench.review(2);
        assert_eq!(bench.frames().len(), admitted, "{api:?}");
        bench.listener.skip(at(3), CONN, Seq(0), &mut bench.net);
        bench.closed(OTHER);
        assert_eq!(bench.stats.held_bytes.get(), 0);
    }
}

#[test]
fn only_a_wait_without_a_cause_is_a_lock() {
    let mut bench = behind(Api::Produce, 10_000);
    assert_eq!(bench.review(100), 99);
    assert_eq!(
        bench.stats.shard_locked.get(),
        0,
        "the produce waits for a follower"
    );
    // A bug loses the connection's turn.
    bench.listener.starved.clear();
    bench.listener.skip(at(3), CONN, Seq(0), &mut bench.net);
    for (reviews, is_locked) in [(19, 0), (1, 1)] {
        bench.review(reviews);
        assert_eq!(bench.stats.shard_locked.get(), is_locked);
    }
    bench.closed(OTHER);
    assert_eq!((bench.review(1), bench.stats.shard_locked.get()), (0, 0));
}

#[test]
fn a_raised_limit_needs_no_response_to_take_effect() {
    let mut bench = behind(Api::Produce, 10_000);
    bench.listener.set_limits(&limits());
    assert_eq!(bench.listener.next_deadline(), Some(MonoTime::ZERO));
    assert_eq!((bench.review(1), bench.frames().len()), (0, 1));
}

#[test]
fn a_paused_connection_ends_with_its_peer_unless_a_whole_request_has_arrived() {
    for (unread, is_closed) in [(5_999, true), (6_000, false)] {
        let mut bench = behind(Api::Produce, 4_000);
        bench.review(4);
        assert_eq!(bench.count(|op| matches!(op, NetOp::Probe { conn: OTHER })), 1);
        bench.listener.hung_up(at(3), OTHER, unread, &mut bench.net);
        assert_eq!(bench.count(closes), usize::from(is_closed));
        assert_eq!(bench.stats.held_bytes.get() == BUDGET as u64, is_closed);
    }
}

#[test]
fn clients_are_rationed_only_while_the_backlogs_are_large() {
    let rations = |bench: &mut Bench| {
        bench
            .net
            .drain(..)
            .filter_map(|op| match op {
                NetOp::Ration { conn, bytes } => Some((conn.slot, bytes.is_some())),
                _ => None,
            })
            .collect::<Vec<_>>()
    };
    let mut bench = behind(Api::Produce, 10_000);
    assert_eq!(rations(&mut bench), []);
    bench.receive(OTHER, &kafka_frame(Api::Produce, 10_000));
    bench.open(conn(3));
    bench.listener.is_from_broker(conn(3), &mut bench.net);
    bench.review(10);
    assert_eq!(rations(&mut bench), [(1, true), (2, true), (3, true), (3, false)]);
    bench.closed(OTHER);
    bench.review(10);
    assert_eq!(rations(&mut bench), [(1, false)]);
}
