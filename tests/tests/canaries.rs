//! Tests of the tests: the simulator must notice each deliberate bug of the store, and nothing without it.
//!
//! `cargo test -p ringfence-tests --features canary --test canaries -- --nocapture` prints what caught what.

use ringfence_engine::canary::Canary;
use ringfence_engine::io::sim::Crash;
use ringfence_tests::sim::{Plan, Profile, Script, replay_command, run};

/// Where a canary is looked for.
struct Hunt {
    /// The timeline that its rule answers.
    script: Script,
    /// How the script ends at each of its boundaries; with none it only plays as it is.
    crashes: &'static [Crash],
    /// Second crashes, so many boundaries after the next start.
    then_after: &'static [u64],
}

const POWER: &[Crash] = &[Crash::Power];
const KILL: &[Crash] = &[Crash::Kill];

/// The rules of the journal and of checkpoints.
const OF_THE_JOURNAL: [Canary; 19] = [
    Canary::AckBeforeSync,
    Canary::NoIncarnation,
    Canary::NoNewTerm,
    Canary::CheckpointBeforeSync,
    Canary::CheckpointBeforeFlush,
    Canary::CutIgnoresCheckpoint,
    Canary::FreedBelowNewer,
    Canary::SmallGrain,
    Canary::TruncateWithoutPrefix,
    Canary::DuplicateBeforeDurable,
    Canary::DropByName,
    Canary::NoMark,
    Canary::NoDirectorySync,
    Canary::TrustedCache,
    Canary::UnnumberedSnapshot,
    Canary::ExtentBeforeWritten,
    Canary::ExtentWithoutName,
    Canary::ProducersOutliveCut,
    Canary::DisplacedLeftOut,
];

fn hunt(canary: Canary) -> Hunt {
    let (script, crashes, then_after): (_, _, &[u64]) = match canary {
        Canary::AckBeforeSync => (Script::Append, POWER, &[]),
        Canary::NoIncarnation => (Script::TwoLives, &[], &[]),
        Canary::NoNewTerm => (Script::Frames, POWER, &[1, 2, 3]),
        Canary::CheckpointBeforeSync => (Script::Lap, POWER, &[]),
        Canary::FreedBelowNewer => (Script::RottenSnapshot, &[], &[]),
        Canary::SmallGrain => (Script::LargeBlocks, POWER, &[]),
        Canary::TruncateWithoutPrefix => (Script::Truncate, POWER, &[]),
        Canary::DuplicateBeforeDurable | Canary::ProducersOutliveCut => (Script::Retry, POWER, &[]),
        Canary::DropByName => (Script::Drop, POWER, &[]),
        Canary::NoMark => (Script::RottenFrame, POWER, &[]),
        Canary::NoDirectorySync => (Script::Append, POWER, &[]),
        Canary::TrustedCache => (Script::Append, KILL, &[]),
        Canary::CheckpointBeforeFlush | Canary::UnnumberedSnapshot => (Script::Snapshots, POWER, &[]),
        Canary::ExtentBeforeWritten | Canary::ExtentWithoutName => (Script::Extents, POWER, &[]),

        Canary::CutIgnoresCheckpoint => (Script::SlowJournal, &[], &[]),
        Canary::DisplacedLeftOut => (Script::NoPlace, &[], &[]),
        other => panic!("{other:?} has a test of its own"),
    };
    Hunt {
        script,
        crashes,
        then_after,
    }
}

impl Hunt {
    /// The script as it is, then crashed at each boundary.
    fn plans(&self) -> Vec<Plan> {
        let whole = Plan::scripted(self.script, None);
        let boundaries = passes(&whole).script_boundaries;
        let crashes = self
            .crashes
            .iter()
            .map(|kind| (1..=boundaries).map(|at| (at, *kind)));
        let crashed = crashes
            .flatten()
            .map(|crash| Plan::scripted(self.script, Some(crash)));
        let crashed: Vec<Plan> = crashed.collect();
        let twice = self.then_after.iter().flat_map(|after| {
            crashed.iter().map(|plan| Plan {
                then_after: Some(*after),
                ..plan.clone()
            })
        });
        let all = std::iter::once(whole).chain(crashed.clone()).chain(twice);
        all.collect()
    }
}

fn passes(plan: &Plan) -> ringfence_tests::sim::Summary {
    match run(plan) {
        Ok(summary) => summary,
        Err(violation) => panic!("{violation}\nreplay: {}", replay_command(plan)),
    }
}

