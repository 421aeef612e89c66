//! What is told to simulated clusters (`ringfence_tests::cluster::Scenario`), with a few seeds each.
//! `cluster --scenario NAME --count N` tells them to more.

use clap::ValueEnum;
use ringfence_tests::cluster::{Compaction, Plan, Scenario, Transactions, run};

fn told(scenario: Scenario, seeds: u64) {
    told_with(scenario, &[], seeds);
}

/// The seeds choose only among the variants that are not named.
fn told_with(scenario: Scenario, variants: &'static [&'static str], seeds: u64) {
    for seed in 1..=seeds {
        let plan = Plan::new(seed, 0).with_scenario(Some(scenario));
        if let Err(violation) = run(plan.with_variants(variants)) {
            panic!("{scenario:?} {variants:?} with seed {seed}: {violation}");
        }
    }
}

const QUORUM: &str = "quorum commit";

#[test]
fn a_run_depends_only_on_its_seed() {
    // Seed 5 includes a graceful stop with several connections open.
    for (seed, groups) in [(4, false), (5, false), (1, true), (2, true)] {
        let plan = Plan::new(seed, 12).with_groups(groups);
        let summary = || format!("{:?}", run(plan).expect("no violation"));
        assert_eq!(summary(), summary(), "seed {seed}");
    }
}

#[test]
fn a_rebuilt_host_weakens_no_default() {
    told(Scenario::RebuiltHost, 2);
}

#[test]
fn no_clock_absent_setting_or_old_timestamp_deletes() {
    told(Scenario::Unchosen, 6);
}

#[test]
fn an_outage_costs_nothing_that_was_acknowledged() {
    told(Scenario::Outage, 20);
}

#[test]
fn a_tail_lost_everywhere_costs_no_more_than_that() {
    told(Scenario::LostTail, 20);
}

#[test]
fn a_disk_that_broke_its_promise_does_not_lead() {
    told(Scenario::LyingDisk, 20);
}

#[test]
fn a_starved_follower_does_not_leave_and_join_for_ever() {
    told(Scenario::Starved, 3);
}

#[test]
fn followers_may_know_of_an_election_before_their_leader() {
    told(Scenario::AheadOfItsLeader, 20);
}

#[test]
fn brokers_of_64_shards_lose_nothing() {
    told(Scenario::ManyShards, 1);
}

#[test]
fn a_store_from_a_backup_costs_nothing() {
    told(Scenario::Restored, 40);
}

#[test]
fn a_clone_at_the_wrong_store_deletes_nothing() {
    told(Scenario::Cloned, 8);
}

#[test]
fn a_stale_last_replica_does_not_lead() {
    told(Scenario::StaleFork, 10);
    told(Scenario::StaleStart, 10);
}

/// One seed for each row of the table.
#[test]
fn a_healthy_cluster_is_left_alone() {
    told(Scenario::OrdinaryDay, 19);
    for seed in [1, 2] {
        run(Plan::new(seed, 0)
            .with_scenario(Some(Scenario::OrdinaryDay))
            .with_tiering(true))
        .expect("also with tiered storage");
    }
}

/// The cases that are cheap to simulate.
#[test]
fn an_acknowledgement_takes_one_round_trip() {
    told(Scenario::RoundTrips, 15);
}

/// Each operation, with one owner and with four.
#[test]
fn clients_hardly_notice_routine_operations() {
    told(Scenario::Operations, 34);
}

/// Each budget, with one owner and with four, under both commit rules.
#[test]
fn no_budget_locks_under_a_crowd() {
    told(Scenario::Crowd, 28);
}

/// With one owner and with four, under both commit rules and at both distances.
#[test]
fn a_silent_host_costs_a_second_and_a_half_at_most() {
    told_with(Scenario::SilentHost, &["silent broker"], 8);
    told_with(Scenario::SilentHost, &["silent controller"], 8);
}

#[test]
fn what_only_looks_like_a_silent_or_slow_host_changes_nothing() {
    for variants in [
        &["brief pauses"],
        &["growing pauses"],
        &["broken link"],
        &["lost witness"],
        &["busy return"],
    ] {
        told_with(Scenario::SilentHost, variants, 2);
    }
}

#[test]
fn a_sick_broker_is_evicted_across_zones() {
    told(Scenario::SickInZones, 5);
}

