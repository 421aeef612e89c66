//! A blocking Kafka client for tests: one connection, no retries, no leader discovery.
//!
//! Messages come from the `kafka-protocol` crate, so the broker's own codec is not involved. The helpers return the broker's
//! response for one partition, error code included, and panic when the connection fails.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_records_response::DeleteRecordsPartitionResult;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteRecordsRequest, FetchRequest, InitProducerIdRequest, InitProducerIdResponse,
    ListOffsetsRequest, ProduceRequest, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use ringfence_client::Credentials;

use crate::process::PATIENCE;
use crate::security::Identity;
use crate::transport::Transport;

/// The last Produce version that addresses topics by name.
pub const PRODUCE_VERSION: i16 = 12;
/// The last Fetch version that addresses topics by name.
pub const FETCH_VERSION: i16 = 12;
/// The ListOffsets timestamp of the high watermark.
pub const LATEST: i64 = -1;
/// The ListOffsets timestamp of the log start offset.
pub const EARLIEST: i64 = -2;

/// The client id of every request.
pub const CLIENT_ID: &str = "ringfence-tests";

const TIMEOUT_MS: i32 = 60_000;

/// One connection to a broker's Kafka listener.
#[derive(Debug)]
pub struct Client {
    stream: Transport,
    correlation: i32,
}

impl Client {
    /// Connects.
    ///
    /// # Errors
    /// When nobody listens at `address`.
    pub fn connect(address: SocketAddr) -> io::Result<Client> {
        Client::connect_as(address, &Identity::default())
    }

    /// Connects and logs in.
    ///
    /// # Errors
    /// When nobody listens, or the handshake or the login fails.
    pub fn connect_as(address: SocketAddr, identity: &Identity) -> io::Result<Client> {
        Client::over(TcpStream::connect_timeout(&address, PATIENCE)?, identity)
    }

    /// Logs in on a connected socket.
    ///
    /// # Errors
    /// When the handshake or the login fails.
    pub fn over(socket: TcpStream, identity: &Identity) -> io::Result<Client> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let credentials = identity.credentials();
        Client::log_in(Transport::new(socket, &credentials)?, &credentials)
    }

    /// Prefers IPv4, since a broker that advertises `localhost` seldom listens on both.
    pub(crate) fn connect_to(
        host: &str,
        port: u16,
        credentials: &Credentials,
        timeout: Duration,
    ) -> io::Result<Client> {
        let address = (host, port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
        let socket = TcpStream::connect_timeout(&address.ok_or(io::ErrorKind::NotFound)?, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Client::log_in(Transport::to_host(socket, host, credentials)?, credentials)
    }

    fn log_in(mut stream: Transport, credentials: &Credentials) -> io::Result<Client> {
        credentials.log_in(&mut stream)?;
        Ok(Client {
            stream,
            correlation: 0,
        })
    }

    /// The socket, for raw bytes, a shutdown or another timeout.
    #[must_use]
    pub fn stream(&self) -> &TcpStream {
        &self.stream.socket
    }

    /// Sends a request without waiting, and returns its correlation id.
    ///
    /// # Errors
    /// When `version` cannot express the request, or the connection fails.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<i32> {
        self.correlation += 1;
        self.stream
            .write_all(&encode(self.correlation, version, request)?)?;
        Ok(self.correlation)
    }

    /// Reads the next response, which must belong to an `R`, and its correlation id.
    ///
    /// # Errors
    /// When the connection ends or the response is malformed.
    pub fn receive<R: Request>(&mut self, version: i16) -> io::Result<(i32, R::Response)> {
        decode::<R>(version, &self.receive_frame()?)
    }

    /// Reads the next frame, without its length prefix.
    ///
    /// # Errors
    /// When the connection ends.
    pub fn receive_frame(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame)?;
        Ok(frame)
    }

    /// Sends a frame made by [`encode`], and reads the next one for [`decode`].
    ///
    /// # Errors
    /// When the connection ends.
    pub fn exchange(&mut self, frame: &[u8]) -> io::Result<Vec<u8>> {
        self.stream.write_all(frame)?;
        self.receive_frame()
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// As [`Self::send`] and [`Self::receive`], and when the response belongs to another request.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let sent = self.send(version, request)?;
        match self.receive::<R>(version)? {
            (received, response) if received == sent => Ok(response),
            (received, _) => Err(invalid(format!("correlation id {received}, expected {sent}"))),
        }
    }

    /// Creates a topic.
    pub fn create_topic(
        &mut self,
        topic: &str,
        partitions: i32,
        replication_factor: i16,
        configs: &[(&str, &str)],
    ) -> CreatableTopicResult {
        let configs = configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(replication_factor)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(TIMEOUT_MS);
        only(self.call(7, &request).expect("CreateTopics").topics)
    }

    /// Appends a batch (see [`crate::batch`]) with `acks=all`.
    pub fn produce(&mut self, topic: &str, partition: i32, batch: &[u8]) -> PartitionProduceResponse {
        let response = self.call(PRODUCE_VERSION, &produce_request(topic, partition, batch));
        only(only(response.expect("Produce").responses).partition_responses)
    }

    /// Reads from `offset` without waiting.
    pub fn fetch(&mut self, topic: &str, partition: i32, offset: i64) -> PartitionData {
        let response = self.call(FETCH_VERSION, &fetch_request(topic, &[(partition, offset)]));
        only(only(response.expect("Fetch").responses).partitions)
    }

    /// Looks up the offset of a timestamp, [`LATEST`] or [`EARLIEST`].
    pub fn list_offsets(
        &mut self,
        topic: &str,
        partition: i32,
        timestamp: i64,
    ) -> ListOffsetsPartitionResponse {
        let request = list_offsets_request(topic, partition, timestamp);
        only(only(self.call(9, &request).expect("ListOffsets").topics).partitions)
    }

    /// Requests an id for an idempotent producer.
    pub fn init_producer_id(&mut self) -> InitProducerIdResponse {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        self.call(4, &request).expect("InitProducerId")
    }

    /// Deletes the records before `offset`.
    pub fn delete_records(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> DeleteRecordsPartitionResult {
        let partition = DeleteRecordsPartition::default()
            .with_partition_index(partition)
            .with_offset(offset);
        let topic = DeleteRecordsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(TIMEOUT_MS);
        only(only(self.call(2, &request).expect("DeleteRecords").topics).partitions)
    }
}

