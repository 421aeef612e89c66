//! A new cluster's first requests to its coordinators get no error that makes a client back off.

use std::assert_matches;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, OffsetCommitRequest, ShareGroupHeartbeatRequest,
};
use ringfence_harness::kafka::{Client, text, topic_name};
use ringfence_harness::members::Members;
use ringfence_harness::process::wait_until;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const NOT_COORDINATOR: i16 = 16;

/// Only a coordinator that has not heard of its new topic yet may refuse.
fn first_call(
    addresses: &[std::net::SocketAddr],
    through: usize,
    (kind, key): (i8, &str),
    call: impl Fn(&mut Client) -> i16,
) {
    let connect = |index: usize| Client::connect(addresses[index]).expect("a connection");
    let find = FindCoordinatorRequest::default()
        .with_key(text(key))
        .with_key_type(kind);
    let found = connect(through).call(3, &find).expect("a response");
    assert_eq!(found.error_code, 0, "{key}: {:?}", found.error_message);
    let mut coordinator = connect(found.node_id.0 as usize - 1);
    wait_until("the coordinator", || {
        let error = call(&mut coordinator);
        assert_matches!(error, 0 | NOT_COORDINATOR, "{key}: error {error}");
        error == 0
    });
}

fn commit(client: &mut Client, group: &str) -> i16 {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_topics(vec![topic]);
    client.call(8, &request).expect("a response").topics[0].partitions[0].error_code
}

fn init(client: &mut Client, id: &str) -> i16 {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(id).into()))
        .with_transaction_timeout_ms(60_000);
    client.call(4, &request).expect("a response").error_code
}

fn join_share_group(client: &mut Client, group: &str) -> i16 {
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(group).into())
        .with_member_id(text("member"))
        .with_subscribed_topic_names(Some(vec![topic_name("t")]));
    client.call(1, &request).expect("a response").error_code
}

#[test]
fn the_first_requests_wait_for_their_coordinators() {
    let Some(members) = Members::start("the_first_requests_wait_for_their_coordinators", 3, |setup| setup)
    else {
        return;
    };
    members.wait_in_sync(members.create("t", 1, &[]), 1);
    let addresses = &members
        .brokers
        .iter()
        .map(|it| it.setup.kafka)
        .collect::<Vec<_>>();
    std::thread::scope(|scope| {
        for through in 0..addresses.len() {
            scope.spawn(move || {
                let [group, queue, id] = ["group", "queue", "id"].map(|it| format!("{it}-{through}"));
                first_call(addresses, through, (GROUP, &group), |it| commit(it, &group));
                first_call(addresses, through, (GROUP, &queue), |it| {
                    join_share_group(it, &queue)
                });
                first_call(addresses, through, (TRANSACTION, &id), |it| init(it, &id));
            });
        }
    });
}
