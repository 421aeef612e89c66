//! One address cannot use up what the others need.

use std::assert_matches;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use kafka_protocol::messages::ApiVersionsRequest;
use ringfence_client::executor;
use ringfence_harness::kafka::{Client, encode, produce_request};
use ringfence_harness::native::{Native, hello};
use ringfence_harness::process::{PATIENCE, wait_until};
use ringfence_harness::security::Identity;
use ringfence_harness::transport::Transport;
use tokio::net::TcpSocket;

use super::secured;
use crate::{Fixture, plain};

const GREEDY: [u8; 4] = [127, 0, 0, 2];
const MODEST: [u8; 4] = [127, 0, 0, 3];

fn connect(from: [u8; 4], to: SocketAddr) -> TcpStream {
    let connected = executor::run(async {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let stream = socket.connect(to).await?.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(stream)
    });
    connected.flatten().expect("the broker listens")
}

/// A Kafka connection that the broker has served.
fn served(f: &Fixture, from: [u8; 4]) -> io::Result<Client> {
    let mut client = Client::over(connect(from, f.broker.setup.kafka), f.broker.setup.identity())?;
    client.call(0, &ApiVersionsRequest::default())?;
    Ok(client)
}

#[track_caller]
fn wait_closed(mut socket: &TcpStream) {
    let end = socket.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset));
}

#[test]
fn connections_are_limited_across_shards_and_ports() {
    let by_default = Fixture::with(|setup| setup.small().small_server().config("max.connections", "16"));
    let (_ca, by_setting) = secured(|setup| setup.small_server().config("max.connections.per.ip", "8"));
    for f in [&by_default, &by_setting] {
        let setup = &f.broker.setup;
        let native = |shard| {
            Native::over(
                connect(GREEDY, setup.native),
                &hello(Some(shard)),
                setup.identity(),
            )
        };
        let held = [0, 0, 1, 1].map(|shard| {
            (
                served(f, GREEDY).expect("within the limit"),
                native(shard).expect("within the limit"),
            )
        });
        assert!(served(f, GREEDY).is_err() && native(0).is_err());
        served(f, MODEST).expect("another address is served");
        drop(held);
        wait_until("the release of all eight", || {
            (0..8)
                .map(|_| served(f, GREEDY))
                .collect::<io::Result<Vec<_>>>()
                .is_ok()
        });
    }
}

#[test]
fn idle_connections_leave_the_admin_port_to_others() {
    let f = Fixture::with(|setup| setup.small());
    let _held: Vec<_> = (0..80).map(|_| connect(GREEDY, f.broker.setup.admin)).collect();
    let (mut socket, mut response) = (connect(MODEST, f.broker.setup.admin), String::new());
    socket
        .write_all(b"GET /livez HTTP/1.0\r\n\r\n")
        .expect("the connection is open");
    socket.read_to_string(&mut response).expect("a response");
    assert!(response.contains(" 200 "), "{response}");
}

#[test]
fn unfinished_requests_leave_memory_to_others() {
    let f = Fixture::with(|setup| {
        setup
            .config("queued.max.request.bytes", "8388608")
            .config("max.in.flight.bytes.per.connection", "2097152")
            .config("socket.request.max.bytes", "2097152")
            .config("handshake.timeout.ms", "600000")
    });
    let batch = plain(&[&vec![7; 1_000_000]]);
    let frame = encode(1, 12, &produce_request("t", 0, &batch)).expect("a request");
    let held: Vec<_> = (0..16)
        .map(|_| {
            let client = served(&f, GREEDY).expect("a connection");
            client
                .stream()
                .set_write_timeout(Some(Duration::from_millis(20)))
                .expect("a socket");
            client
        })
        .collect();
    for client in &held {
        // Times out once the broker has stopped reading from this address.
        let _ = client.stream().write_all(&frame[..frame.len() - 1]);
    }
    wait_until("memory for the first requests", || {
        f.broker.metric("ringfence_held_bytes") > 2e6
    });
    let mut other = served(&f, MODEST).expect("another address is served");
    other.create_topic("t", 1, 1, &[]);
    assert_eq!(other.produce("t", 0, &batch).error_code, 0);
    assert!(f.broker.metric("ringfence_held_bytes") < 7e6);
}

#[test]
fn unfinished_handshakes_logins_and_requests_time_out() {
    let (ca, secure) = secured(|setup| setup.config("handshake.timeout.ms", "1000"));
    let plaintext = Fixture::with(|setup| setup.small().config("handshake.timeout.ms", "1000"));
    let mut sockets = Vec::new();
    for address in [secure.broker.setup.kafka, secure.broker.setup.native] {
        let [silent, mut begun, no_login] = [(); 3].map(|()| connect(GREEDY, address));
        // On a busy machine the timeout may come first.
        let _ = begun.write_all(&[22, 3, 1]);
        let _ = Transport::new(
            no_login.try_clone().expect("a descriptor"),
            &Identity::anonymous(&ca).credentials(),
        );
        sockets.extend([silent, begun, no_login]);
    }
    let mut unfinished = connect(GREEDY, plaintext.broker.setup.kafka);
    let request = encode(1, 0, &ApiVersionsRequest::default()).expect("a request");
    unfinished
        .write_all(&[&request, &request[..8]].concat())
        .expect("the connection is open");
    sockets.iter().chain([&unfinished]).for_each(wait_closed);
}

#[test]
fn a_large_request_before_login_closes_the_connection() {
    let (ca, f) = secured(|setup| setup.config("handshake.timeout.ms", "600000"));
    let socket = connect(GREEDY, f.broker.setup.kafka);
    let mut stream = Transport::new(socket, &Identity::anonymous(&ca).credentials()).expect("a handshake");
    stream
        .write_all(&20_000u32.to_be_bytes())
        .expect("the connection is open");
    wait_closed(&stream.socket);
}
