//! Surveys: the controller asks the replicas of a leaderless partition about their logs, and elects by [`comparison`].
//!
//! That is a clean election when enough replicas take part. It is an unclean one, among the replicas that respond, when an operator asks for it, one
//! session timeout after the loss if `unclean.leader.election.enable` is set, or when a `durability=memory` topic has lost all candidates.

use super::comparison::{self, Reports, is_candidate};
use super::rules::{RequestedElection, has_lost_tail, has_unverified_candidate};
use super::{Context, Elections};
use crate::controller::{ChunkId, MS, chunk_of};
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::settings::{Durability, TopicSettings};
use crate::wire::{LogReport, LogRequest};
use crate::{MonoTime, NodeId, PartitionId};

/// How long replicas have to report.
const SURVEY_TIMEOUT_NS: u64 = 2_000 * MS;
/// A comparison that can do without a replica waits at most this many session timeouts for it.
const GRACE_SESSIONS: u64 = 3;

/// Which replicas are asked, and which must respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SurveyScope {
    /// All live replicas are asked; those that respond in time take part.
    Responding,
    /// All live replicas are asked and must respond.
    All,
    /// All replicas that can lead are asked. Every candidate among them must respond, or all of them if there is only
    /// one candidate.
    Electable,
}

/// A log comparison in progress.
#[derive(Debug)]
pub(super) struct LogComparison {
    scope: SurveyScope,
    asked: Vec<NodeId>,
    /// The survey is void in any other epoch.
    leader_epoch: u32,
    reports: Reports,
    until: MonoTime,
    /// The winner and the log start that it was told to adopt.
    demanded: Option<(NodeId, LogRequest)>,
}

impl LogComparison {
    fn missing(&self) -> impl Iterator<Item = NodeId> {
        self.asked
            .iter()
            .copied()
            .filter(|node| !self.reports.contains(*node))
    }

    fn is_complete(&self) -> bool {
        self.missing().next().is_none()
    }

    /// Whether enough replicas have responded.
    fn has_quorum(&self, record: &PartitionRecord) -> bool {
        debug_assert!(!record.has_voters() || self.scope != SurveyScope::Electable);
        match self.scope {
            SurveyScope::Responding => true,
            SurveyScope::Electable if comparison::candidates(record).count() > 1 => {
                !self.missing().any(|node| is_candidate(record, node))
            }
            SurveyScope::Electable | SurveyScope::All => self.is_complete(),
        }
    }
}

impl Context<'_> {
    fn warn_of_wait(&self, at: PartitionId) {
        let Some((stored, record)) = self.topics.get(&at.topic).zip(self.record(at)) else {
            return;
        };
        // A replica may have failed although its broker runs.
        let missing = comparison::awaited(record, |node| self.brokers.may_lead(node, at));
        tracing::warn!(
            topic = stored.topic.name,
            index = at.index,
            ?missing,
            "the partition waits for an operator: an election could lose records. Start or restart the missing brokers, or accept \
             the risk with `ringfence elect --type unclean`"
        );
    }

    /// How long a comparison waits for a replica that it can do without.
    fn grace_ns(&self) -> u64 {
        (GRACE_SESSIONS * self.session_ns()).min(self.settings.recovery_wait_ms * MS)
    }

    /// Whether the winner of a survey has every record that was acknowledged.
    fn is_clean(&self, at: PartitionId, survey: &LogComparison) -> bool {
        let is_synced = || self.topics[&at.topic].topic.settings.durability == Durability::Sync;
        match survey.scope {
            SurveyScope::Electable => true,
            SurveyScope::All => {
                is_synced() && survey.asked.iter().all(|node| self.brokers.may_lead(*node, at))
            }
            SurveyScope::Responding => false,
        }
    }
}

impl Elections {
    /// Starts or ends the wait of a partition for a survey.
    pub(super) fn track_leaderless(
        &mut self,
        cx: &Context<'_>,
        at: PartitionId,
        next: &PartitionRecord,
        settings: &TopicSettings,
    ) {
        let lost_tail = has_lost_tail(next, settings, cx.restore.survey_floor());
        let needs_comparison = has_unverified_candidate(next, at, cx.brokers);
        if next.leader.is_some() || !(settings.unclean || lost_tail || needs_comparison) {
            // The next loss of the leader starts a new wait.
            self.leaderless.remove(&at);
            return;
        }
        // A replica with a more complete log may return before this deadline.
        let due = match settings.durability {
            _ if settings.unclean => cx.now + cx.session_ns(),
            // The deadline only triggers a warning, unless a comparison comes first.
            _ if needs_comparison => cx.now + cx.grace_ns(),
            Durability::Memory => cx.now + cx.settings.recovery_wait_ms * MS,
            // Synced records are never given up because a replica is missing.
            Durability::Sync => MonoTime::MAX,
        };
        self.leaderless.entry(at).or_insert(due);
    }

