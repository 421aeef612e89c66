//! Settings, users, ACLs and quotas on their way through the controller to the brokers.

use std::assert_matches;

use ringfence_protocol::acl::ANY;
use ringfence_protocol::kafka::security::{
    AclFilter, AlterUsersRequest, CredentialDeletion, DeleteAclsRequest,
};
use ringfence_protocol::native::ForgetBroker;
use ringfence_protocol::sasl::Hash;
use ringfence_protocol::scram::Verifier;

use super::restores::{alter, cluster, restore, run_terms};
use super::*;
use crate::NodeId;
use crate::limits::budget::Budgets;
use crate::metadata::memory::Memory;
use crate::metadata::records::encode;
use crate::security::admin::AdminRequest;
use crate::security::broker_settings::write_settings;
use crate::security::registry::wire::Start;
use crate::security::registry::{Edit, Mirror, Registry, VERSION, Writer};
use crate::security::state::{ListenersRecord, PREFIX, write_user};
use crate::settings::live::Scope;

fn retention(node: Option<u32>, ms: &str) -> Vec<Edit> {
    vec![write_settings(node.map(NodeId), [("log.retention.ms".into(), ms.into())].into()).into()]
}

fn stored_retention(rig: &Rig, node: u32, scope: Scope) -> Option<&str> {
    let settings = rig.mirrors[&node].0.state().unwrap().settings().of(scope);
    settings.get("log.retention.ms").map(String::as_str)
}

/// An ACL, a quota, a group's settings or a user.
fn numbered(number: usize) -> Edit {
    let name = format!("é{number:06}");
    let (kind, record) = match number % 10 {
        0 => {
            return write_user(
                &name,
                Hash::Sha256,
                Some(Verifier::new(Hash::Sha256, vec![1], 4096, &[0; 32])),
            )
            .into();
        }
        1..4 => (
            "acls",
            serde_json::json!({
                "resource_type": 2, "name": name, "pattern_type": 3 + number % 2,
                "principal": "User:a", "host": "*", "operation": 3, "permission": 3,
            }),
        ),
        4..7 => (
            "quotas",
            serde_json::json!({
                "entity": {"user": {"exact": name}, "client_id": "absent"}, "limits": {"producer_byte_rate": 1.0},
            }),
        ),
        _ => (
            "groups",
            serde_json::json!({"group": name, "settings": {"consumer.session.timeout.ms": "50000"}}),
        ),
    };
    (format!("{kind}/{name}"), Some(encode(record))).into()
}

/// Writes to the store without the controller.
fn bypass(rig: &mut Rig, edits: &[Edit]) {
    let version = rig
        .store
        .read(VERSION)
        .unwrap()
        .map(|found| found.version)
        .unwrap_or_default();
    let batch = Registry::default().edit(edits, Serial::at(ControllerEpoch(0), 100));
    let _applied = rig
        .store
        .commit(batch.transaction(version, &Writer { term: 0, nonce: 0 }))
        .unwrap();
}

fn error(rig: &mut Rig, call: u64) -> Option<WireError> {
    match rig.await_response(call) {
        Response::Refused(refusal) => refusal.error,
        _ => None,
    }
}

/// `REGISTRY_ENTRIES=100000` tries the limit, which takes ten seconds to fill.
#[test]
fn a_change_costs_the_same_beside_few_entries_and_many() {
    let entries = std::env::var("REGISTRY_ENTRIES").map_or(10_000, |count| count.parse().unwrap());
    let [small, large] = [100, entries].map(|count| {
        let mut rig = cluster(1);
        bypass(&mut rig, &(10..10 + count).map(numbered).collect::<Vec<_>>());
        let listing = Listing::of(PREFIX, &rig.store.snapshot()).unwrap();
        rig.mirrors.get_mut(&1).unwrap().0 =
            Mirror::load(&Memory::default(), &ListenersRecord::default()).unwrap();
        rig.mirrors.get_mut(&1).unwrap().0.on_listing(&listing.registry);
        rig.step(Event::Listed(Box::new(listing)));
        rig.run(3);
        let shards = Arc::clone(rig.mirrors[&1].0.state().unwrap());
        assert_eq!(shards.users().size(), count / 10);
        allocation_counter::measure(|| {
            for edit in (0..10).map(numbered).chain(retention(None, "-1")) {
                rig.edit(vec![edit.clone()]);
                rig.edit(vec![Edit { value: None, ..edit }]);
            }
        })
    });
    println!("{small:?}\n{large:?}");
    // Trees get a few levels deeper.
    assert!(large.bytes_total < small.bytes_total * 5 / 4 && large.count_total < small.count_total * 5 / 4);
}

