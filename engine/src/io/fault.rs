//! Fault plans for disk operations, shared by the simulated disk and the real one.
//!
//! A plan is a list of rules. Each operation is matched against every rule, and the first rule that fires decides the
//! fault. The same rules, random stream and order of operations give the same decisions. This module does no I/O: the
//! simulator (`sim`) and the ring's injector (`uring/inject.rs`) apply the faults.

use std::fmt;

use thiserror::Error;

use super::rng::Rng;
use super::{DiskError, DiskOp, FileClass};

/// A probability of 1. Probabilities are in millionths.
pub const CERTAIN: u32 = 1_000_000;

/// Defines the names by which plans refer to the variants of an enum.
macro_rules! variant_names {
    ($type:ident, $what:literal: $($variant:ident = $name:literal,)*) => {
        impl $type {
            /// All variants, in declaration order.
            pub const ALL: &[$type] = &[$($type::$variant),*];

            /// The name in plans, commands and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)*
                }
            }

            /// The variant with this name.
            ///
            /// # Errors
            /// When the name is unknown; the error lists the valid names.
            pub fn from_name(name: &str) -> Result<$type, FaultError> {
                match name {
                    $($name => Ok($type::$variant),)*
                    _ => Err(FaultError::Unknown {
                        what: $what,
                        found: name.to_owned(),
                        allowed: list(&[$($name),*]),
                    }),
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

fn list(names: &[&str]) -> String {
    names.join(" ")
}

variant_names! { FileClass, "class":
    Journal = "journal",
    Checkpoint = "checkpoint",
    Segment = "segment",
    Index = "index",
    Epochs = "epochs",
    Meta = "metadata",
}

impl FileClass {
    /// Infers the class of a file from its name, for operations that open no file (rename, unlink). Returns `None` for
    /// names that the engine does not use.
    #[must_use]
    pub fn of_path(path: &str) -> Option<FileClass> {
        let name = path.rsplit('/').next().unwrap_or(path);
        let in_journal = path.starts_with("journal/");
        // A cleaned segment has more numbers before its extension.
        match name.split('.').skip(1).find(|part| part.parse::<u64>().is_err()) {
            Some("log" | crate::names::CLEANING) => return Some(FileClass::Segment),
            Some("index") => return Some(FileClass::Index),
            Some(crate::names::DIVERGED) => return Some(FileClass::Meta),
            Some("producers") => return Some(FileClass::Epochs),
            _ => {}
        }
        if name.starts_with("leader-epoch-checkpoint") {
            Some(FileClass::Epochs)
        } else if ["partition.meta", "journal-set", "node.meta"]
            .iter()
            .any(|meta| name.starts_with(meta))
        {
            Some(FileClass::Meta)
        } else if in_journal && name.starts_with("checkpoint-") {
            Some(FileClass::Checkpoint)
        } else if in_journal && name.starts_with(|first: char| first.is_ascii_digit()) {
            Some(FileClass::Journal)
        } else {
            None
        }
    }
}

/// The kind of an operation, as fault plans and statistics name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OpKind {
    Open,
    Close,
    Write,
    Read,
    Sync,
    Resize,
    Allocate,
    Rename,
    Unlink,
    MakeDir,
    RemoveDir,
    SyncDir,
    SyncAll,
    List,
}

variant_names! { OpKind, "operation":
    Open = "open",
    Close = "close",
    Write = "write",
    Read = "read",
    Sync = "sync",
    Resize = "resize",
    Allocate = "allocate",
    Rename = "rename",
    Unlink = "unlink",
    MakeDir = "make-dir",
    RemoveDir = "remove-dir",
    SyncDir = "sync-dir",
    SyncAll = "sync-all",
    List = "list",
}

impl OpKind {
    /// The kind of `op`.
    #[must_use]
    #[doc(hidden)]
    pub fn of(op: &DiskOp) -> OpKind {
        match op {
            DiskOp::Open { .. } => OpKind::Open,
            DiskOp::Close { .. } => OpKind::Close,
            DiskOp::Write { .. } => OpKind::Write,
            DiskOp::Read { .. } => OpKind::Read,
            DiskOp::Sync { .. } => OpKind::Sync,
            DiskOp::Resize { .. } => OpKind::Resize,
            DiskOp::Allocate { .. } | DiskOp::PunchHole { .. } => OpKind::Allocate,
            DiskOp::Rename { .. } => OpKind::Rename,
            DiskOp::Unlink { .. } => OpKind::Unlink,
            DiskOp::MakeDir { .. } => OpKind::MakeDir,
            DiskOp::RemoveDir { .. } => OpKind::RemoveDir,
            DiskOp::SyncDir { .. } => OpKind::SyncDir,
            DiskOp::SyncAll => OpKind::SyncAll,
            DiskOp::List { .. } => OpKind::List,
        }
    }

    /// Whether the operation modifies the disk, so that the timing of a crash relative to it matters.
    #[must_use]
    pub fn changes_disk(self) -> bool {
        !matches!(self, OpKind::Close | OpKind::Read | OpKind::List)
    }

    /// Whether the operation acts on a single file, and so has a file class.
    fn has_class(self) -> bool {
        !matches!(
            self,
            OpKind::MakeDir | OpKind::RemoveDir | OpKind::SyncDir | OpKind::SyncAll | OpKind::List
        )
    }
}

/// What happens to an operation that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The operation fails. On the simulated disk, any sectors of a failed write may have been written. A failed sync
    /// marks its data clean although any sector may be missing, as Linux does, so a later sync does not make that data
    /// durable. On the real disk the operation is not executed at all.
    Error(DiskError),
    /// An arbitrary subset of the sectors is written, then the write fails with EIO.
    TornWrite,
    /// A prefix is written, then the write fails with EIO.
    ShortWrite,
    /// The write completes, but one bit of it is wrong on the disk.
    FlipOnWrite,
    /// One bit of the data read is flipped in memory; the disk is intact.
    FlipOnRead,
    /// The write succeeds, but goes to another block of a file of the same class. Simulated disk only.
    Misdirect,
    /// The write succeeds, but never reaches the disk.
    Lose,
    /// The operation is delayed by this many nanoseconds.
    Stall(u64),
}

impl FaultKind {
    /// Whether the fault can affect this kind of operation. It never fires on other kinds.
    fn applies_to(self, kind: OpKind) -> bool {
        match self {
            FaultKind::Error(DiskError::NoSpace) => !matches!(
                kind,
                OpKind::Close | OpKind::Read | OpKind::Unlink | OpKind::RemoveDir | OpKind::List
            ),
            FaultKind::Error(_) => kind != OpKind::Close,
            FaultKind::Stall(_) => true,
            FaultKind::FlipOnRead => kind == OpKind::Read,
            FaultKind::TornWrite
            | FaultKind::ShortWrite
            | FaultKind::FlipOnWrite
            | FaultKind::Misdirect
            | FaultKind::Lose => kind == OpKind::Write,
        }
    }

    /// Whether the fault corrupts data without reporting an error.
    #[must_use]
    pub fn is_silent(self) -> bool {
        matches!(
            self,
            FaultKind::FlipOnWrite | FaultKind::FlipOnRead | FaultKind::Misdirect | FaultKind::Lose
        )
    }

    /// The fault's name in plans and metrics; `None` for faults that only the simulated disk has.
    #[must_use]
    pub fn effect(self) -> Option<Effect> {
        match self {
            FaultKind::Error(DiskError::NoSpace) => Some(Effect::Enospc),
            FaultKind::Error(_) => Some(Effect::Eio),
            FaultKind::TornWrite => Some(Effect::TornWrite),
            FaultKind::ShortWrite => Some(Effect::ShortWrite),
            FaultKind::FlipOnWrite | FaultKind::FlipOnRead => Some(Effect::BitFlip),
            FaultKind::Misdirect => None,
            FaultKind::Lose => Some(Effect::LostWrite),
            FaultKind::Stall(_) => Some(Effect::Stall),
        }
    }
}

/// A fault as the user names it. Together with the operation, it determines the [`FaultKind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effect {
    /// Some sectors are written, then the write fails with EIO.
    TornWrite,
    /// The first sectors are written, then the write fails with EIO.
    ShortWrite,
    /// The operation fails with EIO.
    Eio,
    /// The operation fails with ENOSPC.
    Enospc,
    /// A write reports success but is not executed.
    LostWrite,
    /// One bit of the data written or read is flipped.
    BitFlip,
    /// The operation is delayed.
    Stall,
}