/// A Produce of one batch with `acks=all`.
#[must_use]
pub fn produce_request(topic: &str, partition: i32, batch: &[u8]) -> ProduceRequest {
    let partition = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(batch.to_vec().into()));
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(vec![partition]);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(vec![topic])
}

/// A Fetch of `(partition, offset)` pairs that does not wait, with up to 1 MiB per partition.
#[must_use]
pub fn fetch_request(topic: &str, positions: &[(i32, i64)]) -> FetchRequest {
    let partitions = positions.iter().map(|&(partition, offset)| {
        FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20)
    });
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions.collect());
    FetchRequest::default().with_topics(vec![topic])
}

pub(crate) fn list_offsets_request(topic: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(partition)
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic])
}

/// The frame of a request, with its length prefix.
///
/// # Errors
/// When `version` cannot express the request.
pub fn encode<R: Request>(correlation: i32, version: i16, request: &R) -> io::Result<Vec<u8>> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(text(CLIENT_ID)));
    let mut frame = vec![0; 4];
    header
        .encode(&mut frame, R::header_version(version))
        .map_err(invalid)?;
    request.encode(&mut frame, version).map_err(invalid)?;
    let length = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

/// The correlation id and response in a frame without its length prefix.
///
/// # Errors
/// When the frame is not exactly one response to an `R`.
pub fn decode<R: Request>(version: i16, mut frame: &[u8]) -> io::Result<(i32, R::Response)> {
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version)).map_err(invalid)?;
    let response = R::Response::decode(&mut frame, version).map_err(invalid)?;
    match frame.len() {
        0 => Ok((header.correlation_id, response)),
        left => Err(invalid(format!("{left} bytes after the response"))),
    }
}

/// A string as messages hold it.
#[must_use]
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A topic name as messages hold it.
#[must_use]
pub fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[track_caller]
fn only<T>(mut items: Vec<T>) -> T {
    assert_eq!(items.len(), 1, "one result for one topic or partition");
    items.remove(0)
}
