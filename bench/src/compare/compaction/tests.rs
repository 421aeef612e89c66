//! Tests of the compaction benchmark's parts that need Kafka, or no broker.

use std::time::Duration;

use super::dataset::Digest;
use super::progress::of_kafka;

const LOG: &str = "\
1000 INFO Cleaner 0: Beginning cleaning of log earlier-0
1900 INFO [kafka-log-cleaner-thread-0]: 
\tLog cleaner thread 0 cleaned log earlier-0 (dirty section = [0, 90])
2000 INFO Cleaner 0: Beginning cleaning of log t-0
2250 INFO [kafka-log-cleaner-thread-0]: 
\tLog cleaner thread 0 cleaned log t-0 (dirty section = [0, 50])
\t1.0 MB of log processed in 0.3 seconds (4.0 MB/sec).
2300 INFO Cleaner 0: Beginning cleaning of log t-0
";

#[test]
fn kafka_is_done_with_the_pass_that_reaches_the_end() {
    let first = of_kafka(LOG, "t", 90).expect("no failure");
    assert_eq!((first.passes, first.is_done), (1, false));
    let log = format!(
        "{LOG}2420 INFO [kafka-log-cleaner-thread-0]: \n\tLog cleaner thread 0 cleaned log t-0 (dirty section = [50, 90])\n"
    );
    let both = of_kafka(&log, "t", 90).expect("no failure");
    assert_eq!(
        (both.passes, both.busy, both.is_done),
        (2, Duration::from_millis(370), true)
    );
    assert!(of_kafka("1 WARN Marking its partition (t-0) as uncleanable", "t", 90).is_err());
}

#[test]
fn digest_covers_offsets_keys_values_and_order() {
    let digest = |records: [(u64, &str, &str); 2]| {
        let mut digest = Digest::default();
        for (offset, key, value) in records {
            digest.add(offset, key.as_bytes(), value.as_bytes());
        }
        digest
    };
    let [first, second] = [(1, "a", "x"), (5, "b", "y")];
    for other in [
        [(0, "a", "x"), second],
        [(1, "c", "x"), second],
        [(1, "a", "z"), second],
        [second, first],
    ] {
        assert_ne!(digest(other), digest([first, second]));
    }
}
