//! Records that are written to the offsets topic before the members start, and must survive wrong clocks and lowered
//! limits.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{DeleteGroupsRequest, OffsetCommitRequest};
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::{AlterTopic, NodeId, Request, Setting};

use super::members::{CLASSIC_GROUP, CONSUMER_GROUP};
use super::{GroupRun, OFFSETS, STEP_NS};
use crate::Violation;
use crate::cluster::environment::{self, Drill, Workload};
use crate::cluster::{CONVERGENCE_NS, Cluster, SECOND};
use crate::kafka::{self, text, topic_name};

const NAME_BYTES: usize = 4_000;
const LOWERED_BYTES: usize = 3_000;
/// After a deletion whose response was lost.
const GROUP_NOT_FOUND: i16 = 69;

impl Workload for GroupRun<'_> {
    fn cluster(&mut self) -> &mut Cluster {
        self.cluster
    }

    fn step(&mut self) -> Result<(), Violation> {
        GroupRun::step(self)
    }
}

impl GroupRun<'_> {
    pub(super) fn begin_environment(&mut self) -> Result<(), Violation> {
        // A group without offsets would expire when it is empty, and count its generations from 1 again.
        self.commit_once(CLASSIC_GROUP)?;
        self.commit_once(CONSUMER_GROUP)?;
        if self.cluster.environment.drill == Some(Drill::LoweredLimits) {
            self.lower_limit()?;
        }
        let busy = match self.cluster.plan.offsets_partitions() {
            ..=2 => OFFSETS,
            // Most of them have no group.
            _ => self.partition_of(CLASSIC_GROUP),
        };
        environment::begin(self, busy)
    }

    /// Lowers `max.message.bytes` below a stored record, whose group can still be deleted.
    fn lower_limit(&mut self) -> Result<(), Violation> {
        self.cluster.count("lowered limits");
        let group = "g".repeat(NAME_BYTES);
        self.commit_once(&group)?;
        let request = Request::AlterTopic(AlterTopic {
            name: "__consumer_offsets".to_owned(),
            set: vec![Setting {
                key: "max.message.bytes".to_owned(),
                value: LOWERED_BYTES.to_string(),
            }],
            unset: Vec::new(),
        });
        let is_lowered = |cluster: &Cluster| {
            cluster
                .topics()
                .iter()
                .any(|topic| topic.settings.max_message_bytes == LOWERED_BYTES)
        };
        while !is_lowered(self.cluster) {
            self.cluster.control.administer(
                self.cluster.now_at(NodeId(0)),
                request.clone(),
                TopicId::default(),
            );
            self.cluster.run_for(SECOND / 2)?;
        }
        self.delete_group(&group)
    }

    fn delete_group(&mut self, group: &str) -> Result<(), Violation> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![text(group).into()]);
        let frame = kafka::encode(0, 2, &request).expect("the version has these fields");
        while self.cluster.now < CONVERGENCE_NS {
            let response = self.exchange(group, frame.clone())?;
            let response =
                response.and_then(|frame| kafka::decode::<DeleteGroupsRequest>(2, &frame[4..]).ok());
            if response
                .is_some_and(|(_, response)| matches!(response.results[0].error_code, 0 | GROUP_NOT_FOUND))
            {
                return Ok(());
            }
            self.cluster.run_for(10 * STEP_NS)?;
        }
        Err(Violation(
            "a group whose records are above the lowered limit cannot be deleted".to_owned(),
        ))
    }

    fn commit_once(&mut self, group: &str) -> Result<(), Violation> {
        let partition = OffsetCommitRequestPartition::default();
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name("simulated"))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(text(group).into())
            .with_topics(vec![topic]);
        let frame = kafka::encode(0, 8, &request).expect("the version has these fields");
        while self.cluster.now < CONVERGENCE_NS {
            let response = self.exchange(group, frame.clone())?;
            let response =
                response.and_then(|frame| kafka::decode::<OffsetCommitRequest>(8, &frame[4..]).ok());
            if response.is_some_and(|(_, response)| response.topics[0].partitions[0].error_code == 0) {
                return Ok(());
            }
            self.cluster.run_for(10 * STEP_NS)?;
        }
        Err(Violation(format!(
            "the first commit of group {group:.20} is never acknowledged"
        )))
    }

    /// Sends one request to the coordinator on a new connection, and waits for the response.
    fn exchange(&mut self, group: &str, frame: Vec<u8>) -> Result<Option<Vec<u8>>, Violation> {
        let Some(wire) = self.connect(self.partition_of(group)) else {
            return Ok(None);
        };
        self.cluster
            .network
            .send_from_client(self.cluster.now, wire, frame);
        self.cluster.wait(super::TIMEOUT_NS, |cluster| {
            cluster.group_arrivals.iter().any(|(from, _)| *from == wire)
        })?;
        self.cluster.network.close_from_client(self.cluster.now, wire);
        let mut arrivals = std::mem::take(&mut self.cluster.group_arrivals).into_iter();
        Ok(arrivals
            .find(|(from, _)| *from == wire)
            .and_then(|(_, frame)| frame))
    }
}
