//! Kafka's protocol: the messages, in exactly the versions that are served.
//!
//! A pure codec, like [`crate::protocol::native`]: [`open`] decodes a request frame, and [`answer`] encodes a response.
//! [`crate::core::frontend`] turns the requests into the same internal operations as native ones.
//!
//! The messages are defined here because the available library allocates whatever a count on the wire claims, so four
//! bytes can abort the process, and copies records into every response. The tests use it as the reference.

pub(crate) mod extended;
pub(crate) mod groups;
mod header;
pub(crate) mod metadata;
pub(crate) mod offsets;
pub(crate) mod records;
pub(crate) mod replicas;
pub(crate) mod security;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod topic_partitions;
pub(crate) mod topics;
pub(crate) mod wire;

use ringfence_engine::io::buf::BufSlice;

use crate::protocol::native::FrameError;
pub(crate) use header::RequestHeader;
use metadata::{
    ApiVersionRange, ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest, FindCoordinatorRequest,
    MetadataRequest,
};
use offsets::{
    DeleteRecordsRequest, DescribeProducersRequest, EpochEndsRequest, InitProducerIdRequest,
    ListOffsetsRequest,
};
use records::{FetchRequest, ProduceRequest};
use replicas::{
    AlterLogDirsRequest, AlterReassignmentsRequest, ElectLeadersRequest, ListReassignmentsRequest,
    LogDirsRequest,
};
use topics::{
    AlterConfigsRequest, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, IncrementalAlterConfigsRequest,
};
use wire::{DecodeError, Field, Reader, Shape};

/// Bytes of the length in front of a frame.
pub const LENGTH: usize = 4;

/// A frame holds at least api, version, correlation and an empty client id.
const MIN_FRAME_BYTES: i32 = 10;

/// The error code for an unsupported version.
const UNSUPPORTED_VERSION: i16 = 35;

/// Returns the length of the frame that begins with `start`, including its length field; `None` until that field is
/// complete.
///
/// # Errors
/// When the frame is longer than `max`, or too short to be valid.
pub fn frame_len(start: &[u8], max: usize) -> Result<Option<usize>, FrameError> {
    let Some(length) = start.first_chunk::<LENGTH>() else {
        return Ok(None);
    };
    let length = i32::from_be_bytes(*length);
    if length < MIN_FRAME_BYTES {
        return Err(FrameError::TooShort(length.cast_unsigned()));
    }
    let length = length.unsigned_abs() as usize + LENGTH;
    match length > max {
        true => Err(FrameError::TooLong {
            length: length as u64,
            max,
        }),
        false => Ok(Some(length)),
    }
}

