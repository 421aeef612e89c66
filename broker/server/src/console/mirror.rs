//! The topics that are copies, as their mirror last reported them.

use ringfence_client::Client;
use ringfence_core::mirror::{Assessment, GapKind, Mark, Stopped, mirror_gaps};
use ringfence_core::security::Access;
use ringfence_core::settings::TopicState;
use ringfence_engine::io::uring::now;
use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::native::TopicInfo;
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::Cluster;
use super::health::Severity;

struct Row {
    name: String,
    partitions: usize,
    mark: Box<Mark>,
    assessment: Assessment,
}

impl Row {
    fn of(topic: TopicInfo, now_ms: i64) -> Option<Row> {
        let mark = TopicState::of_info(&topic).ok()?.mark?;
        Some(Row {
            assessment: Assessment::reported(&topic.name, &mark, now_ms),
            name: topic.name,
            partitions: topic.partitions.len(),
            mark,
        })
    }

    /// A gap can name groups, which only those may see who may describe the cluster.
    fn value(&self, access: &Access, now_ms: i64) -> Value {
        let (mark, assessment) = (&self.mark, &self.assessment);
        let stop = |it: &Stopped| json!({"partitions": it.partitions(), "cause": it.stop.cause(), "advice": it.stop.advice()});
        let gaps = assessment
            .gaps
            .iter()
            .filter(|_| access.cluster(AclOperation::Describe));
        json!({
            "name": self.name,
            "partitions": self.partitions,
            "source": mark.source.bootstrap,
            "state": assessment.state(),
            "severity": match assessment.worst() {
                None => Severity::Ok,
                Some(GapKind::Stopped) => Severity::Critical,
                Some(_) => Severity::Warning,
            },
            "lag": assessment.lag,
            "gaps": Vec::from_iter(gaps),
            "reported_ago_ms": (mark.report.made_ms > 0).then(|| (now_ms - mark.report.made_ms).max(0)),
            "complete_ago_ms": mark.complete_ms().map(|ms| (now_ms - ms).max(0)),
            "is_stale": mark.is_stale(now_ms),
            "is_catching_up": mark.progress.catching_up,
            "stopped": mark.progress.stopped.iter().map(stop).collect::<Vec<_>>(),
        })
    }
}

/// Those with the most serious gaps come first.
pub(super) async fn list(cluster: &Cluster, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let topics = cluster.connect().await?.all_topics(|_| false).await?.topics;
    let now_ms = now().wall_ms;
    let mut rows = Vec::from_iter(topics.into_iter().filter_map(|it| Row::of(it, now_ms)));
    let gaps = mirror_gaps(rows.iter().map(|it| &*it.mark), now_ms);
    rows.retain(|it| query.matches(&it.name) && access.sees(&it.name));
    rows.sort_by_key(|it| (it.assessment.worst().is_none(), it.assessment.worst()));
    let page = query.page(&rows)?.map(|it| it.value(access, now_ms));
    Ok(json!({"total": rows.len(), "copies": Vec::from_iter(page), "gaps": gaps}))
}

/// The row of this topic, if it is a copy.
pub(super) async fn of_topic(
    client: &Client,
    access: &Access,
    name: &str,
) -> Result<Option<Value>, ApiError> {
    let now_ms = now().wall_ms;
    let row = client.topic_info(name).await?.and_then(|it| Row::of(it, now_ms));
    Ok(row.map(|it| it.value(access, now_ms)))
}
