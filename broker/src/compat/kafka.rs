//! The released items of `kafka`.

use ringfence_engine::io::buf::BufSlice;

use crate::protocol::kafka::{self as current, RequestError, RequestHeader};
pub use crate::protocol::kafka::{LENGTH, api_versions as versions, frame_len};
use wire::{DecodeError, Field, Reader, Shape};

/// Freezes the variants of the two enums. Keys, versions and encodings come from the broker's table.
macro_rules! released_apis {
    ($($name:ident($request:ty),)*) => {
        /// The APIs that [`open`] decodes. [`versions`] lists all that a broker serves.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(i16)]
        pub enum Api {
            $($name = current::Api::$name.key(),)*
        }

        impl Api {
            /// Every API, by key.
            pub const ALL: &[Api] = &[$(Api::$name),*];

            fn current(self) -> current::Api {
                match self {
                    $(Api::$name => current::Api::$name,)*
                }
            }
        }

        /// A request.
        #[derive(Debug, Clone)]
        pub enum Request {
            $($name($request),)*
        }

        impl Request {
            fn from_current(request: current::Request) -> Option<Request> {
                match request {
                    $(current::Request::$name(body) => Some(Request::$name(body)),)*
                    _ => None,
                }
            }
        }
    };
}

released_apis! {
    Produce(records::ProduceRequest),
    Fetch(records::FetchRequest),
    ListOffsets(offsets::ListOffsetsRequest),
    Metadata(metadata::MetadataRequest),
    FindCoordinator(metadata::FindCoordinatorRequest),
    ApiVersions(metadata::ApiVersionsRequest),
    CreateTopics(topics::CreateTopicsRequest),
    DeleteTopics(topics::DeleteTopicsRequest),
    DeleteRecords(offsets::DeleteRecordsRequest),
    InitProducerId(offsets::InitProducerIdRequest),
    OffsetForLeaderEpoch(offsets::EpochEndsRequest),
    DescribeConfigs(topics::DescribeConfigsRequest),
    AlterConfigs(topics::AlterConfigsRequest),
    AlterReplicaLogDirs(replicas::AlterLogDirsRequest),
    DescribeLogDirs(replicas::LogDirsRequest),
    CreatePartitions(topics::CreatePartitionsRequest),
    ElectLeaders(replicas::ElectLeadersRequest),
    IncrementalAlterConfigs(topics::IncrementalAlterConfigsRequest),
    AlterPartitionReassignments(replicas::AlterReassignmentsRequest),
    ListPartitionReassignments(replicas::ListReassignmentsRequest),
    DescribeCluster(metadata::DescribeClusterRequest),
    DescribeProducers(offsets::DescribeProducersRequest),
}

impl Api {
    /// The first and last version that is served.
    #[must_use]
    pub fn versions(self) -> (i16, i16) {
        self.current().versions()
    }

    /// The shape of a version.
    #[must_use]
    pub fn shape(self, version: i16) -> Shape {
        self.current().shape(version)
    }
}

/// A request header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The API.
    pub api: Api,
    /// The API version.
    pub version: i16,
    /// The correlation id, repeated in the response.
    pub correlation: i32,
    /// The client id.
    pub client: Option<String>,
}

impl Header {
    fn current(&self) -> RequestHeader {
        RequestHeader {
            correlation: self.correlation,
            client: self.client.clone(),
            ..self.api.current().header(self.version)
        }
    }
}

/// A decoded frame.
#[derive(Debug)]
pub enum Opened {
    /// A request, and how many items its lists have.
    Request(Header, Request, usize),
    /// An ApiVersions request in an unsupported version. This is its response, in version 0 (KIP-511).
    Newer(Vec<BufSlice>),
}

/// Why a frame is not a supported request. The connection is closed, as in Kafka.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("unknown API key {0}")]
    Api(i16),
    #[error("version {version} of {api:?} is not supported")]
    Version { api: Api, version: i16 },
    #[error(transparent)]
    Message(#[from] DecodeError),
}

/// Decodes a request frame that includes its length.
///
/// # Errors
/// See [`OpenError`].
pub fn open(frame: &BufSlice) -> Result<Opened, OpenError> {
    let mut input = Reader::new(frame, LENGTH, Shape::PLAIN);
    let (key, version, correlation) = (
        i16::take(&mut input)?,
        i16::take(&mut input)?,
        i32::take(&mut input)?,
    );
    let api = Api::ALL.iter().find(|api| **api as i16 == key);
    let api = *api.ok_or(OpenError::Api(key))?;
    match current::decode_request(frame) {
        Ok(decoded) => {
            let header = Header {
                api,
                version,
                correlation,
                client: input.old_text()?,
            };
            let request = Request::from_current(decoded.body).ok_or(OpenError::Api(key))?;
            Ok(Opened::Request(header, request, decoded.items))
        }
        Err(RequestError::Malformed(error)) => Err(error.into()),
        Err(error) => error
            .response()
            .map(Opened::Newer)
            .ok_or(OpenError::Version { api, version }),
    }
}

/// The frame of a request, in pieces, as a client sends it.
#[must_use]
pub fn request(header: &Header, body: &dyn Field) -> Vec<BufSlice> {
    header.current().encode_request(body)
}

