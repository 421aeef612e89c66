//! Explains a failed first connection when the address is another port of a broker.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::ClientError;

/// Length, ApiVersions, version 0, correlation id, no client id.
const API_VERSIONS: &[u8] = b"\0\0\0\x0a\0\x12\0\0PORT\xff\xff";

pub(super) async fn explain(error: ClientError) -> ClientError {
    let (ClientError::Connect { address, .. } | ClientError::Protocol { address, .. }) = &error else {
        return error;
    };
    let port = match tokio::time::timeout(Duration::from_secs(1), probe(address)).await {
        Ok(Ok(response)) if response.ends_with(b"PORT") => "the Kafka port",
        Ok(Ok(response)) if response.starts_with(b"HTTP/") => "an HTTP port",
        _ => return error,
    };
    ClientError::Protocol {
        address: address.clone(),
        cause: format!("this is {port}; use the broker's native port, 9192 by default"),
    }
}

async fn probe(address: &str) -> io::Result<[u8; 8]> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(API_VERSIONS).await?;
    let mut response = [0; 8];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