#[test]
fn a_member_keeps_the_rules_of_its_session() {
    told(Scenario::DeposedController, 2);
    told(Scenario::OverruledDefault, 2);
}

#[test]
fn mounting_the_drives_undoes_a_start_without_them() {
    told(Scenario::Unmounted, 3);
    told_with(Scenario::Unmounted, &[QUORUM], 3);
}

#[test]
fn a_leader_with_restored_logs_costs_no_record() {
    told(Scenario::PartialRestore, 2);
    told(Scenario::UndetectedRestore, 4);
    told(Scenario::TwoRestored, 3);
}

#[test]
fn a_leader_that_resumes_old_memory_costs_no_record() {
    told(Scenario::ResumedSnapshot, 12);
    compacted(Compaction::CompactedFork, 2);
}

#[test]
fn quorum_commit_outlasts_outages_restores_and_resumed_memory() {
    for scenario in [Scenario::Outage, Scenario::LyingDisk, Scenario::Restored] {
        told_with(scenario, &[QUORUM], 8);
    }
    for variants in [
        &[QUORUM, "all return", "reads work"][..],
        &[QUORUM, "all return", "short read outage"],
        &[QUORUM, "all return", "long read outage"],
        &[QUORUM, "all return", "skipped follower leaves"],
    ] {
        told_with(Scenario::ResumedSnapshot, variants, 2);
    }
}

#[test]
fn the_last_intact_replica_keeps_its_records_after_the_others_went_on() {
    told_with(
        Scenario::ResumedSnapshot,
        &[QUORUM, "both sides commit", "skipped follower stays"],
        1,
    );
    told_with(
        Scenario::ResumedSnapshot,
        &[QUORUM, "both sides commit", "skipped follower leaves"],
        1,
    );
}

#[test]
fn a_rolled_back_leader_waits_for_the_last_intact_replica() {
    told(Scenario::ResumedAlone, 4);
    told_with(Scenario::ResumedAlone, &[QUORUM], 4);
}

#[test]
fn a_rolled_back_leader_loses_to_the_only_other_voter() {
    told_with(
        Scenario::ResumedSnapshot,
        &[QUORUM, "two voters are left", "controller stays"],
        1,
    );
    told_with(
        Scenario::ResumedSnapshot,
        &[QUORUM, "two voters are left", "controller is lost"],
        1,
    );
}

#[test]
fn a_hiccup_does_not_keep_a_healed_broker_out() {
    told_with(Scenario::SlowBroker, &["hiccup", "slow follower"], 2);
}

