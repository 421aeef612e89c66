//! Tests of framing, limits and response order, event by event.

mod waits;

use std::assert_matches;

use proptest::prelude::*;
use ringfence_engine::io::NetOp;
use ringfence_engine::io::buf::AppendBuf;
use ringfence_protocol::native::{HELLO_MAX_FRAME, Request, Response};

use super::*;
use crate::stats::stages::ProduceTimes;
use crate::{MonoTime, Now};

const CONN: ConnId = ConnId {
    slot: 1,
    generation: 1,
};

fn limits() -> Limits {
    Limits {
        max_connections: 3,
        max_request_bytes: 1 << 20,
        idle_ms: 60_000,
        handshake_ms: 1_000,
        max_in_flight: 4,
        max_connection_bytes: 1 << 20,
        max_shard_bytes: 2 << 20,
        max_fetches: 100,
        max_requests: 100,
        max_forward_bytes: 1 << 20,
        max_fetch_wait_ms: 1_000,
        replica_lag_ms: 10_000,
        replica_fetchers: 1,
        catch_up_rate: 0,
        max_fetch_bytes: 1 << 20,
        max_request_timeout_ms: 1_000,
    }
}

fn at(ms: u64) -> Now {
    Now {
        mono: ms * 1_000_000,
        wall_ms: 0,
    }
}

fn peer() -> SocketAddr {
    "127.0.0.1:1".parse().unwrap()
}

struct Bench {
    listener: Listener,
    stats: Arc<ShardStats>,
    net: Vec<NetOp>,
    /// A lent buffer, and the bytes to read into it.
    fill: Option<(AppendBuf, usize)>,
}

fn bench(limits: Limits) -> Bench {
    let stats = Arc::new(ShardStats::default());
    Bench {
        listener: Listener::with_limits(limits, 1, Arc::clone(&stats)),
        stats,
        net: Vec::new(),
        fill: None,
    }
}

impl Bench {
    /// Opens a connection and completes its Hello.
    fn open(&mut self, id: ConnId) {
        self.listener
            .accept(at(0), id, peer(), Protocol::Native, (), &mut self.net);
        self.listener.greeted(id);
    }

    /// Delivers bytes as the driver does, filling a lent buffer first.
    fn receive(&mut self, id: ConnId, mut data: &[u8]) {
        if let Some((mut buf, left)) = self.fill.take() {
            let (ours, rest) = data.split_at(data.len().min(left));
            buf.append(ours);
            data = rest;
            if left > ours.len() {
                self.fill = Some((buf, left - ours.len()));
            } else {
                self.listener.filled(at(1), id, buf, &mut self.net);
            }
        }
        if !data.is_empty() {
            self.listener.received(at(1), id, data, &mut self.net);
        }
    }

    /// Ends a loop turn. Returns whether a buffer was lent out.
    fn lend(&mut self) -> bool {
        self.listener.lend_buffers(&mut self.net);
        let fill = self.net.iter().position(|op| matches!(op, NetOp::Fill { .. }));
        let Some(fill) = fill else { return false };
        let NetOp::Fill { buf, len, .. } = self.net.remove(fill) else {
            unreachable!("just found")
        };
        assert!(self.fill.replace((buf, len)).is_none(), "one fill at a time");
        true
    }

    fn frames(&mut self) -> Vec<Incoming> {
        std::iter::from_fn(|| self.listener.next_frame()).collect()
    }

    fn answer(&mut self, seq: Seq, correlation: u64) -> usize {
        let answer = Response::<BufSlice>::DeleteTopic
            .encode(ringfence_protocol::native::Api::DeleteTopic, correlation);
        let len = answer.frame_len();
        self.listener
            .answer(at(2), CONN, seq, answer.into_pieces(), &mut self.net);
        len
    }

    fn closed(&mut self, id: ConnId) -> bool {
        self.listener
            .remove(at(3), id, &mut self.net)
            .is_some_and(|it| it.has_requests)
    }

    fn sent(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for op in self.net.drain(..) {
            if let NetOp::Send { bufs, .. } = op {
                bufs.iter().for_each(|buf| bytes.extend_from_slice(buf));
            }
        }
        bytes
    }

    fn count(&self, wanted: fn(&NetOp) -> bool) -> usize {
        self.net.iter().filter(|op| wanted(op)).count()
    }
}

