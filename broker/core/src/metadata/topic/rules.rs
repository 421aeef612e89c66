//! Decides how topics are created, altered and grown, for a single node and for the controller alike. It stores nothing.

use ringfence_protocol::native::AddPartitions;

use super::Topic;
use super::command::{Alteration, Creation};
use crate::metadata::assignment::{Assignable, check_added, check_drives, id_on_working_drives, of_new};
use crate::metadata::validation::{TopicError, TopicLimits, check_replicas, check_stored_name};
use crate::settings::goal::{Factors, MIN_ISR};
use crate::settings::min_isr::MinIsrDefault;
use crate::settings::tier::TierSupport;
use crate::settings::{Aspect, TopicConfig, TopicConfigError, TopicSettings};
use crate::{NodeId, PartitionId, TopicId};

/// The brokers' settings that concern topics.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TopicRules<'a> {
    pub(crate) limits: TopicLimits,
    pub(crate) defaults: &'a TopicSettings,
    /// The defaults to which stand-ins yield. `None` while they may be outdated.
    pub(crate) current_defaults: Option<&'a TopicSettings>,
    /// `None` where a topic's inherited minimum ISR is not stored, as on a single node.
    pub(crate) min_isr: Option<MinIsrDefault>,
    pub(crate) tier: TierSupport,
}

/// Tells whether a new partition can have a replica on a working drive: on these brokers, or on any.
type DriveTest<'a> = dyn Fn(PartitionId, Option<&[NodeId]>) -> bool + 'a;

/// Where new partitions can go.
pub(crate) struct Capacity<'a> {
    /// How many can get replicas.
    pub(crate) brokers: u16,
    pub(crate) assignable: Assignable,
    pub(crate) has_drive: Box<DriveTest<'a>>,
    pub(crate) default_partitions: u32,
    pub(crate) factors: Factors,
    /// Whether a configured default factor applies even if there are too few brokers.
    pub(crate) is_cluster: bool,
    /// A broker that has not reported since the metadata was restored.
    pub(crate) unreconciled: Option<NodeId>,
}

impl Capacity<'_> {
    /// The `assignment` begins at index `first`.
    fn drive_test(&self, first: u32, assignment: &[Vec<NodeId>]) -> impl Fn(PartitionId) -> bool {
        move |at| (self.has_drive)(at, assignment.get((at.index - first) as usize).map(Vec::as_slice))
    }

    /// The partition count and the replication factor of a new topic.
    fn size_of(&self, Creation { request, .. }: &Creation) -> Result<(u32, u16), TopicError> {
        let partitions = match request.partitions {
            0 => self.default_partitions,
            count => count,
        };
        let factor = match request.replication_factor {
            0 if self.is_cluster => self.factors.initial(&request.name, || self.brokers),
            asked => asked.max(1),
        };
        Ok(of_new(request, &self.assignable)?.unwrap_or((partitions, factor)))
    }
}

/// A topic that may be created. It has no partitions yet.
#[derive(Debug)]
pub(crate) struct NewTopic {
    pub(crate) topic: Topic,
    pub(crate) partitions: u32,
    pub(crate) factor: u16,
}

impl TopicRules<'_> {
    /// A restored topic has its former id instead of a `fresh` one. The caller checks that no other has it.
    pub(crate) fn create(
        self,
        creation: &Creation,
        is_name_taken: bool,
        fresh: TopicId,
        capacity: &Capacity<'_>,
    ) -> Result<NewTopic, TopicError> {
        let (request, name) = (&creation.request, &creation.request.name);
        check_stored_name(name)?;
        if is_name_taken {
            return Err(TopicError::Exists(name.clone()));
        }
        let (partitions, factor) = capacity.size_of(creation)?;
        self.limits.check_new(name, partitions)?;
        let config = TopicConfig::new(request.settings.iter().map(|it| (&*it.key, &*it.value)))?;
        let mut topic = Topic::new(fresh, name.clone(), config, Vec::new());
        topic.state.goal = capacity.factors.shortfall(request, factor);
        topic.state.mark.clone_from(&creation.mark);
        if let Some(min_isr) = self.min_isr.filter(|_| !topic.config.is_chosen(MIN_ISR)) {
            topic.config.derive_min_isr(min_isr.for_factor(name, factor));
        }
        topic.follow(self.defaults);
        self.limits.check_settings(&topic.config)?;
        check_replicas(factor, capacity.brokers)?;
        let restored = topic.begin_tier(creation.restored, self.tier)?;
        let id = id_on_working_drives(
            name,
            fresh,
            partitions,
            capacity.drive_test(0, &request.assignment),
        )?;
        topic.id = restored.unwrap_or(id);
        Ok(NewTopic {
            topic,
            partitions,
            factor,
        })
    }

    /// The topic afterwards, and what the command has decided about it.
    pub(crate) fn alter(
        self,
        before: &Topic,
        alteration: &Alteration,
    ) -> Result<(Topic, Vec<Aspect>), TopicError> {
        let (mut topic, mut report) = (before.clone(), None);
        let decided = match alteration {
            Alteration::Held(id, _) if *id != topic.id => return Err(TopicConfigError::OtherTopic.into()),
            Alteration::Held(_, decision) => {
                let decided = topic.decide_held(decision, self.defaults)?;
                topic.follow(self.defaults);
                return Ok((topic, decided));
            }
            Alteration::Settings(edit) => topic.edit(edit)?,
            Alteration::ReportTier(id, state) => {
                report = (*id == topic.id).then_some(*state);
                vec![Aspect::Tier]
            }
            Alteration::EnableShareGroups => {
                topic.state.has_share_groups = true;
                vec![Aspect::ShareGroups]
            }
        };
        if let Some(defaults) = self.current_defaults {
            topic.config.follow_defaults(defaults);
        }
        if let Some(min_isr) = self.min_isr
            && topic.config.applied().all(|(key, _)| key != MIN_ISR)
        {
            topic.config.derive_min_isr(topic.derived_min_isr(min_isr));
        }
        topic.follow(self.defaults);
        topic.change_tier(before, report, self.tier)?;
        self.limits.check_change(&before.config, &topic.config)?;
        Ok((topic, decided))
    }

    /// The replication factor of the new partitions.
    pub(crate) fn grow(
        self,
        topic: &Topic,
        request: &AddPartitions,
        capacity: &Capacity<'_>,
    ) -> Result<u16, TopicError> {
        let (present, asked) = (topic.partitions.len() as u32, request.total);
        self.limits.check_partitions(asked)?;
        if asked <= present {
            return Err(TopicError::FewerPartitions { present, asked });
        }
        // Two logs of one partition cannot be merged.
        if let Some(node) = capacity.unreconciled {
            return Err(TopicError::Unreconciled(node));
        }
        // A copy grows only as far as its mirror has seen the source grow.
        if topic
            .state
            .mark
            .as_ref()
            .is_some_and(|it| it.source.partitions < asked)
        {
            return Err(TopicError::IsCopy(topic.name.clone()));
        }
        let factor = topic.max_replica_count();
        check_replicas(factor, capacity.brokers)?;
        check_added(&request.assignment, asked - present, factor, &capacity.assignable)?;
        check_drives(
            topic.id,
            present..asked,
            capacity.drive_test(present, &request.assignment),
        )?;
        Ok(factor)
    }
}
