//! Keeps a user's rule for the files of a topic or partition from reaching the others.
//!
//! The store takes a failure to get a file or space for a shortage of the whole disk, which would move all leaders of the shard.

use std::collections::BTreeSet;

use ringfence_core::shard::Shard;
use ringfence_engine::io::fault::Rule;
use ringfence_engine::types::{Now, PartitionId, TopicId};

/// The partitions that a rule's path names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Topic(TopicId),
    Partition(PartitionId),
}

impl Scope {
    fn of(path: &str) -> Option<Scope> {
        path.split('/').find_map(|name| {
            let topic = || TopicId::parse(name.trim_end_matches('-')).map(Scope::Topic);
            PartitionId::parse_dir_name(name)
                .map(Scope::Partition)
                .or_else(topic)
        })
    }

    fn covers(self, at: PartitionId) -> bool {
        self == Scope::Partition(at) || self == Scope::Topic(at.topic)
    }
}

#[derive(Debug, Default)]
pub(super) struct UserRules {
    ids: Vec<u32>,
    /// Of those rules that have one.
    scopes: Vec<Scope>,
}

impl UserRules {
    /// Returns the partitions that these rules keep from getting space.
    pub(super) fn turn<'a>(
        &mut self,
        now: Now,
        rules: impl Iterator<Item = &'a Rule> + Clone,
        shard: &mut Shard,
    ) -> BTreeSet<PartitionId> {
        if !rules.clone().map(|it| it.id).eq(self.ids.iter().copied()) {
            self.ids = rules.clone().map(|it| it.id).collect();
            let scopes: Vec<_> = rules
                .filter_map(|it| Scope::of(it.fault.path.as_deref()?))
                .collect();
            if self.scopes.iter().any(|it| !scopes.contains(it)) {
                shard.forget_shortage(now);
            }
            self.scopes = scopes;
            shard.set_has_disk_rules(self.scopes.len() < self.ids.len());
        }
        if self.scopes.is_empty() {
            return BTreeSet::new();
        }
        let hosted = shard.hosted().map(|(at, _)| at);
        let mut covered =
            BTreeSet::from_iter(hosted.filter(|at| self.scopes.iter().any(|it| it.covers(*at))));
        covered.retain(|at| shard.store_mut().excuse_failures(*at));
        covered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_with_a_topic_id_has_a_scope() {
        let topic = TopicId::default();
        let at = PartitionId { topic, index: 3 };
        for (path, scope) in [
            (format!("logs/{topic}-"), Some(Scope::Topic(topic))),
            (topic.to_string(), Some(Scope::Topic(topic))),
            (format!("logs/{}/", at.dir_name()), Some(Scope::Partition(at))),
            (format!("{}/0000", at.dir_name()), Some(Scope::Partition(at))),
            ("logs/".to_owned(), None),
            ("journal/".to_owned(), None),
        ] {
            assert_eq!(Scope::of(&path), scope, "{path}");
        }
    }
}