fn request(correlation: u64) -> Vec<u8> {
    Request::<&[u8]>::ListTopics.encode(correlation).into_vec()
}

/// A frame of `len` bytes in all; only its length field is meaningful.
fn frame_of(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    bytes[..4].copy_from_slice(&(len as u32 - 4).to_le_bytes());
    bytes
}

proptest! {
    #[test]
    fn frames_come_out_whole_whatever_the_chunks(
        lens in proptest::collection::vec(24usize..400_000, 1..4),
        cuts in proptest::collection::vec((1usize..70_000, any::<bool>()), 1..20),
    ) {
        let mut bench = bench(Limits { max_connection_bytes: 4 << 20, max_shard_bytes: 8 << 20, ..limits() });
        bench.open(CONN);
        let mut stream = Vec::new();
        for (at, len) in lens.iter().enumerate() {
            let mut frame = frame_of(*len);
            let last = frame.len() - 1;
            frame[last] = at as u8;
            stream.extend_from_slice(&frame);
        }
        let mut cuts = cuts.iter().cycle();
        let mut left = stream.as_slice();
        while !left.is_empty() {
            let (cut, turn_ends) = *cuts.next().unwrap();
            let take = cut.min(left.len());
            bench.receive(CONN, &left[..take]);
            left = &left[take..];
            if turn_ends {
                bench.lend();
            }
        }
        let out: Vec<u8> = bench.frames().iter().flat_map(|incoming| incoming.frame.to_vec()).collect();
        prop_assert!(out == stream);
    }

    #[test]
    fn garbage_never_panics_and_holds_little(data in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut bench = bench(limits());
        bench.listener.accept(at(0), CONN, peer(), Protocol::Native, (), &mut bench.net);
        bench.receive(CONN, &data);
        bench.frames();
        prop_assert!(bench.stats.held_bytes.get() <= 2 * HELLO_MAX_FRAME as u64);
        bench.closed(CONN);
        prop_assert_eq!(bench.stats.held_bytes.get(), 0);
        prop_assert_eq!(bench.stats.requests_in_flight.get(), 0);
        prop_assert_eq!(bench.stats.connections.get(), 0);
    }
}

#[test]
fn responses_leave_in_the_order_of_their_requests() {
    let mut bench = bench(limits());
    bench.open(CONN);
    let stream: Vec<u8> = (0..3).flat_map(request).collect();
    bench.receive(CONN, &stream);
    let seqs: Vec<Seq> = bench.frames().iter().map(|incoming| incoming.seq).collect();
    bench.answer(seqs[2], 2);
    bench.listener.skip(at(2), CONN, seqs[1], &mut bench.net);
    assert!(bench.sent().is_empty());
    let len = bench.answer(seqs[0], 0);
    let sent = bench.sent();
    assert_eq!(sent.len(), 2 * len);
    assert_eq!((sent[8], sent[len + 8]), (0, 2));
    bench.listener.sent(at(3), CONN, 2 * len, &mut bench.net);
    assert!(bench.listener.is_settled());
    assert_eq!(bench.stats.held_bytes.get(), 0);
    assert_eq!(bench.stats.requests_in_flight.get(), 0);
}

#[test]
fn too_many_requests_pause_the_connection_until_some_complete() {
    let mut bench = bench(limits());
    bench.open(CONN);
    let stream: Vec<u8> = (0..7).flat_map(request).collect();
    bench.receive(CONN, &stream);
    let first = bench.frames();
    assert_eq!(first.len(), 4);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Pause { .. })), 1);
    assert_eq!(bench.stats.paused_connections.get(), 1);
    let len = bench.answer(first[0].seq, 0);
    assert_eq!(bench.frames().len(), 1);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Resume { .. })), 0);
    for incoming in &first[1..] {
        bench.answer(incoming.seq, 0);
    }
    assert_eq!(bench.frames().len(), 2);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Resume { .. })), 1);
    bench.listener.sent(at(3), CONN, 4 * len, &mut bench.net);
    assert_eq!(bench.stats.paused_connections.get(), 0);
    assert_eq!(bench.stats.held_bytes.get(), 3 * request(0).len() as u64);
    bench.closed(CONN);
    assert_eq!(bench.stats.held_bytes.get(), 0);
    assert_eq!(bench.stats.requests_in_flight.get(), 0);
}

