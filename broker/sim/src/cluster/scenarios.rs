//! Scripted timelines for states that random faults rarely reach. The seed determines the timing between the steps.
//!
//! The timelines of `tests/tests/cluster_canaries/` that need no whole cluster drive a single leader, follower or
//! election (`tests/cluster_canaries/`).

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::clients::Clients;
use super::judge::Judge;
use super::operator::Operator;
use super::recovered::Recovered;
use super::{CONVERGENCE_NS, Cluster, MS, SECOND, SESSION_MS, environment, sickness, store, tiering};
use crate::Violation;

/// A scripted timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Scenario {
    /// All nodes lose power at once under load, repeatedly.
    Outage,
    /// The same with `durability=memory`: every replica loses its newest records, and the longest log must lead.
    LostTail,
    /// All nodes lose power, and one disk loses records that it had reported as synced.
    LyingDisk,
    /// A follower's disk stalls repeatedly. Its ISR membership must not flap.
    Starved,
    /// Followers learn of an election before the new leader does.
    AheadOfItsLeader,
    /// The wall clocks of two nodes are a day apart from the others'.
    WrongClocks,
    /// The store is restored from a backup, which lacks later leader and ISR changes.
    Restored,
    /// The only ISR member loses its controller, and a sync outlasts its session. Those records must not be acknowledged.
    PastSession,
    /// `min.insync.replicas` is lowered, and the only ISR member commits alone and dies. Earlier members must not lead.
    LoweredMinimum,
    /// An isolated leader keeps appending, dies, and loses the segment in which its log diverges from the followers'.
    DamagedFork,
    /// The same while the third replica is down: the old leader stays eligible, and writes wait for it to rejoin the ISR.
    DamagedEligible,
    /// The controller's host reaches the store but no other node. The other brokers keep accepting writes.
    CutController,
    /// The last member of the ISR returns from a snapshot that ends in uncommitted records, before the other replicas do.
    StaleFork,
    /// The same with a snapshot that has every record, and some that were deleted since.
    StaleStart,
    /// The store is restored with a shorter retention, and the only broker that knows the longer one returns last.
    StaleRetention,
    /// Of two live replicas, one has damage that nobody has noticed, and the other fails a segment write.
    FailedSource,
    /// A follower is elected while it backs off from a leader that is still writing its epoch.
    ElectedInBackoff,
    /// As `failed-source`, but the damaged records are in the replica's cache until it crashes during the other's resync.
    CachedSource,
    /// Random faults on brokers of up to 64 shards, whose number changes at some restarts.
    ManyShards,
    /// Five brokers with eight partitions are decommissioned, drained and rebalanced amid faults.
    Balancing,
    /// A partition is moved off a broker, and back while the deletion of the old replica is being repeated.
    MovedBack,
    /// The next leader loses an unacknowledged batch from its journal. Another replica has it, and the producer retries.
    LostFrame,
    /// All nodes stop cleanly, and a leader's logs are restored from a backup without its metadata.
    PartialRestore,
    /// The same, but the leader cannot notice. Its followers must keep their records, also if they crash or return late.
    UndetectedRestore,
    /// All nodes crash just after a commit, and two return from snapshots without it. The third must keep those records.
    TwoRestored,
    /// One of two ISR members loses its host and disk, and the other restarts before the controller notices.
    UnnoticedDeath,
    /// The default retention is raised, and the topic's own is removed as soon as that is acknowledged.
    DefaultOvertaken,
    /// The store is restored or lost, and the operator makes changes before the broker with the newest settings returns.
    LateSettings,
    /// The only broker with a long retention and a high minimum ISR is rebuilt without them, and the store is lost.
    RebuiltHost,
    /// Retention is raised while a broker is cut off from the controller for longer than the old value.
    MissedRetention,
    /// A topic's retention is raised just after a broker was cut off, while its session still lets it delete.
    AwaitedRetention,
    /// The store is lost, and a user and an ACL are deleted before the only broker that has them returns.
    LateGrants,
    /// The store is restored, and a partition is moved before the only broker that can reveal the restore returns.
    FinishedMove,
    /// The store is lost, and a move is cancelled while the new replica, which alone has every record, is down.
    CancelledMove,
    /// The store is lost during a move whose target has changed, and the move is cancelled after a late copy is merged.
    RedirectedMove,
    /// The store is lost, and one broker is drained and another removed before a late copy arrives.
    LateDrain,
    /// The store is lost, and the only broker with a long retention is rebuilt without it before a late copy arrives.
    LateDefaults,
    /// The store is restored, and a password is set back before the only broker with the newer one returns.
    LatePassword,
    /// A topic's `durability` and `min.insync.replicas` are each raised just after a broker was cut off.
    AwaitedDurability,
    /// A leader's memory and disk are rolled back together, and it writes other records at offsets that it has committed.
    ResumedSnapshot,
    /// All brokers are slow alike, and then only one is. It alone must leave the ISRs, stay out, and return when it is healthy.
    SlowBroker,
    /// A leader reaches the controller and its clients, but no follower.
    IsolatedLeader,
    /// Commits skip a follower, and then the leader or all brokers fail, or the quorum ends.
    QuorumFailover,
    /// Each broker has several drives. One fails, hangs, fills, goes missing, is rolled back or is replaced, and then random faults follow.
    Drives,
    /// A leader's memory and disk are rolled back while the only other replica with its committed records is down.
    ResumedAlone,
    /// A leader wins a comparison although its log is damaged where its followers' logs end.
    DamagedWinner,
    /// A leader cannot read its newest records, and one of its followers was restored.
    UnreadableWinner,
    /// A leader loses unacknowledged batches of which one follower has some. They are given up while their producer retries.
    PartialCopy,
    /// Every replica loses some of the same records. They are given up between disk outages and crashes.
    SharedDamage,
    /// All brokers start on empty mount points, and later with their drives. No unclean election may be needed.
    Unmounted,
    /// The controller's host is cut off. Its broker's session must end before the next controller replaces it.
    DeposedController,
    /// One broker's default retention is lowered at run time. The others overrule it, so it must never apply.
    OverruledDefault,
    /// A healthy cluster is distant, busy or restarted. Whatever acts by itself must leave it alone.
    OrdinaryDay,
    /// A broker of a cluster in several zones is slow or loses packets. It is evicted, but no ISR is left in one zone.
    SickInZones,
    /// The last ISR member restarts, and a segment write fails before it registers. It must stay eligible.
    EarlyWriteFailure,
    /// A tiered topic fails over beside a stalled bucket, gets a new replica, and then loses all its disks.
    Tiered,
    /// One broker has an empty bucket of its own when the first topic is tiered.
    WrongBucket,
    /// A broker leads and follows with an outdated copy of the bucket, which may lack its manifests.
    StaleBucket,
    /// Uploads are paused in an outage, and retention by size passes the bucket's end.
    PausedUploads,
    /// The bucket refuses writes. A new leader reads from it, and a trim frees it.
    FullBucket,
    /// All disks and the store return from a backup that is older than the bucket, and then from a current one.
    RestoredBesideBucket,
    /// A healthy cluster under a steady load acknowledges in one round trip. Its variants differ in size and kind of topic.
    RoundTrips,
    /// A follower returns without knowing that its last batches are committed. It or the leader has a bad sector there.
    UnreadableTail,
    /// The bucket refuses to delete trimmed objects, and their leader crashes. Its successor's sweep must find them.
    RefusedDeletions,
    /// A segment begins with a large uploaded batch and ends with many small ones, whose estimated size exceeds the retention.
    UnevenBatches,
    /// The store is lost under load, and the update that ends the old roles takes several pages.
    PagedRecovery,
    /// A leader's upload is held up until its successor has written a manifest.
    DeposedUploader,
    /// Brokers with several topics restart in turn, and every threshold of the core is as low as it can be.
    SlicedWork,
    /// A clone of the cluster deletes records, and then one of its brokers gets the original's store. The original keeps them.
    Cloned,
    /// A copy of all disks runs with another store and the same bucket. It takes writes, and trims and deletes the topic.
    CopiedCluster,
    /// A tiered topic is trimmed, deleted and restored. Its objects stay for their grace period, also across restarts.
    RestoredTopic,
    /// A replica misses a trim of records that are only in the bucket, because it is down or restored, or its leader stops.
    MissedTrim,
    /// All disks and the store return from a backup whose retention is shorter than the one in the bucket.
    OutdatedRetention,
    /// A healthy cluster is restarted, rebalanced or extended under a steady load. Producers must hardly notice.
    Operations,
    /// A host goes silent, and writes must go on within a second or so. Or it only seems to, and nothing may happen.
    SilentHost,
    /// A partition has fewer replicas than its `min.insync.replicas`, loses one for a while, and gains more. Random faults follow.
    ThinTopic,
    /// Brokers start with wrong clocks or without a setting, or records have old timestamps. None may go. Random faults follow.
    Unchosen,
    /// One budget is small, a crowd arrives, and the followers stall. Every request must get its response, and the leader must stay.
    Crowd,
}

