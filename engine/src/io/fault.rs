//! What goes wrong at the disk port, and when: the words and the plan, for the simulated disk and for the real one.
//!
//! A plan is a list of rules. Each operation is shown to every rule; the first that fires decides what happens. The same
//! rules, random stream and order of operations give the same decisions. Nothing here touches a disk: the simulator
//! (`sim`) and the injector of the ring (`uring/inject.rs`) carry the decisions out.

use std::fmt;

use thiserror::Error;

use super::rng::Rng;
use super::{DiskError, DiskOp, FileClass};

/// Chances are counted in millionths.
pub const CERTAIN: u32 = 1_000_000;

/// Names that a plan uses for the variants of an enum, each defined once.
macro_rules! words {
    ($type:ident, $what:literal: $($variant:ident = $name:literal,)*) => {
        impl $type {
            /// Every one, in the order of the table.
            pub const ALL: &[$type] = &[$($type::$variant),*];

            /// The name in plans, commands and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)*
                }
            }

            /// The one with this name.
            ///
            /// # Errors
            /// The names that there are.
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

words! { FileClass, "class":
    Journal = "journal",
    Checkpoint = "checkpoint",
    Segment = "segment",
    Index = "index",
    Epochs = "epochs",
    Meta = "metadata",
}

impl FileClass {
    /// The class of the file at `path`, told by its name, for operations that open nothing (rename, unlink); `None` for
    /// names that are no file of ours.
    #[must_use]
    pub fn of_path(path: &str) -> Option<FileClass> {
        let name = path.rsplit('/').next().unwrap_or(path);
        let in_journal = path.starts_with("journal/");
        // A cleaned segment has more numbers before its extension.
        match name.split('.').skip(1).find(|part| part.parse::<u64>().is_err()) {
            Some("log" | crate::names::CLEANING) => return Some(FileClass::Segment),
            Some("index") => return Some(FileClass::Index),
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

words! { OpKind, "operation":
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
    pub fn of(op: &DiskOp) -> OpKind {
        match op {
            DiskOp::Open { .. } => OpKind::Open,
            DiskOp::Close { .. } => OpKind::Close,
            DiskOp::Write { .. } => OpKind::Write,
            DiskOp::Read { .. } => OpKind::Read,
            DiskOp::Sync { .. } => OpKind::Sync,
            DiskOp::Resize { .. } => OpKind::Resize,
            DiskOp::Allocate { .. } => OpKind::Allocate,
            DiskOp::Rename { .. } => OpKind::Rename,
            DiskOp::Unlink { .. } => OpKind::Unlink,
            DiskOp::MakeDir { .. } => OpKind::MakeDir,
            DiskOp::RemoveDir { .. } => OpKind::RemoveDir,
            DiskOp::SyncDir { .. } => OpKind::SyncDir,
            DiskOp::SyncAll => OpKind::SyncAll,
            DiskOp::List { .. } => OpKind::List,
        }
    }

    /// Whether a crash before, during or after it can leave different disks.
    #[must_use]
    pub fn changes_disk(self) -> bool {
        !matches!(self, OpKind::Close | OpKind::Read | OpKind::List)
    }

    /// Whether it concerns one file, which then has a class.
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
    /// It fails. On the simulated disk a write may have reached the disk in any of its sectors, and a failed sync marks
    /// what it covered clean although any sector of it may be missing, as Linux does: a later sync then promises
    /// nothing. On the real disk the operation is not executed at all.
    Error(DiskError),
    /// Any sectors of the write land, then it fails with EIO.
    TornWrite,
    /// A prefix of the write lands, then it fails with EIO.
    ShortWrite,
    /// The write completes, but one bit of it is wrong on the disk.
    FlipOnWrite,
    /// One bit of what is read is wrong in memory; the disk is fine.
    FlipOnRead,
    /// The write completes, but landed on another block of a file of the same class. On the simulated disk only.
    Misdirect,
    /// The write completes, but never lands.
    Lose,
    /// It takes this many nanoseconds longer.
    Stall(u64),
}

impl FaultKind {
    /// Whether the fault makes sense for this kind of operation; elsewhere it never fires.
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

    /// Whether the fault leaves wrong bytes behind without telling anyone.
    #[must_use]
    pub fn is_silent(self) -> bool {
        matches!(
            self,
            FaultKind::FlipOnWrite | FaultKind::FlipOnRead | FaultKind::Misdirect | FaultKind::Lose
        )
    }

    /// How plans and metrics name it; `None` for what only the simulated disk does.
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

/// What a person asks for; with the operation it is a [`FaultKind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effect {
    /// Some sectors of a write land, then it fails with EIO.
    TornWrite,
    /// The first sectors of a write land, then it fails with EIO.
    ShortWrite,
    /// It fails with EIO.
    Eio,
    /// It fails with ENOSPC.
    Enospc,
    /// A write is reported done and never made.
    LostWrite,
    /// One bit of what is written or read is wrong.
    BitFlip,
    /// It takes longer.
    Stall,
}

words! { Effect, "effect":
    TornWrite = "torn-write",
    ShortWrite = "short-write",
    Eio = "eio",
    Enospc = "enospc",
    LostWrite = "lost-write",
    BitFlip = "bit-flip",
    Stall = "stall",
}

impl Effect {
    /// What it means for `operation` (`None`: all it can happen to); `stall_ns` counts for a stall only.
    ///
    /// # Errors
    /// A bit flip of no operation in particular: on the disk or in memory is not the same.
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
    /// A word that is in no table.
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
    /// A bit flip without its operation.
    #[error("effect bit-flip needs its operation: write (wrong on the disk) or read (wrong in memory)")]
    WhichFlip,
    /// A class for an operation that concerns no single file.
    #[error("operation {0} concerns no single file, so it has no class; leave the class out")]
    NoClass(OpKind),
    /// A path for an operation on everything.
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
    /// Only this one.
    Nth(u64),
    /// This one and all later ones.
    From(u64),
    /// Each with a chance of one in so many.
    OneIn(u64),
    /// From the `after`-th on each with a chance of so many in [`CERTAIN`].
    Chance { after: u64, per_million: u32 },
}

/// One line of a fault plan: which operations, when, and what happens to them.
#[derive(Debug, Clone)]
pub struct Fault {
    /// What happens.
    pub what: FaultKind,
    /// Which of the matching operations.
    pub when: When,
    /// Only operations of this kind.
    pub kind: Option<OpKind>,
    /// Only operations on files of this class. Directory operations have no class and do not match.
    pub class: Option<FileClass>,
    /// Only operations whose path contains this text.
    pub path: Option<String>,
    /// At most so many times.
    pub at_most: u64,
}

impl Fault {
    /// A fault that may hit any operation it makes sense for.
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

    /// At most `times` times.
    #[must_use]
    pub fn at_most(mut self, times: u64) -> Fault {
        self.at_most = times;
        self
    }

    /// Whether the fault can fire at all.
    ///
    /// # Errors
    /// What contradicts what, and what is allowed.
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
    /// Its number in the plan.
    pub id: u32,
    /// What, when, to what.
    pub fault: Fault,
    /// Operations that matched.
    pub seen: u64,
    /// Operations that it hit.
    pub fired: u64,
}

/// A fault that fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hit {
    /// The rule.
    pub rule: u32,
    /// What happens.
    pub what: FaultKind,
}

/// The faults of a disk.
#[derive(Debug, Clone, Default)]
pub struct FaultPlan {
    rules: Vec<Rule>,
}

impl FaultPlan {
    /// Adds a fault; its number is the next one.
    pub fn add(&mut self, fault: Fault) {
        let id = self.rules.last().map_or(1, |last| last.id + 1);
        self.insert(id, fault);
    }

    /// Adds a fault under a number of the caller's choice.
    pub fn insert(&mut self, id: u32, fault: Fault) {
        self.rules.push(Rule {
            id,
            fault,
            seen: 0,
            fired: 0,
        });
    }

    /// Takes the rule out, if it is there.
    pub fn remove(&mut self, id: u32) {
        self.rules.retain(|rule| rule.id != id);
    }

    /// Takes all rules out.
    pub fn clear(&mut self) {
        self.rules.clear();
    }

    /// The rules, in the order in which they are asked.
    #[must_use]
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// What happens to this operation; the first rule that fires wins, and the others count it all the same.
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
    fn names_tell_classes() {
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