/// A second connection.
const OTHER: ConnId = ConnId {
    slot: 2,
    generation: 1,
};

#[test]
fn a_connection_that_closes_leaves_its_room_to_those_that_wait_for_it() {
    let mut bench = bench(Limits {
        max_shard_bytes: 1 << 20,
        ..limits()
    });
    bench.open(CONN);
    bench.open(OTHER);
    bench.receive(CONN, &frame_of(1 << 20)[..200_000]);
    bench.receive(OTHER, &request(1));
    assert!(bench.frames().is_empty(), "the first frame has it all");
    bench.closed(CONN);
    assert_eq!(bench.frames().len(), 1);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Resume { .. })), 1);
}

#[test]
fn a_broker_is_heard_however_much_clients_hold() {
    let mut bench = bench(Limits {
        max_shard_bytes: 1 << 20,
        ..limits()
    });
    bench.open(CONN);
    bench.open(OTHER);
    bench.listener.is_from_broker(OTHER, &mut bench.net);
    bench.receive(CONN, &frame_of(1 << 20));
    assert_eq!(bench.frames().len(), 1, "it has it all, and waits for a follower");
    bench.receive(OTHER, &request(1));
    assert_eq!(bench.frames().len(), 1);
    bench.listener.limits.max_request_bytes = 4 << 20;
    bench.listener.limits.max_connection_bytes = 4 << 20;
    bench.receive(OTHER, &frame_of(2 << 20));
    assert_eq!(bench.frames().len(), 1, "a fetch of very many partitions");
}

#[test]
fn of_those_that_wait_for_everything_one_is_served() {
    const THIRD: ConnId = ConnId {
        slot: 3,
        generation: 1,
    };
    let mut bench = bench(Limits {
        max_shard_bytes: 1 << 20,
        ..limits()
    });
    let all = [CONN, OTHER, THIRD];
    all.iter().for_each(|id| bench.open(*id));
    let frame = frame_of(1 << 20);
    bench.receive(CONN, &frame);
    // Each connection holds memory that the other needs.
    bench.receive(OTHER, &frame[..200_000]);
    bench.receive(THIRD, &frame[..200_000]);
    assert_eq!(bench.frames().len(), 1);
    bench.closed(CONN);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Resume { .. })), 1);
}

/// Sends each of `crowd` connections the first `early` bytes of a frame, then the rest, and responds to whatever is dispatched.
fn served_of_crowd(crowd: u32, early: usize, address: fn(u32) -> u8, has_parked: bool) -> u32 {
    let mut bench = bench(Limits {
        max_connections: 100,
        max_shard_bytes: 1 << 20,
        ..limits()
    });
    if has_parked {
        bench.open(CONN);
        bench.receive(CONN, &request(1));
        assert_eq!(bench.frames().len(), 1, "it never gets a response");
    }
    let ids: Vec<_> = (2..2 + crowd)
        .map(|slot| ConnId { slot, generation: 1 })
        .collect();
    for id in &ids {
        let peer = SocketAddr::from(([10, 0, 0, address(id.slot)], 1));
        bench
            .listener
            .accept(at(0), *id, peer, Protocol::Native, (), &mut bench.net);
        bench.listener.greeted(*id);
    }
    let frame = frame_of(400_000);
    for part in [&frame[..early], &frame[early..]] {
        ids.iter().for_each(|id| bench.receive(*id, part));
    }
    let mut served = 0;
    while let Some(Incoming { conn, .. }) = bench.listener.next_frame() {
        served += 1;
        bench.closed(conn);
    }
    served
}

#[test]
fn a_crowd_whose_backlogs_exceed_the_budget_is_served() {
    let addresses: [fn(u32) -> u8; 2] = [|slot| slot as u8, |_| 1];
    for (early, has_parked) in [(100, true), (40_000, true), (40_000, false), (200_000, true)] {
        for address in addresses {
            assert_eq!(
                served_of_crowd(50, early, address, has_parked),
                50,
                "{early} {has_parked}"
            );
        }
    }
}