/// Which run of how many found the canary, and what it saw. Runs before it, and that one, pass without the canary.
fn caught(canary: Canary) -> Option<String> {
    let Hunt { script, .. } = hunt(canary);
    let plans = hunt(canary).plans();
    for (index, plan) in plans.iter().enumerate() {
        passes(plan);
        Canary::set(Some(canary));
        let result = run(plan);
        Canary::set(None);
        if let Err(violation) = result {
            let (run, all) = (index + 1, plans.len());
            let replay = replay_command(plan);
            return Some(format!(
                "{canary:?}: {script}, run {run} of {all}: {violation:.160}\n    {replay}"
            ));
        }
    }
    None
}

#[test]
fn every_canary_is_caught() {
    let mut missed = Vec::new();
    for canary in OF_THE_JOURNAL {
        match caught(canary) {
            Some(how) => println!("{how}"),
            None => missed.push(canary),
        }
    }
    assert!(missed.is_empty(), "nothing noticed {missed:?}");
}

/// What the simulator says of `script` with the bug; it passes without.
fn violation_with(canary: Canary, script: Script) -> String {
    let plan = Plan::scripted(script, None);
    passes(&plan);
    Canary::set(Some(canary));
    let result = run(&plan);
    Canary::set(None);
    result.expect_err("the bug is noticed").to_string()
}

fn assert_power_cuts_catch(script: Script, canaries: &[Canary]) {
    let hunt = Hunt {
        script,
        crashes: POWER,
        then_after: &[],
    };
    let plans = hunt.plans();
    for &canary in canaries {
        Canary::set(Some(canary));
        let found = plans.iter().find_map(|plan| Some((plan, run(plan).err()?)));
        Canary::set(None);
        let (plan, violation) = found.unwrap_or_else(|| panic!("nothing noticed {canary:?}"));
        println!("{canary:?}: {violation:.160}");
        passes(plan);
    }
}

#[test]
fn a_run_that_is_acknowledged_before_it_is_durable_is_caught() {
    assert_power_cuts_catch(
        Script::Runs,
        &[Canary::ExtentWithoutFlush, Canary::RunCoversLaterBatches],
    );
}

#[test]
fn a_checkpoint_that_overtakes_write_back_is_caught() {
    assert_power_cuts_catch(Script::Snapshots, &[Canary::CheckpointOvertakesWriteBack]);
}

#[test]
fn evicting_producers_is_caught() {
    let violation = violation_with(Canary::EvictProducers, Script::ProducerLimit);
    assert!(violation.contains("duplicate: false"), "{violation}");
}

#[test]
fn forgetting_append_times_is_caught() {
    let violation = violation_with(Canary::ForgetAppendTimes, Script::Ageing);
    assert!(violation.contains("outlives retention.ms"), "{violation}");
}

#[test]
fn freeing_too_little_or_too_much_is_caught() {
    for (canary, words) in [
        (Canary::DeletedPrefixKeepsSpace, "keep their space"),
        (Canary::FreesFirstLiveBlock, "after reopening"),
        (Canary::RetentionCutsBelowLimit, "retention took offset"),
    ] {
        let violation = violation_with(canary, Script::Trim);
        assert!(violation.contains(words), "{canary:?}: {violation}");
    }
}

#[test]
fn an_erasure_that_does_too_little_or_too_much_is_caught() {
    for canary in [Canary::JournalKeepsDeleted, Canary::SnapshotsKeepTrimmed] {
        let violation = violation_with(canary, Script::Erase);
        assert!(violation.contains("deleted records are still in"), "{violation}");
    }
    assert_power_cuts_catch(Script::Erase, &[Canary::ErasesUsedJournalFile]);
}

#[test]
fn serving_reclaimed_memory_is_caught() {
    Canary::set(Some(Canary::CacheIsTrusted));
    let mut plans = (1..=30).map(|seed| Plan::random(seed, Profile::Calm, 150));
    let found = plans.find(|plan| run(plan).is_err());
    Canary::set(None);
    passes(&found.expect("the bug is noticed"));
}

#[test]
fn masking_a_returned_file_is_caught() {
    let violation = violation_with(Canary::StandInReplacesReturnedFile, Script::PutBack);
    assert!(violation.contains("but not its records"), "{violation}");
}

#[test]
fn a_file_system_that_a_checkpoint_leaves_out_is_caught() {
    let plans = (0..160).map(|seed| Plan {
        seed,
        ..Plan::scripted(Script::Snapshots, None)
    });
    let plans: Vec<Plan> = plans.filter(Plan::is_spread).collect();
    plans.iter().for_each(|plan| drop(passes(plan)));
    for canary in [Canary::SyncOneFileSystem, Canary::FlushOneDevice] {
        Canary::set(Some(canary));
        let violation = plans.iter().find_map(|plan| run(plan).err());
        Canary::set(None);
        println!("{canary:?}: {:.160}", violation.expect("the bug is noticed"));
    }
}
