//! When a modelled device completes a request.
//!
//! Requests are served in order. Each takes a place in the queue and a token, then the one channel for its bytes, and then the latency.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use clap::ValueEnum;

pub(super) const SECOND_NS: u64 = 1_000_000_000;

/// From when the device begins a request until it completes.
pub(super) type Service = Range<u64>;

/// The drives of `--drive`. Their figures are assumptions.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Kind {
    /// One request at a time: writes take 300 µs and 350 MB/s, reads 100 µs and 700 MB/s
    Serial,
    /// 32 requests at a time, of 1 ms each, within 1,000 MB/s and 16,000 IOPS
    Cloud,
    /// 64 requests at a time: writes take 25 µs and 3 GB/s, reads 90 µs and 7 GB/s; it pauses for 5 ms every second
    Nvme,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Speed {
    pub(super) latency_us: u64,
    pub(super) megabytes: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Spec {
    pub(super) write: Speed,
    pub(super) read: Speed,
    /// Requests at a time.
    pub(super) depth: usize,
    pub(super) iops: u64,
    /// The tokens that an idle device saves up.
    pub(super) burst: u64,
    /// It serves nothing for this long at the start of each second.
    pub(super) pause_ns: u64,
    /// A truncation costs a write of one byte for so many that it frees; `None` if its size is irrelevant.
    pub(super) freed_per_written: Option<u64>,
}

impl Spec {
    /// A device with no limits but its speeds.
    pub(super) fn new(write: Speed, read: Speed) -> Spec {
        Spec {
            write,
            read,
            depth: usize::MAX,
            iops: u64::MAX,
            burst: 0,
            pause_ns: 0,
            freed_per_written: Some(64),
        }
    }
}

impl Kind {
    pub(super) fn spec(self) -> Spec {
        let speed = |latency_us, megabytes| Speed {
            latency_us,
            megabytes,
        };
        match self {
            Kind::Serial => Spec {
                depth: 1,
                ..Spec::new(speed(300, 350), speed(100, 700))
            },
            Kind::Cloud => Spec {
                depth: 32,
                iops: 16_000,
                burst: 1_600,
                freed_per_written: None,
                ..Spec::new(speed(1000, 1000), speed(1000, 1000))
            },
            Kind::Nvme => Spec {
                depth: 64,
                pause_ns: 5_000_000,
                ..Spec::new(speed(25, 3000), speed(90, 7000))
            },
        }
    }
}

#[derive(Debug)]
pub(super) struct Device {
    spec: Spec,
    /// When the requests that have a place complete.
    places: BinaryHeap<Reverse<u64>>,
    next_token: u64,
    channel_free_at: u64,
}

impl Device {
    pub(super) fn new(spec: Spec) -> Device {
        Device {
            spec,
            places: BinaryHeap::new(),
            next_token: 0,
            channel_free_at: 0,
        }
    }

    pub(super) fn write(&mut self, now: u64, bytes: u64) -> Service {
        self.serve(now, bytes, self.spec.write)
    }

    pub(super) fn read(&mut self, now: u64, bytes: u64) -> Service {
        self.serve(now, bytes, self.spec.read)
    }

    pub(super) fn truncate(&mut self, now: u64, freed: u64) -> Service {
        self.write(now, self.spec.freed_per_written.map_or(0, |each| freed / each))
    }

    fn serve(&mut self, now: u64, bytes: u64, speed: Speed) -> Service {
        let ready = self.await_place(now).max(self.channel_free_at);
        let start = self.take_token(ready);
        let start = start.max(start - start % SECOND_NS + self.spec.pause_ns);
        self.channel_free_at = start + bytes * 1000 / speed.megabytes;
        let end = self.channel_free_at + speed.latency_us * 1000;
        self.places.push(Reverse(end));
        start..end
    }

    fn await_place(&mut self, mut at: u64) -> u64 {
        while let Some(&Reverse(end)) = self.places.peek()
            && (end <= at || self.places.len() >= self.spec.depth)
        {
            self.places.pop();
            at = at.max(end);
        }
        at
    }

    fn take_token(&mut self, at: u64) -> u64 {
        let interval = SECOND_NS / self.spec.iops;
        let due = self.next_token.max(at.saturating_sub(self.spec.burst * interval));
        self.next_token = due + interval;
        due.max(at)
    }
}
