//! Start offsets, assignments and locks while topics, members and replicas change. Unless a test says otherwise, its values
//! are those of Kafka 4.4.

use std::collections::BTreeSet;

use kafka_protocol::messages::DeleteShareGroupOffsetsRequest;
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use ringfence_tests::kafka::{text, topic_name};
use ringfence_tests::share::GROUP;

use super::*;

const CREATE: &str = "topics create t --partitions 3 --config retention.ms=-1";

fn three_partitions() -> Fixture {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .small_server()
            .config("group.share.min.session.timeout.ms", "1")
            .config("group.share.min.heartbeat.interval.ms", "1")
    });
    f.broker.run(CREATE, "");
    f
}

/// Joins, or joins again, and returns the member's partitions.
fn join(broker: &Broker, member: &str, topic: &str) -> BTreeSet<i32> {
    let assignment = heartbeat([broker], member, 0, topic)
        .assignment
        .expect("an assignment");
    assignment
        .topic_partitions
        .into_iter()
        .flat_map(|it| it.partitions)
        .collect()
}

fn leave(broker: &Broker, member: &str) {
    assert_eq!(heartbeat([broker], member, -1, "t").error_code, 0);
}

/// Five jobs for each.
fn feed(broker: &Broker, partitions: Range<i32>) {
    let mut client = Client::connect(broker.setup.kafka).expect("a connection");
    for index in partitions {
        assert_eq!(
            client.produce("t", index, &plain(&[&b"job"[..]; 5])).error_code,
            0
        );
    }
}

/// Accepts the waiting jobs, and returns their number by partition.
fn drain(broker: &Broker, partitions: Range<i32>) -> Vec<usize> {
    let counts = partitions.map(|index| {
        let mut own = consumer(broker, &format!("of-{index}"));
        own.request.topics[0].partitions[0].partition_index = index;
        let accepted = own.fetch().into_iter().map(|(offsets, _)| {
            assert_eq!(own.acknowledge(offsets.clone(), ACCEPT), 0);
            offsets.count()
        });
        accepted.sum::<usize>()
    });
    counts.collect()
}

fn column(broker: &Broker, name: &str) -> Value {
    let described = crate::json(broker, "groups describe queue");
    let rows = described["partitions"].as_array().expect("a list");
    rows.iter().map(|it| it[name].clone()).collect()
}

#[test]
fn added_partitions_are_delivered_from_their_beginning() {
    let mut f = three_partitions();
    join(&f.broker, "m", "t");
    for (index, situation) in (3..).zip(["never fetched", "running", "stopped", "unsubscribed", "restarted"])
    {
        match situation {
            "stopped" => leave(&f.broker, "m"),
            "unsubscribed" => assert!(join(&f.broker, "m", "other").is_empty()),
            _ => {}
        }
        f.broker
            .run(&format!("topics add-partitions t --partitions {}", index + 1), "");
        feed(&f.broker, index..index + 1);
        if situation == "restarted" {
            f.broker.kill_and_restart();
        }
        assert_eq!(column(&f.broker, "lag")[index as usize], 5, "{situation}");
        assert!(join(&f.broker, "m", "t").contains(&index), "{situation}");
        assert_eq!(drain(&f.broker, index..index + 1), [5], "{situation}");
    }
}

#[test]
fn a_topic_is_new_to_the_group_after_any_deletion() {
    let f = three_partitions();
    let broker = &f.broker;
    for deleted in ["nothing", "topic", "offsets", "group"] {
        match deleted {
            "topic" => ["topics delete t", CREATE]
                .iter()
                .for_each(|it| _ = broker.run(it, "")),
            "offsets" => {
                leave(broker, "m");
                let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name("t"));
                let request = DeleteShareGroupOffsetsRequest::default()
                    .with_group_id(text(GROUP).into())
                    .with_topics(vec![topic]);
                consumer(broker, "a")
                    .client
                    .call(0, &request)
                    .expect("a response");
            }
            "group" => {
                leave(broker, "m");
                broker.run("groups delete queue", "");
            }
            _ => {}
        }
        feed(broker, 0..3);
        assert_eq!(join(broker, "m", "t").len(), 3, "{deleted}");
        assert_eq!(drain(broker, 0..3), [0; 3], "{deleted}");
        feed(broker, 0..3);
        assert_eq!(drain(broker, 0..3), [5; 3], "{deleted}");
    }
}

/// Kafka skips the jobs of the other partitions.
#[test]
fn the_first_fetch_fixes_the_start_of_every_partition() {
    let mut f = three_partitions();
    feed(&f.broker, 0..3);
    join(&f.broker, "m", "t");
    assert_eq!(drain(&f.broker, 0..1), [0]);
    wait_until("all starts", || column(&f.broker, "offset") == json!([5, 5, 5]));
    f.broker.kill_and_restart();
    feed(&f.broker, 0..3);
    assert_eq!(drain(&f.broker, 0..3), [5; 3]);
}

