//! The sizes of socket buffers that the settings ask for. Without them, the kernel fits a buffer to its connection.

use std::os::fd::AsFd;
use std::sync::Once;

use ringfence_core::settings::Config;
use socket2::SockRef;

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
