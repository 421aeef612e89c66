//! Merges of forked registries, and the records of earlier releases.

use proptest::prelude::*;
use ringfence_protocol::kafka::security::{AlterUsersRequest, CredentialUpsertion};
use ringfence_protocol::kafka::wire::Blob;
use ringfence_protocol::sasl::Hash;

use super::*;
use crate::limits::budget::Budgets;
use crate::metadata::MetadataStore;
use crate::metadata::memory::Memory;
use crate::security::SecurityState;
use crate::security::admin::AdminRequest;
use crate::security::broker_settings::write_settings;
use crate::security::state::ListenersRecord;
use crate::settings::live::Scope;

fn listing(store: &Memory) -> Listing {
    Listing::of(PREFIX, &store.snapshot()).unwrap()
}

fn commit(store: &mut Memory, writes: Vec<Write>) {
    let _applied = store
        .commit(Transaction {
            guards: Vec::new(),
            writes,
        })
        .unwrap();
}

/// A record of a kind that has no fields.
fn record(key: &str, value: Option<&str>) -> Edit {
    (key.to_owned(), value.map(Vec::from)).into()
}

fn edit(store: &mut Memory, edit: Edit, now: u64) {
    let batch = listing(store).registry.edit(&[edit], Serial(now));
    commit(store, batch.writes(PREFIX));
}

