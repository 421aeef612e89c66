//! Batches whose validation takes many turns.

use ringfence_engine::formats::batch::compress;
use ringfence_protocol::native::{Acks, ProduceBatch};

use super::replicas::{Nodes, partition};
use super::rig::{MS, Rig, at, batch, produce, produced};
use crate::work::{WorkKind, WorkResult};
use crate::{BufSlice, MonoTime, Offset, WireError};

fn zstd(value_bytes: usize) -> BufSlice {
    BufSlice::copy_of(&compress(&batch(value_bytes), 4).unwrap())
}

#[test]
fn a_highly_compressible_batch_keeps_its_place_and_lets_other_clients_pass() {
    let mut rig = Rig::new(1);
    let topic = rig.topic(1, 2, &[]);
    let (slow, other) = (rig.connect(0), rig.connect(0));
    let to = |index, records| produce(Acks::All, vec![(at(topic, index), records)]);
    let large = zstd(60 << 20);
    for records in [large.clone(), large.clone(), large, batch(1), zstd(1)] {
        rig.send(slow, &to(0, records));
    }
    rig.send(other, &to(1, zstd(1)));
    while !rig.has_response(other) && rig.shard(0).produces.is_validating() {
        rig.run(MS / 10);
    }
    assert_eq!(produced(rig.response(other)), [(None, Some(0))]);
    assert!(rig.shard(0).produces.is_validating());
    assert_eq!(rig.shard(0).next_wake(), Some(MonoTime::ZERO));
    rig.run(300 * MS);
    let responses: Vec<_> = rig.responses(slow).into_iter().flat_map(produced).collect();
    assert_eq!(responses, [0, 1, 2, 3, 4].map(|offset| (None, Some(offset))));
}

#[test]
fn a_leader_that_is_deposed_during_validation_appends_nothing() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    let batch = ProduceBatch {
        partition: partition(),
        epoch: None,
        records: zstd(60 << 20),
    };
    nodes.begin(1, WorkKind::produce(Acks::Leader, vec![(0, batch)]));
    nodes.lead(2, 2, &[1, 2], &[1, 2]);
    nodes.run(300 * MS);
    let Some(WorkResult::Produce(parts)) = nodes.response() else {
        panic!("no response")
    };
    assert_eq!(parts[0].1.error, Some(WireError::NotLeaderOrFollower));
    assert_eq!(nodes.log_end(1), Offset(0));
}
