//! The clients beside the producers, and their limits: consumers, members of groups and transactions.

use ringfence_core::coordinator::topic::creation;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::{CreateTopic, NodeId};
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::consumer::Consumer;
use super::coordinated::{self, Client};
use super::producer::Producer;
use super::{HANDOVER_TENTHS, Operation, PLACES, ROUND_TRIP_NS, steps, topic};
use crate::Violation;
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, MS, load};

/// Besides syncs.
const STEP_ROUND_TRIPS: u64 = 6;
/// A step that waits for several partitions in turn takes up to five in any case, and may meet the handovers of three.
const CHAIN_ROUND_TRIPS: u64 = 5 + 3 * 3;
const PAUSE_NS: u64 = 500 * MS;
const HISTORY_BYTES: usize = 30_000_000;
const HISTORY_PARTITIONS: u32 = 32;

/// Who runs beside the producers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Company {
    Nobody,
    Consumers,
    /// And consumers.
    Coordinators,
    /// Likewise, with a long log of offsets.
    History,
}

#[derive(Default)]
pub(super) struct Others {
    consumers: Vec<Consumer>,
    clients: Vec<Client>,
    /// Those that it has created.
    pub(super) topics: Vec<(String, TopicId)>,
}

impl Others {
    pub(super) fn new(
        cluster: &mut Cluster,
        company: Company,
        timed: &Producer,
    ) -> Result<Others, Violation> {
        let mut others = Others::default();
        if company >= Company::Coordinators {
            others.add_clients(cluster, company == Company::History)?;
        }
        if company >= Company::Consumers {
            // The operations move or evict node 3, and drain node 1.
            let places = [(0, None), (0, Some(NodeId(3))), (1, Some(NodeId(1)))];
            others.consumers = places
                .map(|(index, node)| Consumer::new(cluster, timed, index, node))
                .into();
        }
        Ok(others)
    }

    fn add_clients(&mut self, cluster: &mut Cluster, has_history: bool) -> Result<(), Violation> {
        let plan = cluster.plan;
        let placed =
            |name, place: [u32; 3], count| topic(&plan, name, (0..count).map(|_| place.map(NodeId).into()));
        let internal = |name, place| {
            let (placed, mut settings) = (placed(name, place, 1), creation(name, 3).settings);
            // One segment, so that the history is not compacted.
            settings.retain(|it| it.key != "segment.bytes");
            settings.extend(placed.settings);
            CreateTopic { settings, ..placed }
        };
        let written = placed(
            steps::TOPIC,
            PLACES[1],
            if has_history { HISTORY_PARTITIONS } else { 1 },
        );
        for topic in [
            internal(OFFSETS_TOPIC, PLACES[0]),
            internal(TRANSACTIONS_TOPIC, PLACES[3]),
            written,
        ] {
            let (name, first) = (topic.name.clone(), load::create(cluster, topic)?);
            self.topics.push((name, first.topic));
            self.clients = Client::all(first);
        }
        if has_history {
            coordinated::add_history(cluster, NodeId(PLACES[0][0]), HISTORY_PARTITIONS, HISTORY_BYTES)
        } else {
            Ok(())
        }
    }

    pub(super) fn are_steady(&self) -> bool {
        self.clients.iter().all(Client::has_cycled)
    }

    pub(super) fn begin_timing(&mut self, cluster: &Cluster) -> Result<(), Violation> {
        self.clients.iter_mut().for_each(|it| it.longest_ns = [0; 2]);
        self.consumers
            .iter_mut()
            .try_for_each(|it| it.begin_timing(cluster))
    }

    pub(super) fn proceed(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        self.clients.iter_mut().try_for_each(|it| it.proceed(cluster))
    }

    /// Takes the responses that have arrived, and returns the number of steps in flight.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) -> Result<usize, Violation> {
        self.consumers.iter_mut().try_for_each(|it| it.poll(cluster))?;
        self.clients
            .iter_mut()
            .map(|it| it.poll(cluster).map(|()| it.in_flight()))
            .sum()
    }

    /// Checks the limits, and returns what was measured.
    pub(super) fn report(&self, now: u64, operation: Operation) -> Result<String, Violation> {
        let Some(pause) = self.consumers.iter().map(|it| it.longest_pause_ns(now)).max() else {
            return Ok(String::new());
        };
        let mut report = format!("; a consumer pauses for {} ms", pause / MS);
        // What a sick broker adds to a write.
        let sick_ns = operation.round_trip_tenths.saturating_sub(HANDOVER_TENTHS) * ROUND_TRIP_NS / 10;
        let mut is_within = pause <= PAUSE_NS + sick_ns;
        if !self.clients.is_empty() {
            let longest = |kind: usize| self.clients.iter().map(|it| it.longest_ns[kind]).max();
            let [step, chain] = [0, 1].map(|kind| longest(kind).unwrap_or(0));
            let redirections: u64 = self.clients.iter().map(|it| it.redirections).sum();
            let count = |nanos: u64| nanos as f64 / ROUND_TRIP_NS as f64;
            report += &format!(
                "; a step at one coordinator takes {:.2} round trips, and one across partitions {:.2}; {redirections} are sent to a new coordinator",
                count(step),
                count(chain)
            );
            // A coordinator has one batch in flight, so a step can wait for two sick commits where a write waits for one.
            let extra_ns = operation.allowance_ns() + 2 * sick_ns;
            is_within &= step <= STEP_ROUND_TRIPS * ROUND_TRIP_NS + extra_ns
                && chain <= CHAIN_ROUND_TRIPS * ROUND_TRIP_NS + 2 * extra_ns;
            // The balancer chooses what it moves.
            ensure(
                redirections > 0 || operation.name == "rebalance",
                format_args!("no coordinator moves{report}"),
            )?;
        }
        ensure(
            is_within,
            format_args!("other clients are above the limit{report}"),
        )?;
        Ok(report)
    }
}
