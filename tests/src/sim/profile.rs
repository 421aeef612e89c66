//! Fault profiles: the faults of a run, and the guarantees that the store must keep under them.

use std::fmt;
use std::str::FromStr;

use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, Rng, When};
use ringfence_engine::io::{DiskError, FileClass};

/// A set of faults with one contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    /// Only crashes, stalls and slow operations. Everything acknowledged survives; nothing is fenced.
    Calm,
    /// The disk fills up and is freed again. Produce is refused with a typed error; nothing else changes.
    Enospc,
    /// Operations fail with EIO, writes tear and then fail, syncs fail. Typed errors and fences; after a restart on
    /// a healthy disk everything acknowledged is there.
    Eio,
    /// Full disk, EIO, short writes, failed syncs and stalls together; the contract of `eio`.
    Flaky,
    /// Bits flip, and writes are lost or misdirected, also while the disk is full. Wrong bytes are never served: reads
    /// of damaged ranges fail with typed errors, and everything else is intact.
    Rot,
    /// Once per run, after an idle period, a bit of the journal flips while the process is down. The contract of `rot`.
    Decay,
    /// Operations hang for seconds. Appends are refused meanwhile, every request completes in time, and nothing else
    /// changes.
    Slow,
}

impl Profile {
    /// All of them.
    pub const ALL: [Profile; 7] = [
        Profile::Calm,
        Profile::Enospc,
        Profile::Eio,
        Profile::Flaky,
        Profile::Rot,
        Profile::Decay,
        Profile::Slow,
    ];

    /// Whether operations may fail, so that partitions or the shard may be fenced.
    #[must_use]
    pub fn may_fence(self) -> bool {
        matches!(
            self,
            Profile::Eio | Profile::Flaky | Profile::Rot | Profile::Decay
        )
    }

    /// Whether acknowledged bytes may become unreadable (never wrong).
    #[must_use]
    pub fn may_damage(self) -> bool {
        matches!(self, Profile::Rot | Profile::Decay)
    }

    /// Whether the disk may fill up.
    #[must_use]
    pub fn may_fill(self) -> bool {
        matches!(self, Profile::Enospc | Profile::Flaky | Profile::Rot)
    }

    /// Draws the faults for one incarnation of the process.
    #[must_use]
    pub fn faults(self, rng: &mut Rng) -> Vec<Fault> {
        let mut faults = Vec::new();
        // A stalled Mark would leave the last frame unconfirmed, so that its corruption would look like a torn tail.
        if self != Profile::Decay && rng.odds(1, 3) {
            let stall = FaultKind::Stall(rng.between(10_000_000, 3_000_000_000));
            faults.push(Fault::new(stall, When::OneIn(rng.between(20, 400))).at_most(3));
        }
        match self {
            Profile::Calm | Profile::Enospc | Profile::Decay => {}
            Profile::Eio => faults.extend(failures(rng)),
            Profile::Flaky => {
                faults.extend(failures(rng));
                let refuse = FaultKind::Error(DiskError::NoSpace);
                let kind = *rng.pick(&[OpKind::Allocate, OpKind::MakeDir, OpKind::Open, OpKind::Write]);
                let segment = Fault::new(refuse, When::OneIn(rng.between(5, 60))).kind(kind);
                faults.push(segment.path("logs/").at_most(4));
            }
            Profile::Rot => faults.extend(rot(rng)),
            Profile::Slow => faults.extend(hangs(rng)),
        }
        faults
    }
}

fn failures(rng: &mut Rng) -> Vec<Fault> {
    let eio = FaultKind::Error(DiskError::Io(5));
    let kinds = [
        OpKind::Write,
        OpKind::Write,
        OpKind::Read,
        OpKind::Sync,
        OpKind::SyncAll,
        OpKind::SyncDir,
        OpKind::Allocate,
        OpKind::Rename,
        OpKind::Open,
        OpKind::Unlink,
        OpKind::Resize,
        OpKind::MakeDir,
    ];
    let classes = [
        FileClass::Segment,
        FileClass::Segment,
        FileClass::Index,
        FileClass::Epochs,
        FileClass::Checkpoint,
        FileClass::Journal,
    ];
    let count = rng.between(1, 2);
    let mut faults: Vec<Fault> = (0..count)
        .map(|_| {
            let kind = *rng.pick(&kinds);
            let fault = Fault::new(eio, When::Nth(rng.below(60))).kind(kind);
            match kind {
                OpKind::Write | OpKind::Read | OpKind::Sync => fault.class(*rng.pick(&classes)),
                _ => fault,
            }
        })
        .collect();
    if rng.odds(1, 2) {
        let short = Fault::new(FaultKind::ShortWrite, When::Nth(rng.below(200)));
        faults.push(short.class(*rng.pick(&classes)));
    }
    faults
}

fn hangs(rng: &mut Rng) -> Vec<Fault> {
    let hang = |rng: &mut Rng| {
        let stall = FaultKind::Stall(rng.between(100_000_000, 8_000_000_000));
        let fault = Fault::new(stall, When::OneIn(rng.between(3, 40))).at_most(3);
        match rng.below(5) {
            0 => fault,
            1 => fault.kind(OpKind::SyncAll),
            2 => fault.kind(OpKind::Allocate),
            3 => fault.class(FileClass::Segment),
            _ => fault.class(FileClass::Journal),
        }
    };
    (0..rng.between(1, 3)).map(|_| hang(rng)).collect()
}

/// Draws corruption outside the journal. A corrupt last frame and a crash within the Mark window look like a torn tail,
/// which is a documented limit of a single replica. [`Profile::Decay`] covers the journal.
fn rot(rng: &mut Rng) -> Vec<Fault> {
    let classes = [
        FileClass::Segment,
        FileClass::Segment,
        FileClass::Index,
        FileClass::Epochs,
        FileClass::Checkpoint,
    ];
    let kinds = [
        FaultKind::FlipOnWrite,
        FaultKind::FlipOnRead,
        FaultKind::Misdirect,
        FaultKind::Lose,
    ];
    let fault = Fault::new(*rng.pick(&kinds), When::Nth(rng.below(100)));
    vec![fault.class(*rng.pick(&classes))]
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Profile::Calm => "calm",
            Profile::Enospc => "enospc",
            Profile::Eio => "eio",
            Profile::Flaky => "flaky",
            Profile::Rot => "rot",
            Profile::Decay => "decay",
            Profile::Slow => "slow",
        })
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Profile, String> {
        let found = Profile::ALL
            .into_iter()
            .find(|profile| profile.to_string() == text);
        found.ok_or_else(|| {
            format!("unknown profile {text}: one of calm, enospc, eio, flaky, rot, decay, slow")
        })
    }
}
