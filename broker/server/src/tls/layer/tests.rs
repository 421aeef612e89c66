//! A socket's state follows it between shards, and ends with it.

use std::os::unix::net::UnixStream;

use ringfence_core::settings::Config;
use ringfence_engine::io::mailbox::mesh;

use super::*;
use crate::tls::AddressLimits;

const CONN: ConnId = ConnId {
    slot: 0,
    generation: 1,
};

fn peer() -> SocketAddr {
    "127.0.0.1:1".parse().unwrap()
}

/// Admits one connection per address.
fn gateway() -> Arc<Gateway> {
    let settings = Settings::from([("max.connections.per.ip".to_owned(), "1".to_owned())]);
    Arc::new(Gateway {
        limits: AddressLimits::new(&Config::of(&settings), usize::MAX).into(),
        ..Gateway::default()
    })
}

fn counts_a_connection(gateway: &Gateway) -> bool {
    gateway.admit(peer().ip()).is_none()
}

fn layer(gateway: &Arc<Gateway>) -> TlsLayer {
    let waker = mesh::<()>(2, 2).unwrap()[0].waker();
    TlsLayer::new(Arc::clone(gateway), &Settings::new(), waker, Arc::default())
}

/// Accepts a plaintext connection and releases it.
fn release(layer: &mut TlsLayer) -> Socket {
    let mut released = None;
    for event in [
        NetEvent::Accepted {
            conn: CONN,
            listener: NATIVE_LISTENER,
            peer: peer(),
        },
        NetEvent::Received {
            conn: CONN,
            data: &[0; 8],
        },
        NetEvent::Released {
            conn: CONN,
            socket: UnixStream::pair().unwrap().0.into(),
        },
    ] {
        layer.on_event(event, &mut |input| {
            if let Input::Net(NetEvent::Released { socket, .. }) = input {
                released = Some(socket);
            }
        });
    }
    released.unwrap()
}

#[test]
fn the_state_moves_with_its_socket() {
    let gateway = gateway();
    let (mut from, mut to) = (layer(&gateway), layer(&gateway));
    let socket = release(&mut from);
    let state = from.detach(&socket).unwrap();
    from.turn_end();
    to.attach(state);
    to.submit(NetOp::Adopt { socket, tag: 7 });
    to.turn_end();
    let mut inputs = Vec::new();
    to.on_event(NetEvent::Adopted { conn: CONN, tag: 7 }, &mut |input| {
        inputs.push(match input {
            Input::Security(SecurityEvent::Identified { .. }) => "identified",
            Input::Net(NetEvent::Adopted { .. }) => "adopted",
            _ => "other",
        });
    });
    assert_eq!(inputs, ["identified", "adopted"]);
    assert!(counts_a_connection(&gateway));
    to.on_event(NetEvent::Closed { conn: CONN }, &mut |_| {});
    assert!(!counts_a_connection(&gateway));
}

#[test]
fn the_state_ends_with_a_dropped_message() {
    let gateway = gateway();
    let mut layer = layer(&gateway);
    let socket = release(&mut layer);
    let state = layer.detach(&socket);
    assert!(counts_a_connection(&gateway));
    drop(state);
    assert!(!counts_a_connection(&gateway));
}

#[test]
fn the_state_ends_with_a_socket_that_the_core_drops() {
    let gateway = gateway();
    let mut layer = layer(&gateway);
    drop(release(&mut layer));
    assert!(counts_a_connection(&gateway));
    layer.turn_end();
    assert!(!counts_a_connection(&gateway));
}