#[test]
fn a_shard_takes_so_many_requests_at_a_time() {
    let mut bench = bench(Limits {
        max_requests: 4,
        ..limits()
    });
    bench.open(CONN);
    bench.open(OTHER);
    let three: Vec<u8> = (0..3).flat_map(request).collect();
    bench.receive(CONN, &three);
    // A frame that has started is received to its end.
    bench.receive(OTHER, &[&three[..], &frame_of(1000)[..100]].concat());
    let first = bench.frames();
    assert_eq!(first.len(), 4);
    // One of the requests is a fetch, which may be parked for a long time.
    bench.listener.note_fetches(1);
    bench.answer(first[0].seq, 0);
    assert_eq!(bench.frames().len(), 2);
    bench.listener.is_from_broker(OTHER, &mut bench.net);
    bench.closed(CONN);
    bench.receive(OTHER, &frame_of(1000)[100..]);
    assert_eq!(bench.frames().len(), 1);
    bench.closed(OTHER);
    assert_eq!(bench.stats.requests_in_flight.get(), 0);
    assert_eq!(bench.stats.held_bytes.get(), 0);
}

#[test]
fn a_decoded_request_counts_until_its_response() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.open(OTHER);
    bench.receive(CONN, &request(0));
    let seq = bench.frames()[0].seq;
    bench.listener.charge(CONN, seq, limits().max_shard_bytes);
    bench.receive(OTHER, &request(1));
    assert!(bench.frames().is_empty(), "there is no room");
    let len = bench.answer(seq, 0);
    assert_eq!(bench.frames().len(), 1);
    assert_eq!(bench.stats.held_bytes.get() as usize, len + request(1).len());
}

#[test]
fn a_large_frame_is_filled_in_place_and_grows_with_what_came() {
    let len = 20 << 20;
    let mut bench = bench(Limits {
        max_request_bytes: 32 << 20,
        max_connection_bytes: 32 << 20,
        max_shard_bytes: 64 << 20,
        ..limits()
    });
    bench.open(CONN);
    let frame = frame_of(len);
    bench.receive(CONN, &frame[..300_000]);
    let mut at = 300_000;
    while at < len {
        assert!(bench.lend());
        let (buf, want) = bench.fill.as_ref().unwrap();
        assert!(
            buf.capacity() <= (16 * at).max(32 << 10).next_power_of_two(),
            "{} at {at}",
            buf.capacity()
        );
        let want = *want;
        bench.receive(CONN, &frame[at..at + want / 2]);
        assert!(!bench.lend(), "a lent buffer is lent once");
        bench.receive(CONN, &frame[at + want / 2..at + want]);
        at += want;
    }
    let frames = bench.frames();
    assert!(frames.len() == 1 && *frames[0].frame == frame[..]);
    assert_eq!(bench.stats.received_bytes.get(), len as u64);
    bench.receive(CONN, &frame_of(100));
    assert!(!bench.lend());
    assert_eq!(bench.frames().len(), 1);
    bench.closed(CONN);
    assert_eq!(bench.stats.held_bytes.get(), 0);
}

#[test]
fn a_frame_without_budget_waits_for_others_to_finish() {
    let other = ConnId {
        slot: 2,
        generation: 1,
    };
    let mut bench = bench(Limits {
        max_shard_bytes: 1 << 20,
        ..limits()
    });
    bench.open(CONN);
    bench.open(other);
    bench.receive(CONN, &frame_of(900 << 10));
    let held = bench.frames();
    assert_eq!(held.len(), 1);
    bench.receive(other, &frame_of(400 << 10)[..60_000]);
    assert_eq!(
        bench.count(|op| matches!(op, NetOp::Pause { conn } if *conn == ConnId { slot: 2, generation: 1 })),
        1
    );
    bench.answer(held[0].seq, 0);
    assert_eq!(
        bench.count(|op| matches!(op, NetOp::Resume { conn } if *conn == ConnId { slot: 2, generation: 1 })),
        1
    );
    bench.receive(other, &frame_of(400 << 10)[60_000..]);
    assert_eq!(bench.frames().len(), 1);
}