    /// Requests log reports from the live replicas of a leaderless partition.
    pub(super) fn survey(&mut self, cx: &mut Context<'_>, at: PartitionId, scope: SurveyScope) {
        let Some(record) = cx.record(at).filter(|record| record.leader.is_none()) else {
            return;
        };
        let all = record.replicas.iter().copied();
        let asked = all.filter(|node| match scope {
            SurveyScope::Electable => cx.brokers.may_lead(*node, at),
            SurveyScope::Responding | SurveyScope::All => cx.brokers.may_serve(*node, at),
        });
        let leader_epoch = record.leader_epoch;
        let voters = (scope == SurveyScope::Electable && record.has_voters())
            .then(|| self.quorums.reporters(record, at, cx.brokers));
        let asked: Vec<NodeId> = voters.flatten().unwrap_or_else(|| asked.collect());
        asked
            .iter()
            .for_each(|node| cx.sessions.request_report(*node, at));
        let survey = LogComparison {
            scope,
            asked,
            leader_epoch,
            reports: Reports::default(),
            until: cx.now + SURVEY_TIMEOUT_NS,
            demanded: None,
        };
        self.log_comparisons.insert(at, survey);
    }

    /// Starts surveys for leaderless partitions whose wait has expired or whose required replicas are available.
    pub(in crate::controller) fn survey_leaderless(&mut self, cx: &mut Context<'_>) {
        let due = self.leaderless.iter();
        let due = due.filter(|(at, due)| **due <= cx.now || self.can_survey_now(cx, **at));
        for (at, due) in due.map(|(at, due)| (*at, *due)).collect::<Vec<_>>() {
            self.leaderless.remove(&at);
            let topic = cx.topics.get(&at.topic).map(|stored| &stored.topic);
            let record = cx.record(at).filter(|record| record.leader.is_none());
            let scope = topic.zip(record).and_then(|(topic, record)| {
                let lost_tail = has_lost_tail(record, &topic.settings, cx.restore.survey_floor());
                match topic.settings.unclean || lost_tail {
                    _ if self.is_comparison_due(cx, at) => Some(SurveyScope::Electable),
                    // Without a deadline, no replica may be left out, even one that fails again during the survey.
                    true if due == MonoTime::MAX => Some(SurveyScope::All),
                    true => Some(SurveyScope::Responding),
                    false => None,
                }
            });
            if let Some(scope) = scope {
                let again = cx.now + cx.session_ns().max(SURVEY_TIMEOUT_NS);
                let again = if due == MonoTime::MAX { due } else { again };
                self.leaderless.insert(at, again);
                self.survey(cx, at, scope);
            } else if record.is_some_and(|record| has_unverified_candidate(record, at, cx.brokers)) {
                self.leaderless.insert(at, MonoTime::MAX);
                cx.warn_of_wait(at);
            }
        }
    }

    /// Whether a survey can start early, because the replicas that may have the newest records are available.
    fn can_survey_now(&self, cx: &Context<'_>, at: PartitionId) -> bool {
        let settings = cx.topics.get(&at.topic).map(|stored| &stored.topic.settings);
        let Some((record, settings)) = cx.record(at).zip(settings) else {
            return false;
        };
        let can_report = |node: &NodeId| cx.brokers.may_serve(*node, at);
        let all_can = self.is_comparison_due(cx, at)
            || (has_lost_tail(record, settings, cx.restore.survey_floor())
                && record.replicas.iter().all(can_report));
        all_can
            && record.leader.is_none()
            && !self.log_comparisons.contains_key(&at)
            && self.requests.get(&at).is_none_or(|it| it.verdict.is_none())
    }

    fn is_comparison_due(&self, cx: &Context<'_>, at: PartitionId) -> bool {
        if let Some(is_enough) = self.are_enough_voters(cx, at, |node| cx.brokers.may_lead(node, at)) {
            return is_enough;
        }
        cx.record(at)
            .filter(|record| has_unverified_candidate(record, at, cx.brokers))
            .and_then(|record| {
                let min_isr = record.min_isr(&cx.topics[&at.topic].topic.settings);
                comparison::due_at(record, at, cx.brokers, min_isr, cx.grace_ns())
            })
            .is_some_and(|due| due <= cx.now)
    }

