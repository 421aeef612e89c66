//! All responses.

use std::fmt::Display;

use super::frame::{Encoded, FLAG_REFUSED, FLAG_RESPONSE, Frame, Records, frame_head};
use super::message::{Body, expect_empty, messages};
use super::replication::Shipment;
use super::wire::{DecodeError, Reader, Wire, layout};
use super::{
    Api, ClusterInfo, ElectionResult, EpochEnd, FaultAdded, FaultCleared, FaultPlanInfo, FetchResponse,
    FetchedPartition, Fields, HelloResponse, Inspected, MetadataResponse, OffsetFound, PartitionProducers,
    ProduceResponse, ProducerAssigned, ProtocolVersion, RecordsDeleted, Repaired, TopicCreated,
    TopicDeletion, TopicDescription, TopicListed, fields, v1,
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

    pub fn decommissioned(node: impl Display) -> Refusal {
        let message = format!(
            "this broker was decommissioned; to use node {node} again, give it an empty data directory, or run \
             `ringfence cluster decommission {node} --cancel`"
        );
        Refusal::because(WireError::Decommissioned, message)
    }

    pub fn unknown_broker(node: impl Display) -> Refusal {
        Refusal::because(
            WireError::BrokerIdNotRegistered,
            format!("there is no broker {node} in the cluster metadata"),
        )
    }
}

messages! {
    /// A response; `B` is how it holds record bytes. Any request may be refused as a whole. A list has an item for each
    /// item of the request, unless it lists topics.
    pub enum Response<B> or Refused(Refusal) {
        Hello(HelloResponse),
        Metadata(MetadataResponse),
        /// Also to an import.
        Produce(ProduceResponse),
        Fetch(FetchResponse<B>),
        FetchAck,
        EpochEnd(Vec<EpochEnd>),
        ListOffsets(Vec<OffsetFound>),
        InitProducer(ProducerAssigned),
        DeleteRecords(Vec<RecordsDeleted>),
        DescribeProducers(Vec<PartitionProducers>),
        CreateTopic(TopicCreated),
        /// The topic is removed from the metadata; its files are deleted afterwards.
        DeleteTopic,
        /// The new settings are in force.
        AlterTopic,
        /// Sorted by name.
        ListTopics(Vec<TopicListed>),
        DescribeTopic(TopicDescription),
        /// The new partitions are durable in the metadata.
        AddPartitions,
        Elect(Vec<ElectionResult>),
        /// The reassignments have started, or were cancelled.
        Reassign,
        /// By id.
        ListDeletions(Vec<TopicDeletion>),
        /// The broker is unregistered.
        ForgetBroker,
        /// The throttle is set, and is sent to the brokers at once.
        Throttle,
        ClusterInfo(ClusterInfo),
        FaultAdd(FaultAdded),
        FaultList(FaultPlanInfo),
        FaultClear(FaultCleared),
        Inspect(Vec<Inspected>),
        Repair(Vec<Repaired>),
        Session(v1::SessionResponse),
        Heartbeat(Fields),
        Replicate(Shipment<B>),
        ReadReplica(Shipment<B>),
        Ping,
    }
}

/// A topic command gets the response of one of these, after its number.
const TOPIC_APIS: [Api; 4] = [
    Api::CreateTopic,
    Api::DeleteTopic,
    Api::AlterTopic,
    Api::AddPartitions,
];

impl<B: Records> Response<B> {
    /// Encodes the response to a request of `api`, in the newest version.
    #[must_use]
    pub fn encode(self, api: Api, correlation: u64) -> Encoded<B> {
        self.encode_in(ProtocolVersion::default(), api, correlation)
    }

    #[must_use]
    pub fn encode_in(mut self, protocol: ProtocolVersion, api: Api, correlation: u64) -> Encoded<B> {
        let is_refused = matches!(self, Response::Refused(_));
        let flags = if is_refused { FLAG_RESPONSE | FLAG_REFUSED } else { FLAG_RESPONSE };
        let tail_len = self.parts().iter().map(FetchedPartition::record_bytes).sum();
        let api = if protocol == ProtocolVersion::V1 { v1::api_of_response(api) } else { api };
        let head = frame_head((api, protocol), flags, correlation, tail_len, |out| {
            if api.version_in(protocol) == 1 {
                return v1::put_response(&mut self, out);
            }
            out.extend((api == Api::TopicCommand && !is_refused).then(|| self.api().number()));
            self.put(out);
            self.put_named(out);
        });
        let tail = match self {
            Response::Fetch(FetchResponse {
                partitions: parts, ..
            })
            | Response::Replicate(Shipment { parts, .. })
            | Response::ReadReplica(Shipment { parts, .. }) => {
                parts.into_iter().flat_map(|it| it.records).collect()
            }
            _ => Vec::new(),
        };
        Encoded { head, tail }
    }

    /// The partitions that were read.
    pub fn parts(&self) -> &[FetchedPartition<B>] {
        match self {
            Response::Fetch(body) => &body.partitions,
            Response::Replicate(body) | Response::ReadReplica(body) => &body.parts,
            _ => &[],
        }
    }

    fn put_named(&self, out: &mut Vec<u8>) {
        match self {
            Response::Metadata(body) => {
                let states: Vec<_> = body.topics.iter().map(|it| &it.state).collect();
                fields::put(&states, out);
            }
            Response::ClusterInfo(body) => fields::put(&body.reports, out),
            _ => {}
        }
    }

    fn take_named(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        match self {
            Response::Metadata(body) => {
                let states: Vec<_> = fields::parse(input.rest())?;
                std::iter::zip(&mut body.topics, states).for_each(|(topic, state)| topic.state = state);
            }
            Response::ClusterInfo(body) => body.reports = fields::parse(input.rest())?,
            _ => {}
        }
        Ok(())
    }

    /// Decodes the response to a request of `api` from a frame.
    pub fn decode(api: Api, frame: &Frame<B>) -> Result<Response<B>, DecodeError> {
        let (flags, mut input, tail) = (frame.header.flags, Reader::new(frame.head()), frame.tail());
        let invalid = |what, value: u16| DecodeError::Value {
            what,
            value: value.into(),
        };
        if flags & FLAG_RESPONSE == 0 {
            return Err(invalid("response flag", flags));
        }
        let (is_refused, is_v1) = (
            flags & FLAG_REFUSED != 0,
            frame.header.protocol() == ProtocolVersion::V1,
        );
        if is_refused || !matches!(api, Api::Fetch | Api::Replicate | Api::ReadReplica) {
            expect_empty(&tail)?;
        }
        let mut response = match api {
            _ if is_refused => Response::Refused(Wire::take(&mut input)?),
            Api::Replicate | Api::ReadReplica | Api::Ping if is_v1 => {
                v1::take_shipment(api, &mut input, &tail)?
            }
            Api::Import => Response::take(Api::Produce, &mut input, &tail)?,
            Api::TopicCommand => {
                let number = u8::take(&mut input)?;
                let api = TOPIC_APIS.into_iter().find(|it| it.number() == number);
                Response::take(
                    api.ok_or(invalid("topic command", number.into()))?,
                    &mut input,
                    &tail,
                )?
            }
            api => Response::take(api, &mut input, &tail)?,
        };
        if is_v1 {
            v1::upgrade_response(&mut response);
        } else {
            response.take_named(&mut input)?;
        }
        input.finish()?;
        Ok(response)
    }
}
