//! A share group with `share.auto.offset.reset=latest`, whose topic gains a partition.

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{AddPartitions, Request};

use super::{Feeder, ShareAdministrator, ShareConsumer};
use crate::Violation;
use crate::cluster::CONVERGENCE_NS;
use crate::cluster::groups::ledger::{PARTITIONS, TOPIC, TOPIC_ID};
use crate::cluster::groups::members::Member;
use crate::cluster::groups::{Client, GroupRun};

const ADDED: PartitionId = PartitionId {
    topic: TOPIC_ID,
    index: PARTITIONS,
};

/// Fetches one partition until all have a start offset. Every later record must then be delivered.
pub(super) fn start_group(run: &mut GroupRun<'_>) -> Result<(), Violation> {
    let members = [
        Member::ShareConsumer(ShareConsumer::new(0)),
        Member::ShareAdministrator(ShareAdministrator::new(false)),
    ];
    run.clients = members.map(Client::new).into();
    run.run_until(
        "see a start offset in every partition",
        |it| !matches!(it, Member::ShareAdministrator(own) if !own.has_seen_starts),
    )?;
    (0..run.clients.len()).for_each(|number| run.disconnect(number, 0));
    Ok(())
}

/// Asks for the partition, and gives it a producer and later a consumer. A fault may fail the request.
pub(super) fn grow(run: &mut GroupRun<'_>) -> Result<(), Violation> {
    let request = AddPartitions {
        name: TOPIC.to_owned(),
        total: PARTITIONS + 1,
        assignment: Vec::new(),
        validate_only: false,
    };
    run.administer(Request::AddPartitions(request), TopicId::default());
    run.run_between(50, 100)?;
    if run.cluster.record(ADDED).is_some() && run.owners.deliveries.added_partitions == 0 {
        run.owners.deliveries.added_partitions = 1;
        run.owners.deliveries.count("share topic grown");
        run.clients
            .push(Client::new(Member::Feeder(Feeder::new(ADDED.index))));
        run.run_between(0, 600)?;
        run.clients
            .push(Client::new(Member::ShareConsumer(ShareConsumer::new(
                ADDED.index,
            ))));
    }
    Ok(())
}

pub(super) fn finish(run: &mut GroupRun<'_>) -> Result<(), Violation> {
    let deadline = run.cluster.now + CONVERGENCE_NS;
    while run.owners.deliveries.added_partitions == 0 {
        if run.cluster.now > deadline {
            return Err(Violation(
                "in the healed cluster, the topic does not grow".to_owned(),
            ));
        }
        grow(run)?;
    }
    Ok(())
}
