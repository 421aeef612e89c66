//! What is told to simulated clusters (`ringfence_tests::cluster::Scenario`), with a few seeds each.
//! `cluster --scenario NAME --count N` tells them to more.

use ringfence_tests::cluster::{Plan, Scenario, run};

fn told(scenario: Scenario, seeds: u64) {
    for seed in 1..=seeds {
        let plan = Plan {
            scenario: Some(scenario),
            ..Plan::new(seed, 0)
        };
        if let Err(violation) = run(plan) {
            panic!("{scenario:?} with seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_run_depends_only_on_its_seed() {
    // Seed 5 includes a graceful stop with several connections open.
    for (seed, groups) in [(4, false), (5, false), (1, true), (2, true)] {
        let plan = Plan {
            groups,
            ..Plan::new(seed, 12)
        };
        let summary = || format!("{:?}", run(plan).expect("no violation"));
        assert_eq!(summary(), summary(), "seed {seed}");
    }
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
fn a_store_from_a_backup_costs_nothing() {
    told(Scenario::Restored, 40);
}

#[test]
fn a_leader_past_its_session_promises_nothing() {
    told(Scenario::PastSession, 20);
}

#[test]
fn a_lowered_minimum_costs_nothing() {
    told(Scenario::LoweredMinimum, 20);
}

#[test]
fn a_log_damaged_where_it_has_to_be_cut_comes_back() {
    told(Scenario::DamagedFork, 20);
}

#[test]
fn an_eligible_replica_damaged_where_it_diverges_rejoins_the_isr() {
    told(Scenario::DamagedEligible, 10);
}

#[test]
fn a_controller_that_is_cut_off_leaves_the_office_to_others() {
    told(Scenario::CutController, 20);
}

#[test]
fn wall_clocks_may_be_days_apart() {
    told(Scenario::WrongClocks, 20);
}

/// Clusters that once found a bug: number, what was told, what it was.
const FOUND: [(u64, Option<Scenario>, &str); 2] = [
    (
        911_448,
        None,
        "a producer table that was built again lacked what was copied meanwhile: the new leader stored a retry twice",
    ),
    (
        2_140,
        Some(Scenario::LyingDisk),
        "the controller died after an outage, and the next one had the first to speak lead, whose disk had lost records",
    ),
];

#[test]
fn what_was_found_once_stays_mended() {
    for (seed, scenario, was) in FOUND {
        let plan = Plan {
            scenario,
            plain: true,
            ..Plan::new(seed, 12)
        };
        if let Err(violation) = run(plan) {
            panic!("seed {seed}: {violation}; once it was: {was}");
        }
    }
}