#[test]
fn members_divide_the_partitions_and_keep_them_across_a_restart() {
    let mut f = three_partitions();
    let members = ["g", "c", "e", "a", "f", "b", "d"];
    let assigned = |broker: &Broker, count: usize| {
        members[..count]
            .iter()
            .map(|it| join(broker, it, "t"))
            .collect::<Vec<_>>()
    };
    f.broker.run("topics create other --partitions 2", "");
    assert_eq!(join(&f.broker, "apart", "other").len(), 2);
    for (count, sharing) in (1..).zip([1, 1, 1, 2, 2, 2, 3]) {
        join(&f.broker, members[count - 1], "t");
        let all = assigned(&f.broker, count);
        let holders = [0, 1, 2].map(|index| all.iter().filter(|own| own.contains(&index)).count());
        assert_eq!(holders, [sharing; 3], "{all:?}");
        assert!(all.iter().all(|own| !own.is_empty()), "{all:?}");
    }
    let before = assigned(&f.broker, 7);
    f.broker.kill_and_restart();
    assert_eq!(assigned(&f.broker, 7), before);
    members[2..].iter().for_each(|it| leave(&f.broker, it));
    assert_eq!(assigned(&f.broker, 2).iter().flatten().count(), 3);
    configure(&f.broker, "share.heartbeat.interval.ms", "50");
    configure(&f.broker, "share.session.timeout.ms", "200");
    join(&f.broker, members[1], "t");
    wait_until("the partitions of an expired member", || {
        join(&f.broker, members[0], "t").len() == 3
    });
}

#[test]
fn a_reset_creates_a_group_of_the_right_type_and_misses_no_partition() {
    let f = three_partitions();
    let reset = |options: &str| format!("groups reset-offsets queue --execute {options}");
    feed(&f.broker, 0..3);
    f.broker.run(&reset("--topic t --to 1"), "");
    assert_refused(
        &f.broker,
        &reset("--to 1 --type share"),
        "a consumer group has this id",
    );
    for (options, expected) in [
        ("--topic t --to 4 --type share", [1; 3]),
        ("--topic t --partition 1 --to 2", [5, 3, 5]),
    ] {
        f.broker.run("groups delete queue", "");
        f.broker.run(&reset(options), "");
        join(&f.broker, "m", "t");
        assert_eq!(drain(&f.broker, 0..3), expected);
        leave(&f.broker, "m");
        configure(&f.broker, "share.delivery.count.limit", "3");
    }
    assert_refused(
        &f.broker,
        &reset("--to 1 --type consumer"),
        "a share group has this id",
    );
    assert_refused(&f.broker, &reset("--to 1796083200000"), "past the end");
    f.broker.run("groups delete queue", "");
    join(&f.broker, "m", "t");
    leave(&f.broker, "m");
    f.broker.run("topics add-partitions t --partitions 4", "");
    feed(&f.broker, 3..4);
    f.broker.run(&reset("--to 2"), "");
    assert_eq!(drain(&f.broker, 0..4), [3; 4]);
}

#[test]
fn locks_outlast_moves_of_followers_and_the_membership() {
    let Some(mut cluster) = Members::start("share_follower_moves", 3, |setup| {
        setup.config("group.share.record.lock.duration.ms", "60000")
    }) else {
        return;
    };
    let [leader, follower] = join_cluster(&cluster, 2)[..] else {
        panic!("two replicas")
    };
    let mut a = consumer(cluster.node(leader), "m");
    assert_eq!(a.fetch(), [(0..=9, 1)]);
    assert_eq!(heartbeat(&cluster.brokers, "m", -1, "t").error_code, 0);
    for (offset, replicas) in (0..).zip([vec![leader, 6 - leader - follower], vec![leader]]) {
        reassign(cluster.node(leader), &replicas);
        assert_eq!(a.acknowledge(offset..=offset, RELEASE), 0);
        a.request.max_wait_ms = LONG_WAIT_MS;
        assert_eq!(a.fetch(), [(offset..=offset, 2)]);
    }
    assert_eq!(a.acknowledge(0..=9, ACCEPT), 0);
}

/// Kafka names broker 0.
#[test]
fn a_refused_acknowledgement_names_no_other_leader() {
    let f = kept(|setup| setup);
    let mut a = consumer(&f.broker, "a");
    assert_eq!(a.fetch(), []);
    let batches = &mut a.request.topics[0].partitions[0].acknowledgement_batches;
    batches.push(Default::default());
    batches[0].acknowledge_types = vec![ACCEPT];
    let part = a.fetch_once();
    assert_eq!(
        (part.acknowledge_error_code, part.current_leader.leader_id),
        (INVALID_RECORD_STATE, -1)
    );
}
