//! Kafka's protocol: the messages, in exactly the versions that are served.
//!
//! Pure codec, like [`crate::native`]: [`open`] makes a typed request of a frame, [`answer`] makes a frame of an answer. What the
//! requests mean is in [`crate::frontend`], where they become the same internal requests as native ones.
//!
//! The messages are written down here rather than taken from a library: the one there is reserves whatever a count on the wire says,
//! which ends the process on four bytes, and copies records into every answer. It is the yardstick of the tests.

pub(crate) mod extended;
pub(crate) mod groups;
mod header;
pub mod metadata;
pub mod offsets;
pub mod records;
pub mod replicas;
pub(crate) mod security;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod topic_partitions;
pub mod topics;
pub mod wire;

use ringfence_engine::io::buf::BufSlice;

use crate::native::FrameError;
pub(crate) use header::RequestHeader;
use metadata::{
    ApiSpoken, ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest, FindCoordinatorRequest,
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
const LEAST: i32 = 10;

/// The error that answers a version which is not spoken.
const UNSUPPORTED_VERSION: i16 = 35;

/// Length of the frame that begins with `start`, its length field included; `None` while that is not all there.
///
/// # Errors
/// When it is longer than `max`, or too short to be one.
pub fn frame_len(start: &[u8], max: usize) -> Result<Option<usize>, FrameError> {
    let Some(length) = start.first_chunk::<LENGTH>() else {
        return Ok(None);
    };
    let length = i32::from_be_bytes(*length);
    if length < LEAST {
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
        /// The kinds of requests: number, versions served, from which one on they are flexible. Defined here and nowhere else.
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

            /// What a client would ask.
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
    /// Appends record batches. Versions below 3 carry older formats of records, and are refused; without them old clients would not compress.
    Produce(ProduceRequest) = 0, 0..=13, flexible 9;
    /// Reads records.
    Fetch(FetchRequest) = 1, 4..=18, flexible 12;
    /// Offsets of times.
    ListOffsets(ListOffsetsRequest) = 2, 1..=11, flexible 6;
    /// Brokers, topics, leaders.
    Metadata(MetadataRequest) = 3, 0..=13, flexible 9;
    /// The broker that coordinates a group.
    FindCoordinator(FindCoordinatorRequest) = 10, 0..=6, flexible 3;
    /// What is served.
    ApiVersions(ApiVersionsRequest) = 18, 0..=5, flexible 3;
    /// Makes topics.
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
    /// Chooses data directories for replicas, of which a broker has one.
    AlterReplicaLogDirs(AlterLogDirsRequest) = 34, 1..=2, flexible 2;
    /// What is in the data directory.
    DescribeLogDirs(LogDirsRequest) = 35, 1..=5, flexible 2;
    /// More partitions for topics.
    CreatePartitions(CreatePartitionsRequest) = 37, 0..=3, flexible 2;
    /// Elections.
    ElectLeaders(ElectLeadersRequest) = 43, 0..=2, flexible 2;
    /// Changes settings of topics.
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) = 44, 0..=1, flexible 1;
    /// Moves partitions.
    AlterPartitionReassignments(AlterReassignmentsRequest) = 45, 0..=1, flexible 0;
    /// Partitions on the move.
    ListPartitionReassignments(ListReassignmentsRequest) = 46, 0..=0, flexible 0;
    /// The brokers.
    DescribeCluster(DescribeClusterRequest) = 60, 0..=2, flexible 0;
    /// Idempotent producers of partitions.
    DescribeProducers(DescribeProducersRequest) = 61, 0..=0, flexible 0;
}

/// What a request begins with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// What is asked.
    pub api: Api,
    /// In which version.
    pub version: i16,
    /// Repeated in the answer.
    pub correlation: i32,
    /// What the client calls itself.
    pub client: Option<String>,
}

/// What is in a frame.
#[derive(Debug)]
pub enum Opened {
    /// A request, and how many items its lists have.
    Request(Header, Request, usize),
    /// The question what is spoken, in a version that is not: this is the answer, in the first version (KIP-511).
    Newer(Vec<BufSlice>),
}

/// Why a frame is no request that is served; the connection is closed, as Kafka does.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("unknown API key {0}")]
    Api(i16),
    #[error("version {version} of {api:?} is not supported")]
    Version { api: Api, version: i16 },
    #[error(transparent)]
    Message(#[from] DecodeError),
}

/// Reads a frame, from its length on.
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

/// Reads the answer to a request, from its length on: its correlation, and what it says.
///
/// # Errors
/// When it is no such answer.
pub fn read_answer<T: Field>(header: &Header, frame: &BufSlice) -> Result<(i32, T), DecodeError> {
    RequestHeader::from(header.clone()).read_response(frame)
}

/// The frame of an answer, in pieces: records are not copied.
#[must_use]
pub fn answer(header: &Header, body: &dyn Field) -> Vec<BufSlice> {
    RequestHeader::from(header.clone()).response(body)
}

/// What is served.
#[must_use]
pub fn versions() -> ApiVersionsResponse {
    let public = Api::ALL.iter().map(|api| (*api as i16, api.versions()));
    let extended = extended::Api::ALL.iter().map(|api| (*api as i16, api.versions()));
    let mut apis: Vec<_> = public
        .chain(extended)
        .map(|(api, (first, last))| ApiSpoken { api, first, last })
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
        .filter(|spoken| spoken.api == Api::ApiVersions as i16);
    let body = ApiVersionsResponse {
        error: UNSUPPORTED_VERSION,
        apis: own.collect(),
        throttle_ms: 0,
    };
    answer(&header, &body)
}
