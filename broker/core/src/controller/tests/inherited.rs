//! What topics inherit from the brokers' defaults, while defaults, brokers and replicas change.

use std::assert_matches;

use ringfence_protocol::native::ForgetBroker;
use ringfence_protocol::native::balance::BalanceRequest;

use super::restores::{cluster, restore};
use super::*;
use crate::NodeId;
use crate::metadata::features::incarnation_id;
use crate::metadata::memory::Memory;
use crate::metadata::records::topic_key;
use crate::security::broker_settings::write_settings;
use crate::settings::Config;
use crate::settings::describe::{Describer, remark};
use crate::settings::goal::MIN_ISR;
use crate::settings::live::Overrides;
use crate::wire::Profile;

const WEAK: &str = "log.retention.ms=5 log.retention.bytes=5 log.durability=memory unclean.leader.election.enable=true \
    log.cleaner.delete.retention.ms=5 log.cleaner.max.compaction.lag.ms=5 log.cleaner.min.cleanable.ratio=0.1";
const STRONG: &str = "log.retention.ms=-1 min.insync.replicas=2 log.cleaner.min.compaction.lag.ms=9";
const GUARDED: [&str; 9] = [
    "retention.ms",
    "retention.bytes",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
    "delete.retention.ms",
    MIN_ISR,
    "unclean.leader.election.enable",
    "durability",
];

fn given(text: &str) -> Overrides {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.into(), value.into())).collect()
}

/// Changes a broker's file, as with SIGHUP.
fn reload(rig: &mut Rig, node: u32, file: &str) {
    let profile = Profile::new(&Config::of(&given(file)).topic_defaults, 8 << 20)
        .with_extras(&Config::of(&given(file)));
    rig.profiles.insert(node, profile);
    rig.run(5);
}

fn start(rig: &mut Rig, node: u32, disk: u8, file: &str) {
    rig.start(node, disk);
    let life = rig.brokers.get_mut(&node).unwrap().lives.last_mut().unwrap();
    *life = incarnation_id(*life);
    reload(rig, node, file);
}

fn brokers(file: &str) -> Rig {
    let mut rig = cluster(3);
    rig.settings.defaults = Config::of(&given(file)).topic_defaults;
    rig.take_over();
    (1..=3).for_each(|node| start(&mut rig, node, node as u8, file));
    rig
}

fn store(rig: &mut Rig, scopes: &[(Option<u32>, &str)]) {
    for (node, text) in scopes {
        rig.edit(vec![write_settings((*node).map(NodeId), given(text)).into()]);
    }
    rig.run(5);
}

/// A setting of the topic `t` on broker 1, with its source.
fn shown(rig: &Rig, key: &str) -> String {
    let topic = rig.brokers[&1]
        .topics
        .values()
        .find(|topic| topic.name == "t")
        .unwrap();
    let all = Describer::new(&Overrides::new()).topic(&topic.config, &topic.settings, &topic.fallbacks);
    let it = all.iter().find(|it| it.name == key).unwrap();
    let source = remark(&it.candidates[0].name).map_or(format!("{:?}", it.origin()), str::to_owned);
    format!("{}, {source}", it.value.as_ref().unwrap())
}

fn forget(rig: &mut Rig) {
    rig.kill(3);
    rig.run(3);
    let response = rig.response(Request::ForgetBroker(ForgetBroker { node: NodeId(3) }));
    assert_matches!(response, Response::ForgetBroker);
    rig.run(3);
}