#[test]
fn pages_hold_back_the_topics_and_a_failover_sends_none_again() {
    let mut rig = cluster(2);
    rig.kill(2);
    rig.edit((0..2_100).map(numbered).collect());
    let id = rig.create("t", 1, &[]);
    rig.start(2, 2);
    for _ in 0..10 {
        rig.run(1);
        let has_topic = rig.keepers[&2].copy.topics().any(|(known, _)| known == id);
        assert_eq!(
            rig.mirrors[&2].0.state().unwrap().users().size(),
            if has_topic { 210 } else { 0 }
        );
    }
    rig.take_over();
    rig.send_heartbeat(2);
    let page = rig.controller.registrar.page(NodeId(2)).unwrap();
    assert!(matches!(page.start, Start::Digest(_)) && page.batch.entries.is_empty());
}

#[test]
fn the_response_waits_for_every_live_broker_but_not_for_ever() {
    let mut rig = cluster(3);
    rig.brokers.get_mut(&3).unwrap().deaf = true;
    let call = rig.propose(None, retention(None, "5"));
    assert_eq!(error(&mut rig, call), Some(WireError::RequestTimedOut));
    rig.vanish(3);
    rig.edit(retention(None, "6"));
    assert_eq!(
        [1, 2, 3].map(|node| stored_retention(&rig, node, Scope::Cluster)),
        [Some("6"), Some("6"), None]
    );
}

#[test]
fn a_topics_durability_is_not_acknowledged_while_a_live_broker_lacks_it() {
    let mut rig = cluster(3);
    rig.create("t", 1, &[("durability", "memory")]);
    rig.brokers.get_mut(&3).unwrap().deaf = true;
    for (key, value) in [("durability", "sync"), ("min.insync.replicas", "3")] {
        let call = rig.call(super::restores::alter("t", key, Some(value)));
        assert_eq!(error(&mut rig, call), Some(WireError::RequestTimedOut), "{key}");
    }
}

#[test]
fn the_response_waits_for_the_topics_that_inherit_a_minimum_isr() {
    let mut rig = cluster(3);
    rig.create("t", 1, &[]);
    rig.commits_left = 1;
    let edits = vec![write_settings(None, [("min.insync.replicas".into(), "3".into())].into()).into()];
    let call = rig.propose(None, edits.clone());
    assert_eq!(error(&mut rig, call), Some(WireError::RequestTimedOut));
    rig.take_over();
    rig.edit(edits);
    let topics = rig.brokers.values().flat_map(|broker| broker.topics.values());
    assert_eq!(
        Vec::from_iter(topics.map(|topic| topic.settings.min_insync_replicas)),
        [3; 3]
    );
}

#[test]
fn only_changes_of_the_same_record_conflict() {
    let mut rig = cluster(1);
    let base = rig.mirrors[&1].0.position();
    let calls = [None, None, Some(1)].map(|node| rig.propose(base, retention(node, "5")));
    assert_eq!(
        calls.map(|call| error(&mut rig, call)),
        [None, Some(Proposal::CONFLICT), None]
    );
}

#[test]
fn neither_a_full_store_nor_another_writer_ends_the_term() {
    let mut rig = cluster(1);
    rig.full = true;
    let call = rig.propose(None, retention(None, "5"));
    assert_eq!(error(&mut rig, call), Some(WireError::StorageError));
    rig.full = false;
    bypass(&mut rig, &retention(Some(1), "6"));
    let call = rig.propose(None, retention(None, "7"));
    rig.run(5);
    rig.step(Event::Listed(Box::new(
        Listing::of(PREFIX, &rig.store.snapshot()).unwrap(),
    )));
    assert_eq!((error(&mut rig, call), rig.resigned.take()), (None, None));
    assert_eq!(
        [Scope::Broker(NodeId(1)), Scope::Cluster].map(|scope| stored_retention(&rig, 1, scope)),
        [Some("6"), Some("7")]
    );
}

#[test]
fn a_removed_broker_takes_its_settings_along_even_if_the_controller_fails() {
    for commits in [1, usize::MAX] {
        let mut rig = cluster(3);
        rig.edit([retention(Some(2), "5"), retention(Some(3), "5")].concat());
        rig.kill(3);
        rig.commits_left = commits;
        rig.response(Request::ForgetBroker(ForgetBroker { node: NodeId(3) }));
        if commits == 1 {
            rig.take_over();
        }
        rig.run(5);
        assert_eq!(
            [2, 3].map(|node| stored_retention(&rig, 1, Scope::Broker(NodeId(node)))),
            [Some("5"), None]
        );
        assert_eq!(rig.store.list("removed/").unwrap(), []);
    }
}

