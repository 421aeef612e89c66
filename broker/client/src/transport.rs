//! Kafka requests to brokers' native ports or Kafka listeners, one at a time, on connections that are kept.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ringfence_protocol::kafka::RequestHeader;
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::native::HelloRequest;

use super::channel::Channel;
use super::{ClientError, Credentials};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 256 << 20;
pub(super) const CLIENT_ID: &str = "ringfence";

pub struct Transport {
    credentials: Credentials,
    timeout: Duration,
    is_native: bool,
    idle: HashMap<String, Channel>,
}

impl Transport {
    pub fn new(credentials: Credentials) -> Transport {
        Transport {
            credentials,
            timeout: TIMEOUT,
            is_native: true,
            idle: HashMap::new(),
        }
    }

    pub fn with_timeout(self, timeout: Duration) -> Transport {
        Transport { timeout, ..self }
    }

    pub fn to_kafka_listeners(self) -> Transport {
        Transport {
            is_native: false,
            ..self
        }
    }

    pub async fn call<T: Field>(
        &mut self,
        address: &str,
        header: RequestHeader,
        body: &dyn Field,
    ) -> Result<T, ClientError> {
        let header = RequestHeader {
            client: header.client.or_else(|| Some(CLIENT_ID.to_owned())),
            ..header
        };
        let result = tokio::time::timeout(self.timeout, self.exchange(address, &header, body)).await;
        result.unwrap_or_else(|_| Err(ClientError::silent(address, self.timeout)))
    }

    /// A connection is kept only after a complete exchange, and until its login nears its end.
    async fn exchange<T: Field>(
        &mut self,
        address: &str,
        header: &RequestHeader,
        body: &dyn Field,
    ) -> Result<T, ClientError> {
        let is_current = |it: &Channel| it.renewal_time.is_none_or(|time| Instant::now() < time);
        let mut channel = match self.idle.remove(address).filter(is_current) {
            Some(channel) => channel,
            None if !self.is_native => {
                Channel::open_kafka(address, MAX_RESPONSE_BYTES, &self.credentials).await?
            }
            None => {
                let hello = HelloRequest::of_client(None, CLIENT_ID);
                Channel::open(address, hello, MAX_RESPONSE_BYTES, &self.credentials)
                    .await?
                    .0
            }
        };
        let frame = channel.kafka(header.encode_request(body)).await?;
        let (_, response) = header
            .decode_response(&frame)
            .map_err(|error| ClientError::protocol(address, error))?;
        self.idle.insert(address.to_owned(), channel);
        Ok(response)
    }
}
