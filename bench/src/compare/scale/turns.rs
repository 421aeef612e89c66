//! The longest turn of a shard in each job whose cost follows the number of topics, partitions or groups.

use std::time::Duration;
use std::{io, thread};

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, DescribeConfigsRequest, DescribeGroupsRequest,
    DescribeLogDirsRequest, DescribeTopicPartitionsRequest, FetchRequest, FindCoordinatorRequest, GroupId,
    IncrementalAlterConfigsRequest, ListGroupsRequest, ListOffsetsRequest, MetadataRequest,
    OffsetCommitRequest, OffsetFetchRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::Request;
use ringfence_harness::kafka::{
    Client, FETCH_VERSION, LATEST, PRODUCE_VERSION, decode, encode, fetch_request, text, topic_name,
};
use ringfence_harness::process::Setup;

use super::probe::Probe;
use super::{Column, JOURNAL_BYTES, one_record_each, temporary_dir};
use crate::compare::{CompareArgs, usage};
use crate::kafka_load::admin::{TIMEOUT_MS, TOPIC_RESOURCE, check, retry};
use crate::subject::Outcome;
use crate::threads::{Pinned, usable_cores};

/// Per topic.
const PARTITIONS: i32 = 5;
/// Topics that one request creates or deletes.
const TOPICS_PER_REQUEST: usize = 1000;
const BROKER_RESOURCE: i8 = 4;
/// Work that follows a response within this time counts for its job.
const AFTERMATH: Duration = Duration::from_millis(500);
const IDLE: Duration = Duration::from_secs(5);

pub(super) fn measure(args: &CompareArgs, topics: i32) -> Outcome<Column> {
    // On the shard's core, the probe would sleep through several turns and take them for one.
    let cores = usable_cores()?;
    let [core, _, ..] = cores[..] else {
        return Err("this workload needs two cores".into());
    };
    let dir = temporary_dir(args)?;
    let broker = Setup::of(args.program()?, dir.path())
        .cores(&format!("{core}-{core}"))
        .config("log.journal.bytes", JOURNAL_BYTES)
        .config("log.memory.bytes", &args.shard_memory().to_string())
        .config("file.delete.delay.ms", "0")
        .start();
    let _pinned = Pinned::to(&cores[1..])?;
    let names = Vec::from_iter((0..topics).map(|index| topic_name(&format!("t{index}"))));
    let mut jobs = Jobs {
        client: Client::connect(broker.setup.kafka)?,
        probe: Probe::attach(&broker)?,
        column: Column::new(format!(
            "{topics} topics and groups, {} partitions",
            topics * PARTITIONS
        )),
        topics: &names,
    };
    jobs.create_topics()?;
    populate(&mut jobs.client, &names)?;
    usage::wait_until_idle(&[broker.pid()])?;
    jobs.describe_topics()?;
    jobs.read_partitions()?;
    jobs.produce()?;
    jobs.describe_groups()?;
    jobs.watch("Metrics scrape", AFTERMATH, |_| Ok(broker.admin("/metrics")))?;
    jobs.change_default()?;
    jobs.watch("Idle", IDLE, |_| Ok(()))?;
    jobs.delete_topics()?;
    Ok(jobs.column)
}

/// Gives each topic one record, and a group of the same name with offsets for its partitions.
fn populate(client: &mut Client, topics: &[TopicName]) -> io::Result<()> {
    for chunk in topics.chunks(100) {
        let request = one_record_per_topic(chunk);
        retry(|| {
            let topics = client.call(PRODUCE_VERSION, &request)?.responses;
            topics
                .iter()
                .try_for_each(|topic| check("Produce", topic.partition_responses[0].error_code))
        })?;
    }
    let find = FindCoordinatorRequest::default().with_key(text("any"));
    retry(|| check("FindCoordinator", client.call(3, &find)?.error_code))?;
    topics.iter().try_for_each(|topic| {
        let partitions =
            (0..PARTITIONS).map(|index| OffsetCommitRequestPartition::default().with_partition_index(index));
        let offsets = OffsetCommitRequestTopic::default()
            .with_name(topic.clone())
            .with_partitions(partitions.collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(group_of(topic))
            .with_topics(vec![offsets]);
        retry(|| {
            check(
                "OffsetCommit",
                client.call(8, &request)?.topics[0].partitions[0].error_code,
            )
        })
    })
}

fn one_record_per_topic(topics: &[TopicName]) -> ProduceRequest {
    let data = topics
        .iter()
        .flat_map(|topic| one_record_each(topic, &[0]).topic_data);
    one_record_each("", &[]).with_topic_data(data.collect())
}

fn group_of(topic: &TopicName) -> GroupId {
    GroupId(topic.0.clone())
}

struct Jobs<'a> {
    client: Client,
    probe: Probe,
    column: Column,
    topics: &'a [TopicName],
}