/// How long a starved follower's disk stalls, and how long it works between stalls.
const STARVED_NS: u64 = 1_500 * MS;
/// How often the follower may leave the ISR in the scenario's two minutes: three times, and then once per 30 s.
const MAX_ISR_EXITS: u32 = 8;

impl Cluster {
    /// Runs the fault phase of a scenario.
    pub(super) fn run_scenario(&mut self, scenario: Scenario) -> Result<(), Violation> {
        self.run_for(600 * MS)?;
        match scenario {
            Scenario::Outage => (0..4).try_for_each(|_| self.lose_power()),
            Scenario::LostTail => self.lose_tail(),
            Scenario::LyingDisk => (0..4).try_for_each(|_| self.lose_promised()),
            Scenario::Starved => self.starve(),
            Scenario::AheadOfItsLeader => (0..6).try_for_each(|_| self.delay_new_leader()),
            Scenario::WrongClocks => self.run_random_faults(12),
            Scenario::ManyShards => self.run_random_faults(6),
            Scenario::Balancing => self.run_random_faults(2),
            Scenario::MovedBack => (0..4).try_for_each(|_| super::moved_back::run(self)),
            Scenario::FinishedMove => super::late_moves::finish(self),
            Scenario::CancelledMove => super::late_moves::cancel(self),
            Scenario::RedirectedMove => super::late_moves::redirect(self),
            Scenario::LateDrain => super::late_moves::drain(self),
            Scenario::LateDefaults => super::rebuilt_host::run_during_recovery(self),
            Scenario::LatePassword => super::administrator::scenarios::repeat_password(self),
            Scenario::AwaitedDurability => super::administrator::scenarios::await_durability(self),
            Scenario::Cloned => super::cloned::run(self),
            Scenario::ThinTopic => super::thin_topic::run(self).and_then(|()| self.run_random_faults(6)),
            Scenario::Unchosen => super::unchosen::run(self).and_then(|()| self.run_random_faults(4)),
            Scenario::LostFrame => super::lost_frame::run(self),
            Scenario::PartialRestore => super::partial_restore::run(self, true),
            Scenario::UndetectedRestore => super::partial_restore::run(self, false),
            Scenario::DeposedController => super::controller_host::depose(self),
            Scenario::OverruledDefault => super::administrator::scenarios::overrule_default(self),
            Scenario::OrdinaryDay | Scenario::SickInZones => super::conditions::run(self),
            Scenario::RoundTrips => super::round_trips::run(self),
            Scenario::Operations => super::operations::run(self),
            Scenario::Crowd => super::crowd::run(self),
            Scenario::SilentHost => super::silent_host::run(self),
            Scenario::EarlyWriteFailure => super::early_failure::run(self),
            Scenario::Tiered => tiering::scenario::run(self),
            Scenario::WrongBucket => tiering::scenario::wrong_bucket(self),
            Scenario::StaleBucket => tiering::scenario::stale_bucket(self),
            Scenario::PausedUploads => tiering::scenario::paused_uploads(self),
            Scenario::FullBucket => tiering::scenario::full_bucket(self),
            Scenario::RefusedDeletions => tiering::scenario::refused_deletions(self),
            Scenario::UnevenBatches => tiering::uneven_batches::run(self),
            Scenario::SlicedWork => super::thresholds::restart_in_turn(self),
            Scenario::PagedRecovery => self.lose_store_under_load(),
            Scenario::DeposedUploader => tiering::scenario::deposed_uploader(self),
            Scenario::RestoredBesideBucket => tiering::backups::run(self),
            Scenario::CopiedCluster => tiering::mistakes::copied_cluster(self),
            Scenario::MissedTrim => tiering::missed_trim::run(self),
            Scenario::RestoredTopic => tiering::mistakes::restored_topic(self),
            Scenario::OutdatedRetention => tiering::mistakes::outdated_retention(self),
            Scenario::Unmounted => super::unmounted::run(self),
            Scenario::TwoRestored => super::two_restored::run(self),
            Scenario::ResumedSnapshot => super::resumed_snapshot::run(self),
            Scenario::ResumedAlone => super::resumed_snapshot::run_without_witness(self),
            Scenario::SlowBroker => sickness::scenarios::slow_broker(self),
            Scenario::IsolatedLeader => sickness::scenarios::isolated_leader(self),
            Scenario::QuorumFailover => sickness::scenarios::quorum_failover(self),
            Scenario::Drives => super::drives::scenario::run(self),
            Scenario::RebuiltHost => super::rebuilt_host::run(self),
            Scenario::Restored => self.restore_store(),
            Scenario::PastSession => self.outlive_session(),
            Scenario::LoweredMinimum => self.lower_minimum(),
            Scenario::DamagedFork => self.lose_fork(),
            Scenario::DamagedWinner => super::damaged_winner::run(self),
            Scenario::UnreadableWinner => super::damaged_winner::run_with_restore(self),
            Scenario::UnreadableTail => super::unreadable_tail::run(self),
            Scenario::SharedDamage => super::shared_damage::run(self),
            Scenario::PartialCopy => super::damaged_winner::run_with_partial_copy(self),
            Scenario::DamagedEligible => self.damage_eligible(),
            Scenario::CutController => self.cut_controller(),
            Scenario::StaleFork => self.restore_fork(),
            Scenario::StaleStart => self.restore_start(),
            Scenario::UnnoticedDeath => self.lose_host_unnoticed(),
            Scenario::StaleRetention => self.restore_retention(),
            Scenario::DefaultOvertaken => super::administrator::scenarios::overtake_default(self),
            Scenario::MissedRetention => super::administrator::scenarios::miss_retention(self),
            Scenario::AwaitedRetention => super::administrator::scenarios::await_retention(self),
            Scenario::LateGrants => super::administrator::scenarios::revoke_late_grants(self),
            Scenario::LateSettings => super::administrator::scenarios::merge_late_settings(self),
            Scenario::FailedSource => self.fail_source(),
            Scenario::CachedSource => self.fail_cached_source(),
            Scenario::ElectedInBackoff => (0..3).try_for_each(|_| self.elect_in_backoff()),
        }
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.hosts.keys().copied().collect()
    }

