//! Kafka requests to brokers, one at a time, on connections that are kept.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use ringfence_engine::io::buf::BufSlice;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::GroupClientError;
use crate::kafka::RequestHeader;
use crate::kafka::wire::Field;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: u32 = 256 << 20;

#[derive(Debug, Default)]
pub(super) struct Transport {
    idle: HashMap<String, TcpStream>,
}

impl Transport {
    pub(super) async fn call<T: Field>(
        &mut self,
        address: &str,
        header: RequestHeader,
        body: &dyn Field,
    ) -> Result<T, GroupClientError> {
        let header = RequestHeader {
            client: Some("ringfence".to_owned()),
            ..header
        };
        let result = tokio::time::timeout(TIMEOUT, self.exchange(address, &header, body)).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.map_err(|source| GroupClientError::Unreachable {
            address: address.to_owned(),
            source,
        })
    }

    /// A connection is kept only after a complete exchange.
    async fn exchange<T: Field>(
        &mut self,
        address: &str,
        header: &RequestHeader,
        body: &dyn Field,
    ) -> io::Result<T> {
        let mut stream = match self.idle.remove(address) {
            Some(stream) => stream,
            None => TcpStream::connect(address).await?,
        };
        for piece in header.request(body) {
            stream.write_all(&piece).await?;
        }
        let length = stream.read_u32().await?;
        if length > MAX_RESPONSE_BYTES {
            return Err(io::Error::other("this is not a Kafka listener"));
        }
        let mut frame = length.to_be_bytes().to_vec();
        (&mut stream).take(length.into()).read_to_end(&mut frame).await?;
        let (_, response) = header
            .read_response(&BufSlice::copy_of(&frame))
            .map_err(io::Error::other)?;
        self.idle.insert(address.to_owned(), stream);
        Ok(response)
    }
}