#[test]
fn memory_follows_the_bytes_that_have_arrived() {
    for len in [5_000, 100_000, 1 << 20] {
        let (mut bench, frame) = (bench(limits()), frame_of(len));
        bench.open(CONN);
        for (at, piece) in (0..).step_by(100).zip(frame.chunks(100)) {
            bench.receive(CONN, piece);
            assert!(bench.stats.held_bytes.get() <= 8 * (at + 100), "{len} at {at}");
        }
        assert!(*bench.frames()[0].frame == frame[..]);
        assert_eq!(bench.stats.held_bytes.get(), len as u64);
    }
}

#[test]
fn a_frame_that_is_only_announced_expires_and_one_that_waits_for_room_does_not() {
    let mut bench = bench(Limits {
        max_shard_bytes: 1 << 20,
        ..limits()
    });
    let frame = frame_of(600_000);
    [CONN, OTHER].into_iter().for_each(|id| bench.open(id));
    bench.receive(OTHER, &frame[..1_000]);
    bench.receive(CONN, &frame);
    let first = bench.frames();
    bench.receive(OTHER, &frame[1_000..]);
    bench.listener.tick(at(5_000), &mut bench.net);
    bench.answer(first[0].seq, 0);
    assert!(*bench.frames()[0].frame == frame[..]);

    bench.closed(CONN);
    bench.open(CONN);
    bench.receive(CONN, &frame[..1_000]);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Close { .. })), 0);
    bench.listener.tick(at(5_000), &mut bench.net);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Close { conn: CONN, .. })), 1);
    [CONN, OTHER].into_iter().for_each(|id| _ = bench.closed(id));
    assert_eq!(bench.stats.held_bytes.get(), 0);
}

#[test]
fn a_false_length_is_refused_or_costs_nothing() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.receive(CONN, &u32::MAX.to_le_bytes());
    assert_eq!(
        bench.count(|op| matches!(op, NetOp::Close { abort: true, .. })),
        1
    );
    assert_eq!(bench.stats.malformed.get(), 1);
    bench.receive(CONN, &[0; 1000]);
    assert!(bench.frames().is_empty());
    bench.closed(CONN);
    assert_eq!(bench.stats.held_bytes.get(), 0);

    bench
        .listener
        .accept(at(0), CONN, peer(), Protocol::Native, (), &mut bench.net);
    bench.receive(CONN, &frame_of(HELLO_MAX_FRAME + 1)[..4]);
    assert_eq!(bench.stats.malformed.get(), 2);
}

#[test]
fn deadlines_close_the_silent_the_slow_and_the_idle_but_not_the_busy() {
    let ids: Vec<ConnId> = (0..4).map(|slot| ConnId { slot, generation: 1 }).collect();
    let mut bench = bench(Limits {
        max_connections: 4,
        ..limits()
    });
    bench
        .listener
        .accept(at(0), ids[0], peer(), Protocol::Native, (), &mut bench.net);
    for id in &ids[1..] {
        bench.open(*id);
    }
    bench.receive(ids[1], &frame_of(1000)[..500]);
    bench.receive(ids[2], &request(0));
    assert_eq!(bench.frames().len(), 1);
    let closed = |bench: &Bench| -> Vec<u32> {
        let mut slots: Vec<u32> = bench
            .net
            .iter()
            .filter_map(|op| match op {
                NetOp::Close { conn, .. } => Some(conn.slot),
                _ => None,
            })
            .collect();
        slots.sort_unstable();
        slots
    };
    bench.listener.tick(at(999), &mut bench.net);
    assert!(closed(&bench).is_empty());
    bench.listener.tick(at(1_000), &mut bench.net);
    assert_eq!(closed(&bench), [0]);
    bench.listener.tick(at(2_001), &mut bench.net);
    assert_eq!(closed(&bench), [0, 1]);
    bench.listener.tick(at(60_001), &mut bench.net);
    assert_eq!(closed(&bench), [0, 1, 3]);
    assert_eq!(bench.stats.connections_expired.get(), 3);
}

#[test]
fn the_connection_limit_refuses_and_forgets() {
    let mut bench = bench(limits());
    for slot in 0..5 {
        bench.listener.accept(
            at(0),
            ConnId { slot, generation: 1 },
            peer(),
            Protocol::Native,
            (),
            &mut bench.net,
        );
    }
    assert_eq!(
        bench.count(|op| matches!(op, NetOp::Close { abort: true, .. })),
        2
    );
    assert_eq!(bench.stats.connections_refused.get(), 2);
    for slot in 0..5 {
        assert!(!bench.closed(ConnId { slot, generation: 1 }));
    }
    assert!(bench.listener.is_empty());
    assert_eq!(bench.listener.next_deadline(), None);
}