    fn lose_power(&mut self) -> Result<(), Violation> {
        let load = self.rng.between(100, 1_500) * MS;
        self.run_for(load)?;
        let mut nodes = self.nodes();
        nodes.iter().for_each(|node| self.crash(*node, Crash::Power));
        self.control.kill();
        while !nodes.is_empty() {
            let pause = self.rng.between(1, 900) * MS;
            self.run_for(pause)?;
            let node = nodes.swap_remove(self.rng.index(nodes.len()));
            self.start(node);
        }
        Ok(())
    }

    fn lose_promised(&mut self) -> Result<(), Violation> {
        let load = self.rng.between(100, 1_500) * MS;
        self.run_for(load)?;
        let mut nodes = self.nodes();
        let liar = *self.rng.pick(&nodes);
        self.inject_journal_fault(liar, Fault::new(FaultKind::Lose, When::From(0)));
        let lies = self.rng.between(5, 60) * MS;
        self.run_for(lies)?;
        let before = self.leader_epochs();
        nodes.iter().for_each(|node| self.crash(*node, Crash::Power));
        self.control.kill();
        self.data_lost.insert(liar);
        while !nodes.is_empty() {
            // Restart within a session timeout: the controller waits no longer for a replica that may have a longer
            // log.
            let pause = self.rng.between(1, 100) * MS;
            self.run_for(pause)?;
            let node = nodes.swap_remove(self.rng.index(nodes.len()));
            self.start(node);
            if self.rng.odds(1, 3) {
                // A replica that was unverified before this second restart must remain so.
                let uptime = self.rng.between(1, 100) * MS;
                self.run_for(uptime)?;
                self.crash(node, Crash::Kill);
                self.start(node);
            }
            if self.rng.odds(1, 6) {
                self.control.kill();
            }
        }
        // Until the ISR is full again, a second lying disk could hit the only complete replica.
        self.wait_for_all(&before)?;
        self.data_lost.remove(&liar);
        Ok(())
    }

