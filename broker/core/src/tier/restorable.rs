//! Deleted topics in their grace period. Only the bucket has their names, so the shard that searches it reports them.

use ringfence_protocol::native::{ClusterInfo, MetricValue};

use super::bucket::TopicPrefix;
use crate::TopicId;

const FIGURE: &str = "tier_restorable/";

/// One generation of a deleted topic.
#[derive(Debug, Clone)]
pub struct Restorable {
    pub name: String,
    pub prefix: TopicPrefix,
    pub bytes: u64,
}

impl Restorable {
    /// By name. Brokers before 0.7.0 report none.
    pub fn all(cluster: &ClusterInfo) -> Vec<Restorable> {
        let figures = cluster.shards.iter().flat_map(|shard| &shard.figures);
        let mut all: Vec<_> = figures.filter_map(Restorable::of_figure).collect();
        // It was just restored, or only its tiering has ended.
        all.retain(|it| cluster.topics.iter().all(|topic| topic.id != it.prefix.topic));
        all.sort_by_cached_key(|it| (it.name.clone(), it.address()));
        // Two brokers may search while one takes over.
        all.dedup_by_key(|it| it.address());
        all
    }

    /// Names it and no other in `topics restore`.
    pub fn address(&self) -> String {
        format!("{}/{}", self.prefix.topic, self.prefix.generation)
    }

    /// The generation is last, because a figure that ends with an id counts as that topic's usage.
    pub(super) fn figure(&self) -> MetricValue {
        MetricValue {
            name: format!("{FIGURE}{}/{}", self.name, self.address()),
            value: self.bytes,
        }
    }

    fn of_figure(figure: &MetricValue) -> Option<Restorable> {
        let (rest, generation) = figure.name.strip_prefix(FIGURE)?.rsplit_once('/')?;
        let (name, topic) = rest.rsplit_once('/')?;
        Some(Restorable {
            name: name.to_owned(),
            prefix: TopicPrefix {
                topic: TopicId::parse(topic)?,
                generation: generation.parse().ok()?,
            },
            bytes: figure.value,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_topic_crosses_the_wire_as_a_figure() {
        let sent = Restorable {
            name: "orders.eu".to_owned(),
            prefix: TopicPrefix {
                topic: TopicId([7; 16]),
                generation: 2,
            },
            bytes: 9,
        };
        let read = Restorable::of_figure(&sent.figure()).unwrap();
        assert_eq!(read.address(), sent.address());
        assert_eq!((read.name.as_str(), read.bytes), ("orders.eu", 9));
    }
}
