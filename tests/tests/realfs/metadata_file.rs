//! The metadata file of a single node on a disk that is full, or fails for a while.

use std::fs::File;

use ringfence_core::metadata::records::{PRODUCER_IDS, partitions_key};
use ringfence_core::metadata::{MetadataStore, Transaction};
use ringfence_engine::types::TopicId;
use ringfence_protocol::error::WireError;
use ringfence_server::store::embedded::Embedded;
use ringfence_tests::faulty_dir::fault::{Effect, Fault, Operation};
use ringfence_tests::process::{http_get, scratch, wait_until};
use ringfence_tests::stream::Stop;
use ringfence_tests::volume::{FileSystem, Volume};
use ringfence_tests::writer::new_producer;

use super::can_have;
use super::faults::faulty;
use super::full_volume::fill;

fn write(key: &str, bytes: Option<usize>) -> Transaction {
    Transaction {
        guards: Vec::new(),
        writes: vec![(key.to_owned(), bytes.map(|bytes| vec![7; bytes]))],
    }
}

#[test]
fn a_full_disk_refuses_only_new_partitions() {
    for (kind, mib) in [(FileSystem::Ext4, 128), (FileSystem::Xfs, 320)] {
        if !can_have(kind, "a_full_disk_refuses_only_new_partitions") {
            continue;
        }
        let dir = scratch();
        let volume = Volume::new(kind, dir.path(), mib);
        let (path, ballast) = (volume.path().join("metadata.redb"), volume.path().join("ballast"));
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        let key = |chunk| partitions_key(TopicId([1; 16]), chunk);
        let add = |store: &mut Embedded, chunk| store.commit(write(&key(chunk), Some(100_000))).map(drop);
        // Beyond what was reserved at the start.
        (0..40).try_for_each(|chunk| add(&mut store, chunk)).unwrap();
        fill(&ballast);
        let refused = (40..).try_for_each(|chunk| add(&mut store, chunk)).unwrap_err();
        assert!(refused.to_string().contains("free disk space"), "{refused}");
        for chunk in 0..20 {
            store.commit(write(PRODUCER_IDS, Some(30))).map(drop).unwrap();
            store.commit(write(&key(chunk), None)).map(drop).unwrap();
        }
        File::create(&ballast).unwrap().sync_all().unwrap();
        add(&mut store, 0).unwrap();
        let records = store.list("").unwrap();
        drop(store);
        assert!(Embedded::open(&path).unwrap().list("").unwrap() == records);
    }
}

#[test]
fn a_node_is_not_ready_until_its_failed_metadata_file_is_replaced() {
    let Some(mut f) = faulty("a_node_is_not_ready_until_its_failed_metadata_file_is_replaced") else {
        return;
    };
    let admin = f.broker.setup.admin;
    for (name, operation, errno) in [
        ("a", Operation::Write, libc::ENOSPC),
        ("b", Operation::Sync, libc::EIO),
    ] {
        let mut native = f.connect();
        f.ground
            .board()
            .add(Fault::always(operation, "metadata.", Effect::Fail(errno)));
        let refusal = native.delete_topic("kept").unwrap_err();
        assert_eq!(refusal.error, Some(WireError::StorageError));
        wait_until(
            "a node that is not ready",
            || matches!(http_get(admin, "/readyz"), Ok((503, why)) if why.contains("metadata")),
        );
        assert_eq!(f.broker.metric("ringfence_metadata_store_failed"), 1.0);
        assert_eq!(f.stream.work(&mut native, 20), Ok(()), "records are still taken");

        f.ground.board().clear();
        f.broker.wait_ready();
        assert_eq!(f.broker.metric("ringfence_metadata_store_failed"), 0.0);
        assert_ne!(new_producer(&mut native), new_producer(&mut native));
        let created = native.create_topic(name, 1, &[]).unwrap();
        f.broker.kill_and_restart();
        assert_eq!(f.connect().topic(name).id, created);
        // The refused deletion stays undone, though the failed file held it.
        f.check();
    }
}

/// The device may have dropped what the shards had written back, so no checkpoint may release their journal records.
#[test]
fn a_failed_flush_of_the_metadata_file_fences_the_shards_at_a_checkpoint() {
    let Some(mut f) = faulty("a_failed_flush_of_the_metadata_file_fences_the_shards_at_a_checkpoint") else {
        return;
    };
    let mut native = f.connect();
    f.ground.board().add(Fault::always(
        Operation::Sync,
        "metadata.",
        Effect::Fail(libc::EIO),
    ));
    native.delete_topic("kept").unwrap_err();
    f.ground.board().clear();
    assert_eq!(
        f.stream.work(&mut native, 50_000),
        Err(Stop::Refused(WireError::StorageError))
    );
    // Until then the failed file holds the deletion, whose outcome was open.
    wait_until("a new metadata file", || {
        f.broker.metric("ringfence_metadata_store_failed") == 0.0
    });
    f.broker.kill_and_restart();
    f.check();
}