    pub(super) fn leader_epochs(&self) -> Vec<u32> {
        let topics = self.topics();
        let records = topics.iter().flat_map(|topic| &topic.partitions);
        records.map(|record| record.leader_epoch).collect()
    }

    /// Waits until each partition has a leader in a later epoch than in `before`, and a full ISR.
    pub(super) fn wait_for_all(&mut self, before: &[u32]) -> Result<(), Violation> {
        let end = self.now + CONVERGENCE_NS;
        while self.now < end {
            self.run_for(50 * MS)?;
            let topics = self.topics();
            let records = topics.iter().flat_map(|topic| &topic.partitions);
            let whole = records.zip(before).filter(|(record, before)| {
                record.leader.is_some()
                    && record.leader_epoch > **before
                    && record.isr.len() == record.replicas.len()
            });
            if whole.count() == before.len() {
                return Ok(());
            }
        }
        Err(Violation("the replicas do not get in sync again".to_owned()))
    }

    /// Returns the log ends of a partition's replicas on running nodes.
    fn ends(&self, at: PartitionId) -> BTreeMap<NodeId, u64> {
        let running = self
            .hosts
            .iter()
            .filter_map(|(node, host)| Some((*node, host.process.as_ref()?)));
        let ends = running.filter_map(|(node, process)| Some((node, process.view(at)?.log_end.0)));
        ends.collect()
    }

