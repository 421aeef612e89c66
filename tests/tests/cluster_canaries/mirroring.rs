//! Bugs of a mirror, and of the broker that takes its imports.

use ringfence_core::testing::canary::Canary;
use ringfence_tests::cluster::{Bug, Plan};

use crate::seeds::assert_catches;
use crate::{FAULTS, assert_mode_catches};

fn assert_caught(canary: Canary, symptom: &str) {
    assert_mode_catches(
        Bug::Broker(canary),
        Plan::new(0, FAULTS).with_mirror(true),
        symptom,
    );
}

#[test]
fn an_import_that_does_not_continue_the_log_is_caught() {
    assert_caught(Canary::ImportIgnoresLogEnd, "the copy");
}

#[test]
fn a_copy_that_misses_a_truncation_is_caught() {
    assert_caught(Canary::MirrorSendsNoEpoch, "before and after a truncation");
}

#[test]
fn an_aborted_record_in_a_copy_is_caught() {
    assert_caught(Canary::MirrorCopiesAborted, "a record that is Aborted");
}

#[test]
fn a_missed_tombstone_is_caught() {
    assert_caught(Canary::MirrorMissesTombstones, "missed a tombstone");
}

#[test]
fn a_group_beyond_its_copy_is_caught() {
    assert_caught(Canary::MirroredGroupPassesCopy, "a group passes the copy");
}

#[test]
fn a_copy_that_expires_what_its_source_keeps_is_caught() {
    assert_caught(
        Canary::CopyExpiresByItself,
        "lacks records that its source serves",
    );
}

#[test]
fn a_mirror_that_expires_what_its_source_keeps_is_caught() {
    // These seeds have no failover, which would lift the copy's retention.
    let plan_of = |seed: u64| Plan::new(3 * seed, FAULTS).with_mirror(true);
    let canary = Bug::Broker(Canary::MirrorExpiresBeyondSource);
    assert_catches(canary, plan_of, &["lacks records that its source serves"]);
}

#[test]
fn a_drill_that_leaves_its_records_is_caught() {
    assert_caught(Canary::TailIsReleasedUnseen, "that a client wrote here");
}

#[test]
fn a_return_that_copies_on_after_the_old_sites_records_is_caught() {
    assert_caught(Canary::TailNeedsNoDecision, "that a client wrote here");
}

#[test]
fn a_truncation_beside_other_candidates_is_caught() {
    assert_caught(Canary::TruncationKeepsCandidates, "");
}
