//! `ringfence consume --group`: a member of a KIP-848 group that commits what it has printed.

use std::time::Duration;

use ringfence_client::groups::{GroupClient, GroupClientError, Positions};
use ringfence_client::{Client, StartAt, Topic};
use ringfence_engine::types::Offset;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::kafka::groups::{AssignedTopic, ConsumerHeartbeatRequest};
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::reader::Reader;
use super::{Isolation, Printer, Scope};
use crate::cli::groups;
use crate::cli::output::CliError;
use crate::cli::position::Position;
use ringfence_server::control::random_id;

const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// Without `--follow`, the member waits this many heartbeats for others to release its partitions.
const SETTLE_HEARTBEATS: u32 = 2;
const LEAVE: i32 = -1;

pub(super) struct Member<'a> {
    client: &'a Client,
    groups: GroupClient,
    topic: &'a Topic,
    /// The next heartbeat; it holds the member's id and epoch.
    request: ConsumerHeartbeatRequest,
    heartbeat_at: Instant,
    assigned: Vec<i32>,
    uncommitted: Positions,
}

impl<'a> Member<'a> {
    pub(super) async fn new(
        client: &'a Client,
        topic: &'a Topic,
        group: &str,
    ) -> Result<Member<'a>, CliError> {
        let request = ConsumerHeartbeatRequest {
            group: group.to_owned(),
            // With an id of the coordinator's choice, a repeated join would leave its partitions to a member that is not there.
            member: format!("ringfence-{}", hex::encode(random_id()?)),
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            topics: Some(vec![topic.name.clone()]),
            owned: Some(Vec::new()),
            ..ConsumerHeartbeatRequest::default()
        };
        let groups = groups::connect(client);
        Ok(Member {
            client,
            groups,
            topic,
            request,
            heartbeat_at: Instant::now(),
            assigned: Vec::new(),
            uncommitted: Positions::new(),
        })
    }

    /// Consumes, then always commits and leaves, so that the other members need not wait for the session to expire.
    pub(super) async fn run(
        mut self,
        printer: &mut Printer<'_>,
        from: Position,
        scope: Scope,
    ) -> Result<(), CliError> {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let result = tokio::select! {
            result = self.consume(printer, from, scope) => result,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        };
        tokio::select! {
            left = self.leave() => result.and(left.map_err(CliError::from)),
            _ = interrupt.recv() => result,
        }
    }

    async fn consume(
        &mut self,
        printer: &mut Printer<'_>,
        from: Position,
        scope: Scope,
    ) -> Result<(), CliError> {
        let (mut reader, mut is_read, mut quiet_heartbeats) =
            (Reader::open(self.client, [], scope).await?, true, 0);
        loop {
            let is_settled = quiet_heartbeats >= SETTLE_HEARTBEATS
                || self.assigned.len() >= self.topic.partitions as usize;
            if printer.left == 0 || (is_read && is_settled && (!scope.follow || scope.until.is_some())) {
                return Ok(());
            }
            tokio::select! {
                            biased;
                            () = sleep_until(self.heartbeat_at) => if self.heartbeat().await? {
            (reader, is_read, quiet_heartbeats) = (self.open(from, scope).await?, false, 0);
            } else {
            quiet_heartbeats += 1;
            },
                            next = reader.next(), if !is_read => match next? {
                                Some((fetched, end)) => self.advance(fetched.partition.index, printer.print(&fetched, end)?),
                                None => is_read = true,
                            },
                        }
        }
    }

    fn advance(&mut self, partition: u32, to: Offset) {
        self.uncommitted.insert(
            (self.topic.name.clone(), partition.cast_signed()),
            to.0.cast_signed(),
        );
    }

    /// Reads from the committed offsets, or from `from` where there are none.
    async fn open(&mut self, from: Position, scope: Scope) -> Result<Reader, CliError> {
        let committed = self.groups.committed(&self.request.group).await?;
        let wanted: Vec<_> = self
            .assigned
            .iter()
            .map(|index| (self.topic.name.clone(), *index))
            .collect();
        let starts = self.groups.offsets_at(wanted.iter(), TIMESTAMP_EARLIEST).await?;
        for at in &wanted {
            if let Some((offset, start)) = committed.get(at).zip(starts.get(at))
                && offset < start
            {
                eprintln!(
                    "partition {}: offsets {offset} to {} were deleted before the group read them; continuing at {start}",
                    at.1,
                    start - 1
                );
            }
        }
        if from == Position::At(StartAt::End) {
            // Otherwise the next run would skip what is produced until then.
            let mut ends = match scope.isolation {
                Isolation::Committed => self.groups.stable_offsets(wanted.iter()).await?,
                Isolation::Uncommitted => self.groups.offsets_at(wanted.iter(), TIMESTAMP_LATEST).await?,
            };
            let new = wanted.iter().filter(|at| !committed.contains_key(at));
            self.uncommitted
                .extend(new.filter_map(|at| ends.remove_entry(at)));
        }
        let positions = wanted.iter().map(|at| {
            let offset = committed
                .get(at)
                .or(self.uncommitted.get(at))
                .map(|offset| offset.max(starts.get(at).unwrap_or(&0)));
            (
                self.topic.partition(at.1.cast_unsigned()),
                offset.map_or(from, |offset| {
                    Position::At(StartAt::Offset(Offset(offset.cast_unsigned())))
                }),
            )
        });
        Reader::open(self.client, positions, scope).await
    }

    async fn commit(&mut self) -> Result<(), GroupClientError> {
        let member = Some((&*self.request.member, self.request.member_epoch));
        self.groups
            .commit(&self.request.group, member, &self.uncommitted)
            .await?;
        self.uncommitted.clear();
        Ok(())
    }

    /// Commits first, so that any partition can be revoked at once. Returns whether the assignment changed.
    async fn heartbeat(&mut self) -> Result<bool, GroupClientError> {
        let fenced = [
            GroupError::UNKNOWN_MEMBER,
            GroupError::FENCED_MEMBER_EPOCH,
            GroupError::STALE_MEMBER_EPOCH,
        ];
        let attempt = async {
            self.commit().await?;
            self.groups.heartbeat(&self.request).await
        };
        let response = match attempt.await {
            Err(error) if fenced.into_iter().any(|fenced| error.is(fenced)) => {
                eprintln!("rejoining the group; records since the last commit may be printed again: {error}");
                (self.request.member_epoch, self.request.owned) = (0, Some(Vec::new()));
                (self.assigned, self.uncommitted) = Default::default();
                return Ok(true);
            }
            result => result?,
        };
        self.request.member_epoch = response.member_epoch;
        self.heartbeat_at =
            Instant::now() + Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        let Some(assignment) = response.assignment.0 else {
            return Ok(false);
        };
        let own = assignment
            .topics
            .into_iter()
            .filter(|topic| topic.id == self.topic.id);
        let partitions: Vec<i32> = own.flat_map(|topic| topic.partitions).collect();
        self.request.owned = Some(vec![AssignedTopic {
            id: self.topic.id,
            partitions: partitions.clone(),
        }]);
        if partitions.len() < self.assigned.len() {
            self.heartbeat_at = Instant::now();
        }
        Ok(std::mem::replace(&mut self.assigned, partitions) != self.assigned)
    }

    async fn leave(&mut self) -> Result<(), GroupClientError> {
        if self.request.member_epoch == 0 {
            return Ok(());
        }
        self.commit().await?;
        self.request.member_epoch = LEAVE;
        match self.groups.heartbeat(&self.request).await {
            Err(error) if !error.is(GroupError::UNKNOWN_MEMBER) => Err(error),
            _ => Ok(()),
        }
    }
}