    /// Whether these reporters allow a clean election. `None` if the partition has no voters.
    fn are_enough_voters(
        &self,
        cx: &Context<'_>,
        at: PartitionId,
        reports: impl Fn(NodeId) -> bool,
    ) -> Option<bool> {
        let record = cx.record(at).filter(|record| record.has_voters())?;
        let accepts_loss = cx.topics[&at.topic].topic.settings.durability == Durability::Memory;
        Some(
            self.quorums
                .is_enough(record, at, cx.brokers, accepts_loss, reports),
        )
    }

    fn have_enough_voters_reported(
        &self,
        cx: &Context<'_>,
        at: PartitionId,
        survey: &LogComparison,
    ) -> Option<bool> {
        self.are_enough_voters(cx, at, |node| survey.reports.contains(node))
            .filter(|_| survey.scope == SurveyScope::Electable)
    }

    /// Restarts the comparisons of partitions after one of their brokers restarted: its log may differ from what it reported.
    pub(in crate::controller) fn discard_comparisons(&mut self, partitions: &[PartitionId]) {
        for at in partitions {
            self.requests.entry(*at).and_modify(|it| it.verdict = None);
            if self
                .log_comparisons
                .get(at)
                .is_some_and(|survey| survey.scope != SurveyScope::Responding)
            {
                self.log_comparisons.remove(at);
            }
        }
    }

    /// Handles a broker's log reports.
    pub(in crate::controller) fn on_log_reports(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reports: Vec<LogReport>,
    ) {
        for report in reports {
            let (at, epoch) = (report.partition, report.fenced_in.map(|epoch| epoch.0));
            // Until then a voter can still acknowledge records to the old leader.
            if cx
                .record(at)
                .is_some_and(|it| it.has_voters() && it.leader.is_none() && epoch != Some(it.leader_epoch))
            {
                continue;
            }
            cx.sessions.on_report(node, at);
            if let Some(survey) = self
                .log_comparisons
                .get_mut(&at)
                .filter(|survey| survey.asked.contains(&node))
            {
                survey.reports.insert(node, report);
            }
        }
    }

    /// Ends the surveys that are complete or have timed out.
    pub(in crate::controller) fn end_surveys(&mut self, cx: &mut Context<'_>) {
        let ended = self.log_comparisons.iter().filter(|(at, survey)| {
            survey.is_complete()
                || cx.now >= survey.until
                || self.have_enough_voters_reported(cx, **at, survey) == Some(true)
        });
        for at in ended.map(|(at, _)| *at).collect::<Vec<_>>() {
            if let Some(mut survey) = self.log_comparisons.remove(&at)
                && !self.conclude(cx, at, &mut survey)
            {
                self.log_comparisons.insert(at, survey);
            }
        }
    }

    /// Acts on a survey's reports. Returns whether it is over, with or without a winner.
    fn conclude(&mut self, cx: &mut Context<'_>, at: PartitionId, survey: &mut LogComparison) -> bool {
        let record = cx
            .record(at)
            .filter(|record| record.leader_epoch == survey.leader_epoch);
        let voted = self.have_enough_voters_reported(cx, at, survey);
        let Some(record) = record
            .cloned()
            .filter(|record| voted.unwrap_or_else(|| survey.has_quorum(record)))
        else {
            return true;
        };
        let reports = |node| survey.reports.contains(node);
        let unreadable = self.unreadable_leaders.dispensable(&record, at, reports);
        if let Some(node) = self.quorums.discredited(&record, at, reports).or(unreadable) {
            survey.reports.disregard(node);
        }
        let Some(winner) = survey.reports.winners(&record).pop() else {
            return true;
        };
        if let Some(demand) = survey.reports.demand(winner) {
            if survey.demanded.replace((winner, demand)) != Some((winner, demand)) {
                survey.until = cx.now + SURVEY_TIMEOUT_NS;
                cx.sessions.demand_start(winner, demand);
            }
            // Only an unclean election goes ahead if the winner fails to adopt the log start in time.
            if cx.now < survey.until || survey.scope != SurveyScope::Responding {
                return cx.now >= survey.until;
            }
        }
        if !cx.is_clean(at, survey) {
            self.request(at).election = Some(RequestedElection::Unclean(winner));
        } else if let Some(verdict) = survey.reports.verdict(&record) {
            self.request(at).verdict = Some(verdict);
        } else if cx.now < survey.until {
            return false;
        } else {
            cx.warn_of_wait(at);
        }
        self.dirty.insert(chunk_of(at));
        true
    }

    /// Whether a survey of a chunk's partitions is under way.
    pub(super) fn is_surveyed(&self, (topic, chunk): ChunkId) -> bool {
        let index = chunk * CHUNK;
        let next = self.log_comparisons.range(PartitionId { topic, index }..).next();
        next.is_some_and(|(at, _)| chunk_of(*at) == (topic, chunk))
    }
}