/// Writes as a release that has one serial for all records.
fn edit_as_released(store: &mut Memory, key: &str, value: Option<&str>) {
    let serial = listing(store).registry.head.serial.0.max(1) + 1;
    let head = format!(r#"{{"format":1,"serial":{serial}}}"#);
    commit(
        store,
        vec![
            (format!("{PREFIX}{key}"), value.map(Vec::from)),
            (format!("{PREFIX}{HEAD}"), Some(head.into())),
        ],
    );
}

/// Merges the copy of a restarted broker that last saw `seen`.
fn merge(store: &mut Memory, seen: &Memory) {
    let (mut local, listeners) = (Memory::default(), ListenersRecord::default());
    let mut mirror = Mirror::load(&local, &listeners).unwrap();
    mirror.on_listing(&listing(seen).registry);
    mirror.save(&mut local);
    let mut mirror = Mirror::load(&local, &listeners).unwrap();
    mirror.on_listing(&listing(store).registry);
    while let Some(offer) = mirror.offer() {
        let batch = listing(store)
            .registry
            .accept(offer, mirror.registry().digest())
            .unwrap();
        commit(store, batch.writes(PREFIX));
        mirror.on_stored(batch);
    }
    assert_eq!(mirror.registry().digest(), listing(store).registry.digest());
}

fn values(store: &Memory) -> Vec<String> {
    let entries = listing(store).registry.entries.into_iter();
    entries
        .filter_map(|(key, entry)| Some(format!("{key}={}", entry.value?)))
        .collect()
}

proptest! {
    #[test]
    fn the_last_change_of_each_setting_wins_in_any_order_of_merges(
        changes in prop::collection::vec((0..3usize, "[a-c]", prop::option::of("[0-1]"), prop::option::of(0..3usize)), 0..12),
        order in Just([0usize, 1, 2]).prop_shuffle(),
    ) {
        let stored = |store: &Memory| listing(store).registry.settings().unwrap().of(Scope::Cluster).clone();
        let (mut forks, mut expected) = (<[Memory; 3]>::default(), BTreeMap::new());
        for (now, (fork, key, value, learns_from)) in (100..).zip(changes) {
            if let Some(other) = learns_from.map(|other| forks[other].clone()) {
                merge(&mut forks[fork], &other);
            }
            let mut settings = stored(&forks[fork]);
            for map in [&mut settings, &mut expected] {
                map.remove(&key);
                map.extend(value.clone().map(|value| (key.clone(), value)));
            }
            edit(&mut forks[fork], Edit { named: vec![key], ..write_settings(None, settings).into() }, now);
        }
        let mut store = Memory::default();
        order.iter().for_each(|fork| merge(&mut store, &forks[*fork]));
        prop_assert_eq!(stored(&store), expected);
    }
}

fn set_password(store: &mut Memory, hash: Hash, password: u8, now: u64) {
    let mut mirror = Mirror::load(&Memory::default(), &ListenersRecord::default()).unwrap();
    mirror.on_listing(&listing(store).registry);
    let (mut request, mut edits) = (AlterUsersRequest::default(), Vec::new());
    request.upsertions.push(CredentialUpsertion {
        name: "alice".to_owned(),
        mechanism: hash as i8,
        iterations: 4096,
        salt: Blob(vec![1]),
        salted_password: Blob(vec![password; hash.output_len()]),
    });
    let state: &SecurityState = mirror.state().expect("valid records");
    AdminRequest::AlterUsers(request).execute(Ok(state), &Budgets::default().security, &mut edits);
    assert!(!edits.is_empty());
    edits.into_iter().for_each(|it| edit(store, it, now));
}

#[test]
fn a_password_that_is_set_to_its_restored_value_outranks_a_late_copy() {
    for (lost_hash, lost_password) in [(Hash::Sha256, 2), (Hash::Sha512, 1)] {
        let mut store = Memory::default();
        set_password(&mut store, Hash::Sha512, 1, 100);
        set_password(&mut store, Hash::Sha256, 1, 200);
        let mut copy = store.clone();
        set_password(&mut copy, lost_hash, lost_password, 300);
        set_password(&mut store, Hash::Sha256, 1, 400);
        let acknowledged = values(&store);
        merge(&mut store, &copy);
        assert_eq!(values(&store), acknowledged);
    }
}

#[test]
fn released_copies_bring_back_no_deleted_record_and_undo_no_new_change() {
    let mut newest = Memory::default();
    let history = [
        ("gone", Some("1")),
        ("back", Some("1")),
        ("back", Some("2")),
        ("gone", None),
        ("back", Some("1")),
    ];
    let states = history.map(|(key, value)| {
        edit_as_released(&mut newest, key, value);
        newest.clone()
    });
    for copies in [[2, 4], [4, 2]] {
        let mut store = states[1].clone();
        edit(&mut store, record("meanwhile", Some("1")), 100);
        copies.iter().for_each(|copy| merge(&mut store, &states[*copy]));
        assert_eq!(values(&store), ["back=1", "meanwhile=1"]);
    }
}

#[test]
fn a_write_of_an_earlier_release_or_by_hand_is_not_undone() {
    let mut copy = Memory::default();
    ["a", "b", "c"]
        .iter()
        .for_each(|key| edit(&mut copy, record(key, Some("1")), 100));
    let mut store = copy.clone();
    commit(&mut store, vec![(format!("{PREFIX}a"), None)]);
    merge(&mut store, &copy);
    edit_as_released(&mut store, "b", None);
    merge(&mut store, &copy);
    assert_eq!(values(&store), ["c=1"]);
}

#[test]
fn a_bootstrap_user_outranks_no_copy() {
    let [mut changed, mut without_serial] = <[Memory; 2]>::default();
    edit(&mut changed, record("admin", Some("chosen")), 100);
    commit(
        &mut without_serial,
        vec![(format!("{PREFIX}admin"), Some("chosen".into()))],
    );
    for copy in [changed, without_serial] {
        let mut store = Memory::default();
        edit(
            &mut store,
            Edit {
                is_provisional: true,
                ..record("admin", Some("initial"))
            },
            200,
        );
        merge(&mut store, &copy);
        assert_eq!(values(&store), ["admin=chosen"]);
    }
}

#[test]
fn a_pruned_deletion_still_outranks_an_old_copy() {
    let mut old = Memory::default();
    ["gone", "kept"]
        .iter()
        .for_each(|key| edit(&mut old, record(key, Some("1")), 100));
    let mut registry = listing(&old).registry;
    for key in std::iter::once("gone".to_owned()).chain((0..MAX_DELETIONS).map(|it| it.to_string())) {
        registry.apply(registry.edit(&[record(&key, Some("1"))], Serial(0)));
        registry.apply(registry.edit(&[record(&key, None)], Serial(0)));
    }
    registry.apply(registry.prune().unwrap());
    assert!(registry.prune().is_none() && *registry.get("gone") == Entry::default());
    let mut store = Memory::default();
    commit(
        &mut store,
        Registry::default().changes_to(&registry).writes(PREFIX),
    );
    merge(&mut store, &old);
    assert_eq!(values(&store), ["kept=1"]);
}

#[test]
fn an_unreadable_record_blocks_the_state_until_it_is_removed() {
    let (mut store, mut mirror) = (Memory::default(), Mirror::default());
    for value in [Some("no JSON"), None] {
        edit_as_released(&mut store, "acls/x", value);
        mirror.on_listing(&listing(&store).registry);
        assert_eq!(mirror.state().is_err(), value.is_some());
    }
}
