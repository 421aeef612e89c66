//! Finds the ports of a node free, and says which of them each shard listens on and what is advertised.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;
use std::{io, thread};

use ringfence_core::security::state::ListenersRecord;
use ringfence_core::settings::Config;
use ringfence_core::settings::listeners::KafkaListener;
use ringfence_core::settings::shard_aware::shard_ports;
use ringfence_protocol::connection::HostPort;
use ringfence_protocol::native::NodeId;
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::net::TcpSocket;

use super::ServeError;

/// Retries of a bind to an address in use.
const BIND_TRIES: u32 = 200;
const BIND_PAUSE: Duration = Duration::from_millis(10);

/// The shards' listen addresses, known to be free.
pub(super) struct Ports {
    native: SocketAddr,
    /// Each listener with its ports: one for all shards, or one for each.
    kafka: Vec<(KafkaListener, Vec<u16>)>,
}

impl Ports {
    /// Binds each port once without SO_REUSEPORT. The shards use that option, which would let a second broker share their
    /// ports.
    pub(super) fn claim(config: &Config, shards: u16, binder: &mut Binder) -> Result<Ports, ServeError> {
        // Hold all sockets until the end, so that a port which is named twice is refused.
        let mut held = Vec::new();
        let mut claim = |address: SocketAddr| {
            let socket = binder.listen(address)?;
            let bound = socket.local_addr();
            held.push(socket);
            bound.map_err(|source| ServeError::Listen { address, source })
        };
        let native = claim(config.native)?;
        let mut kafka = Vec::new();
        for mut listener in config.kafka_listeners() {
            let count = if listener.is_shard_aware { shards } else { 1 };
            let wanted = match listener.address.port() {
                0 => vec![0; count.into()],
                first => consecutive(&listener, first, count)?,
            };
            let bound = wanted
                .into_iter()
                .map(|port| claim(with_port(listener.address, port)));
            let ports: Vec<u16> = bound
                .map(|bound| Ok(bound?.port()))
                .collect::<Result<_, ServeError>>()?;
            listener.address.set_port(ports[0]);
            kafka.push((listener, ports));
        }
        Ok(Ports { native, kafka })
    }

    pub(super) fn native(&self) -> SocketAddr {
        self.native
    }

    pub(super) fn first_kafka(&self) -> Option<SocketAddr> {
        self.kafka.first().map(|(listener, _)| listener.address)
    }

    /// The addresses of one shard: the native one, then Kafka's. A connection shard leaves out those whose clients choose an owner.
    pub(super) fn of_shard(&self, shard: u16, is_owner: bool) -> Vec<Option<SocketAddr>> {
        let own = |(listener, ports): &(KafkaListener, Vec<u16>)| {
            (is_owner || !listener.is_shard_aware)
                .then(|| with_port(listener.address, ports[usize::from(shard) % ports.len()]))
        };
        std::iter::once(is_owner.then_some(self.native))
            .chain(self.kafka.iter().map(own))
            .collect()
    }

    /// In the same order: whether any shard may serve the listener's connections.
    pub(super) fn shared(&self) -> Vec<bool> {
        let kafka = self.kafka.iter().map(|(listener, _)| !listener.is_shard_aware);
        std::iter::once(false).chain(kafka).collect()
    }

    /// What other brokers must know about the Kafka listeners after the first.
    pub(super) fn record(&self, node: u32) -> Result<ListenersRecord, ServeError> {
        let mut record = ListenersRecord {
            node: NodeId(node),
            ..ListenersRecord::default()
        };
        for (listener, ports) in self.kafka.iter().skip(1) {
            let HostPort { host, port } = advertised(listener.advertised.as_ref(), listener.address);
            record.addresses.insert(listener.name.clone(), (host, port));
            if listener.is_shard_aware {
                let ports = match listener.advertised {
                    Some(_) => consecutive(listener, port, ports.len() as u16)?,
                    None => ports.clone(),
                };
                record.shard_ports.insert(listener.name.clone(), ports);
            }
        }
        Ok(record)
    }
}

/// Binds listeners, and keeps the ports that the kernel chose for port 0 from other sockets.
///
/// Nobody listens on such a port between its claim and the shards' start, or while the process restarts itself.
pub(super) struct Binder {
    /// The ports of the process that this one has replaced, whose reservations it has inherited.
    earlier: Vec<u16>,
    chosen: Vec<u16>,
    reservations: Vec<TcpSocket>,
}

impl Binder {
    pub(super) fn new(earlier: Vec<u16>) -> Binder {
        Binder {
            earlier,
            chosen: Vec::new(),
            reservations: Vec::new(),
        }
    }

    pub(super) fn listen(&mut self, mut address: SocketAddr) -> Result<TcpListener, ServeError> {
        if address.port() == 0 {
            let port = match self.earlier.get(self.chosen.len()) {
                Some(port) => *port,
                None => self
                    .reserve(address)
                    .map_err(|source| ServeError::Listen { address, source })?,
            };
            self.chosen.push(port);
            address.set_port(port);
        }
        listen(address)
    }

    /// A socket that is bound but does not listen lets listeners name its port, which the kernel no longer hands out.
    fn reserve(&mut self, address: SocketAddr) -> io::Result<u16> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let port = socket.local_addr()?.port();
        self.reservations.push(socket);
        Ok(port)
    }

    /// Leaves the reservations open for the process that replaces this one, and returns their ports.
    pub(super) fn pass_on(&self) -> io::Result<Vec<u16>> {
        for socket in &self.reservations {
            fcntl_setfd(socket, FdFlags::empty())?;
        }
        Ok(self.chosen.clone())
    }
}

fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}

fn consecutive(listener: &KafkaListener, first: u16, count: u16) -> Result<Vec<u16>, ServeError> {
    shard_ports(&listener.name, first, count).map_err(|message| ServeError::Io {
        what: "listeners",
        source: io::Error::other(message),
    })
}

/// Listens as soon as the address is free. A killed process keeps its listeners until the kernel has torn down its ring,
/// which waits for the disk.
pub(super) fn listen(address: SocketAddr) -> Result<TcpListener, ServeError> {
    for _ in 0..BIND_TRIES {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => thread::sleep(BIND_PAUSE),
            result => return result.map_err(|source| ServeError::Listen { address, source }),
        }
    }
    TcpListener::bind(address).map_err(|source| ServeError::Listen { address, source })
}

/// The advertised address of a listener.
pub(super) fn advertised(configured: Option<&HostPort>, own: SocketAddr) -> HostPort {
    configured.cloned().unwrap_or_else(|| HostPort {
        host: own_host(own),
        port: own.port(),
    })
}

/// The default advertised host: the listener's address, or the host name for a wildcard address.
fn own_host(address: SocketAddr) -> String {
    if !address.ip().is_unspecified() {
        return address.ip().to_string();
    }
    host_name()
}

pub(super) fn host_name() -> String {
    match std::fs::read_to_string("/proc/sys/kernel/hostname") {
        Ok(name) if !name.trim().is_empty() => name.trim().to_owned(),
        _ => "localhost".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_port_stays_taken_while_nobody_listens() {
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let mut binder = Binder::new(Vec::new());
        let address = binder.listen(any).unwrap().local_addr().unwrap();
        let error = TcpSocket::new_v4().unwrap().bind(address).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let again = Binder::new(binder.chosen.clone()).listen(any).unwrap();
        assert_eq!(again.local_addr().unwrap(), address);
    }
}