#[test]
fn retention_and_durability_outlast_their_broker() {
    let departures: [fn(&mut Rig); 5] = [
        forget,
        |rig| {
            let request = BalanceRequest::Decommission {
                node: NodeId(3),
                force: false,
                throttle: None,
            };
            rig.step(Event::Balance {
                call: u64::MAX,
                request,
            });
            rig.run(100);
            rig.kill(3);
        },
        |rig| {
            rig.kill(3);
            start(rig, 3, 33, WEAK);
        },
        |rig| {
            rig.kill(3);
            restore(rig, Memory::default());
        },
        // The controller dies right after the removal.
        |rig| {
            rig.commits_left = 1;
            forget(rig);
        },
    ];
    for (number, depart) in departures.into_iter().enumerate() {
        let mut rig = brokers(WEAK);
        let Request::CreateTopic(mut topic) = create("t", 0, &[("cleanup.policy", "compact,delete")]) else {
            unreachable!()
        };
        topic.assignment = assignment(&[&[1, 2]]);
        rig.response(Request::CreateTopic(topic));
        reload(&mut rig, 3, STRONG);
        let all = |rig: &Rig| GUARDED.map(|key| shown(rig, key));
        assert!(
            all(&rig).iter().all(|it| it.ends_with("static on broker 3")),
            "{:?}",
            all(&rig)
        );
        let expected = all(&rig).map(|it| it.replace("static on", "kept from"));
        depart(&mut rig);
        assert_eq!(all(&rig), expected, "departure {number}");
        rig.take_over();
        rig.run(80);
        assert_eq!(all(&rig), expected, "departure {number}");

        store(&mut rig, &[(None, "log.retention.ms=7")]);
        assert_eq!(shown(&rig, "retention.ms"), "7, cluster");
        assert_eq!(shown(&rig, "retention.bytes"), "-1, kept from broker 3");
    }
}

#[test]
fn a_reloaded_default_counts_while_its_broker_is_down_and_can_be_lowered() {
    let mut rig = brokers("");
    rig.create_on("t", &[&[1]]);
    reload(&mut rig, 3, STRONG);
    rig.kill(3);
    rig.take_over();
    rig.run(80);
    assert_eq!(shown(&rig, "retention.ms"), "-1, static on broker 3");
    // Rebuilt with the same file, it holds the value again.
    start(&mut rig, 3, 33, STRONG);
    reload(&mut rig, 3, "");
    assert_eq!(shown(&rig, "retention.ms"), "604800000, Default");
}

#[test]
fn the_longest_lifetimes_apply_and_those_of_data_outlast_their_broker() {
    const DAY: u64 = 86_400_000;
    let days = |rig: &Rig| {
        let it = rig.brokers[&1].lifetimes;
        [
            it.offsets_ms,
            it.grace_ms,
            it.producers_ms,
            it.transactional_ids_ms,
        ]
        .map(|ms| ms / DAY)
    };
    let long = format!(
        "offsets.retention.minutes=129600 file.delete.delay.ms={} producer.id.expiration.ms={} transactional.id.expiration.ms={}",
        30 * DAY,
        5 * DAY,
        20 * DAY
    );
    let mut rig = brokers("");
    assert_eq!(days(&rig), [7, 1, 1, 7]);
    start(&mut rig, 3, 3, &long);
    assert_eq!(days(&rig), [90, 30, 5, 20]);
    rig.kill(3);
    rig.take_over();
    rig.run(80);
    assert_eq!(days(&rig), [90, 30, 5, 20]);
    forget(&mut rig);
    assert_eq!(days(&rig), [90, 30, 1, 7]);
    store(
        &mut rig,
        &[(
            None,
            "offsets.retention.minutes=2880 remote.storage.delete.delay.ms=0",
        )],
    );
    assert_eq!(days(&rig), [2, 0, 1, 7]);
}

#[test]
fn one_broker_that_forbids_the_deletion_of_topics_is_enough() {
    let mut rig = brokers("");
    rig.create_on("t", &[&[1]]);
    start(&mut rig, 3, 3, "delete.topic.enable=false");
    assert_matches!(rig.response(delete("t")), Response::Refused(refusal)
        if refusal.error == Some(WireError::TopicDeletionDisabled));
    start(&mut rig, 3, 3, "");
    assert!(!matches!(rig.response(delete("t")), Response::Refused(_)));
}

#[test]
fn a_default_stored_for_a_removed_broker_yields_only_to_a_new_choice() {
    let mut rig = brokers("");
    rig.create_on("t", &[&[1]]);
    let own = (Some(3), "log.retention.ms=-1");
    store(&mut rig, &[(None, "log.retention.ms=7"), own]);
    assert_eq!(shown(&rig, "retention.ms"), "-1, broker 3");
    forget(&mut rig);
    assert_eq!(shown(&rig, "retention.ms"), "-1, kept from broker 3");
    store(&mut rig, &[(None, "log.retention.ms=8")]);
    assert_eq!(shown(&rig, "retention.ms"), "8, cluster");
}