impl Jobs<'_> {
    fn watch<T: Send>(
        &mut self,
        title: &str,
        aftermath: Duration,
        job: impl FnOnce(&mut Client) -> io::Result<T> + Send,
    ) -> Outcome<T> {
        let job = || job(&mut self.client).inspect(|_| thread::sleep(aftermath));
        let (result, longest) = self
            .probe
            .during(job)
            .map_err(|error| format!("{title}: {error}"))?;
        self.column.push(title, longest.as_secs_f64() * 1e3);
        Ok(result)
    }

    /// A refusal would be quick, so the responses must have at least `expected` error codes, all of them 0.
    fn call<R: Request>(
        &mut self,
        title: &str,
        version: i16,
        requests: impl IntoIterator<Item = R>,
        expected: usize,
        codes: fn(R::Response) -> Vec<i16>,
    ) -> Outcome<()> {
        // Encoding and decoding would take the probe's core, so they happen before and after.
        let frames: Vec<_> = requests
            .into_iter()
            .map(|request| encode(0, version, &request))
            .collect::<io::Result<_>>()?;
        let responses: Vec<_> = self.watch(title, AFTERMATH, |client| {
            frames.iter().map(|frame| client.exchange(frame)).collect()
        })?;
        let mut results = 0;
        for response in responses {
            for code in codes(decode::<R>(version, &response)?.1) {
                check(title, code)?;
                results += 1;
            }
        }
        if results < expected {
            return Err(format!("{title}: {results} results instead of {expected}").into());
        }
        Ok(())
    }

    fn create_topics(&mut self) -> Outcome<()> {
        let layout = CreatableTopic::default()
            .with_num_partitions(PARTITIONS)
            .with_replication_factor(1);
        let requests = self.topics.chunks(TOPICS_PER_REQUEST).map(|names| {
            let topics = names.iter().map(|name| layout.clone().with_name(name.clone()));
            CreateTopicsRequest::default()
                .with_topics(topics.collect())
                .with_timeout_ms(TIMEOUT_MS)
        });
        self.call("CreateTopics", 7, requests, self.topics.len(), |response| {
            response.topics.iter().map(|topic| topic.error_code).collect()
        })
    }

    fn describe_topics(&mut self) -> Outcome<()> {
        let request = MetadataRequest::default().with_topics(None);
        self.call("Metadata", 12, [request], self.topics.len(), |response| {
            response.topics.iter().map(|topic| topic.error_code).collect()
        })?;

        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_configuration_keys(None);
        let resources = self
            .topics
            .iter()
            .map(|name| resource.clone().with_resource_name(name.0.clone()));
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        self.call("DescribeConfigs", 4, [request], self.topics.len(), |response| {
            response.results.iter().map(|topic| topic.error_code).collect()
        })?;

        let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(i32::MAX);
        self.call("DescribeTopicPartitions", 0, [request], 1, |response| {
            response.topics.iter().map(|topic| topic.error_code).collect()
        })
    }

    fn read_partitions(&mut self) -> Outcome<()> {
        let count = self.topics.len() * PARTITIONS as usize;
        let latest = |index| {
            ListOffsetsPartition::default()
                .with_partition_index(index)
                .with_timestamp(LATEST)
        };
        let topic = ListOffsetsTopic::default().with_partitions((0..PARTITIONS).map(latest).collect());
        let topics = self
            .topics
            .iter()
            .map(|name| topic.clone().with_name(name.clone()));
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(topics.collect());
        self.call("ListOffsets", 9, [request], count, |response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.map(|partition| partition.error_code).collect()
        })?;

        let request = DescribeLogDirsRequest::default().with_topics(None);
        self.call("DescribeLogDirs", 4, [request], self.topics.len(), |response| {
            let dirs = response.results.iter();
            dirs.flat_map(|dir| dir.topics.iter().map(|_| dir.error_code))
                .collect()
        })?;

        let positions = Vec::from_iter((0..PARTITIONS).map(|index| (index, 0)));
        let topics = self
            .topics
            .iter()
            .flat_map(|name| fetch_request(name, &positions).topics);
        let request = FetchRequest::default().with_topics(topics.collect());
        self.call("Fetch", FETCH_VERSION, [request], count, |response| {
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            partitions.map(|partition| partition.error_code).collect()
        })
    }

    fn produce(&mut self) -> Outcome<()> {
        let request = one_record_per_topic(self.topics);
        self.call(
            "Produce",
            PRODUCE_VERSION,
            [request],
            self.topics.len(),
            |response| {
                let partitions = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses);
                partitions.map(|partition| partition.error_code).collect()
            },
        )
    }

    fn describe_groups(&mut self) -> Outcome<()> {
        let (count, groups) = (self.topics.len(), self.topics.iter().map(group_of));
        self.call(
            "ListGroups",
            4,
            [ListGroupsRequest::default()],
            count,
            |response| vec![response.error_code; response.groups.len()],
        )?;

        let request = DescribeGroupsRequest::default().with_groups(groups.clone().collect());
        self.call("DescribeGroups", 5, [request], count, |response| {
            response.groups.iter().map(|group| group.error_code).collect()
        })?;

        let groups = groups.map(|id| {
            OffsetFetchRequestGroup::default()
                .with_group_id(id)
                .with_topics(None)
        });
        let request = OffsetFetchRequest::default().with_groups(groups.collect());
        self.call("OffsetFetch", 8, [request], count, |response| {
            response.groups.iter().map(|group| group.error_code).collect()
        })
    }

    fn change_default(&mut self) -> Outcome<()> {
        let config = AlterableConfig::default()
            .with_name(text("log.segment.bytes"))
            .with_value(Some(text("536870912")));
        let resource = AlterConfigsResource::default()
            .with_resource_type(BROKER_RESOURCE)
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        self.call("Change of a broker-wide default", 1, [request], 1, |response| {
            response
                .responses
                .iter()
                .map(|result| result.error_code)
                .collect()
        })
    }

    fn delete_topics(&mut self) -> Outcome<()> {
        let requests = self.topics.chunks(TOPICS_PER_REQUEST).map(|names| {
            DeleteTopicsRequest::default()
                .with_topic_names(names.to_vec())
                .with_timeout_ms(TIMEOUT_MS)
        });
        self.call("DeleteTopics", 5, requests, self.topics.len(), |response| {
            response.responses.iter().map(|topic| topic.error_code).collect()
        })
    }
}