variant_names! { Effect, "effect":
    TornWrite = "torn-write",
    ShortWrite = "short-write",
    Eio = "eio",
    Enospc = "enospc",
    LostWrite = "lost-write",
    BitFlip = "bit-flip",
    Stall = "stall",
}

impl Effect {
    /// The fault that this effect causes in `operation` (`None`: any applicable operation). Only a stall uses
    /// `stall_ns`.
    ///
    /// # Errors
    /// For a bit flip, unless the operation is a write (flip on disk) or a read (flip in memory).
    pub fn kind(self, operation: Option<OpKind>, stall_ns: u64) -> Result<FaultKind, FaultError> {
        Ok(match self {
            Effect::TornWrite => FaultKind::TornWrite,
            Effect::ShortWrite => FaultKind::ShortWrite,
            Effect::Eio => FaultKind::Error(DiskError::Io(5)),
            Effect::Enospc => FaultKind::Error(DiskError::NoSpace),
            Effect::LostWrite => FaultKind::Lose,
            Effect::BitFlip => match operation {
                Some(OpKind::Write) => FaultKind::FlipOnWrite,
                Some(OpKind::Read) => FaultKind::FlipOnRead,
                Some(other) => return Err(impossible(self, other, &[OpKind::Write, OpKind::Read])),
                None => return Err(FaultError::WhichFlip),
            },
            Effect::Stall => FaultKind::Stall(stall_ns),
        })
    }
}

