//! Merges the brokers' reports, and determines whether committed records were lost.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::native::PartitionInfo;
use crate::timeline::{Change, ReplicaLog, Report, Truncation, TruncationCause};

/// Whether committed records were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Loss {
    No,
    Possibly,
    Yes,
}

#[derive(Debug, Serialize)]
pub struct Verdict {
    pub committed_lost: Loss,
    pub text: String,
}

#[derive(Debug, Serialize)]
pub struct Replica {
    pub broker: u32,
    pub role: &'static str,
    pub error: Option<String>,
    pub log: Option<ReplicaLog>,
}

#[derive(Debug, Serialize)]
pub struct Outcome {
    leader: Option<u32>,
    leader_epoch: u32,
    isr: Vec<u32>,
    unclean: bool,
}

#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Detail {
    Election(Outcome),
    Isr(Outcome),
    Truncation {
        broker: u32,
        from: u64,
        to: u64,
        epoch: u32,
        bytes: u64,
        committed_lost: Loss,
    },
}

#[derive(Debug, Serialize)]
pub struct Event {
    pub time_ms: i64,
    pub text: String,
    pub cause: Option<String>,
    #[serde(flatten)]
    pub detail: Detail,
}

#[derive(Debug, Serialize)]
pub struct Timeline {
    pub topic: String,
    pub partition: u32,
    pub leader: Option<u32>,
    pub leader_epoch: u32,
    pub isr: Vec<u32>,
    pub verdict: Verdict,
    /// The newest epoch whose election no running broker remembers. Losses up to that election are unknown.
    pub forgotten_epoch: Option<u32>,
    pub replicas: Vec<Replica>,
    /// Oldest first.
    pub events: Vec<Event>,
}

impl Timeline {
    /// `reports` has an entry for every live broker: its report, or the error that prevented one.
    pub fn of(
        topic: &str,
        info: &PartitionInfo,
        reports: &BTreeMap<u32, Result<Report, String>>,
    ) -> Timeline {
        let received = || {
            reports
                .iter()
                .filter_map(|(broker, report)| Some((*broker, report.as_ref().ok()?)))
        };
        let history = History::of(received().flat_map(|(_, report)| &report.changes));
        let mut events: Vec<Event> = history.0.values().copied().map(change_event).collect();
        let mut findings: Vec<(i64, Verdict)> = history.unclean().map(unclean_finding).collect();
        for (broker, report) in received() {
            for truncation in &report.truncations {
                let (loss, reason) = history.judge(truncation);
                let event = truncation_event(broker, truncation, loss);
                let text = format!("{}: {}. {reason}", event.text, truncation_cause(truncation));
                findings.push((
                    event.time_ms,
                    Verdict {
                        committed_lost: loss,
                        text,
                    },
                ));
                events.push(event);
            }
        }
        events.sort_by_key(|event| event.time_ms);
        let replicas: Vec<Replica> = info
            .replicas
            .iter()
            .map(|node| replica(node.0, info, reports))
            .collect();
        let worst = findings
            .into_iter()
            .max_by_key(|(time_ms, verdict)| (verdict.committed_lost, *time_ms));
        let mut verdict = worst.map_or_else(|| nothing_recorded(&replicas), |(_, verdict)| verdict);
        let forgotten_epoch = history.forgotten(info.leader_epoch.0);
        verdict.text.extend(forgotten_epoch.map(|epoch| {
            format!(
                " Losses up to the election of epoch {epoch} are unknown: no running broker remembers it."
            )
        }));
        Timeline {
            topic: topic.to_owned(),
            partition: info.index,
            leader: info.leader.map(|node| node.0),
            leader_epoch: info.leader_epoch.0,
            isr: info.isr.iter().map(|node| node.0).collect(),
            verdict,
            forgotten_epoch,
            replicas,
            events,
        }
    }
}

/// Changes by partition epoch.
struct History<'a>(BTreeMap<u32, &'a Change>);

impl<'a> History<'a> {
    /// Deduplicates the changes that several brokers report, preferring the controller's report, which has the cause.
    fn of(changes: impl Iterator<Item = &'a Change>) -> History<'a> {
        let mut by_epoch: BTreeMap<u32, &Change> = BTreeMap::new();
        let rank = |change: &Change| (change.cause.is_some(), change.before.leader_epoch);
        for change in changes {
            let known = by_epoch.entry(change.partition_epoch).or_insert(change);
            if rank(change) > rank(known) {
                *known = change;
            }
        }
        History(by_epoch)
    }

    fn unclean(&self) -> impl Iterator<Item = &'a Change> {
        self.0
            .values()
            .copied()
            .filter(|change| change.is_unclean_election())
    }

    fn is_recorded(&self, epoch: u32) -> bool {
        self.0
            .values()
            .any(|change| change.is_election() && change.after.leader_epoch == epoch)
    }

    /// Nothing can have been lost before epoch 2, because the partition began empty.
    fn forgotten(&self, leader_epoch: u32) -> Option<u32> {
        (2..=leader_epoch).rfind(|epoch| !self.is_recorded(*epoch))
    }

