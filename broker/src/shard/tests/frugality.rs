//! What large requests of Kafka clients cost: memory in proportion to their bytes, none when their connection is gone, and each name is
//! looked up a few times, not once per item.

use super::rig::{MS, Rig};
use crate::error::WireError;
use crate::kafka::Api;
use crate::kafka::tests::{Source, asked};
use crate::native::{Refusal, Response};

/// Bytes of a request, about.
const BYTES: usize = 100_000;
/// Bytes of memory for each of them, at most: the number of a partition takes four, and its refusal is a sentence. And some that every request may take.
const FACTOR: u64 = 128;
const FIXED: u64 = 256 << 10;

const LONGEST_PAUSE: u64 = 21 * MS;

/// What the rig's topic is called, and a setting of it that is long.
const WORDS: &[&str] = &["topic-1", LIST, "retention.ms", "1"];
const LIST: &str = "leader.replication.throttled.replicas";

fn check(rig: &mut Rig, api: Api, version: i16, seed: u64) {
    let frame = asked(api, version, &mut Source::large(seed, BYTES, WORDS));
    let what = format!("{api:?} {version}, seed {seed}, {} bytes", frame.len());
    let before = rig.shard(0).metadata.looked_up.get();
    let is_answered = seed.is_multiple_of(2);
    let memory = allocation_counter::measure(|| {
        let client = rig.dial_kafka();
        rig.send_bytes(client, &frame);
        if is_answered {
            while rig.answer_admin(usize::MAX, |_| refused()) > 0 {}
        }
        rig.run(2 * MS);
        rig.hang_up(client);
        while rig.answer_admin(usize::MAX, |_| refused()) > 0 {}
        // Some answers come after a pause.
        rig.run(LONGEST_PAUSE);
        rig.news.clear();
        rig.forget(client);
    });
    assert!(
        memory.bytes_max <= FIXED + FACTOR * frame.len() as u64,
        "{what}: {memory:?}"
    );
    assert!(memory.bytes_current <= FIXED as i64, "{what}: {memory:?}");
    let looked_up = rig.shard(0).metadata.looked_up.get() - before;
    assert!(looked_up <= 4 * frame.len(), "{what}: {looked_up} bytes of names");
}

fn refused() -> Response<ringfence_engine::io::buf::BufSlice> {
    Response::Refused(Refusal::of(WireError::NotController))
}

#[test]
fn a_request_costs_a_small_multiple_of_its_bytes() {
    let mut rig = Rig::new(1);
    let long = vec!["0:1"; 2_000].join(",");
    rig.topic(1, 4, &[(LIST, &long)]);
    for api in Api::ALL {
        let (first, last) = api.versions();
        for version in [first, last] {
            (0..24).for_each(|seed| check(&mut rig, *api, version, seed));
        }
    }
}