/// Why a rule is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FaultError {
    /// An unknown class, operation or effect.
    #[error("unknown {what} '{found}'; expected one of: {allowed}")]
    Unknown {
        what: &'static str,
        found: String,
        allowed: String,
    },
    /// An effect that the operation cannot have.
    #[error("effect {effect} does not apply to operation {operation}, only to: {allowed}")]
    Impossible {
        effect: Effect,
        operation: OpKind,
        allowed: String,
    },
    /// A bit flip that names no operation.
    #[error("effect bit-flip needs its operation: write (wrong on the disk) or read (wrong in memory)")]
    WhichFlip,
    /// A class for an operation that concerns no single file.
    #[error("operation {0} concerns no single file, so it has no class; leave the class out")]
    NoClass(OpKind),
    /// A path for `sync-all`, which has none.
    #[error("operation sync-all has no path; leave the path out")]
    NoPath,
}

fn impossible(effect: Effect, operation: OpKind, allowed: &[OpKind]) -> FaultError {
    let names: Vec<&str> = allowed.iter().map(|kind| kind.name()).collect();
    FaultError::Impossible {
        effect,
        operation,
        allowed: list(&names),
    }
}

/// Which of the matching operations a fault hits; counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Only the operation with this index.
    Nth(u64),
    /// The operation with this index and all later ones.
    From(u64),
    /// Each operation, with a probability of 1 in this number.
    OneIn(u64),
    /// Each operation from index `after` on, with a probability of `per_million` in [`CERTAIN`].
    Chance { after: u64, per_million: u32 },
}

/// One entry of a fault plan: a filter on operations, a trigger, and the fault to inject.
#[derive(Debug, Clone)]
pub struct Fault {
    /// The fault to inject.
    pub what: FaultKind,
    /// Which of the matching operations are hit.
    pub when: When,
    /// Only operations of this kind.
    pub kind: Option<OpKind>,
    /// Only operations on files of this class. Directory operations have no class and do not match.
    pub class: Option<FileClass>,
    /// Only operations whose path contains this text.
    pub path: Option<String>,
    /// The maximum number of times that the fault fires.
    pub at_most: u64,
}

impl Fault {
    /// A fault that may hit any operation to which it applies.
    #[must_use]
    pub fn new(what: FaultKind, when: When) -> Fault {
        Fault {
            what,
            when,
            kind: None,
            class: None,
            path: None,
            at_most: u64::MAX,
        }
    }

    /// Only operations of this kind.
    #[must_use]
    pub fn kind(mut self, kind: OpKind) -> Fault {
        self.kind = Some(kind);
        self
    }

    /// Only operations on files of this class.
    #[must_use]
    pub fn class(mut self, class: FileClass) -> Fault {
        self.class = Some(class);
        self
    }

    /// Only operations whose path contains `text`.
    #[must_use]
    pub fn path(mut self, text: &str) -> Fault {
        self.path = Some(text.to_owned());
        self
    }

    /// Limits the fault to firing `times` times.
    #[must_use]
    pub fn at_most(mut self, times: u64) -> Fault {
        self.at_most = times;
        self
    }