#[test]
fn an_edit_that_no_controller_could_load_is_refused() {
    let mut rig = cluster(1);
    for key in ["serial", "history/acls/x", "settings/cluster"] {
        let call = rig.propose(None, vec![(key.to_owned(), Some(b"{}".to_vec())).into()]);
        assert_eq!(error(&mut rig, call), Some(WireError::InvalidRequest));
    }
}

#[test]
fn a_recovery_waits_for_the_settings_of_a_broker_without_replicas() {
    let mut rig = cluster(2);
    rig.create_on("t", &[&[1]]);
    rig.run(3);
    rig.kill(1);
    rig.edit((0..200).map(numbered).chain(retention(None, "-1")).collect());
    rig.kill(2);
    rig.start(1, 1);
    rig.brokers.get_mut(&1).unwrap().deaf = true;
    restore(&mut rig, Memory::default());
    rig.brokers.get_mut(&1).unwrap().deaf = false;
    for round in 0..200 {
        if round == 20 {
            rig.start(2, 2);
        }
        rig.run(1);
        if rig.resigned.is_some() {
            rig.take_over();
        }
        let is_unlimited = rig
            .controller
            .topics()
            .all(|topic| topic.settings.retention_ms.is_none());
        assert!(is_unlimited || rig.controller.unreconciled() > 0, "round {round}");
    }
    assert_eq!(
        (
            rig.controller.unreconciled(),
            stored_retention(&rig, 1, Scope::Cluster)
        ),
        (0, Some("-1"))
    );
}

#[test]
fn a_topics_retention_is_acknowledged_when_no_live_broker_has_the_old_one() {
    let mut rig = cluster(3);
    let id = rig.create("t", 1, &[]);
    rig.run(3);
    rig.brokers.get_mut(&3).unwrap().deaf = true;
    let unlimited = || alter("t", "retention.ms", Some("-1"));
    for _ in 0..2 {
        let call = rig.call(unlimited());
        assert_eq!(error(&mut rig, call), Some(WireError::RequestTimedOut));
    }
    let call = rig.call(alter("t", "max.message.bytes", Some("5000")));
    assert_eq!(error(&mut rig, call), None);
    rig.vanish(3);
    let call = rig.call(unlimited());
    assert_eq!(error(&mut rig, call), None);
    assert!(!rig.controller.brokers.is_alive(NodeId(3)));
    assert_eq!(rig.brokers[&2].topics[&id].settings.retention_ms, None);
}

#[test]
fn users_and_acls_that_only_a_late_copy_has_can_be_revoked() {
    let mut rig = cluster(2);
    rig.create_on("t", &[&[1]]);
    rig.run(3);
    rig.kill(1);
    // Two users, two prefixed ACLs and a literal one.
    let records = [0, 10, 1, 3, 2].map(numbered);
    rig.edit(records.to_vec());
    rig.kill(2);
    rig.start(1, 1);
    rig.store = Memory::default();
    rig.take_over();
    run_terms(&mut rig);
    let present = |rig: &Rig, node: u32| {
        let registry = rig.mirrors[&node].0.registry();
        records
            .each_ref()
            .map(|edit| registry.get(&edit.key).value().is_some())
    };
    assert_eq!(present(&rig, 1), [false; 5]);
    let user = CredentialDeletion {
        name: "é000000".into(),
        mechanism: Hash::Sha256 as i8,
    };
    let prefixed = AclFilter {
        resource_type: ANY,
        name: None,
        pattern_type: 4,
        principal: None,
        host: None,
        operation: ANY,
        permission: ANY,
        with_sources: None,
    };
    for request in [
        AdminRequest::AlterUsers(AlterUsersRequest {
            deletions: vec![user],
            upsertions: Vec::new(),
        }),
        AdminRequest::DeleteAcls(DeleteAclsRequest {
            filters: vec![prefixed],
        }),
    ] {
        let (state, mut edits) = (Arc::clone(rig.mirrors[&1].0.state().unwrap()), Vec::new());
        request.execute(Ok(&*state), &Budgets::default().security, &mut edits);
        rig.edit(edits);
    }
    rig.edit(vec![numbered(3)]);
    rig.start(2, 2);
    for _ in 0..300 {
        rig.run(1);
        if rig.resigned.is_some() {
            rig.take_over();
        }
        assert_matches!(present(&rig, 1), [false, _, false, true, _]);
    }
    assert_eq!(
        [1, 2].map(|node| present(&rig, node)),
        [[false, true, false, true, true]; 2]
    );
    assert_eq!(rig.store.list("security/revocations/").unwrap(), []);
}