    /// Returns the highest log end of each partition among the nodes that are down.
    fn longest_logs(&self) -> Result<BTreeMap<PartitionId, u64>, Violation> {
        let mut max_end = BTreeMap::new();
        for (node, host) in &self.hosts {
            let Some(disk) = host.disk.clone() else {
                continue;
            };
            let mut found = Recovered::new(*node, host.settings.shards, disk)?;
            for index in 0..self.wanted.partitions {
                let at = PartitionId {
                    topic: self.topic,
                    index,
                };
                let end = found.open(at)?.log_end.0;
                let longest = max_end.entry(at).or_insert(end);
                *longest = end.max(*longest);
            }
        }
        Ok(max_end)
    }

    fn lose_tail(&mut self) -> Result<(), Violation> {
        let load = self.rng.between(100, 1_500) * MS;
        self.run_for(load)?;
        let nodes = self.nodes();
        nodes.iter().for_each(|node| self.crash(*node, Crash::Power));
        // Acknowledged records may be lost and producers could not continue, so drop the clients and reset the judge.
        self.clients = Clients::new(self.rng.fork(), &[], 0, self.plan);
        self.judge = Judge::default();
        let max_end = self.longest_logs()?;
        nodes.iter().for_each(|node| self.start(*node));
        self.heal();
        self.converge()?;
        for (at, max_end) in max_end {
            let leader = self.record(at).and_then(|record| record.leader);
            let has = leader.and_then(|leader| self.ends(at).get(&leader).copied());
            if has.is_none_or(|has| has < max_end) {
                return Err(Violation(format!(
                    "{at}: a replica had {max_end} records, the leader has {has:?}"
                )));
            }
        }
        Ok(())
    }