    /// Checks that the fault can fire.
    ///
    /// # Errors
    /// When its fields contradict each other; the error says what is allowed.
    pub fn check(&self) -> Result<(), FaultError> {
        let Some(kind) = self.kind else {
            return Ok(());
        };
        if !self.what.applies_to(kind)
            && let Some(effect) = self.what.effect()
        {
            let applies = |kind: &OpKind| self.what.applies_to(*kind);
            let allowed: Vec<OpKind> = OpKind::ALL.iter().copied().filter(applies).collect();
            return Err(impossible(effect, kind, &allowed));
        }
        if self.class.is_some() && !kind.has_class() {
            return Err(FaultError::NoClass(kind));
        }
        if self.path.is_some() && kind == OpKind::SyncAll {
            return Err(FaultError::NoPath);
        }
        Ok(())
    }

    /// Whether it can hit the read of some segment.
    #[must_use]
    #[doc(hidden)]
    pub fn may_hit_segment_reads(&self) -> bool {
        self.matches(
            OpKind::Read,
            Some(FileClass::Segment),
            self.path.as_deref().unwrap_or(""),
        )
    }

    fn matches(&self, kind: OpKind, class: Option<FileClass>, path: &str) -> bool {
        self.what.applies_to(kind)
            && self.kind.is_none_or(|only| only == kind)
            && self.class.is_none_or(|only| Some(only) == class)
            && self.path.as_deref().is_none_or(|text| path.contains(text))
    }
}

/// A fault of a plan, with its counters.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The rule's id within the plan.
    pub id: u32,
    /// The fault, with its filter and trigger.
    pub fault: Fault,
    /// Operations that matched.
    pub seen: u64,
    /// Operations on which the rule fired.
    pub fired: u64,
}

/// A fault that fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hit {
    /// The id of the rule that fired.
    pub rule: u32,
    /// The fault to inject.
    pub what: FaultKind,
}

/// The faults of a disk.
#[derive(Debug, Clone, Default)]
pub struct FaultPlan {
    rules: Vec<Rule>,
}

impl FaultPlan {
    /// Adds a fault under the next id.
    pub fn add(&mut self, fault: Fault) {
        let id = self.rules.last().map_or(1, |last| last.id + 1);
        self.insert(id, fault);
    }

    /// Adds a fault under an id chosen by the caller.
    pub fn insert(&mut self, id: u32, fault: Fault) {
        self.rules.push(Rule {
            id,
            fault,
            seen: 0,
            fired: 0,
        });
    }

    /// Removes the rule, if it exists.
    pub fn remove(&mut self, id: u32) {
        self.rules.retain(|rule| rule.id != id);
    }

    /// Removes all rules.
    pub fn clear(&mut self) {
        self.rules.clear();
    }

