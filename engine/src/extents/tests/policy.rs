//! The choice of path, on devices that are given by their costs.

use std::assert_matches;

use super::{K, MS};
use crate::config::StoreConfig;
use crate::extents::policy::{Arrival, Route, Slack, WritePolicy};
use crate::io::scheduler::{Traffic, TrafficMeter};
use crate::types::{LogNo, ShardId};

const SECOND: u64 = 1000 * MS;
const LOGS: u64 = 16;
const LIGHT: LogNo = LogNo(LOGS as u32);

/// Writes 60 MB/s, and a synced write to a segment costs it as much as `fixed` bytes.
#[derive(Clone, Copy)]
struct Drive {
    ns_per_byte: u64,
    fixed: u64,
    latency_ns: u64,
}

const DRIVE: Drive = Drive {
    ns_per_byte: 16,
    fixed: 10 * K,
    latency_ns: MS / 10,
};

struct Shard {
    policy: WritePolicy,
    drive: Drive,
    device: TrafficMeter,
    written: Traffic,
    now: u64,
}

fn arrival(log: LogNo, bytes: u64) -> Arrival {
    Arrival {
        log,
        bytes,
        log_backlog: 0,
        is_awaited: true,
    }
}

impl Shard {
    fn on(drive: Drive) -> Shard {
        let mut policy = WritePolicy::new(&StoreConfig::new(1, ShardId(0)));
        policy.note_frame(drive.latency_ns);
        Shard {
            policy,
            drive,
            device: TrafficMeter::default(),
            written: Traffic::default(),
            now: 0,
        }
    }

    fn route(&mut self, log: LogNo, bytes: u64) -> Route {
        self.policy.route(self.now, arrival(log, bytes), || Slack::Ample)
    }

    /// Each log sends `queue` bytes and waits for them. Returns how many were gathered.
    fn round(&mut self, queue: u64) -> u64 {
        let gathered = (0..LOGS as u32).filter(|log| self.route(LogNo(*log), queue) == Route::Gathered);
        let gathered = gathered.count() as u64;
        assert_eq!(
            self.route(LIGHT, K),
            Route::Journal,
            "a light producer keeps the journal"
        );
        self.policy
            .end_turn(self.now, LOGS * queue, self.written, &self.device);
        let bytes = (2 * LOGS - gathered) * queue;
        self.now +=
            ((bytes + gathered * self.drive.fixed) * self.drive.ns_per_byte).max(self.drive.latency_ns);
        self.written.bytes += bytes;
        self.written.extent_bytes += gathered * queue;
        self.written.extents += gathered;
        gathered
    }

    /// The seconds in which the path has changed, and whether it ends as gathered.
    fn run(&mut self, queue: u64, seconds: u64) -> (Vec<u64>, bool) {
        let (start, mut changes, mut is_gathered) = (self.now, Vec::new(), self.round(queue) > 0);
        while self.now < start + seconds * SECOND {
            if (self.round(queue) > 0) != is_gathered {
                is_gathered = !is_gathered;
                changes.push((self.now - start) / SECOND);
            }
        }
        (changes, is_gathered)
    }
}

#[test]
fn a_queue_for_a_slow_drive_is_gathered_after_a_short_burst_and_stays_so() {
    for queue in [20 * K, 40 * K, 200 * K] {
        let (changes, is_gathered) = Shard::on(DRIVE).run(queue, 300);
        assert!(
            is_gathered && matches!(changes[..], [3 | 4]),
            "{queue}: {changes:?}"
        );
    }
}

#[test]
fn a_short_backlog_is_gathered_only_if_other_shards_load_the_drive_too() {
    for shards in [1, 4] {
        let mut shard = Shard::on(DRIVE);
        let routes = (0..2_000).map(|_| {
            let route = shard.route(LogNo(0), 40 * K);
            shard
                .policy
                .end_turn(shard.now, 40 * K, shard.written, &shard.device);
            shard.written.bytes += 80 * K;
            shard.device.add(Traffic {
                bytes: (shards - 1) * 80 * K,
                ..Traffic::default()
            });
            shard.now += 5 * MS;
            route
        });
        assert_eq!(Vec::from_iter(routes).contains(&Route::Gathered), shards > 1);
    }
}

#[test]
fn short_queues_take_the_journal() {
    assert_eq!(Shard::on(DRIVE).run(12 * K, 300), (vec![], false));
}

