//! A minimal client of the admin port.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::security::Identity;
use crate::transport::Transport;

const TIMEOUT: Duration = Duration::from_secs(60);

/// One GET: status and body.
///
/// # Errors
/// When the connection fails or the response is not HTTP.
pub fn get(address: SocketAddr, path: &str, identity: &Identity) -> io::Result<(u16, String)> {
    send(address, &format!("GET {path}"), &[], "", identity)
}

/// One request, such as `POST /path`, with further header lines: status and body.
///
/// # Errors
/// When the connection fails or the response is not HTTP.
pub fn send(
    address: SocketAddr,
    target: &str,
    headers: &[&str],
    body: &str,
    identity: &Identity,
) -> io::Result<(u16, String)> {
    let socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_nodelay(true)?;
    let mut stream = Transport::new(socket, &identity.credentials())?;
    let mut request = format!("{target} HTTP/1.1\r\nConnection: close\r\n");
    request.extend(headers.iter().flat_map(|line| [line, "\r\n"]));
    if !request.contains("\nHost:") {
        request += &format!("Host: {address}\r\n");
    }
    if !body.is_empty() {
        request += &format!("Content-Length: {}\r\n", body.len());
    }
    if let Some(basic) = &identity.basic {
        request += &format!("Authorization: Basic {}\r\n", base64(basic.as_bytes()));
    }
    stream.write_all((request + "\r\n" + body).as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::InvalidData)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, body.to_string()))
}

/// The encoding of HTTP Basic credentials.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}
