//! The course of a run in which a share group consumes the records of transactions.

mod administrator;
mod consumer;
mod deliveries;
mod feeder;
mod growth;

use ringfence_core::security::broker_settings::SettingsChange;
use ringfence_core::security::group_settings::GroupChange;
use ringfence_core::security::registry::wire::Proposal;
use ringfence_core::settings::Config;
use ringfence_engine::io::buf::BufSlice;
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::kafka::{Api, LENGTH};
use ringfence_protocol::native::{NodeId, Setting};

use super::members::Member;
use super::writer::Writer;
use super::{Client, GroupRun, OFFSETS, Transactions, ledger};
use crate::Violation;
use crate::cluster::{CONVERGENCE_NS, Cluster, MS, store};
pub(super) use administrator::ShareAdministrator;
pub(super) use consumer::ShareConsumer;
pub(super) use deliveries::Deliveries;
use deliveries::Moment;
pub(super) use feeder::Feeder;

const GROUP: &str = "queue";
const LOCK_MS: u64 = 1_000;
const DELIVERY_LIMIT: i16 = 12;

/// With the broker's own codec, because the library lacks the latest versions. The differential test checks it.
fn encode(api: Api, body: &dyn Field) -> Vec<u8> {
    let pieces = api.header(api.versions().1).encode_request(body);
    pieces.iter().flat_map(|piece| piece.iter().copied()).collect()
}

fn decode<T: Field>(api: Api, frame: &[u8]) -> Result<T, Violation> {
    let frame = BufSlice::copy_of(&[&[0; LENGTH], frame].concat());
    let decoded = api.header(api.versions().1).decode_response(&frame);
    decoded
        .map(|(_, body)| body)
        .map_err(|error| Violation(format!("a malformed {api:?} response: {error}")))
}

fn settings(reset: &str) -> SettingsChange {
    let set = [
        ("share.auto.offset.reset", reset.to_owned()),
        ("share.isolation.level", "read_committed".to_owned()),
        ("share.record.lock.duration.ms", LOCK_MS.to_string()),
        ("share.delivery.count.limit", DELIVERY_LIMIT.to_string()),
        ("share.partition.max.record.locks", "100".to_owned()),
    ];
    SettingsChange::Group(GroupChange {
        group: GROUP.to_owned(),
        set: set
            .map(|(key, value)| Setting {
                key: key.to_owned(),
                value,
            })
            .into(),
        unset: None,
    })
}

/// Stores the group's settings, as a broker's control thread would.
fn configure(cluster: &mut Cluster, reset: &str) -> Result<(), Violation> {
    let deadline = cluster.now + CONVERGENCE_NS;
    while cluster.now < deadline {
        let mut mirrors = cluster
            .nodes()
            .into_iter()
            .filter_map(|node| cluster.mirror(node));
        let lacking = mirrors.find(|it| {
            it.state()
                .is_ok_and(|state| state.group_settings(GROUP).is_none())
        });
        let proposal = lacking.and_then(|mirror| {
            let edit = settings(reset).plan(mirror.state().ok()?, &Config::default().groups);
            Some(Proposal {
                base: None,
                edits: vec![edit.expect("the settings are valid")],
            })
        });
        let Some(proposal) = proposal else { return Ok(()) };
        cluster
            .control
            .propose_unawaited(cluster.now_at(NodeId(0)), proposal);
        cluster.run_for(100 * MS)?;
    }
    Err(Violation("the share group cannot be configured".to_owned()))
}

impl GroupRun<'_> {
    pub(super) fn run_share_group(&mut self) -> Result<(), Violation> {
        self.owners.ledger.has_rot = self.cluster.rotting.is_some();
        self.begin_transactions(Transactions::Random)?;
        let grows = self.cluster.plan.has("growing topic");
        configure(self.cluster, if grows { "latest" } else { "earliest" })?;
        if grows {
            growth::start_group(self)?;
        }
        let writers = Writer::all(Transactions::Random)
            .skip(self.cluster.plan.seed as usize / 8 % 4)
            .take(1)
            .map(Member::Writer);
        let consumers =
            (0..2 * ledger::PARTITIONS).map(|it| Member::ShareConsumer(ShareConsumer::new(it / 2)));
        let administrator =
            Member::ShareAdministrator(ShareAdministrator::new(self.cluster.plan.has("offset resets")));
        self.clients = writers
            .chain(consumers)
            .chain([administrator, Member::Feeder(Feeder::new(0))])
            .map(Client::new)
            .collect();
        for _ in 0..self.cluster.plan.faults {
            self.cluster.rng.next_fault();
            self.run_between(50, 600)?;
            store::act(self)?;
            match grows.then(|| self.cluster.rng.below(4)) {
                Some(0) => growth::grow(self)?,
                Some(1) => self.cluster.move_partition_of(ledger::TOPIC.to_owned(), 3),
                _ => {}
            }
            match self.cluster.rng.below(6) {
                0 => self.inject(Transactions::Random)?,
                1 => self.inject_random_fault(OFFSETS),
                _ => self.inject(Transactions::Failovers)?,
            }
        }
        self.cluster.heal();
        if grows {
            growth::finish(self)?;
        }
        self.await_first_commit()?;
        self.drain_queue()
    }

    fn drain_queue(&mut self) -> Result<(), Violation> {
        (self.owners.ledger.is_closing, self.owners.deliveries.is_draining) = (true, true);
        self.run_until("finish", |it| match it {
            Member::Writer(own) => own.is_done,
            Member::Feeder(own) => own.is_done,
            _ => true,
        })?;
        self.owners.deliveries.is_log_complete = true;
        self.run_until(
            "see the share group reach the end",
            |it| !matches!(it, Member::ShareAdministrator(own) if !own.is_at_end),
        )?;
        self.cluster.summary.faults.extend(&self.owners.deliveries.events);
        self.owners.deliveries.check_complete(&self.owners.ledger)
    }

    /// Tells the checks the state of a client's broker, before its request is sent or its response is read.
    pub(super) fn observe_queue(&mut self, number: usize) {
        let Client { node, target, .. } = self.clients[number];
        let process = self
            .cluster
            .hosts
            .get(&node)
            .and_then(|host| host.process.as_ref());
        self.owners.deliveries.moment = Moment {
            now: self.cluster.now,
            epoch: process.and_then(|it| Some(it.view(target)?.epoch)),
            token: process.and_then(|it| it.share_token(target, GROUP)),
        };
    }
}
