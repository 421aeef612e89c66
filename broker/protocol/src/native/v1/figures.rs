//! A broker's report travels in the names of its shards' metrics, each with a slash.

use ringfence_engine::types::{PartitionId, ShardId, TopicId};

use crate::broker_report::{BrokerReport, FollowerLag, Restorable, TierUsage, TieredTopic};
use crate::drives::Drives;
use crate::health::{Impact, Problem, Subject};
use crate::native::{ClusterInfo, Fields, MetricValue, NodeId};
use crate::slow_broker::{SlowBroker, SlowPart};
use crate::unclean::UncleanElection;

const GRACE: &str = "tier_grace_ms";

fn sums(usage: &mut TierUsage) -> [(&'static str, &mut u64); 5] {
    [
        ("tier_local_bytes", &mut usage.local_bytes),
        ("tier_remote_bytes", &mut usage.remote_bytes),
        ("tier_upload_lag_bytes", &mut usage.upload_lag_bytes),
        ("tier_failing_partitions", &mut usage.failing_partitions),
        ("tier_pending_deletion_bytes", &mut usage.pending_deletion_bytes),
    ]
}

pub(super) fn hide_reports(info: &mut ClusterInfo) {
    let Some((report, first)) = info.reports.pop().zip(info.shards.first().map(|it| it.shard)) else {
        return;
    };
    for shard in &mut info.shards {
        let mut add = |name, value| shard.figures.push(MetricValue { name, value });
        for &TieredTopic { topic, mut usage, .. } in
            report.tiered_topics.iter().filter(|it| it.shard == shard.shard)
        {
            let grace = usage.grace_ms.map(|it| (GRACE, it));
            let all = sums(&mut usage)
                .map(|(name, value)| (name, *value))
                .into_iter()
                .chain(grace);
            all.for_each(|(name, value)| add(format!("{name}/{topic}"), value));
        }
        if shard.shard == first {
            spell(&report, add);
        }
    }
}

fn spell(report: &BrokerReport, mut add: impl FnMut(String, u64)) {
    for it in &report.problems {
        add(format!("problem/{}/{it}", it.subject.label()), it.impact as u64);
    }
    for json in report.held.iter().flat_map(Fields::parse::<serde_json::Value>) {
        add(format!("held/{json}"), 1);
    }
    for it in &report.unclean_elections {
        add(
            format!("unclean_election/{}-{}", it.partition, it.leader_epoch),
            it.time_ms.cast_unsigned(),
        );
    }
    if let Some(ms) = report.unclean_known_since_ms {
        add("unclean_elections/known_since".to_owned(), ms.cast_unsigned());
    }
    if let Some(it) = report.slow_broker {
        let (count, mask) = it.drives.bits();
        add(
            format!("slow_{}/{}", it.part.name(), it.node),
            u64::from(count - 1) << 32 | u64::from(mask),
        );
    }
    for lag in &report.followers {
        FollowerLag::FIGURES
            .iter()
            .for_each(|(name, _, read)| add(format!("{name}/{}", lag.node), read(lag)));
    }
    for it in &report.restorable {
        add(format!("tier_restorable/{}/{}", it.name, it.address()), it.bytes);
    }
}

pub(super) fn extract_report(info: &mut ClusterInfo) {
    let mut report = BrokerReport::default();
    for shard in &mut info.shards {
        report.node = shard.node;
        for figure in shard.figures.extract_if(.., |it| it.name.contains('/')) {
            parse(&figure, shard.shard, &mut report);
        }
    }
    info.reports.extend((!info.shards.is_empty()).then_some(report));
}

/// `None` if the figure is unknown, or its name was cut off.
fn parse(figure: &MetricValue, shard: ShardId, report: &mut BrokerReport) -> Option<()> {
    let ((kind, rest), value) = (figure.name.split_once('/')?, figure.value);
    match kind {
        "problem" => {
            let (label, cause) = rest.split_once('/')?;
            let subject = Subject::ALL.into_iter().find(|it| it.label() == label)?;
            let impact = [Impact::Warning, Impact::Critical, Impact::StopsRollout]
                .into_iter()
                .find(|it| *it as u64 == value);
            report
                .problems
                .push(Problem::new(subject, impact.unwrap_or(Impact::Unready), cause));
        }
        "held" => report
            .held
            .push(Fields::of(&rest.parse::<serde_json::Value>().ok()?)),
        "unclean_election" => {
            let (partition, epoch) = rest.rsplit_once('-')?;
            report.unclean_elections.push(UncleanElection {
                partition: PartitionId::parse_dir_name(partition)?,
                leader_epoch: epoch.parse().ok()?,
                time_ms: value.cast_signed(),
            });
        }
        "unclean_elections" => report.unclean_known_since_ms = Some(value.cast_signed()),
        "tier_restorable" => {
            let mut parts = rest.split('/');
            let (name, topic) = (parts.next()?.to_owned(), TopicId::parse(parts.next()?)?);
            report.restorable.push(Restorable {
                name,
                topic,
                generation: parts.next()?.parse().ok()?,
                bytes: value,
            });
        }
        _ if let Some(part) = kind.strip_prefix("slow_") => {
            report.slow_broker = Some(SlowBroker {
                node: rest.parse().ok()?,
                drives: Drives::from_bits(((value >> 32) as u16).saturating_add(1), value as u32),
                part: SlowPart::ALL.into_iter().find(|it| it.name() == part)?,
                keeps_rack: false,
            });
        }
        _ if let Some(topic) = TopicId::parse(rest) => {
            let known = report
                .tiered_topics
                .pop_if(|it| (it.shard, it.topic) == (shard, topic));
            let usage = with_figure(known.map(|it| it.usage).unwrap_or_default(), kind, value);
            report.tiered_topics.push(TieredTopic { shard, topic, usage });
        }
        _ => report.followers.push(lag_of(rest.parse().ok()?, kind, value)?),
    }
    Some(())
}

fn with_figure(mut usage: TierUsage, name: &str, value: u64) -> TierUsage {
    let own = sums(&mut usage).into_iter().filter(|it| it.0 == name);
    own.for_each(|(_, sum)| *sum = value);
    usage.grace_ms = (name == GRACE).then_some(value).or(usage.grace_ms);
    usage
}

fn lag_of(node: NodeId, name: &str, value: u64) -> Option<FollowerLag> {
    let mut values = [0; 5];
    values[FollowerLag::FIGURES.iter().position(|it| it.0 == name)?] = value;
    let [partitions, max_records, max_bytes, max_ms, bytes] = values;
    Some(FollowerLag {
        node,
        partitions,
        max_records,
        max_bytes,
        max_ms,
        bytes,
    })
}