#[test]
fn a_recovery_turns_neither_defaults_nor_limits_into_overrides() {
    let mut rig = brokers("");
    rig.create("t", 1, &[("max.message.bytes", "2000000")]);
    let unlimited = TopicSettings {
        retention_ms: None,
        ..TopicSettings::default()
    };
    rig.profiles.insert(3, Profile::new(&unlimited, 90_000));
    restore(&mut rig, Memory::default());
    assert_eq!(shown(&rig, "max.message.bytes"), "90000, smallest journal");
    reload(&mut rig, 3, "");
    assert_eq!(
        ["max.message.bytes", "retention.ms", MIN_ISR].map(|key| shown(&rig, key)),
        ["2000000, Topic", "604800000, Default", "2, replication factor"]
    );
}

#[test]
fn the_minimum_isr_follows_factor_and_default_until_it_is_chosen() {
    let mut rig = brokers("");
    let id = rig.create_on("t", &[&[1]]);
    rig.response(reassign(0, &[1, 2, 3]));
    rig.run(5);
    assert_eq!(
        shown(&rig, MIN_ISR),
        "1, Default",
        "writes go on while replicas are copied"
    );
    rig.catch_up(id);
    assert_eq!(shown(&rig, MIN_ISR), "2, replication factor");
    store(&mut rig, &[(None, "min.insync.replicas=1000")]);
    assert_eq!(shown(&rig, MIN_ISR), "3, replication factor");
    assert_matches!(rig.response(reassign(0, &[1, 2])), Response::Reassign);
    rig.run(5);
    assert_eq!(shown(&rig, MIN_ISR), "2, replication factor");
    rig.response(moves::set_minimum(1));
    rig.run(5);
    assert_eq!(shown(&rig, MIN_ISR), "1, Topic");
}

#[test]
fn one_partition_does_not_lower_the_minimum_of_the_others() {
    let mut rig = brokers("");
    rig.create("t", 2, &[]);
    assert_matches!(rig.response(reassign(0, &[1])), Response::Refused(_));
    assert_matches!(rig.response(reassign(0, &[1, 2])), Response::Reassign);
    rig.run(5);
    assert_eq!(shown(&rig, MIN_ISR), "2, replication factor");
}

#[test]
fn a_lowered_default_clears_the_eligible_replicas_of_all_topics() {
    let mut rig = brokers("");
    let ids: Vec<_> = (0..100)
        .map(|number| rig.create_on(&format!("t{number}"), &[&[1, 2]]))
        .collect();
    reload(&mut rig, 1, "min.insync.replicas=2");
    rig.kill(2);
    rig.run(5);
    assert!(ids.iter().all(|id| rig.record(*id, 0).eligible == [NodeId(2)]));
    reload(&mut rig, 1, "");
    assert!(ids.iter().all(|id| rig.record(*id, 0).eligible.is_empty()));
}

#[test]
fn earlier_releases_read_the_minimum_and_what_they_store_stays() {
    let mut rig = brokers("");
    rig.create("t", 1, &[]);
    let stored = rig.store.read(&topic_key("t")).unwrap().unwrap();
    let mut record: serde_json::Value = serde_json::from_slice(&stored.value).unwrap();
    assert_eq!(record["settings"][MIN_ISR], "2");
    record.as_object_mut().unwrap().remove("inherited").unwrap();
    let mut transaction = Transaction::default();
    transaction.put(topic_key("t"), record.to_string().into_bytes());
    assert_matches!(rig.store.commit(transaction), Ok(Commit::Applied(_)));
    rig.take_over();
    reload(&mut rig, 3, "min.insync.replicas=3");
    assert_eq!(shown(&rig, MIN_ISR), "2, Topic");
}

#[test]
fn the_default_factor_outlasts_its_broker_as_far_as_there_are_brokers() {
    let [low, high] = ["default.replication.factor=1", "default.replication.factor=3"];
    let replicas = |rig: &mut Rig, name: &str| {
        let id = rig.create(name, 1, &[]);
        rig.record(id, 0).replicas.len()
    };
    let mut rig = brokers(low);
    reload(&mut rig, 3, high);
    forget(&mut rig);
    rig.take_over();
    assert_eq!(replicas(&mut rig, "a"), 2);
    start(&mut rig, 4, 4, low);
    assert_eq!(replicas(&mut rig, "b"), 3);
    reload(&mut rig, 4, high);
    reload(&mut rig, 4, low);
    assert_eq!(replicas(&mut rig, "c"), 1);
}

