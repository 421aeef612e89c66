//! The frontend works, and is written, without a shard or a store.

use std::path::Path;

use ringfence_engine::io::NetOp;
use ringfence_protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use ringfence_protocol::kafka::{Api, RequestHeader};

use super::*;
use crate::limits::budget::Budgets;
use crate::metadata_cache::NodeInfo;
use crate::shard::tests::rig::{limits, topic};

#[test]
fn metadata_is_served_without_a_store() {
    let mut metadata = MetadataCache::new(NodeInfo {
        shards: 1,
        ..NodeInfo::default()
    });
    metadata.put_topic(topic(1, 3, &[]));
    let mut frontend = Frontend::new(
        ShardId(0),
        &metadata,
        &limits(),
        &Arc::default(),
        &Budgets::default(),
    );
    let cx = &mut Context {
        now: Now::default(),
        metadata: &metadata,
        out: &mut Outbox::default(),
    };
    let (conn, peer) = (
        ConnId {
            slot: 0,
            generation: 0,
        },
        "127.0.0.1:9".parse().unwrap(),
    );
    frontend.on_net(
        cx,
        NetEvent::Accepted {
            conn,
            listener: KAFKA_LISTENER,
            peer,
        },
    );
    let header = RequestHeader {
        correlation: 7,
        ..Api::Metadata.header(12)
    };
    frontend.on_net(
        cx,
        NetEvent::Received {
            conn,
            data: &header.encode_request(&MetadataRequest::default())[0],
        },
    );
    assert!(frontend.next_action(cx).is_none());

    let [NetOp::Send { bufs, .. }] = &cx.out.net[..] else {
        panic!("{:?}", cx.out.net)
    };
    let (correlation, response): (_, MetadataResponse) = header.decode_response(&bufs[0]).unwrap();
    assert_eq!((correlation, response.topics[0].partitions.len()), (7, 3));
}

fn assert_independent(path: &Path) {
    if path.is_dir() {
        path.read_dir()
            .unwrap()
            .for_each(|entry| assert_independent(&entry.unwrap().path()));
    } else if !path.ends_with("tests.rs") {
        // Checking a batch needs no store.
        let source = std::fs::read_to_string(path)
            .unwrap()
            .replace("store::validation", "");
        for import in ["crate::shard", "ringfence_engine::store"] {
            assert!(!source.contains(import), "{} uses {import}", path.display());
        }
    }
}

#[test]
fn neither_shard_nor_store_is_imported() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    assert_independent(&source.join("frontend"));
    assert_independent(&source.join("group"));
}
