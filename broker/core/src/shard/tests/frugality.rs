//! The cost of large Kafka requests: memory is proportional to their size and is freed on disconnect, and each name is
//! looked up a few times, not once per item.

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::samples::{Source, sample_frame};
use ringfence_protocol::native::{Refusal, Response};

use super::rig::{MS, Rig};
use crate::WireError;

/// Approximate size of a request.
const BYTES: usize = 100_000;
/// Maximum memory per request byte: a four-byte partition index can cause a whole error message. Each request also gets
/// a fixed allowance.
const FACTOR: u64 = 128;
const FIXED: u64 = 256 << 10;

const LONGEST_PAUSE: u64 = 21 * MS;

/// The names of the rig's topic and of a setting with a long value.
const WORDS: &[&str] = &["topic-1", LIST, "retention.ms", "1"];
const LIST: &str = "leader.replication.throttled.replicas";

fn check(rig: &mut Rig, api: Api, version: i16, seed: u64) {
    let frame = sample_frame(api, version, &mut Source::large(seed, BYTES, WORDS));
    let what = format!("{api:?} {version}, seed {seed}, {} bytes", frame.len());
    let before = rig.shard(0).metadata.looked_up.get();
    let has_response = seed.is_multiple_of(2);
    let memory = allocation_counter::measure(|| {
        let client = rig.dial_kafka();
        rig.send_bytes(client, &frame);
        if has_response {
            while rig.respond_as_admin(usize::MAX, |_| refused()) > 0 {}
        }
        rig.run(2 * MS);
        rig.hang_up(client);
        while rig.respond_as_admin(usize::MAX, |_| refused()) > 0 {}
        // Some responses are delayed.
        rig.run(LONGEST_PAUSE);
        rig.events.clear();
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
