//! What every metadata store must do: one suite for the file of a single node, etcd, and whatever comes.

use ringfence_core::metadata::{Commit, MetadataStore, Transaction, Version, Versioned};

/// Runs the whole suite on an empty store.
///
/// # Panics
/// When the store does something else.
pub fn check(store: &mut impl MetadataStore) {
    guards_decide(store);
    refused_as_a_whole(store);
    any_bytes(store);
    the_last_write_counts(store);
    listed_by_prefix(store);
    many_records(store);
    assert_eq!(store.list("").expect("the store lists"), []);
}

/// A transaction from its guards and writes.
fn transaction(guards: &[(&str, Version)], writes: &[(&str, Option<&[u8]>)]) -> Transaction {
    let mut transaction = Transaction::default();
    for (key, version) in guards {
        transaction.guard(*key, *version);
    }
    for (key, value) in writes {
        match value {
            Some(value) => transaction.put(*key, value.to_vec()),
            None => transaction.remove(*key),
        }
    }
    transaction
}

#[track_caller]
fn applied(store: &mut impl MetadataStore, transaction: Transaction) -> Version {
    match store.commit(transaction).expect("the store commits") {
        Commit::Applied(version) => version,
        Commit::Conflict { key } => panic!("'{key}' is not as it was read"),
    }
}

#[track_caller]
fn refused(store: &mut impl MetadataStore, transaction: Transaction, key: &str) {
    let outcome = store.commit(transaction).expect("the store answers");
    assert_eq!(outcome, Commit::Conflict { key: key.into() });
}

#[track_caller]
fn holds(store: &impl MetadataStore, key: &str, expected: Option<(Version, &[u8])>) {
    let expected = expected.map(|(version, value)| Versioned {
        version,
        value: value.to_vec(),
    });
    assert_eq!(store.read(key).expect("the store reads"), expected, "{key}");
}

/// Removes everything that a check has left.
fn clear(store: &mut impl MetadataStore) {
    let found = store.list("").expect("the store lists");
    for part in found.chunks(100) {
        let writes: Vec<_> = part.iter().map(|(key, _)| (key.as_str(), None)).collect();
        applied(store, transaction(&[], &writes));
    }
}

fn guards_decide(store: &mut impl MetadataStore) {
    const ABSENT: Version = Version(0);
    holds(store, "a", None);
    let first = applied(store, transaction(&[("a", ABSENT)], &[("a", Some(b"1"))]));
    assert!(first > ABSENT);
    holds(store, "a", Some((first, b"1")));
    refused(store, transaction(&[("a", ABSENT)], &[("a", Some(b"2"))]), "a");
    let second = applied(store, transaction(&[("a", first)], &[("a", Some(b"2"))]));
    assert!(second > first);
    refused(store, transaction(&[("a", first)], &[("a", Some(b"3"))]), "a");
    // The same bytes are a new version; another record's write is not.
    let third = applied(store, transaction(&[("a", second)], &[("a", Some(b"2"))]));
    assert!(third > second);
    applied(store, transaction(&[("b", ABSENT)], &[("b", Some(b""))]));
    holds(store, "a", Some((third, b"2")));
    applied(store, transaction(&[("a", third)], &[("a", None)]));
    holds(store, "a", None);
    refused(store, transaction(&[("a", third)], &[("a", Some(b"4"))]), "a");
    let again = applied(store, transaction(&[("a", ABSENT)], &[("a", Some(b"1"))]));
    assert!(again > third, "a version came back");
    clear(store);
}

fn refused_as_a_whole(store: &mut impl MetadataStore) {
    let writes: [(&str, Option<&[u8]>); 3] = [("a", Some(b"1")), ("b", Some(b"1")), ("c", Some(b"1"))];
    let version = applied(store, transaction(&[], &writes));
    for (key, _) in writes {
        holds(store, key, Some((version, b"1")));
    }
    let stale = Version(version.0 - 1);
    let change: [(&str, Option<&[u8]>); 4] = [
        ("a", Some(b"2")),
        ("b", None),
        ("c", Some(b"2")),
        ("d", Some(b"2")),
    ];
    let guards = [("a", version), ("b", stale), ("d", version)];
    refused(store, transaction(&guards, &change), "b");
    let guards = [("a", version), ("b", version), ("d", version)];
    refused(store, transaction(&guards, &change), "d");
    for (key, _) in writes {
        holds(store, key, Some((version, b"1")));
    }
    holds(store, "d", None);
    // Guards may be on records that are not written, and writes on records that are not there.
    applied(store, transaction(&[("a", version)], &[("x", None), ("b", None)]));
    holds(store, "b", None);
    clear(store);
}

fn any_bytes(store: &mut impl MetadataStore) {
    let all: Vec<u8> = (0..=255).chain((0..=255).rev()).collect();
    let version = applied(
        store,
        transaction(&[], &[("bytes", Some(&all)), ("none", Some(b""))]),
    );
    holds(store, "bytes", Some((version, &all)));
    holds(store, "none", Some((version, b"")));
    clear(store);
}

fn the_last_write_counts(store: &mut impl MetadataStore) {
    let writes: [(&str, Option<&[u8]>); 5] = [
        ("a", Some(b"1")),
        ("b", Some(b"1")),
        ("a", None),
        ("a", Some(b"2")),
        ("b", None),
    ];
    let version = applied(store, transaction(&[], &writes));
    holds(store, "a", Some((version, b"2")));
    holds(store, "b", None);
    clear(store);
}

fn listed_by_prefix(store: &mut impl MetadataStore) {
    let keys = ["t", "t/b", "u/é", "s", "t/a/c", "t/a", "t0", "t/", "u"];
    let writes: Vec<_> = keys.iter().map(|key| (*key, Some(key.as_bytes()))).collect();
    let version = applied(store, transaction(&[], &writes));
    let check = |prefix: &str, expected: &[&str]| {
        let found = store.list(prefix).expect("the store lists");
        let names: Vec<&str> = found.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(names, expected, "{prefix}");
        for (key, record) in &found {
            assert_eq!(
                (record.version, record.value.as_slice()),
                (version, key.as_bytes())
            );
        }
    };
    check("t/", &["t/", "t/a", "t/a/c", "t/b"]);
    check("t/a", &["t/a", "t/a/c"]);
    check("v", &[]);
    check("", &["s", "t", "t/", "t/a", "t/a/c", "t/b", "t0", "u", "u/é"]);
    clear(store);
}

/// More than fit into any page of a listing, and of very different sizes.
fn many_records(store: &mut impl MetadataStore) {
    let records: Vec<(String, Vec<u8>)> = (0..1500usize)
        .map(|i| (format!("many/{i:05}"), vec![i.to_le_bytes()[0]; (i % 100).pow(2)]))
        .collect();
    for part in records.chunks(100) {
        let writes: Vec<_> = part
            .iter()
            .map(|(key, value)| (key.as_str(), Some(value.as_slice())))
            .collect();
        applied(store, transaction(&[], &writes));
    }
    let found = store.list("many/").expect("the store lists");
    let found: Vec<_> = found
        .into_iter()
        .map(|(key, record)| (key, record.value))
        .collect();
    assert!(found == records, "the listing is not what was written");
    clear(store);
}
