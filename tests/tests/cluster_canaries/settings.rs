//! Bugs in how settings and changes of them apply.

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Compaction, Scenario};

use crate::{COMPACTION, GROUPS, RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn retention_without_a_session_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::MissedRetention));
    assert_mode_catches(
        Bug::Broker(Canary::RetentionOutlivesSession),
        mode,
        "nobody deleted beyond",
    );
}

#[test]
fn outdated_settings_and_rights_are_caught() {
    let (broker, engine) = (Bug::Broker, Bug::Engine);
    let [retention, grants] =
        [Scenario::AwaitedRetention, Scenario::LateGrants].map(|it| RECORDS.with_scenario(Some(it)));
    let cleaner = RECORDS.with_compaction(Some(Compaction::OutdatedSettings));
    for (canary, mode, symptom) in [
        (
            broker(Canary::RetentionAckedAtCommit),
            retention,
            "the old TopicRetention",
        ),
        (broker(Canary::LateAclOutlivesRevocation), grants, "for Acl"),
        (
            broker(Canary::LateUserOutlivesRevocation),
            grants,
            "for Credential",
        ),
        (engine(Engine::PassOutlivesLease), cleaner, "without a session"),
        (
            engine(Engine::PassKeepsOldPolicy),
            cleaner,
            "within the raised lag",
        ),
    ] {
        assert_mode_catches(canary, mode, symptom);
    }
}

#[test]
fn defaults_that_stop_applying_are_caught() {
    let rebuilt = RECORDS.with_scenario(Some(Scenario::RebuiltHost));
    for (canary, symptom) in [
        (Canary::DefaultsLeaveWithBroker, "nobody deleted beyond"),
        (Canary::DefaultsLeaveWithStore, "nobody deleted beyond"),
        (Canary::MinIsrIgnoresDefault, "min.insync.replicas"),
    ] {
        assert_mode_catches(Bug::Broker(canary), rebuilt, symptom);
    }
}

#[test]
fn a_deletion_that_nobody_chose_is_caught() {
    for (canary, variant) in [
        (Bug::Broker(Canary::OwnClockOutvotesMajority), &["one clock"]),
        (Bug::Engine(Engine::TrustsClockAtStart), &["all clocks"]),
        (Bug::Broker(Canary::RestartConfirmsClock), &["all clocks"]),
        (Bug::Broker(Canary::AbsenceShortensRetention), &["absent setting"]),
        (
            Bug::Engine(Engine::DefaultRetentionTrustsTimestamps),
            &["backfill"],
        ),
    ] {
        assert_mode_catches(
            canary,
            scripted(Scenario::Unchosen, variant),
            "nobody deleted beyond",
        );
    }
}

#[test]
fn producers_that_expire_before_the_cluster_tells_the_time_are_caught() {
    assert_mode_catches(
        Bug::Engine(Engine::TrustsClockAtStart),
        scripted(Scenario::Unchosen, &["no recorded time"]),
        "has forgotten the producers",
    );
}

#[test]
fn an_expiry_by_one_brokers_setting_is_caught() {
    assert_mode_catches(
        Bug::Broker(Canary::LifetimesAreLocal),
        scripted(Scenario::Unchosen, &["short lifetime"]),
        "has forgotten the producers",
    );
}

#[test]
fn a_wrong_minimum_for_a_partition_with_few_replicas_is_caught() {
    for (canary, symptom) in [
        (Canary::MinIsrExceedsReplicas, "with all its replicas commits"),
        (Canary::ThinPartitionCommitsAlone, "with one of its two replicas"),
    ] {
        assert_mode_catches(Bug::Broker(canary), scripted(Scenario::ThinTopic, &[]), symptom);
    }
}

#[test]
fn random_seeds_find_brokers_that_apply_their_own_defaults() {
    assert_caught(Canary::BrokersKeepOwnDefaults);
}

#[test]
fn limits_that_apply_to_stored_data_are_caught_in_every_mode() {
    for mode in [RECORDS, COMPACTION] {
        assert_mode_catches(
            Bug::Engine(Engine::JournalLimitsCopies),
            mode.with_variants(&["lowered limits"]),
            "has copied the stored batches",
        );
    }
    assert_mode_catches(
        Bug::Broker(Canary::LimitAppliesToStoredGroups),
        GROUPS.with_variants(&["lowered limits"]),
        "above the lowered limit",
    );
}

#[test]
fn a_trusted_wall_clock_is_caught_in_every_mode() {
    for (mode, symptom) in [
        (RECORDS, "nobody deleted beyond"),
        (GROUPS, "was acknowledged"),
        (COMPACTION, "tombstone"),
    ] {
        assert_mode_catches(
            Bug::Engine(Engine::TrustsWallClock),
            mode.with_clock_drill(),
            symptom,
        );
    }
}

#[test]
fn changes_that_are_overtaken_or_discarded_are_caught() {
    let [overtaken, late] =
        [Scenario::DefaultOvertaken, Scenario::LateSettings].map(|it| RECORDS.with_scenario(Some(it)));
    for (canary, mode, symptom) in [
        (
            Canary::TopicChangeOvertakesDefault,
            overtaken,
            "nobody deleted beyond",
        ),
        (
            Canary::ResponsePrecedesEffect,
            RECORDS.with_variants(&["changing settings"]),
            "precedes its effect",
        ),
        (Canary::HigherSerialReplacesCopy, late, "nobody deleted beyond"),
        (Canary::AlteredTopicIgnoresCopy, late, "nobody deleted beyond"),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode, symptom);
    }
}

#[test]
fn durability_that_is_acknowledged_before_it_applies_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::AwaitedDurability));
    for (canary, symptom) in [
        (Canary::DurabilityAckedAtCommit, "the old Durability"),
        (Canary::MinIsrAckedAtCommit, "the old MinIsr"),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode, symptom);
    }
}