    /// A clean election keeps every committed record, so a tail is uncommitted if all elections since it was written were clean.
    fn judge(&self, truncation: &Truncation) -> (Loss, String) {
        let Truncation {
            to,
            from,
            high_watermark,
            ..
        } = *truncation;
        let since = truncation.epoch.saturating_add(1)..=truncation.leader_epoch;
        let unclean = self
            .unclean()
            .find(|change| since.contains(&change.after.leader_epoch));
        match (&truncation.cause, unclean) {
            (TruncationCause::BehindLogStart { .. }, _) => (Loss::No, "Nothing committed was lost: the leader had deleted these records already.".into()),
            (TruncationCause::Failed { .. }, _) => (Loss::No, "Nothing committed was lost: the replica copies the leader's log again.".into()),
            _ if to < high_watermark => (
                Loss::Yes,
                format!("Committed records were lost: its high watermark was {}.", high_watermark.min(from)),
            ),
            (_, Some(change)) => (
                Loss::Possibly,
                format!("They may have been committed: the election of epoch {} was unclean.", change.after.leader_epoch),
            ),
            _ if since.clone().all(|epoch| self.is_recorded(epoch)) => (
                Loss::No,
                "Nothing committed was lost: they were above the high watermark and every election since was clean. \
                 Only producers with acks=1 can have had them acknowledged."
                    .into(),
            ),
            _ => (
                Loss::Possibly,
                "They were above its high watermark, but no running broker remembers all elections since; \
                 they can have been committed only if one was unclean."
                    .into(),
            ),
        }
    }
}

fn unclean_finding(change: &Change) -> (i64, Verdict) {
    let text = format!(
        "The election of epoch {} was unclean, so committed records may have been lost.",
        change.after.leader_epoch
    );
    // Rank this below any truncation, which describes the same loss in more detail.
    (
        i64::MIN,
        Verdict {
            committed_lost: Loss::Possibly,
            text,
        },
    )
}

fn nothing_recorded(replicas: &[Replica]) -> Verdict {
    let missing: Vec<u32> = replicas
        .iter()
        .filter(|replica| replica.log.is_none())
        .map(|replica| replica.broker)
        .collect();
    let mut text = "No running broker has recorded a truncation or an unclean election.".to_owned();
    if !missing.is_empty() {
        text += &format!(
            " The log of broker {} is unknown, and may be truncated when it returns.",
            list(&missing)
        );
    }
    Verdict {
        committed_lost: Loss::No,
        text,
    }
}

fn replica(broker: u32, info: &PartitionInfo, reports: &BTreeMap<u32, Result<Report, String>>) -> Replica {
    let log = match reports.get(&broker) {
        Some(Ok(report)) => report
            .log
            .clone()
            .ok_or_else(|| "the replica is not open yet".to_owned()),
        Some(Err(error)) => Err(error.clone()),
        None => Err("the broker is down".to_owned()),
    };
    Replica {
        broker,
        role: if info.leader.is_some_and(|leader| leader.0 == broker) {
            "leader"
        } else if info.isr.iter().any(|node| node.0 == broker) {
            "follower"
        } else {
            "out of sync"
        },
        error: log.as_ref().err().cloned(),
        log: log.ok(),
    }
}

fn list(brokers: &[u32]) -> String {
    match brokers {
        [] => "none".to_owned(),
        _ => brokers.iter().map(u32::to_string).collect::<Vec<_>>().join(","),
    }
}

fn change_event(change: &Change) -> Event {
    let Change { before, after, .. } = change;
    let epoch = after.leader_epoch;
    let election = change.is_election().then(|| match after.leader {
        None => format!("No leader in epoch {epoch}"),
        Some(leader) if change.unclean => {
            format!("Broker {leader} became leader in epoch {epoch}, uncleanly")
        }
        Some(leader) if before.leader == after.leader => {
            format!("Broker {leader} stayed leader in epoch {epoch}")
        }
        Some(leader) => format!("Broker {leader} became leader in epoch {epoch}"),
    });
    let isr = (before.isr != after.isr).then(|| {
        format!(
            "ISR {} -> {}",
            list(&before.isr.iter().copied().map(|it| it.0).collect::<Vec<_>>()),
            list(&after.isr.iter().copied().map(|it| it.0).collect::<Vec<_>>())
        )
    });
    let outcome = Outcome {
        leader: after.leader.map(|it| it.0),
        leader_epoch: epoch,
        isr: after.isr.clone().into_iter().map(|it| it.0).collect(),
        unclean: change.unclean && change.is_election(),
    };
    Event {
        time_ms: change.time_ms,
        text: election.into_iter().chain(isr).collect::<Vec<_>>().join("; "),
        cause: change.cause.clone(),
        detail: if change.is_election() { Detail::Election(outcome) } else { Detail::Isr(outcome) },
    }
}

fn truncation_cause(truncation: &Truncation) -> String {
    let epoch = truncation.leader_epoch;
    match &truncation.cause {
        TruncationCause::Diverged => format!("the leader of epoch {epoch} does not have these records"),
        TruncationCause::DivergedBelowStart => {
            format!("its log diverged from that of the leader of epoch {epoch} before its first offset")
        }
        TruncationCause::BehindLogStart { leader_start } => {
            format!("it fell behind the leader's log start, {leader_start}")
        }
        TruncationCause::Failed { reason } => format!("the replica failed ({reason})"),
        TruncationCause::Compacted { reason } => reason.clone(),
    }
}

fn truncation_event(broker: u32, truncation: &Truncation, committed_lost: Loss) -> Event {
    let Truncation {
        time_ms,
        from,
        to,
        epoch,
        bytes,
        ..
    } = *truncation;
    // Like the console's other ranges, it includes its end.
    let what = match from.saturating_sub(to) {
        0 => format!("its log at offset {to}"),
        1 => format!("offset {to}"),
        _ => format!("offsets {to} to {}", from - 1),
    };
    Event {
        time_ms,
        text: format!("Broker {broker} truncated {what} of epoch {epoch}"),
        cause: Some(truncation_cause(truncation)),
        detail: Detail::Truncation {
            broker,
            from,
            to,
            epoch,
            bytes,
            committed_lost,
        },
    }
}