macro_rules! apis {
    ($($(#[$doc:meta])* $name:ident($request:ty) = $key:literal, $first:literal..=$last:literal, flexible $flexible:literal;)*) => {
        /// The APIs: key, supported versions and first flexible version. Defined here and nowhere else.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(i16)]
        pub enum Api {
            $($(#[$doc])* $name = $key,)*
        }

        impl Api {
            /// Every api, by number.
            pub const ALL: &[Api] = &[$(Api::$name),*];

            fn of(key: i16) -> Option<Api> {
                match key {
                    $($key => Some(Api::$name),)*
                    _ => None,
                }
            }

            /// First and last version that is served.
            #[must_use]
            pub fn versions(self) -> (i16, i16) {
                match self {
                    $(Api::$name => ($first, $last),)*
                }
            }

            /// The header of a request in a version, without correlation and client id.
            pub(crate) fn header(self, version: i16) -> RequestHeader {
                RequestHeader {
                    key: self as i16,
                    shape: self.shape(version),
                    correlation: 0,
                    client: None,
                }
            }

            /// The shape of a version.
            #[must_use]
            pub fn shape(self, version: i16) -> Shape {
                let flexible = match self {
                    $(Api::$name => $flexible,)*
                };
                Shape {
                    version,
                    flexible: version >= flexible,
                }
            }
        }

        /// A request.
        #[derive(Debug, Clone)]
        pub enum Request {
            $($(#[$doc])* $name($request),)*
        }

        impl Request {
            fn take(api: Api, input: &mut Reader<'_>) -> Result<Request, DecodeError> {
                Ok(match api {
                    $(Api::$name => Request::$name(Field::take(input)?),)*
                })
            }

            /// A random request body.
            #[cfg(test)]
            pub(crate) fn sample(api: Api, from: &mut tests::Source) -> Box<dyn Field> {
                match api {
                    $(Api::$name => Box::new(<$request as tests::Sample>::sample(from)),)*
                }
            }
        }
    };
}
use apis;

apis! {
    /// Appends record batches. Versions below 3 carry older record formats and are refused. They are still advertised,
    /// because old clients would otherwise not compress.
    Produce(ProduceRequest) = 0, 0..=13, flexible 9;
    /// Reads records.
    Fetch(FetchRequest) = 1, 4..=18, flexible 12;
    /// Offsets for timestamps.
    ListOffsets(ListOffsetsRequest) = 2, 1..=11, flexible 6;
    /// Brokers, topics, leaders.
    Metadata(MetadataRequest) = 3, 0..=13, flexible 9;
    /// The broker that coordinates a group.
    FindCoordinator(FindCoordinatorRequest) = 10, 0..=6, flexible 3;
    /// The supported API versions.
    ApiVersions(ApiVersionsRequest) = 18, 0..=5, flexible 3;
    /// Creates topics.
    CreateTopics(CreateTopicsRequest) = 19, 2..=7, flexible 5;
    /// Deletes topics.
    DeleteTopics(DeleteTopicsRequest) = 20, 1..=6, flexible 4;
    /// Deletes the first records of partitions.
    DeleteRecords(DeleteRecordsRequest) = 21, 0..=2, flexible 2;
    /// A fresh producer id.
    InitProducerId(InitProducerIdRequest) = 22, 0..=5, flexible 2;
    /// Ends of leader epochs.
    OffsetForLeaderEpoch(EpochEndsRequest) = 23, 2..=4, flexible 4;
    /// Settings of topics and brokers.
    DescribeConfigs(DescribeConfigsRequest) = 32, 1..=4, flexible 4;
    /// Replaces settings of topics.
    AlterConfigs(AlterConfigsRequest) = 33, 0..=2, flexible 2;
    /// Assigns replicas to log directories; a broker has only one.
    AlterReplicaLogDirs(AlterLogDirsRequest) = 34, 1..=2, flexible 2;
    /// Replica sizes and free space of the log directory.
    DescribeLogDirs(LogDirsRequest) = 35, 1..=5, flexible 2;
    /// Adds partitions to topics.
    CreatePartitions(CreatePartitionsRequest) = 37, 0..=3, flexible 2;
    /// Elects partition leaders.
    ElectLeaders(ElectLeadersRequest) = 43, 0..=2, flexible 2;
    /// Changes settings of topics.
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) = 44, 0..=1, flexible 1;
    /// Starts or cancels reassignments.
    AlterPartitionReassignments(AlterReassignmentsRequest) = 45, 0..=1, flexible 0;
    /// Ongoing reassignments.
    ListPartitionReassignments(ListReassignmentsRequest) = 46, 0..=0, flexible 0;
    /// The brokers.
    DescribeCluster(DescribeClusterRequest) = 60, 0..=2, flexible 0;
    /// Idempotent producers of partitions.
    DescribeProducers(DescribeProducersRequest) = 61, 0..=0, flexible 0;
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
    let api = Api::of(key).ok_or(OpenError::Api(key))?;
    let (first, last) = api.versions();
    if !(first..=last).contains(&version) {
        return match api {
            Api::ApiVersions => Ok(Opened::Newer(refuse_version(correlation))),
            _ => Err(OpenError::Version { api, version }),
        };
    }
    let client = input.old_text()?;
    let shape = api.shape(version);
    if shape.flexible {
        input.skip_tagged()?;
    }
    let mut input = Reader::new(frame, input.position(), shape);
    let request = Request::take(api, &mut input)?;
    let header = Header {
        api,
        version,
        correlation,
        client,
    };
    Ok(Opened::Request(header, request, input.items()))
}

/// The broker that a client believes it has reached (KIP-1242).
#[derive(Debug, Default)]
pub(crate) struct Addressee {
    pub(crate) cluster: Option<String>,
    pub(crate) node: Option<i32>,
}

impl Addressee {
    /// Reads it from the frame of an ApiVersions request.
    pub(crate) fn read(frame: &BufSlice, version: i16) -> Result<Addressee, DecodeError> {
        const FIRST_VERSION: i16 = 5;
        /// After the API key, version and correlation id.
        const CLIENT_ID: usize = LENGTH + 8;
        if version < FIRST_VERSION {
            return Ok(Addressee::default());
        }
        let mut input = Reader::new(frame, CLIENT_ID, Api::ApiVersions.shape(version));
        input.old_text()?;
        input.skip_tagged()?;
        let _software = (String::take(&mut input)?, String::take(&mut input)?);
        Ok(Addressee {
            cluster: Field::take(&mut input)?,
            node: Some(i32::take(&mut input)?).filter(|node| *node != -1),
        })
    }
}

/// The frame of a request, in pieces, as a client sends it.
#[must_use]
pub fn request(header: &Header, body: &dyn Field) -> Vec<BufSlice> {
    RequestHeader::from(header.clone()).request(body)
}

/// Decodes the correlation id and body of a response frame that includes its length.
///
/// # Errors
/// When the frame is not a valid response of this type.
pub fn decode_response<T: Field>(header: &Header, frame: &BufSlice) -> Result<(i32, T), DecodeError> {
    RequestHeader::from(header.clone()).read_response(frame)
}

/// Encodes a response frame in pieces, without copying records.
#[must_use]
pub fn answer(header: &Header, body: &dyn Field) -> Vec<BufSlice> {
    RequestHeader::from(header.clone()).response(body)
}

/// The supported API versions.
#[must_use]
pub fn versions() -> ApiVersionsResponse {
    let public = Api::ALL.iter().map(|api| (*api as i16, api.versions()));
    let extended = extended::Api::ALL.iter().map(|api| (*api as i16, api.versions()));
    let mut apis: Vec<_> = public
        .chain(extended)
        .map(|(api, (first, last))| ApiVersionRange { api, first, last })
        .collect();
    apis.sort_unstable_by_key(|served| served.api);
    ApiVersionsResponse {
        apis,
        ..ApiVersionsResponse::default()
    }
}

fn refuse_version(correlation: i32) -> Vec<BufSlice> {
    let header = Header {
        api: Api::ApiVersions,
        version: 0,
        correlation,
        client: None,
    };
    let own = versions()
        .apis
        .into_iter()
        .filter(|supported| supported.api == Api::ApiVersions as i16);
    let body = ApiVersionsResponse {
        error: UNSUPPORTED_VERSION,
        apis: own.collect(),
        throttle_ms: 0,
    };
    answer(&header, &body)
}