#[test]
fn kept_defaults_that_no_topic_uses_outlast_the_store() {
    for is_lost in [false, true] {
        let low = "default.replication.factor=1 offsets.topic.replication.factor=1";
        let mut rig = brokers(low);
        let backup = if is_lost { Memory::default() } else { rig.store.clone() };
        reload(&mut rig, 3, &format!("{} {STRONG}", low.replace('1', "3")));
        forget(&mut rig);
        restore(&mut rig, backup);
        start(&mut rig, 4, 4, low);
        let id = rig.create("t", 1, &[("cleanup.policy", "compact")]);
        rig.run(5);
        assert_eq!(
            (rig.record(id, 0).replicas.len(), rig.controller.factors().offsets),
            (3, 3)
        );
        assert_eq!(
            ["retention.ms", "min.compaction.lag.ms", MIN_ISR].map(|key| shown(&rig, key)),
            ["-1", "9", "2"].map(|value| format!("{value}, kept from broker 3"))
        );
    }
}

#[test]
fn a_redirected_move_is_cancelled_to_its_origin_after_a_recovery() {
    let mut rig = brokers("");
    let id = rig.create_on("t", &[&[1]]);
    rig.response(reassign(0, &[2, 3]));
    rig.request_isr(id, &[(1, 0), (2, 0)]);
    rig.response(reassign(0, &[3]));
    assert_eq!(rig.record(id, 0).removing, [NodeId(2), NodeId(1)]);
    rig.brokers.get_mut(&1).unwrap().end = 10;
    restore(&mut rig, Memory::default());
    rig.response(reassign(0, &[]));
    rig.catch_up(id);
    assert_eq!(rig.record(id, 0).replicas, [NodeId(1)]);
}

#[test]
fn one_command_lowers_the_default_factors() {
    let high = "default.replication.factor=5 offsets.topic.replication.factor=5";
    for is_forgotten in [false, true] {
        let mut rig = brokers(&high.replace('5', "1"));
        reload(&mut rig, 3, high);
        if is_forgotten {
            forget(&mut rig);
        } else {
            rig.settings.replication_factor = 5;
        }
        rig.take_over();
        rig.run(80);
        assert!(rig.controller.factors().default > 1);
        store(&mut rig, &[(None, &high.replace('5', "1"))]);
        let id = rig.create("t", 1, &[]);
        assert_eq!(
            (rig.record(id, 0).replicas.len(), rig.controller.factors().offsets),
            (1, 1)
        );
    }
}

#[test]
fn a_broker_with_another_policy_starts_no_deletion_when_it_comes_or_goes() {
    let file = |policy| format!("log.cleanup.policy={policy}");
    for (others, own, common) in [
        ("delete", "compact", ""),
        ("compact", "delete", ""),
        ("compact,delete", "compact", "compact"),
        ("compact,delete", "delete", "delete"),
    ] {
        let mut rig = brokers(&file(others));
        rig.create_on("t", &[&[1, 2]]);
        reload(&mut rig, 3, &file(own));
        let source = match others {
            "delete" => "brokers differ, compact on broker 3",
            "compact" => "brokers differ, compact on broker 1",
            _ => "static on broker 3",
        };
        assert_eq!(shown(&rig, "cleanup.policy"), format!("{common}, {source}"));
        forget(&mut rig);
        let kept = format!("{common}, kept from broker 3");
        assert_eq!(shown(&rig, "cleanup.policy"), kept);
        restore(&mut rig, Memory::default());
        assert_eq!(shown(&rig, "cleanup.policy"), kept);
        rig.run(80);
        store(&mut rig, &[(None, &file(own))]);
        assert_eq!(shown(&rig, "cleanup.policy"), format!("{own}, cluster"));
    }
}

#[test]
fn a_joining_broker_does_not_hand_retention_to_the_producers_clocks() {
    let mut rig = brokers("log.message.timestamp.type=LogAppendTime");
    rig.create_on("t", &[&[1, 2]]);
    start(&mut rig, 4, 4, "");
    reload(&mut rig, 1, "");
    rig.settings.defaults = TopicSettings::default();
    rig.take_over();
    assert_eq!(
        shown(&rig, "message.timestamp.type"),
        "LogAppendTime, static on broker 2"
    );
    (2..=3).for_each(|node| reload(&mut rig, node, ""));
    reload(&mut rig, 4, "log.message.timestamp.type=LogAppendTime");
    assert_eq!(shown(&rig, "message.timestamp.type"), "CreateTime, Default");
}