/// Decodes the correlation id and body of a response frame that includes its length.
///
/// # Errors
/// When the frame is not a valid response of this type.
pub fn read_answer<T: Field>(header: &Header, frame: &BufSlice) -> Result<(i32, T), DecodeError> {
    header.current().decode_response(frame)
}

/// Encodes a response frame in pieces, without copying records.
#[must_use]
pub fn answer(header: &Header, body: &dyn Field) -> Vec<BufSlice> {
    header.current().encode_response(body)
}

pub mod metadata {
    pub use crate::protocol::kafka::metadata::{
        ApiVersionRange as ApiSpoken, ApiVersionsRequest, ApiVersionsResponse, BrokerDescribed, Coordinator,
        DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest, FindCoordinatorResponse,
        MetadataBroker as BrokerKnown, MetadataPartition as PartitionKnown, MetadataRequest,
        MetadataResponse, MetadataTopic as TopicKnown, OPERATIONS_UNKNOWN, TopicNamed,
    };
}

pub mod offsets {
    pub use crate::protocol::kafka::offsets::{
        ActiveProducer as ProducerKnown, DeleteRecordsPartition as PartitionCut, DeleteRecordsRequest,
        DeleteRecordsResponse, DeleteRecordsTopic as TopicCuts, DescribeProducersRequest,
        DescribeProducersResponse, EpochEndsRequest, EpochEndsResponse, InitProducerIdRequest,
        InitProducerIdResponse, ListOffsetsRequest, ListOffsetsResponse, PartitionEpoch, PartitionEpochEnd,
        PartitionOffset, PartitionProducers, PartitionStart, PartitionTime, TopicEpochEnds, TopicEpochs,
        TopicIndexes, TopicOffsets, TopicProducers, TopicStarts, TopicTimes,
    };
}

pub mod records {
    pub use crate::protocol::kafka::records::{
        Aborted, CurrentLeader as LeaderNow, DivergingEpoch, Endpoint, FetchRequest, FetchResponse,
        FetchTopic as TopicWanted, FetchTopicPartition as PartitionWanted, PartitionAppended,
        PartitionFetched, PartitionProduced, ProduceRequest, ProduceResponse, RecordError, ReplicaState,
        TopicAppended, TopicFetched, TopicForgotten, TopicProduced,
    };
}

pub mod replicas {
    pub use crate::protocol::kafka::replicas::{
        AlterLogDirsRequest, AlterLogDirsResponse, AlterReassignmentsRequest, AlterReassignmentsResponse,
        ElectLeadersRequest, ElectLeadersResponse, ListReassignmentsRequest, ListReassignmentsResponse,
        LogDir, LogDirChosen, LogDirsRequest, LogDirsResponse, PartitionMoving, PartitionPlaced,
        PartitionResult, PartitionSize, PartitionToMove, TopicElected, TopicMoved, TopicMoving, TopicPlaced,
        TopicSizes, TopicToMove,
    };
}

pub mod topics {
    pub use crate::protocol::kafka::topics::{
        AlterConfigsRequest, AlterConfigsResponse, Assignment, Brokers, ConfigResource as ResourceWanted,
        CreatableTopic as TopicToMake, CreatePartitionsRequest, CreatePartitionsResponse,
        CreateTopicsRequest, CreateTopicsResponse, CreatedTopic as TopicMade,
        CreatedTopicConfig as SettingMade, DeleteTopicsRequest, DeleteTopicsResponse, DescribeConfigsRequest,
        DescribeConfigsResponse, IncrementalAlterConfigsRequest, ResourceAltered, ResourceDescribed,
        ResourceToAlter, ResourceToSet, SettingChange, SettingDescribed, SettingGiven, Synonym, TopicDeleted,
        TopicGrown, TopicToDelete, TopicToGrow,
    };
}

pub mod wire {
    pub use crate::protocol::kafka::wire::{
        DecodeError, Field, MAX_ITEMS as MOST_ITEMS, Reader, Records, Shape, Writer,
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::kafka::tests::{Source, sample_frame};

    fn open_sample(api: current::Api, version: i16) -> Result<Opened, OpenError> {
        open(&BufSlice::copy_of(&sample_frame(
            api,
            version,
            &mut Source::new(1),
        )))
    }

    #[test]
    fn only_released_apis_are_decoded() {
        for &api in current::Api::ALL {
            let (key, (_, last)) = (api.key(), api.versions());
            let released = Api::ALL.iter().find(|released| **released as i16 == key);
            match (released, open_sample(api, last), open_sample(api, last + 1)) {
                (None, Err(served), Err(newer)) => {
                    assert_eq!([served, newer], [OpenError::Api(key), OpenError::Api(key)]);
                }
                (Some(&api), Ok(Opened::Request(header, ..)), newer) => {
                    assert_eq!((header.api, header.version, header.correlation), (api, last, 77));
                    match newer {
                        Ok(opened) => assert!(matches!((api, opened), (Api::ApiVersions, Opened::Newer(_)))),
                        Err(error) => assert_eq!(
                            error,
                            OpenError::Version {
                                api,
                                version: last + 1
                            }
                        ),
                    }
                }
                other => panic!("{api:?}: {other:?}"),
            }
        }
    }
}
