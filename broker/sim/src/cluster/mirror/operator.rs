//! An operator who rehearses a failover, or carries one out and returns, while everything else fails.
//!
//! After a promotion the cluster plays the old site: its clients write on, and then it copies the model source again.
//! Like the commands, the operator decides by the topic's mark alone.

use ringfence_core::metadata::topic::Topic;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{Drill, LogState, Mark, Parting, Reversal, TailEdit, TailStep, Tails};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};
use ringfence_protocol::native::{ElectRequest, ElectionKind, Request};

use super::settings::{alter, promote};
use super::{NAME, PARTITIONS, TOPIC};
use crate::cluster::versions::Versions;
use crate::cluster::{Cluster, Plan, load};

pub(super) struct Operator {
    rng: Rng,
    /// The commands refuse while a broker speaks version 1.
    is_present: bool,
    /// The copy's mark before the last promotion.
    former: Option<Mark>,
    pub(super) has_acted: bool,
}

/// The high watermark and the log of a leader that knows this state of its topic.
fn observe(cluster: &mut Cluster, topic: &Topic, index: u32) -> Option<(Offset, LogState)> {
    let (at, record) = (
        PartitionId { topic: TOPIC, index },
        topic.partitions.get(index as usize)?,
    );
    let process = cluster.process(record.leader?)?;
    let is_current =
        process
            .owner(at)
            .leads_with(at, LeaderEpoch(record.leader_epoch), topic.state.tail_edits);
    let view = process.view(at).filter(|_| is_current)?;
    let (start, end, stable) = (view.log_start, view.log_end, view.log_end);
    Some((view.high_watermark, LogState { start, end, stable }))
}

fn edit(cluster: &mut Cluster, topic: &Topic, edit: TailEdit) {
    alter(
        cluster,
        [],
        &[],
        Some(MarkEdit::Tails(topic.state.tail_edits, edit)),
    );
}

impl Operator {
    pub(super) fn new(plan: Plan) -> Operator {
        Operator {
            rng: Rng::new(plan.seed ^ 0x00d1_2111),
            is_present: !Versions::of(plan).are_mixed(),
            former: None,
            has_acted: false,
        }
    }

    /// Whether the topic is a copy that is copied.
    pub(super) fn is_done(topic: Option<&Topic>) -> bool {
        topic
            .and_then(|it| it.state.mark.as_ref())
            .is_some_and(|it| it.tails.is_none())
    }

    /// Begins nothing new unless it `may_begin`.
    pub(super) fn act(&mut self, cluster: &mut Cluster, topic: &Topic, may_begin: bool) {
        if !self.is_present || !self.rng.odds(1, 5) {
            return;
        }
        let goes_on = !may_begin || self.rng.odds(1, 25);
        match topic.state.mark.as_deref() {
            Some(Mark {
                tails: Some(tails), ..
            }) => self.end_tails(cluster, topic, tails, goes_on),
            Some(mark) if may_begin && self.rng.odds(1, 40) => self.begin(cluster, topic, mark),
            None if goes_on => self.reverse(cluster, topic),
            _ => {}
        }
    }

    fn begin(&mut self, cluster: &mut Cluster, topic: &Topic, mark: &Mark) {
        let ends = (0..PARTITIONS).map(|index| Some(observe(cluster, topic, index)?.0.0));
        let Some(ends) = ends.collect::<Option<Vec<_>>>() else {
            return;
        };
        self.has_acted = true;
        if self.rng.odds(1, 2) {
            cluster.count("drill begun");
            edit(
                cluster,
                topic,
                TailEdit::BeginDrill(Tails::new(ends, Some(Drill::default()))),
            );
        } else {
            cluster.count("failover begun");
            self.former = Some(mark.clone());
            promote(
                cluster,
                Some(Parting {
                    ends,
                    ..Parting::default()
                }),
            );
        }
    }

    fn reverse(&self, cluster: &mut Cluster, topic: &Topic) {
        let Some((former, promotion)) = self.former.clone().zip(topic.state.promotion.as_ref()) else {
            return;
        };
        let mut mark = Mark {
            tails: Some(Tails::new(promotion.parting.ends.iter().copied(), None)),
            reversal: Some(Reversal::default()),
            ..former
        };
        mark.source.created_ms += 1;
        cluster.count("mirror reversed");
        alter(cluster, [], &[], Some(MarkEdit::Reverse(TOPIC, Box::new(mark))));
    }

    fn end_tails(&mut self, cluster: &mut Cluster, topic: &Topic, tails: &Tails, decides: bool) {
        if tails.takes_writes() {
            let all = tails.starts().map(|(index, start)| (index, start.0));
            if decides {
                edit(cluster, topic, TailEdit::Condemn(all.collect()));
            }
            return;
        }
        let starts = Vec::from_iter(tails.starts());
        let (index, start) = *self.rng.pick(&starts);
        match observe(cluster, topic, index).and_then(|(_, log)| tails.next_step(index, log)) {
            Some(TailStep::Decide(_)) if decides => {
                edit(cluster, topic, TailEdit::Condemn(vec![(index, start.0)]));
            }
            Some(TailStep::Condemn(from)) => edit(cluster, topic, TailEdit::Condemn(vec![(index, from.0)])),
            Some(TailStep::Release) => edit(cluster, topic, TailEdit::Release(vec![index])),
            Some(TailStep::Elect) => {
                cluster.count("tail truncated");
                let request = ElectRequest {
                    kind: ElectionKind::Truncating,
                    topic: NAME.to_owned(),
                    partitions: vec![index],
                };
                load::administer(cluster, Request::Elect(request), TOPIC);
            }
            Some(TailStep::Decide(_)) | None => {}
        }
    }
}