    fn starve(&mut self) -> Result<(), Violation> {
        let at = PartitionId {
            topic: self.topic,
            index: 0,
        };
        let in_sync = |cluster: &Cluster, node: NodeId| {
            let record = cluster.record(at);
            record.is_some_and(|record| record.isr.contains(&node))
        };
        let end = self.now + CONVERGENCE_NS;
        let starved = loop {
            self.run_for(100 * MS)?;
            let record = self.record(at).filter(|record| record.isr.len() == 3);
            if let Some(record) = record {
                break record.isr.into_iter().find(|node| Some(*node) != record.leader);
            }
            if self.now > end {
                return Err(Violation("the replicas are never in sync".to_owned()));
            }
        };
        let starved = starved.expect("one of three leads");
        let (mut leaves, mut was) = (0, true);
        for round in 0..80 {
            if let Some(process) = self
                .hosts
                .get_mut(&starved)
                .and_then(|host| host.process.as_mut())
            {
                process.disk.clear_faults();
                if round % 2 == 0 {
                    let stall = Fault::new(FaultKind::Stall(STARVED_NS), When::From(0));
                    process
                        .disk
                        .add_fault(stall.class(FileClass::Journal).kind(OpKind::Write));
                }
            }
            for _ in 0..15 {
                self.run_for(STARVED_NS / 15)?;
                let is = in_sync(self, starved);
                leaves += u32::from(was && !is);
                was = is;
            }
        }
        if leaves == 0 || leaves > MAX_ISR_EXITS {
            return Err(Violation(format!(
                "the starved follower left the in-sync set {leaves} times in two minutes"
            )));
        }
        Ok(())
    }

    /// Kills the leader, and lets its successor learn of the election later than the followers.
    fn delay_new_leader(&mut self) -> Result<(), Violation> {
        let at = PartitionId {
            topic: self.topic,
            index: self.rng.below(2) as u32,
        };
        let Some(old) = self.record(at).and_then(|record| record.leader) else {
            return self.run_for(SECOND);
        };
        self.crash(old, Crash::Kill);
        let end = self.now + 10 * SECOND;
        let new = loop {
            // Use short steps, to disconnect the new leader as soon as it is elected.
            self.run_for(MS)?;
            let leader = self.record(at).and_then(|record| record.leader);
            if let Some(new) = leader.filter(|leader| *leader != old) {
                break new;
            }
            if self.now > end {
                return Err(Violation(format!("{at}: nobody succeeds node {old}")));
            }
        };
        self.count("leader in the dark");
        self.isolated.insert(new);
        let pause = self.rng.between(100, 900) * MS;
        self.run_for(pause)?;
        self.isolated.clear();
        self.start(old);
        self.run_for(2 * SECOND)
    }

    fn restore_store(&mut self) -> Result<(), Violation> {
        while self.topics().is_empty() {
            self.run_for(10 * MS)?;
        }
        let mut backup = self.back_up_store();
        loop {
            let topic = self.topic;
            self.run_random_faults(8)?;
            if topic != self.topic {
                backup = self.back_up_store();
            } else if self.may_restore_store(&backup) {
                break;
            }
        }
        store::restore(&mut environment::Clients(self), backup)?;
        self.run_random_faults(4)
    }

