//! The sizes of socket buffers that the settings ask for. Without them, the kernel fits a buffer to its connection.
//!
//! They are set before the handshake, as tcp(7) demands. Afterwards, Linux 6.1 leaves the window at 64 KiB.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::Once;
use std::time::Duration;

use ringfence_core::settings::Config;
use socket2::{Domain, SockRef, Socket, Type};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SocketBuffers {
    send: Option<usize>,
    receive: Option<usize>,
}

impl SocketBuffers {
    /// For the connections of clients and followers to this broker.
    pub(crate) fn accepted(settings: &Config) -> SocketBuffers {
        SocketBuffers {
            send: settings.socket_send_bytes,
            receive: settings.socket_receive_bytes,
        }
    }

    /// For this broker's connections to leaders.
    pub(crate) fn dialed(settings: &Config) -> SocketBuffers {
        SocketBuffers {
            send: None,
            receive: settings.replica_receive_bytes,
        }
    }

    pub(crate) fn connect(self, target: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
        let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
        self.apply(&socket);
        socket.connect_timeout(&target.into(), timeout)?;
        Ok(socket.into())
    }

    /// A connection also works with other sizes, so a failure is only logged.
    pub(crate) fn apply(self, socket: &impl AsFd) {
        static WARNED: [Once; 2] = [const { Once::new() }; 2];
        let socket = SockRef::from(socket);
        let send = |bytes| {
            socket
                .set_send_buffer_size(bytes)
                .and_then(|()| socket.send_buffer_size())
        };
        let receive = |bytes| {
            socket
                .set_recv_buffer_size(bytes)
                .and_then(|()| socket.recv_buffer_size())
        };
        let results = [
            self.send.map(|bytes| (bytes, send(bytes), "net.core.wmem_max")),
            self.receive
                .map(|bytes| (bytes, receive(bytes), "net.core.rmem_max")),
        ];
        for (result, warned) in results.into_iter().zip(&WARNED) {
            // Linux reports twice what it has granted.
            if let Some((bytes, granted, limit)) = result
                && !granted.is_ok_and(|it| it / 2 >= bytes)
            {
                warned.call_once(|| {
                    tracing::warn!("the kernel grants no socket buffer of {bytes} bytes; raise {limit}");
                });
            }
        }
    }
}