#[test]
fn a_leaving_connection_takes_its_unread_bytes_along() {
    let mut bench = bench(limits());
    bench
        .listener
        .accept(at(0), CONN, peer(), Protocol::Native, (), &mut bench.net);
    let mut stream = request(1);
    stream.extend_from_slice(&request(2));
    bench.receive(CONN, &stream);
    let hello = bench.frames();
    assert_eq!(hello.len(), 1);
    assert!(!hello[0].greeted);
    bench.listener.leave(CONN, &mut bench.net);
    bench.receive(CONN, &[7, 8]);
    let left = bench.listener.remove(at(3), CONN, &mut bench.net).unwrap();
    assert_eq!(left.rest, [request(2), vec![7, 8]].concat());
    assert_eq!(bench.stats.held_bytes.get(), 0);
    assert_eq!(bench.stats.requests_in_flight.get(), 0);
}

#[test]
fn a_client_that_does_not_read_is_paused_and_blocks_no_other() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.receive(CONN, &[request(1), request(2), request(3)].concat());
    let first = bench.listener.next_frame().expect("nothing is unsent yet");
    let response = vec![BufSlice::copy_of(&[0; 64]), BufSlice::copy_of(&vec![0; 3 << 19])];
    bench
        .listener
        .answer(at(2), CONN, first.seq, response, &mut bench.net);
    assert!(bench.listener.next_frame().is_none(), "too much is unsent");
    let other = ConnId {
        slot: 2,
        generation: 1,
    };
    bench
        .listener
        .accept(at(3), other, peer(), Protocol::Native, (), &mut bench.net);
    bench.receive(other, &request(9));
    assert_eq!(bench.frames().len(), 1, "a first frame gets through");
    bench.listener.sent(at(4), CONN, 3 << 19, &mut bench.net);
    assert_eq!(bench.frames().len(), 2, "it goes on once it reads");
}

/// With acks=0 no response is sent, so no send completion can resume the connection.
#[test]
fn requests_without_responses_never_stall_their_connection() {
    let mut bench = bench(limits());
    bench.open(CONN);
    // Two requests fill the connection's budget, and the start of a third exceeds it.
    let (large, rest) = (600 << 10, (1 << 20) - (600 << 10));
    let third = frame_of(1000);
    let stream = [&frame_of(large)[..], &frame_of(rest), &third[..100]].concat();
    bench.receive(CONN, &stream);
    let first = bench.frames();
    assert_eq!(first.len(), 2);
    for incoming in first {
        bench.listener.skip(at(2), CONN, incoming.seq, &mut bench.net);
    }
    bench.receive(CONN, &third[100..]);
    assert_eq!(bench.frames().len(), 1);

    // Unsent responses and requests in progress together exceed the budget; then the requests finish.
    bench.closed(CONN);
    bench.open(CONN);
    bench.receive(CONN, &[request(1), frame_of(large), request(2)].concat());
    let mut next = || bench.listener.next_frame().expect("nothing is unsent").seq;
    let (responded, silent) = (next(), next());
    let response = vec![BufSlice::copy_of(&vec![0; 500 << 10])];
    bench
        .listener
        .answer(at(3), CONN, responded, response, &mut bench.net);
    assert!(bench.frames().is_empty());
    bench.listener.skip(at(4), CONN, silent, &mut bench.net);
    assert_eq!(bench.frames().len(), 1);
}

