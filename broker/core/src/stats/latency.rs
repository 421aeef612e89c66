//! Request latency by API. A request's histogram is found by its number on the wire, without allocation or hashing.

use ringfence_protocol::native::{self, Header};
use ringfence_protocol::{Protocol, kafka};

use crate::MonoTime;
use crate::stats::Histogram;

/// API numbers that each table has room for; a test checks that every served API fits.
const NUMBERS: usize = 96;

/// Where each table begins: native requests, Kafka requests, and Kafka requests inside native frames.
const NATIVE: usize = 0;
const KAFKA: usize = NUMBERS;
const ENVELOPED: usize = 2 * NUMBERS;

/// An API of either protocol, as an index into a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ApiIndex(usize);

impl ApiIndex {
    pub(crate) const COUNT: usize = ENVELOPED + NUMBERS;

    pub(crate) fn of_native(api: native::Api) -> ApiIndex {
        ApiIndex(NATIVE + usize::from(api.number()))
    }

    /// On the Kafka port, and inside a native frame.
    pub(crate) fn of_kafka(api: kafka::Api) -> [ApiIndex; 2] {
        [KAFKA, ENVELOPED].map(|table| ApiIndex(table + api as usize))
    }

    pub(crate) fn get(self) -> usize {
        self.0
    }
}

/// A request that is being timed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timer {
    histogram: usize,
    started: MonoTime,
}

impl Timer {
    /// Starts timing a complete frame; `None` if its API number is beyond all that are served.
    pub(crate) fn start(now: MonoTime, protocol: Protocol, frame: &[u8]) -> Option<Timer> {
        let (table, number) = match protocol {
            Protocol::Kafka => (KAFKA, kafka_key(frame)?),
            Protocol::Native => match Header::peek(frame, usize::MAX).ok()?? {
                header if header.is(native::Api::Envelope) => (ENVELOPED, kafka_key(tail(frame)?)?),
                header => (NATIVE, usize::from(header.api)),
            },
        };
        (number < NUMBERS).then_some(Timer {
            histogram: table + number,
            started: now,
        })
    }

    pub(crate) fn api(self) -> ApiIndex {
        ApiIndex(self.histogram)
    }

    pub(crate) fn started(self) -> MonoTime {
        self.started
    }

    /// Starts timing a Hello that another shard handed over.
    pub(crate) fn hello(now: MonoTime) -> Timer {
        Timer {
            histogram: NATIVE + usize::from(native::Api::Hello.number()),
            started: now,
        }
    }
}

fn kafka_key(frame: &[u8]) -> Option<usize> {
    let key = frame.get(kafka::LENGTH..)?.first_chunk()?;
    Some(usize::from(u16::from_be_bytes(*key)))
}

/// What follows the head of a native frame.
pub(crate) fn tail(frame: &[u8]) -> Option<&[u8]> {
    let (head_len, rest) = frame.get(native::HEADER..)?.split_first_chunk()?;
    rest.get(usize::try_from(u32::from_le_bytes(*head_len)).ok()?..)
}

/// One shard's histograms.
#[derive(Debug)]
pub struct RequestLatencies(Box<[Histogram]>);

impl Default for RequestLatencies {
    fn default() -> RequestLatencies {
        RequestLatencies((0..ApiIndex::COUNT).map(|_| Histogram::default()).collect())
    }
}

impl RequestLatencies {
    pub(crate) fn record(&self, timer: Timer, now: MonoTime) {
        self.0[timer.histogram].record(now.since(timer.started));
    }

    /// Protocol, API name and histogram of every API that has been used. A native API and an enveloped one can share a name.
    pub fn used(&self) -> impl Iterator<Item = (&'static str, String, &Histogram)> {
        served().filter_map(|(protocol, at, api)| {
            let histogram = self.0.get(at)?;
            let is_used = histogram.read().0.iter().any(|count| *count > 0);
            is_used.then(|| (protocol, format!("{api:?}"), histogram))
        })
    }
}

/// Protocol and histogram index of every served API, and the API, whose debug form is its name.
fn served() -> impl Iterator<Item = (&'static str, usize, &'static dyn std::fmt::Debug)> {
    let native = native::Api::LAYOUTS.iter();
    let native = native.map(|api| ("native", NATIVE + usize::from(api.number()), api as _));
    let kafka = |protocol, table: usize| {
        let apis = kafka::Api::ALL.iter();
        apis.map(move |api| (protocol, table + *api as usize, api as _))
    };
    native
        .chain(kafka("kafka", KAFKA))
        .chain(kafka("native", ENVELOPED))
}

#[cfg(test)]
mod tests {
    use ringfence_engine::io::buf::BufSlice;
    use ringfence_protocol::native::envelope;

    use super::*;

    fn kafka_frame(key: i16) -> Vec<u8> {
        [&[0, 0, 0, 2][..], &key.to_be_bytes()].concat()
    }

    /// What is exported after one request that took 5 ns.
    fn exported(protocol: Protocol, frame: &[u8]) -> Vec<String> {
        let latencies = RequestLatencies::default();
        if let Some(timer) = Timer::start(MonoTime(10), protocol, frame) {
            latencies.record(timer, MonoTime(15));
        }
        let used = latencies.used();
        used.map(|(protocol, api, histogram)| format!("{protocol} {api} {}", histogram.read().1))
            .collect()
    }

    #[test]
    fn every_served_api_has_its_own_histogram() {
        let mut indexes: Vec<usize> = served().map(|(_, at, _)| at).collect();
        indexes.sort_unstable();
        assert!(indexes.windows(2).all(|pair| pair[0] < pair[1]));
        assert!(
            indexes.iter().all(|at| *at < ENVELOPED + NUMBERS),
            "raise NUMBERS"
        );
    }

    #[test]
    fn kafka_requests_are_named_on_both_ports() {
        assert_eq!(exported(Protocol::Kafka, &kafka_frame(0)), ["kafka Produce 5"]);
        assert_eq!(exported(Protocol::Kafka, &kafka_frame(11)), ["kafka JoinGroup 5"]);
        let pieces = envelope::wrap(0, 1, vec![BufSlice::copy_of(&kafka_frame(8))]);
        let frame: Vec<u8> = pieces.iter().flat_map(|piece| piece.to_vec()).collect();
        assert_eq!(exported(Protocol::Native, &frame), ["native OffsetCommit 5"]);
    }

    #[test]
    fn unknown_and_truncated_requests_are_not_exported() {
        for frame in [kafka_frame(-1), kafka_frame(4), kafka_frame(96), vec![0; 5]] {
            assert!(exported(Protocol::Kafka, &frame).is_empty());
        }
        let empty_envelope = envelope::wrap(0, 1, Vec::new());
        assert!(exported(Protocol::Native, &empty_envelope[0]).is_empty());
    }
}
