//! The storage simulator: a store on a simulated disk, driven by a seeded workload and checked against a simple model.
//!
//! `docs/internals/testing.md` says what is simulated and how to replay a seed.

pub mod flips;
mod model;
mod node;
mod profile;
mod rot;
mod runner;
mod script;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

pub use profile::Profile;
pub use runner::Plan;
pub use script::Script;

use ringfence_engine::io::sim::Crash;
use runner::Runner;

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The counters of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    pub seed: u64,
    pub profile: Profile,
    /// Batches accepted.
    pub appended: u64,
    /// Appends refused with a typed error.
    pub refused: u64,
    /// Retries that returned the original offsets.
    pub duplicates: u64,
    /// Reads served and compared.
    pub reads: u64,
    pub time_lookups: u64,
    /// Completed commands, such as new epochs, truncations and log start changes.
    pub commands: u64,
    pub drops: u64,
    pub log_start_moves: u64,
    pub fences: u64,
    /// Disk stalls that exceeded the limit.
    pub stalls: u64,
    /// Scrub rounds, the damaged ranges that they found, and the ranges that they repaired or found intact again.
    pub scrub_rounds: u64,
    pub scrub_found: u64,
    pub scrub_mended: u64,
    /// Losses that were given up or accepted.
    pub given_up: u64,
    pub starts: u64,
    pub stops: u64,
    pub kills: u64,
    pub power_cuts: u64,
    pub crashes_in_recovery: u64,
    pub failed_starts: u64,
    /// Starts that changed the number of shards.
    pub reshards: u64,
    /// Faults that fired.
    pub faults: BTreeMap<String, u64>,
    /// Disk operations at which a crash could have been injected.
    pub boundaries: u64,
    /// The value of `boundaries` at the end of the script.
    pub script_boundaries: u64,
    pub simulated_ns: u64,
    /// A hash that is equal for identical runs.
    pub trace: u64,
}

impl Summary {
    fn new(seed: u64, profile: Profile) -> Summary {
        Summary {
            seed,
            profile,
            appended: 0,
            refused: 0,
            duplicates: 0,
            reads: 0,
            time_lookups: 0,
            commands: 0,
            drops: 0,
            log_start_moves: 0,
            fences: 0,
            stalls: 0,
            scrub_rounds: 0,
            scrub_found: 0,
            scrub_mended: 0,
            given_up: 0,
            starts: 0,
            stops: 0,
            kills: 0,
            power_cuts: 0,
            crashes_in_recovery: 0,
            failed_starts: 0,
            reshards: 0,
            faults: BTreeMap::new(),
            boundaries: 0,
            script_boundaries: 0,
            simulated_ns: 0,
            trace: 0,
        }
    }

    fn count(&mut self, kind: Crash) {
        match kind {
            Crash::Kill => self.kills += 1,
            Crash::Power => self.power_cuts += 1,
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {} {}: {} appended, {} refused, {} duplicates, {} reads, {} lookups, {} commands, {} drops, \
             {} starts, {} kills, {} power cuts, {} crashes in recovery, {} failed starts, {} reshards, {} fences, {} stalls, {} faults, \
             {} scrub rounds that found {} and mended {}, {} losses given up, {} boundaries, {:.1} s, trace {:016x}",
            self.seed,
            self.profile,
            self.appended,
            self.refused,
            self.duplicates,
            self.reads,
            self.time_lookups,
            self.commands,
            self.drops,
            self.starts,
            self.kills,
            self.power_cuts,
            self.crashes_in_recovery,
            self.failed_starts,
            self.reshards,
            self.fences,
            self.stalls,
            self.faults.values().sum::<u64>(),
            self.scrub_rounds,
            self.scrub_found,
            self.scrub_mended,
            self.given_up,
            self.boundaries,
            self.simulated_ns as f64 / 1e9,
            self.trace
        )
    }
}

thread_local! {
    /// Where the run on this thread panicked; `None` outside of a run.
    static PANICKED_AT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs one plan. A panic, in the store or in the simulated disk, is a violation too.
pub fn run(plan: &Plan) -> Result<Summary, Violation> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |info| {
            let place = info.location().map(ToString::to_string);
            let quiet =
                PANICKED_AT.with_borrow_mut(|at| at.as_mut().map(|at| *at = place.unwrap_or_default()));
            if quiet.is_none() {
                usual(info);
            }
        }));
    });
    PANICKED_AT.set(Some(String::new()));
    let run = || Runner::new(plan.clone()).and_then(Runner::run);
    let result = catch_unwind(AssertUnwindSafe(run));
    let place = PANICKED_AT.take().unwrap_or_default();
    result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("without a message");
        Err(Violation(format!("panic at {place}: {text}")))
    })
}

/// The command that replays a plan.
#[must_use]
pub fn replay_command(plan: &Plan) -> String {
    let Plan {
        seed, profile, ops, ..
    } = plan;
    let run = "cargo run -p ringfence-tests --bin sim --";
    match (plan.script, plan.crash_at) {
        (None, _) => format!("{run} --seed {seed} --profile {profile} --ops {ops}"),
        (Some(script), crash) => {
            let mut command = format!("{run} --script {script} --seed {seed}");
            if let Some((at, kind)) = crash {
                let kind = if kind == Crash::Kill { "kill" } else { "power-cut" };
                command += &format!(" --{kind}-at {at}");
            }
            if let Some(after) = plan.then_after {
                command += &format!(" --then-after {after}");
            }
            command
        }
    }
}
