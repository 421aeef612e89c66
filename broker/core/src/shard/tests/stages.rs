//! The histograms of a produce's stages.

use ringfence_protocol::native::Acks;

use super::rig::{MS, Rig, at, batch, produce};

#[test]
fn a_request_counts_once_and_a_lone_replica_waits_only_for_its_journal() {
    for shards in [1, 2] {
        let mut rig = Rig::new(shards);
        let (topic, client) = (rig.topic(1, 4, &[]), rig.connect(0));
        let to_all = |acks| produce(acks, (0..4).map(|index| (at(topic, index), batch(100))).collect());
        let refused = produce(Acks::All, vec![(at(topic, 9), batch(100))]);
        for request in [
            to_all(Acks::All),
            to_all(Acks::Leader),
            to_all(Acks::None),
            refused,
        ] {
            rig.send(client, &request);
            rig.run(50 * MS);
        }
        let stages = rig.stats(0).produce_stages.histograms().each_ref();
        assert_eq!(stages.map(|it| it.read().0.iter().sum::<u64>()), [2; 4]);
        let [_, journal, replication, _] = stages.map(|it| it.read().1);
        assert!(journal > 0 && replication == 0, "{journal} {replication}");
    }
}
