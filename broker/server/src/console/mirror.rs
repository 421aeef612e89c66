//! The topics that are copies, as their mirror last reported them.

use ringfence_core::mirror::Stopped;
use ringfence_core::security::Access;
use ringfence_core::settings::TopicState;
use ringfence_engine::io::uring::now;
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::Cluster;

pub(super) async fn list(cluster: &Cluster, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let topics = cluster.connect().await?.all_topics(|_| false).await?.topics;
    let copies: Vec<_> = topics
        .iter()
        .filter_map(|topic| {
            let mark = TopicState::of_info(topic).ok()?.mark?;
            (query.matches(&topic.name) && access.sees(&topic.name)).then_some((topic, mark))
        })
        .collect();
    let now_ms = now().wall_ms;
    let stop = |it: &Stopped| json!({"partitions": it.partitions(), "cause": it.stop.cause(), "advice": it.stop.advice()});
    let page = query.page(&copies)?.map(|(topic, mark)| {
        json!({
            "name": topic.name,
            "partitions": topic.partitions.len(),
            "source": mark.source.bootstrap,
            "complete_ago_ms": mark.complete_ms().map(|ms| (now_ms - ms).max(0)),
            "is_stale": mark.is_stale(now_ms),
            "is_catching_up": mark.progress.catching_up,
            "stopped": mark.progress.stopped.iter().map(stop).collect::<Vec<_>>(),
        })
    });
    Ok(json!({"total": copies.len(), "copies": Vec::from_iter(page)}))
}