/// The first four bytes of a Kafka frame are its length; there is no Hello, so they have to be enough to refuse it.
#[test]
fn kafka_frames_are_delimited_and_absurd_lengths_cost_nothing() {
    let mut bench = bench(Limits {
        max_connections: 9,
        ..limits()
    });
    let open = |bench: &mut Bench, slot| {
        let id = ConnId { slot, generation: 1 };
        bench
            .listener
            .accept(at(0), id, peer(), Protocol::Kafka, (), &mut bench.net);
        id
    };
    let first = open(&mut bench, 7);
    let frame = [&20i32.to_be_bytes()[..], &[5; 20]].concat();
    for piece in [&frame[..2], &frame[2..9], &[&frame[9..], &frame].concat()] {
        bench.receive(first, piece);
    }
    let frames = bench.frames();
    assert!(frames.iter().all(|incoming| incoming.frame[..] == frame[..]));
    assert_eq!(frames.len(), 2);
    let held = bench.stats.held_bytes.get();
    for (slot, length) in (8u32..).zip([i32::MAX, -1, 0, 9]) {
        let id = open(&mut bench, slot);
        bench.net.clear();
        bench.receive(id, &length.to_be_bytes());
        assert_matches!(bench.net[..], [NetOp::Close { conn, .. }] if conn == id,
            "{length}");
    }
    assert_eq!(bench.stats.held_bytes.get(), held);
}

#[test]
fn a_request_is_timed_from_its_last_byte_to_its_response() {
    let mut bench = bench(limits());
    bench.open(CONN);
    let frame = request(0);
    bench.listener.received(at(0), CONN, &frame[..21], &mut bench.net);
    bench.receive(CONN, &frame[21..]);
    let seq = bench.frames()[0].seq;
    assert_eq!(bench.stats.request_latencies.used().count(), 0);
    bench.answer(seq, 0);
    let used = bench.stats.request_latencies.used();
    let used: Vec<_> = used
        .map(|(protocol, api, histogram)| (protocol, api, histogram.read().1))
        .collect();
    assert_eq!(used, [("native", "ListTopics".to_owned(), 1_000_000)]);
}

#[test]
fn requests_wait_while_responses_fill_the_shard() {
    for is_read in [true, false] {
        let mut bench = bench(limits());
        for id in [CONN, OTHER] {
            bench.open(id);
            bench.receive(id, &request(0));
        }
        let seq = bench.listener.next_frame().unwrap().seq;
        let response = vec![BufSlice::copy_of(&vec![0; 3 << 20])];
        bench.listener.answer(at(2), CONN, seq, response, &mut bench.net);
        assert!(bench.frames().is_empty());
        if is_read {
            bench.listener.sent(at(3), CONN, 1 << 20, &mut bench.net);
        } else {
            bench.closed(CONN);
        }
        assert_eq!(bench.frames().len(), 1);
    }
}

#[test]
fn a_request_above_the_shards_budget_is_served_beside_a_parked_one() {
    let mut bench = bench(Limits {
        max_request_bytes: 4 << 20,
        max_connection_bytes: 4 << 20,
        ..limits()
    });
    bench.open(CONN);
    bench.open(OTHER);
    bench.receive(OTHER, &request(1));
    bench.receive(CONN, &frame_of(3 << 20));
    assert_eq!(bench.frames().len(), 2);
}

#[test]
fn the_response_stage_of_a_produce_lasts_until_its_last_byte_is_sent() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.receive(CONN, &[request(0), request(1)].concat());
    let (frames, time) = (bench.frames(), at(2).mono);
    let times = ProduceTimes {
        appended: MonoTime(time),
        synced: MonoTime(time),
        acknowledged: MonoTime(time),
    };
    bench.listener.time_produce(CONN, frames[1].seq, times);
    let bytes = bench.answer(frames[1].seq, 1) + bench.answer(frames[0].seq, 0);
    bench.listener.sent(at(5), CONN, bytes - 1, &mut bench.net);
    bench.listener.sent(at(9), CONN, 1, &mut bench.net);
    let stages = bench.stats.produce_stages.histograms().each_ref();
    assert_eq!(stages.map(|it| it.read().1 / 1_000_000), [1, 0, 0, 7]);
}

/// A listener of a broker whose topics have this weight, with three listings on `CONN`.
fn with_listings(budgets: &Budgets, weight: usize) -> Bench {
    budgets.topics.observe(weight);
    let mut bench = bench(limits());
    bench.listener = bench.listener.with_budgets(budgets);
    bench.open(CONN);
    bench.receive(
        CONN,
        &Request::<BufSlice>::ListTopics.encode(1).into_vec().repeat(3),
    );
    bench
}