#[test]
fn a_drive_that_is_distant_but_has_room_keeps_the_journal() {
    let distant = Drive {
        latency_ns: 30 * MS,
        ..DRIVE
    };
    assert_eq!(Shard::on(distant).run(40 * K, 300), (vec![], false));
}

#[test]
fn a_drive_with_few_operations_gets_only_long_runs_and_is_rarely_tried_again() {
    let drive = Drive {
        fixed: 100 * K,
        ..DRIVE
    };
    let (changes, is_gathered) = Shard::on(drive).run(40 * K, 150);
    assert!(!is_gathered && changes.len() == 6, "{changes:?}");
    assert!(changes.chunks(2).all(|it| it[1] - it[0] <= 3), "{changes:?}");
    assert_matches!(Shard::on(drive).run(150 * K, 150), (changes, true) if changes.len() == 1);
}

#[test]
fn the_choice_survives_a_pause_of_the_drive_and_follows_a_change_of_its_speed() {
    let mut shard = Shard::on(DRIVE);
    shard.run(40 * K, 10);
    shard.now += SECOND / 2;
    assert_eq!(shard.run(40 * K, 10), (vec![], true));
    shard.drive.ns_per_byte *= 3;
    let (changes, is_gathered) = shard.run(40 * K, 100);
    assert!(is_gathered && changes.iter().all(|it| *it < 10), "{changes:?}");
}

#[test]
fn gathering_ends_with_the_load() {
    let mut shard = Shard::on(DRIVE);
    shard.run(40 * K, 10);
    shard.now += 2 * SECOND;
    assert_eq!(shard.route(LogNo(0), K), Route::Journal);
    shard.run(40 * K, 10);
    assert_matches!(shard.run(K, 10), (changes, false) if changes.iter().all(|it| *it <= 2));
}

/// The drive keeps up with 0.7 of its rate only by extents, and then has short queues.
#[test]
fn a_steady_load_stays_gathered_while_the_journal_could_not_take_it() {
    let mut shard = Shard::on(Drive { fixed: K, ..DRIVE });
    shard.run(40 * K, 10);
    let mut gathered_seconds = |tenths: u64, seconds: u64| {
        let step_ns = LOGS * 4 * K * DRIVE.ns_per_byte * 10 / tenths;
        let steps = (0..seconds * SECOND / step_ns).filter(|_| {
            let end = shard.now + step_ns;
            let gathered = shard.round(4 * K);
            shard.now = end;
            gathered == LOGS
        });
        (steps.count() as u64 * step_ns).div_ceil(SECOND)
    };
    assert_eq!(gathered_seconds(7, 200), 200);
    assert!(gathered_seconds(3, 20) <= 2);
}

#[test]
fn a_partition_whose_load_becomes_light_returns_to_the_journal() {
    let (mut shard, log) = (Shard::on(Drive { fixed: 0, ..DRIVE }), LogNo(LIGHT.0 + 1));
    for (bytes, expected) in [(40 * K, Route::Gathered), (K, Route::Journal)] {
        for _ in 0..500 {
            shard.route(log, bytes);
            shard.round(40 * K);
        }
        assert_eq!(shard.route(log, bytes), expected);
    }
}

#[test]
fn a_flood_or_a_catch_up_is_no_burst() {
    let batch = Arrival {
        log_backlog: 256 * K,
        ..arrival(LogNo(0), K)
    };
    let route = |batch, slack| Shard::on(DRIVE).policy.route(0, batch, || slack);
    assert_eq!(route(batch, Slack::Ample), Route::Journal);
    assert_eq!(route(batch, Slack::Flooded), Route::Gathered);
    assert_eq!(route(arrival(LogNo(0), K), Slack::Flooded), Route::Journal);
    let catch_up = Arrival {
        is_awaited: false,
        ..batch
    };
    assert_eq!(route(catch_up, Slack::Ample), Route::Gathered);
}

#[test]
fn a_hiccup_earns_only_a_part_of_a_burst() {
    let mut shard = Shard::on(DRIVE);
    let mut journaled = |now| {
        shard.now = now;
        (0..)
            .take_while(|_| shard.route(LogNo(0), 1024 * K) == Route::Journal)
            .count()
    };
    assert_eq!(
        [0, 900, 1_950, 6_000].map(|ms| journaled(ms * MS)),
        [576, 0, 11, 576]
    );
}
