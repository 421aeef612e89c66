//! However a connection ends, the complete requests that arrived on it are processed.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::native::{Acks, TIMESTAMP_LATEST};
use ringfence_tests::native::{self, Native};
use ringfence_tests::process::wait_until;

use super::{Fixture, partition, plain};

/// Far more than may be in flight, and few enough bytes for a socket's buffer.
const REQUESTS: u64 = 200;

/// A broker of two owners, and a partition of the second.
fn broker() -> (Fixture, PartitionId) {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .small_server()
            .config("max.in.flight.requests.per.connection", "4")
    });
    let topic = f.connect().create_topic("t", 8, &[]).expect("a valid topic");
    let mut partitions = (0..8).map(|index| partition(topic, index));
    let remote = partitions
        .find(|at| at.shard(2).0 == 1)
        .expect("both shards own some");
    (f, remote)
}

/// Sends a Hello for `shard`, the requests and `tail` at once.
fn pipeline(f: &Fixture, at: PartitionId, shard: u16, acks: Acks, tail: &[u8]) -> TcpStream {
    let mut bytes = native::hello(Some(shard)).encode(0).into_vec();
    for correlation in 1..=REQUESTS {
        bytes.extend(
            native::produce(at, &plain(&[b"v"]), acks)
                .encode(correlation)
                .into_vec(),
        );
    }
    bytes.extend(tail);
    let mut stream = native::open(f.broker.setup.native).expect("the broker listens");
    stream.write_all(&bytes).expect("the broker reads");
    stream
}

#[test]
fn requests_before_a_close_or_reset_are_processed() {
    let (f, at) = broker();
    let half = native::produce(at, &plain(&[b"half"]), Acks::None)
        .encode(0)
        .into_vec();
    let mut sent = 0;
    for tail in [&[][..], &half[..40], &[0xff; 64]] {
        for (shard, acks) in [(0, Acks::None), (1, Acks::None), (0, Acks::All), (1, Acks::All)] {
            // The closed socket meets the broker's first response with a reset.
            drop(pipeline(&f, at, shard, acks, tail));
            sent += REQUESTS;
            wait_until("storing every request", || {
                f.connect().offset_at(at, TIMESTAMP_LATEST).offset == Some(Offset(sent))
            });
        }
    }
    wait_until("closing every connection", || {
        f.broker.metric("ringfence_connections") == 0.0
    });
    wait_until("freeing their memory", || {
        f.broker.metric("ringfence_held_bytes") == 0.0
    });
}

#[test]
fn a_half_closed_connection_gets_every_response() {
    let (f, at) = broker();
    let mut stream = pipeline(&f, at, 0, Acks::All, &[]);
    stream.shutdown(Shutdown::Write).expect("the connection is open");
    for correlation in 0..=REQUESTS {
        let frame = native::read_frame(&mut stream).expect("a response");
        assert_eq!(frame.header.correlation, correlation);
    }
    assert_eq!(stream.read(&mut [0]).expect("an orderly close"), 0);
}

#[test]
fn one_shard_may_hold_all_connections_and_each_has_keepalive() {
    let f = Fixture::with(|setup| setup.small().small_server().config("max.connections", "16"));
    let address = f.broker.setup.native;
    let _held: Vec<Native> = (0..16).map(|_| f.connect()).collect();
    assert!(Native::connect(address, Some(1)).is_err());
    wait_until("keepalive timers", || {
        let sockets = Command::new("ss")
            .args(["-Htno", "src", &address.to_string()])
            .output();
        let sockets = sockets.expect("iproute2 is installed").stdout;
        String::from_utf8_lossy(&sockets).matches("keepalive").count() == 16
    });
}

#[test]
fn the_settings_size_the_buffers_of_accepted_connections() {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .config("socket.send.buffer.bytes", "50000")
            .config("socket.receive.buffer.bytes", "70000")
    });
    let _connection = TcpStream::connect(f.broker.setup.kafka).expect("the broker listens");
    // The listener has them too, so they apply from the handshake on. The kernel doubles them.
    for sockets in ["-tmn", "-tmnl"] {
        let filter = [sockets, "src", &f.broker.setup.kafka.to_string()];
        wait_until("the sizes", || {
            let listed = Command::new("ss").args(filter).output().expect("ss runs").stdout;
            let listed = String::from_utf8_lossy(&listed);
            listed.contains(",tb100000,") && listed.contains(",rb140000,")
        });
    }
}
