//! A blocking connection, with or without TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use ringfence_client::Credentials;
use rustls::{ClientConnection, Stream};

/// A socket and its TLS session, if any.
#[derive(Debug)]
#[non_exhaustive]
pub struct Transport {
    /// The socket.
    pub socket: TcpStream,
    /// The session, after its handshake.
    pub tls: Option<ClientConnection>,
}

impl Transport {
    /// Completes the TLS handshake, if the credentials ask for one. The certificate must name the peer's IP address.
    ///
    /// # Errors
    /// When the handshake fails.
    pub fn new(socket: TcpStream, credentials: &Credentials) -> io::Result<Transport> {
        let host = socket.peer_addr()?.ip().to_string();
        Transport::to_host(socket, &host, credentials)
    }

    /// The same for a certificate that names `host`.
    ///
    /// # Errors
    /// When the handshake fails.
    pub fn to_host(mut socket: TcpStream, host: &str, credentials: &Credentials) -> io::Result<Transport> {
        let mut tls = credentials.tls_session(host)?;
        while let Some(tls) = tls
            .as_mut()
            .filter(|tls| tls.is_handshaking() || tls.wants_write())
        {
            tls.complete_io(&mut socket)?;
        }
        Ok(Transport { socket, tls })
    }
}

impl Read for Transport {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.socket).read(bytes),
            None => self.socket.read(bytes),
        }
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.socket).write(bytes),
            None => self.socket.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.socket).flush(),
            None => Ok(()),
        }
    }
}
