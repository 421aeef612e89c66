//! All responses.

use super::frame::{Encoded, FLAG_REFUSED, FLAG_RESPONSE, Frame, Records, frame_head};
use super::wire::{DecodeError, Reader, Wire, layout};
use super::{
    Api, ClusterInfo, ElectionResult, EpochEnd, FaultAdded, FaultCleared, FaultPlanInfo, FetchResponse,
    HelloResponse, Inspected, MetadataResponse, OffsetFound, PartitionProducers, ProduceResponse,
    ProducerAssigned, RecordsDeleted, Repaired, SessionResponse, TopicCreated, TopicDeletion,
    TopicDescription, TopicListed,
};
use crate::error::WireError;

layout! {
    /// Why a request was refused as a whole.
    pub struct Refusal {
        /// The error; `None` only if the peer violated the protocol.
        pub error: Option<WireError>,
        /// Details of the error, and what to do about it.
        pub message: String,
    }
}

impl Refusal {
    /// A refusal with the default message of `error`.
    #[must_use]
    pub fn of(error: WireError) -> Refusal {
        Refusal::because(error, error.message())
    }

    /// A refusal with a custom message.
    #[must_use]
    pub fn because(error: WireError, message: impl Into<String>) -> Refusal {
        Refusal {
            error: Some(error),
            message: message.into(),
        }
    }
}

/// A response; `B` is how it holds record bytes. Any request may get [`Response::Refused`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response<B> {
    /// The request was refused as a whole.
    Refused(Refusal),
    /// See [`HelloResponse`].
    Hello(HelloResponse),
    /// See [`MetadataResponse`].
    Metadata(MetadataResponse),
    /// See [`ProduceResponse`].
    Produce(ProduceResponse),
    /// See [`FetchResponse`].
    Fetch(FetchResponse<B>),
    /// Never sent: a FetchAck gets a response only when it is refused.
    FetchAck,
    /// One per request entry.
    EpochEnd(Vec<EpochEnd>),
    /// One per request entry.
    ListOffsets(Vec<OffsetFound>),
    /// See [`ProducerAssigned`].
    InitProducer(ProducerAssigned),
    /// One per partition.
    DeleteRecords(Vec<RecordsDeleted>),
    /// One per partition.
    DescribeProducers(Vec<PartitionProducers>),
    /// See [`TopicCreated`].
    CreateTopic(TopicCreated),
    /// The topic is removed from the metadata; its files are deleted afterwards.
    DeleteTopic,
    /// The new settings are in force.
    AlterTopic,
    /// Sorted by name.
    ListTopics(Vec<TopicListed>),
    /// See [`TopicDescription`].
    DescribeTopic(TopicDescription),
    /// The new partitions are durable in the metadata.
    AddPartitions,
    /// One per partition.
    Elect(Vec<ElectionResult>),
    /// The reassignments have started, or were cancelled.
    Reassign,
    /// By id.
    ListDeletions(Vec<TopicDeletion>),
    /// The broker is unregistered.
    ForgetBroker,
    /// The throttle is set, and is sent to the brokers at once.
    Throttle,
    /// See [`ClusterInfo`].
    ClusterInfo(ClusterInfo),
    /// See [`FaultAdded`].
    FaultAdd(FaultAdded),
    /// See [`FaultPlanInfo`].
    FaultList(FaultPlanInfo),
    /// See [`FaultCleared`].
    FaultClear(FaultCleared),
    /// One per partition.
    Inspect(Vec<Inspected>),
    /// One per request entry.
    Repair(Vec<Repaired>),
    /// See [`SessionResponse`].
    Session(SessionResponse),
}