    fn outlive_session(&mut self) -> Result<(), Violation> {
        self.await_leader()?;
        // The unclean election must lose only what is written from here on.
        self.clients.finish();
        self.await_idle_clients()?;
        self.expect("all replicas are in sync", |cluster| cluster.has_in_sync(3))?;
        let mut others = self.nodes();
        let old = others.swap_remove(self.rng.index(others.len()));
        others.iter().for_each(|node| self.crash(*node, Crash::Kill));
        self.expect("one replica is left", |cluster| cluster.has_in_sync(1))?;
        self.run_for(200 * MS)?;
        self.count("leader without controller");
        self.isolated.insert(old);
        let over = self.now + SESSION_MS * MS;
        // If they fetched, the leader would propose them for the ISR and wait for them.
        for node in others {
            self.network.fail_link(node, old);
            self.network.fail_link(old, node);
            self.start(node);
        }
        self.run_for(200 * MS)?;
        let stall = (over + 20 * MS).saturating_sub(self.now);
        self.inject_journal_fault(old, Fault::new(FaultKind::Stall(stall), When::From(0)));
        self.clients.resume();
        self.run_for(4 * SECOND)
    }

    /// Returns whether every partition has a leader and an ISR of `count` replicas.
    pub(super) fn has_in_sync(&self, count: usize) -> bool {
        let topics = self.topics();
        let mut records = topics.iter().flat_map(|topic| &topic.partitions);
        !topics.is_empty() && records.all(|record| record.leader.is_some() && record.isr.len() == count)
    }

    fn lower_minimum(&mut self) -> Result<(), Violation> {
        let mut others = self.nodes();
        let last = others.swap_remove(self.rng.index(others.len()));
        for (node, left) in others.iter().zip([2, 1]) {
            if !self.wait(CONVERGENCE_NS, |cluster| cluster.has_in_sync(left + 1))? {
                return Err(Violation(format!("there are never {} in sync", left + 1)));
            }
            // A crashed replica would not be elected on its eligibility alone.
            self.process(*node)
                .expect("it is in the ISR")
                .admin
                .shut_down(Default::default());
            self.crash(*node, Crash::Kill);
        }
        if !self.wait(CONVERGENCE_NS, |cluster| cluster.has_in_sync(1))? {
            return Err(Violation(format!("node {last} does not lead alone")));
        }
        self.count("lowered minimum");
        self.set_minimum(1);
        let load = self.rng.between(200, 1_500) * MS;
        self.run_for(load)?;
        self.crash(last, Crash::Kill);
        // Start the replica that left the ISR last, and then the other.
        for node in others.iter().rev() {
            self.run_for(2 * SESSION_MS * MS)?;
            self.start(*node);
        }
        self.run_for(2 * SECOND)?;
        self.start(last);
        Ok(())
    }

    fn lose_fork(&mut self) -> Result<(), Violation> {
        let at = PartitionId {
            topic: self.topic,
            index: self.rng.below(2) as u32,
        };
        if !self.wait(CONVERGENCE_NS, |cluster| cluster.has_in_sync(3))? {
            return Err(Violation("there are never 3 in sync".to_owned()));
        }
        let Some(old) = self.record(at).and_then(|record| record.leader) else {
            return Ok(());
        };
        for node in self.nodes().into_iter().filter(|node| *node != old) {
            self.network.fail_link(node, old);
            self.network.fail_link(old, node);
        }
        let alone = self.rng.between(50, 2_500) * MS;
        self.run_for(alone)?;
        self.crash(old, Crash::Kill);
        self.rotting = Some(old);
        self.lose_newest_file(old, at);
        self.network.heal(self.now);
        let is_led = |cluster: &Cluster| {
            let leader = cluster.record(at).and_then(|record| record.leader);
            leader.is_some_and(|leader| leader != old)
        };
        if !self.wait(CONVERGENCE_NS, is_led)? {
            return Err(Violation(format!("{at}: nobody succeeds node {old}")));
        }
        let pause = self.rng.between(1, 500) * MS;
        self.run_for(pause)?;
        self.start(old);
        self.run_for(SECOND)
    }