#[test]
fn large_listings_of_one_api_take_turns() {
    assert_eq!(with_listings(&Budgets::default(), 0).frames().len(), 3);
    let mut bench = with_listings(&Budgets::default(), 8 << 20);
    let served = |bench: &mut Bench| bench.frames().iter().map(|it| it.conn).collect::<Vec<_>>();
    assert_eq!(served(&mut bench), [CONN]);
    bench.open(OTHER);
    for request in [Request::<BufSlice>::ClusterInfo, Request::ListTopics] {
        bench.receive(OTHER, &request.encode(1).into_vec());
    }
    assert_eq!(served(&mut bench), [OTHER]);
    bench.answer(Seq(0), 1);
    assert_eq!(served(&mut bench), [CONN]);
    bench.closed(CONN);
    assert_eq!(served(&mut bench), [OTHER]);
}

#[test]
fn only_two_shards_hold_a_listing_that_exceeds_their_budget() {
    let budgets = Budgets::default();
    let mut shards = [(); 3].map(|()| with_listings(&budgets, 1 << 30));
    let served = |shards: &mut [Bench; 3], ms| {
        shards.each_mut().map(|it| {
            it.listener.tick(at(ms), &mut it.net);
            it.frames().len()
        })
    };
    assert_eq!(served(&mut shards, 1), [1, 1, 0]);
    let response = vec![BufSlice::copy_of(&vec![0; 3 << 20])];
    shards[0]
        .listener
        .answer(at(2), CONN, Seq(0), response, &mut Vec::new());
    assert_eq!(served(&mut shards, 20), [0, 0, 0]);
    shards[0].closed(CONN);
    assert_eq!(shards[0].listener.next_deadline(), Some(MonoTime(at(30).mono)));
    assert_eq!(served(&mut shards, 30), [0, 0, 1]);
}

const SECOND: u64 = 1_000_000_000;

fn closes(op: &NetOp) -> bool {
    matches!(op, NetOp::Close { .. })
}

#[test]
fn the_deadline_of_a_renewal_begins_after_the_requests_before_it() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.receive(CONN, &[request(1), request(2)].concat());
    let frames = bench.frames();
    bench.listener.set_authenticated(at(1), CONN, false);
    bench.answer(frames[1].seq, 2);
    bench.listener.tick(at(5_000), &mut bench.net);
    let response = vec![BufSlice::copy_of(b"late")];
    bench
        .listener
        .answer(at(5_000), CONN, frames[0].seq, response, &mut bench.net);
    for (ms, count) in [(5_999, 0), (6_001, 1)] {
        bench.listener.tick(at(ms), &mut bench.net);
        assert_eq!(bench.count(closes), count, "at {ms} ms");
    }
}

#[test]
fn a_muted_connection_ends_with_its_peer_and_loses_no_request() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.listener.mute(CONN, MonoTime(1_000 * SECOND));
    bench.receive(CONN, &request(1));
    assert!(
        bench.frames().is_empty() && bench.net.is_empty(),
        "it is still read"
    );
    bench.listener.end_of_input(CONN, &mut bench.net);
    bench.listener.tick(at(2), &mut bench.net);
    let frames = bench.frames();
    bench.answer(frames[0].seq, 1);
    assert_eq!(bench.count(closes), 1);
}

#[test]
fn a_muted_connection_buffers_little() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.listener.mute(CONN, MonoTime(SECOND));
    for pauses in [0, 1, 1] {
        bench.receive(CONN, &frame_of(40_000));
        assert_eq!(bench.count(|op| matches!(op, NetOp::Pause { .. })), pauses);
    }
    bench.listener.tick(at(1_000), &mut bench.net);
    assert_eq!(bench.frames().len(), 3);
    assert_eq!(bench.count(|op| matches!(op, NetOp::Resume { .. })), 1);
}

#[test]
fn a_postponed_request_waits_even_if_its_peer_closes() {
    let mut bench = bench(limits());
    bench.open(CONN);
    bench.receive(CONN, &request(1));
    let first = bench.frames().remove(0);
    let seq = first.seq;
    bench.listener.postpone(first, MonoTime(SECOND));
    bench.listener.end_of_input(CONN, &mut bench.net);
    for (ms, expected) in [(999, None), (1_000, Some(seq))] {
        bench.listener.tick(at(ms), &mut bench.net);
        assert_eq!(bench.frames().first().map(|it| it.seq), expected);
    }
}