#[test]
fn the_fault_of_a_drive_costs_no_record_and_spares_the_others() {
    for seed in 1..=16 {
        let plan = Plan::new(seed, 12).with_scenario(Some(Scenario::Drives));
        if let Err(violation) = run(plan.with_sick_brokers()) {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_retry_of_a_lost_batch_is_stored_once() {
    told(Scenario::LostFrame, 2);
}

#[test]
fn an_unnoticed_death_leaves_the_intact_replica_electable() {
    told(Scenario::UnnoticedDeath, 4);
}

#[test]
fn restored_settings_delete_nothing() {
    told(Scenario::StaleRetention, 5);
}

#[test]
fn a_leader_past_its_session_promises_nothing() {
    told(Scenario::PastSession, 20);
}

#[test]
fn a_partition_with_fewer_replicas_than_its_minimum_needs_them_all() {
    told(Scenario::ThinTopic, 4);
}

#[test]
fn a_lowered_minimum_costs_nothing() {
    told(Scenario::LoweredMinimum, 20);
}

#[test]
fn a_log_damaged_at_its_truncation_point_comes_back() {
    told(Scenario::DamagedFork, 20);
}

#[test]
fn an_eligible_replica_damaged_where_it_diverges_rejoins_the_isr() {
    told(Scenario::DamagedEligible, 10);
}

#[test]
fn only_what_every_replica_has_lost_is_given_up() {
    told(Scenario::SharedDamage, 4);
}

#[test]
fn damage_where_the_followers_end_costs_no_committed_record() {
    told(Scenario::DamagedWinner, 8);
    told(Scenario::UnreadableWinner, 2);
    told(Scenario::PartialCopy, 6);
    told_with(
        Scenario::UnreadableWinner,
        &[QUORUM, "intact follower is early"],
        2,
    );
    told_with(
        Scenario::UnreadableWinner,
        &[QUORUM, "intact follower is late"],
        1,
    );
    told_with(Scenario::DamagedWinner, &[QUORUM, "restored follower"], 1);
    told_with(Scenario::DamagedWinner, &[QUORUM, "bad sector"], 3);
}

#[test]
fn a_failed_replica_repairs_its_lone_leader_before_it_resyncs() {
    told(Scenario::FailedSource, 6);
    told(Scenario::CachedSource, 6);
}

#[test]
fn a_follower_that_is_elected_during_a_backoff_keeps_its_epoch() {
    told(Scenario::ElectedInBackoff, 6);
}

#[test]
fn the_balancer_reaches_its_goals_and_loses_nothing() {
    told(Scenario::Balancing, 6);
}

#[test]
fn a_replica_that_is_moved_back_stays() {
    told(Scenario::MovedBack, 6);
}

#[test]
fn an_isolated_controller_resigns() {
    told(Scenario::CutController, 20);
}

#[test]
fn wall_clocks_may_be_days_apart() {
    told(Scenario::WrongClocks, 20);
}

fn compacted(script: Compaction, seeds: u64) {
    for seed in 1..=seeds {
        let plan = Plan::new(seed, 0).with_compaction(Some(script));
        if let Err(violation) = run(plan) {
            panic!("{script:?} with seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_run_with_compaction_depends_only_on_its_seed() {
    for seed in [1, 3] {
        let plan = Plan::new(seed, 12)
            .with_compaction(Some(Compaction::Random))
            .with_rot(seed == 3);
        let summary = || run(plan).expect("no violation");
        assert_eq!(summary(), summary(), "seed {seed}");
    }
}

#[test]
fn compaction_keeps_keys_deleted_on_a_replica_that_missed_their_tombstones() {
    compacted(Compaction::AbsentReplica, 2);
}

#[test]
fn compaction_survives_a_leader_change_during_a_resync() {
    compacted(Compaction::InterruptedResync, 2);
}

#[test]
fn compaction_lets_a_follower_continue_inside_a_filler() {
    compacted(Compaction::InsideFiller, 2);
}

#[test]
fn compaction_ignores_uncommitted_records() {
    compacted(Compaction::Uncommitted, 2);
}

#[test]
fn compaction_loses_only_what_an_unclean_leader_lacks() {
    compacted(Compaction::UncleanElection, 2);
    compacted(Compaction::UncleanPartialCopy, 2);
}

#[test]
fn compaction_stops_only_for_the_damaged_partition() {
    compacted(Compaction::Damage, 2);
}

#[test]
fn compaction_allows_repair_between_differently_cleaned_replicas() {
    compacted(Compaction::Splice, 2);
    compacted(Compaction::FailedSplice, 1);
}

#[test]
fn compaction_survives_a_power_cut_at_every_step_of_a_swap() {
    compacted(Compaction::SwapSteps, 2);
}

#[test]
fn transactions_stay_whole_in_each_scenario() {
    for scenario in Transactions::value_variants() {
        for seed in 1..=4 {
            let plan = Plan::new(seed, 8)
                .with_groups(true)
                .with_transactions(Some(*scenario));
            let summary =
                run(plan).unwrap_or_else(|violation| panic!("{scenario:?} with seed {seed}: {violation}"));
            assert!(
                summary.acknowledged > 0,
                "{scenario:?} with seed {seed} commits nothing"
            );
        }
    }
}

#[test]
fn a_write_that_fails_before_registration_leaves_the_last_candidate_eligible() {
    told(Scenario::EarlyWriteFailure, 4);
}

#[test]
fn a_tiered_topic_outlasts_a_stalled_bucket_and_the_loss_of_all_disks() {
    told(Scenario::Tiered, 4);
}

#[test]
fn a_broker_with_a_wrong_or_stale_bucket_uploads_and_drops_nothing() {
    told(Scenario::WrongBucket, 3);
    told(Scenario::StaleBucket, 2);
}

#[test]
fn retention_and_trims_need_no_write_to_the_bucket() {
    told(Scenario::PausedUploads, 1);
    told(Scenario::FullBucket, 2);
}

#[test]
fn a_cluster_from_a_backup_leaves_a_newer_bucket_intact() {
    told(Scenario::RestoredBesideBucket, 3);
}

#[test]
fn a_copy_of_a_cluster_only_reads_from_the_bucket() {
    told(Scenario::CopiedCluster, 3);
}

#[test]
fn deleted_records_stay_for_their_grace_period_and_can_be_restored() {
    told(Scenario::RestoredTopic, 2);
}

#[test]
fn a_deleted_topic_is_uploaded_past_an_abandoned_transaction() {
    for seed in 1..=2 {
        let plan = Plan::new(seed, 0)
            .with_tiering(true)
            .with_groups(true)
            .with_transactions(Some(Transactions::Failovers));
        run(plan.with_variants(&["last upload"]))
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn a_replica_that_has_missed_a_trim_of_the_bucket_is_not_in_sync() {
    told(Scenario::MissedTrim, 3);
}

#[test]
fn a_backup_deletes_nothing_by_its_outdated_retention() {
    told(Scenario::OutdatedRetention, 2);
}

#[test]
fn no_guard_of_the_bucket_acts_on_an_ordinary_day() {
    for variants in [&["a catch-up"], &["slow lookups"]] {
        let plan = Plan::new(1, 0).with_scenario(Some(Scenario::OrdinaryDay));
        run(plan.with_tiering(true).with_variants(variants))
            .unwrap_or_else(|violation| panic!("{variants:?}: {violation}"));
    }
}

#[test]
fn an_estimated_size_deletes_nothing_from_the_bucket() {
    told(Scenario::UnevenBatches, 2);
}

#[test]
fn a_deposed_leader_adds_nothing_to_the_bucket() {
    told(Scenario::DeposedUploader, 1);
}

#[test]
fn sliced_and_deferred_work_gets_done() {
    told(Scenario::SlicedWork, 1);
}

#[test]
fn a_sweep_finds_the_objects_that_an_earlier_leader_could_not_delete() {
    told(Scenario::RefusedDeletions, 2);
}

#[test]
fn no_change_of_a_topic_overtakes_a_default() {
    told(Scenario::DefaultOvertaken, 2);
}

#[test]
fn a_broker_without_a_session_deletes_nothing() {
    told(Scenario::MissedRetention, 2);
}

#[test]
fn a_retention_is_acknowledged_once_the_live_brokers_have_it() {
    told(Scenario::AwaitedRetention, 2);
}

#[test]
fn a_cleaner_pass_stops_on_outdated_settings() {
    compacted(Compaction::OutdatedSettings, 2);
}

#[test]
fn revocations_hold_against_a_late_copy() {
    told(Scenario::LateGrants, 2);
}

#[test]
fn a_late_copy_undoes_no_change() {
    told(Scenario::RedirectedMove, 1);
    told(Scenario::LateDrain, 1);
    told(Scenario::LateDefaults, 1);
    told(Scenario::LatePassword, 1);
}

#[test]
fn durability_is_acknowledged_once_the_live_brokers_have_it() {
    told(Scenario::AwaitedDurability, 2);
}

#[test]
fn a_copy_that_outlasts_its_tombstones_resyncs() {
    compacted(Compaction::UncleanCopy, 1);
}

#[test]
fn one_brokers_cleanup_policy_keeps_retention_away() {
    compacted(Compaction::DefaultPolicy, 2);
}

#[test]
fn moves_during_a_recovery_lose_no_record() {
    told(Scenario::FinishedMove, 2);
    told(Scenario::CancelledMove, 2);
}

#[test]
fn a_change_during_a_recovery_discards_no_other() {
    told(Scenario::LateSettings, 4);
}

#[test]
fn only_a_broker_that_is_slower_than_the_others_leaves_and_it_returns() {
    told(Scenario::SlowBroker, 4);
}

#[test]
fn a_bad_sector_in_the_newest_records_keeps_no_follower_out() {
    told(Scenario::UnreadableTail, 4);
}

#[test]
fn an_isolated_leader_yields() {
    told(Scenario::IsolatedLeader, 2);
}

#[test]
fn a_skipped_follower_costs_no_record() {
    told(Scenario::QuorumFailover, 10);
}

#[test]
fn logs_are_compared_only_once_their_brokers_have_the_whole_update() {
    told(Scenario::PagedRecovery, 2);
}