    fn cut_controller(&mut self) -> Result<(), Violation> {
        // Disable random message loss, because this scenario checks how long the failover takes.
        self.healed = true;
        let is_whole = |cluster: &Cluster| cluster.has_in_sync(3) && cluster.control.live() == 3;
        if !self.wait(CONVERGENCE_NS, is_whole)? {
            return Err(Violation("there are never 3 in sync".to_owned()));
        }
        // Let every broker send a fresh heartbeat.
        self.run_for(SESSION_MS / 2 * MS)?;
        let mut others = self.nodes();
        let host = others.swap_remove(self.rng.index(others.len()));
        self.count("controller alone");
        for node in &others {
            self.network.fail_link(*node, host);
            self.network.fail_link(host, *node);
        }
        self.isolated.extend(&others);
        // Unless the isolated controller resigns, no other is elected and the check below fails.
        self.wait(4 * SESSION_MS * MS, |cluster| !cluster.control.is_there())?;
        if !self.control.is_there() {
            self.isolated = BTreeSet::from([host]);
        }
        let has_failed_over = |cluster: &Cluster| {
            let topics = cluster.topics();
            let mut records = topics.iter().flat_map(|topic| &topic.partitions);
            records.all(|record| record.isr.len() == 2 && record.leader.is_some_and(|leader| leader != host))
        };
        if !self.wait(4 * SESSION_MS * MS, has_failed_over)? {
            return Err(Violation(format!(
                "node {host} reaches no other broker, and they do not write without it"
            )));
        }
        self.run_for(SECOND)
    }

    /// Advances in short steps until the condition holds or `timeout` nanoseconds have passed. Returns whether it holds.
    pub(super) fn wait(
        &mut self,
        timeout: u64,
        condition: impl Fn(&Cluster) -> bool,
    ) -> Result<bool, Violation> {
        let end = self.now + timeout;
        while !condition(self) {
            if self.now > end {
                return Ok(false);
            }
            self.run_for(5 * MS)?;
        }
        Ok(true)
    }

    pub(super) fn run_random_faults(&mut self, faults: u64) -> Result<(), Violation> {
        // Bit rot and scenarios rely on the other disks keeping their records.
        let restores = self.plan.scenario.is_none() && !self.plan.rots && !self.plan.plain;
        let mut operator = restores.then(|| Operator::new(self.plan.seed));
        for _ in 0..faults {
            self.rng.next_fault();
            if let Some(operator) = &mut operator {
                operator.act(self)?;
            }
            store::act(&mut environment::Clients(self))?;
            sickness::act(self);
            tiering::faults::act(self);
            self.inject_random_fault();
            if let Some(node) = self.rotting.filter(|_| self.rng.odds(1, 2)) {
                self.rot(node);
            }
            let pause = self.rng.between(1, 800) * MS;
            self.run_for(pause)?;
        }
        Ok(())
    }
}

impl Scenario {
    /// Settings of the topic that differ from a random cluster's.
    pub(super) fn topic(self) -> [(&'static str, &'static str); 2] {
        match self {
            Scenario::LostTail => [("min.insync.replicas", "2"), ("durability", "memory")],
            // No majority tells node 1 that it is a day behind the producers.
            Scenario::WrongClocks => [
                ("min.insync.replicas", "2"),
                ("message.timestamp.after.max.ms", "864000000"),
            ],
            Scenario::PastSession => [
                ("min.insync.replicas", "1"),
                ("unclean.leader.election.enable", "true"),
            ],
            Scenario::StaleFork
            | Scenario::StaleStart
            | Scenario::UnnoticedDeath
            | Scenario::EarlyWriteFailure
            | Scenario::FinishedMove
            | Scenario::RedirectedMove
            | Scenario::LateDrain
            | Scenario::LateDefaults
            | Scenario::ThinTopic
            | Scenario::CancelledMove => [("min.insync.replicas", "1"), ("durability", "sync")],
            _ => [("min.insync.replicas", "2"), ("durability", "sync")],
        }
    }

    /// Returns the error of a node's wall clock in milliseconds.
    pub(super) fn skew(self, node: NodeId) -> Option<i64> {
        const DAY: i64 = 86_400_000;
        match (self, node) {
            (Scenario::WrongClocks, NodeId(1)) => Some(-DAY),
            (Scenario::WrongClocks, NodeId(2)) => Some(DAY),
            (Scenario::RestoredTopic | Scenario::OutdatedRetention, _) => Some(0),
            _ => None,
        }
    }
}