    /// The rules, in evaluation order.
    #[must_use]
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Decides whether a fault hits this operation. The first rule that fires wins, but every matching rule counts the
    /// operation.
    #[doc(hidden)]
    pub fn draw(&mut self, kind: OpKind, class: Option<FileClass>, path: &str, rng: &mut Rng) -> Option<Hit> {
        let mut hit = None;
        for rule in &mut self.rules {
            if !rule.fault.matches(kind, class, path) {
                continue;
            }
            let index = rule.seen;
            rule.seen += 1;
            let due = match rule.fault.when {
                When::Nth(n) => index == n,
                When::From(n) => index >= n,
                When::OneIn(n) => rng.odds(1, n),
                When::Chance { after, per_million } => {
                    index >= after && rng.odds(u64::from(per_million), u64::from(CERTAIN))
                }
            };
            if due && hit.is_none() && rule.fired < rule.fault.at_most {
                rule.fired += 1;
                hit = Some(Hit {
                    rule: rule.id,
                    what: rule.fault.what,
                });
            }
        }
        hit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_is_read_back_and_others_name_what_there_is() {
        for class in FileClass::ALL {
            assert_eq!(FileClass::from_name(class.name()), Ok(*class));
        }
        for kind in OpKind::ALL {
            assert_eq!(OpKind::from_name(kind.name()), Ok(*kind));
        }
        for effect in Effect::ALL {
            assert_eq!(Effect::from_name(effect.name()), Ok(*effect));
        }
        let text = Effect::from_name("explode").unwrap_err().to_string();
        assert!(
            text.contains("'explode'") && text.contains("torn-write"),
            "{text}"
        );
    }

    #[test]
    fn what_cannot_happen_is_refused_and_what_can_is_named() {
        let check = |effect: Effect, kind: Option<OpKind>, class: Option<FileClass>| {
            let what = effect.kind(kind, 5)?;
            let mut fault = Fault::new(what, When::From(0));
            (fault.kind, fault.class) = (kind, class);
            fault.check()
        };
        for (effect, kind, allowed) in [
            (Effect::TornWrite, OpKind::Read, "only to: write"),
            (Effect::ShortWrite, OpKind::Sync, "only to: write"),
            (Effect::LostWrite, OpKind::Rename, "only to: write"),
            (Effect::BitFlip, OpKind::Sync, "only to: write read"),
            (Effect::Enospc, OpKind::Read, "only to: open write sync"),
            (Effect::Eio, OpKind::Close, "only to: open write read"),
        ] {
            let text = check(effect, Some(kind), None).unwrap_err().to_string();
            assert!(text.contains(allowed), "{effect} {kind}: {text}");
        }
        assert_eq!(check(Effect::BitFlip, None, None), Err(FaultError::WhichFlip));
        assert_eq!(
            check(Effect::Eio, Some(OpKind::SyncAll), Some(FileClass::Segment)),
            Err(FaultError::NoClass(OpKind::SyncAll))
        );
        assert_eq!(
            check(Effect::Stall, Some(OpKind::Close), Some(FileClass::Index)),
            Ok(())
        );
        assert_eq!(check(Effect::TornWrite, None, Some(FileClass::Journal)), Ok(()));
    }

    #[test]
    fn a_rule_waits_fires_so_often_and_draws_the_same_twice() {
        let fault = |when| Fault::new(FaultKind::Lose, when).kind(OpKind::Write);
        let run = |fault: Fault, seed| {
            let (mut plan, mut rng) = (FaultPlan::default(), Rng::new(seed));
            plan.add(fault);
            let decisions: Vec<bool> = (0..1000)
                .map(|_| plan.draw(OpKind::Write, None, "", &mut rng).is_some())
                .collect();
            (decisions, plan.rules()[0].seen, plan.rules()[0].fired)
        };
        let after = |per_million| When::Chance {
            after: 10,
            per_million,
        };
        let (decisions, seen, fired) = run(fault(after(CERTAIN)).at_most(3), 1);
        assert_eq!((seen, fired), (1000, 3));
        assert_eq!(decisions.iter().position(|hit| *hit), Some(10));
        let (half, _, fired) = run(fault(after(CERTAIN / 2)), 1);
        assert!((400..600).contains(&fired), "{fired}");
        assert_eq!(half, run(fault(after(CERTAIN / 2)), 1).0);
        assert_ne!(half, run(fault(after(CERTAIN / 2)), 2).0);
    }

    #[test]
    fn the_first_rule_that_fires_wins_and_rules_go_by_number() {
        let (mut plan, mut rng) = (FaultPlan::default(), Rng::new(1));
        let stall = Fault::new(FaultKind::Stall(1), When::From(1));
        plan.insert(7, stall.class(FileClass::Segment));
        plan.insert(9, Fault::new(FaultKind::Lose, When::From(0)).path("logs/a"));
        let mut draw = |plan: &mut FaultPlan, path| {
            let hit = plan.draw(OpKind::Write, Some(FileClass::Segment), path, &mut rng);
            hit.map(|hit| hit.rule)
        };
        assert_eq!(draw(&mut plan, "logs/a-0"), Some(9));
        assert_eq!(draw(&mut plan, "logs/a-0"), Some(7));
        plan.remove(7);
        assert_eq!(draw(&mut plan, "logs/b-0"), None);
        assert_eq!(draw(&mut plan, "logs/a-0"), Some(9));
        plan.clear();
        assert_eq!(draw(&mut plan, "logs/a-0"), None);
    }

    #[test]
    fn file_names_determine_classes() {
        for (path, class) in [
            ("logs/t-1/00000000000000000000.log", Some(FileClass::Segment)),
            (
                "logs/t-1/00000000000000000000.log.7.1-delete",
                Some(FileClass::Segment),
            ),
            ("logs/t-1/00000000000000000000.index", Some(FileClass::Index)),
            ("logs/t-1/00000000000000000000.producers", Some(FileClass::Epochs)),
            ("logs/t-1/leader-epoch-checkpoint", Some(FileClass::Epochs)),
            ("logs/t-1/partition.meta", Some(FileClass::Meta)),
            ("journal-set.tmp", Some(FileClass::Meta)),
            ("journal/1/0/000", Some(FileClass::Journal)),
            ("journal/1/0/checkpoint-0", Some(FileClass::Checkpoint)),
            ("logs/t-1", None),
        ] {
            assert_eq!(FileClass::of_path(path), class, "{path}");
        }
    }
}