impl<B: Records> Response<B> {
    /// Encodes the response to a request of `api`.
    #[must_use]
    pub fn encode(self, api: Api, correlation: u64) -> Encoded<B> {
        let flags = match &self {
            Response::Refused(_) => FLAG_RESPONSE | FLAG_REFUSED,
            _ => FLAG_RESPONSE,
        };
        let tail_len = match &self {
            Response::Fetch(body) => body
                .partitions
                .iter()
                .flat_map(|read| &read.records)
                .map(|piece| piece.len())
                .sum(),
            _ => 0,
        };
        let head = frame_head(api, flags, correlation, tail_len, |out| self.put(out));
        let tail = match self {
            Response::Fetch(body) => body
                .partitions
                .into_iter()
                .flat_map(|read| read.records)
                .collect(),
            _ => Vec::new(),
        };
        Encoded { head, tail }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Response::Refused(refusal) => refusal.put(out),
            Response::Hello(body) => body.put(out),
            Response::Metadata(body) => body.put(out),
            Response::Produce(body) => body.put(out),
            Response::Fetch(body) => body.put(out),
            Response::EpochEnd(body) => body.put(out),
            Response::ListOffsets(body) => body.put(out),
            Response::InitProducer(body) => body.put(out),
            Response::DeleteRecords(body) => body.put(out),
            Response::DescribeProducers(body) => body.put(out),
            Response::CreateTopic(body) => body.put(out),
            Response::FetchAck
            | Response::DeleteTopic
            | Response::AlterTopic
            | Response::AddPartitions
            | Response::Reassign
            | Response::ForgetBroker
            | Response::Throttle => {}
            Response::Elect(results) => results.put(out),
            Response::ListTopics(body) => body.put(out),
            Response::ListDeletions(body) => body.put(out),
            Response::DescribeTopic(body) => body.put(out),
            Response::ClusterInfo(body) => body.put(out),
            Response::FaultAdd(body) => body.put(out),
            Response::FaultList(body) => body.put(out),
            Response::FaultClear(body) => body.put(out),
            Response::Inspect(body) => body.put(out),
            Response::Repair(body) => body.put(out),
            Response::Session(body) => body.put(out),
        }
    }

    /// Decodes the response to a request of `api` from a frame.
    pub fn decode(api: Api, frame: &Frame<B>) -> Result<Response<B>, DecodeError> {
        let flags = frame.header.flags;
        if flags & FLAG_RESPONSE == 0 {
            return Err(DecodeError::Value {
                what: "response flag",
                value: flags.into(),
            });
        }
        let refused = flags & FLAG_REFUSED != 0;
        let tail = frame.tail();
        if (refused || api != Api::Fetch) && !tail.is_empty() {
            return Err(DecodeError::Trailing(tail.len()));
        }
        let mut input = Reader::new(frame.head());
        let response = if refused {
            Response::Refused(Wire::take(&mut input)?)
        } else {
            Self::take(api, &mut input, &tail)?
        };
        input.finish()?;
        Ok(response)
    }

    fn take(api: Api, input: &mut Reader<'_>, tail: &B) -> Result<Response<B>, DecodeError> {
        Ok(match api {
            Api::Hello => Response::Hello(Wire::take(input)?),
            Api::Metadata => Response::Metadata(Wire::take(input)?),
            Api::Produce | Api::Import => Response::Produce(Wire::take(input)?),
            Api::Fetch => Response::Fetch(FetchResponse::take(input, tail)?),
            Api::FetchAck => Response::FetchAck,
            Api::EpochEnd => Response::EpochEnd(Wire::take(input)?),
            Api::ListOffsets => Response::ListOffsets(Wire::take(input)?),
            Api::InitProducer => Response::InitProducer(Wire::take(input)?),
            Api::DeleteRecords => Response::DeleteRecords(Wire::take(input)?),
            Api::DescribeProducers => Response::DescribeProducers(Wire::take(input)?),
            Api::CreateTopic => Response::CreateTopic(Wire::take(input)?),
            Api::DeleteTopic => Response::DeleteTopic,
            Api::AlterTopic => Response::AlterTopic,
            Api::ListTopics => Response::ListTopics(Wire::take(input)?),
            Api::DescribeTopic => Response::DescribeTopic(Wire::take(input)?),
            Api::AddPartitions => Response::AddPartitions,
            Api::Elect => Response::Elect(Wire::take(input)?),
            Api::Reassign => Response::Reassign,
            Api::ListDeletions => Response::ListDeletions(Wire::take(input)?),
            Api::ForgetBroker => Response::ForgetBroker,
            Api::Throttle => Response::Throttle,
            Api::ClusterInfo => Response::ClusterInfo(Wire::take(input)?),
            Api::FaultAdd => Response::FaultAdd(Wire::take(input)?),
            Api::FaultList => Response::FaultList(Wire::take(input)?),
            Api::FaultClear => Response::FaultClear(Wire::take(input)?),
            Api::Inspect => Response::Inspect(Wire::take(input)?),
            Api::Repair => Response::Repair(Wire::take(input)?),
            Api::Session => Response::Session(Wire::take(input)?),
            other => return Err(DecodeError::NoLayout(other.number())),
        })
    }
}
