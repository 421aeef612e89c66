//! Deletes the objects of a deleted topic, and those from before its tiering was disabled.
//!
//! The descriptor is marked first, which a restore into another cluster either precedes or respects. The mark stays for a while, so
//! that late uploads are found too. A topic's mere absence from the metadata deletes nothing.

use std::mem::replace;

use ringfence_engine::types::TopicId;

use super::bucket::{Op, Reply, TierError, TopicPrefix};
use super::context::{Backoff, Env};
use super::manifest::Descriptor;
use super::register::{Progress, Register};
use crate::core::tuning::TierTuning;

#[derive(Debug)]
enum Step {
    Idle,
    Finding,
    Marking(TopicPrefix, Box<Register<Descriptor>>),
    /// The directories to empty, the last one first.
    Emptying(Vec<String>),
}

#[derive(Debug)]
pub(super) struct Purge {
    topic: TopicId,
    /// Generations below this are marked as deleted. Those that have the mark already are emptied in any case.
    below: u32,
    /// The control commands that wait for it.
    commands: Vec<u64>,
    step: Step,
    generations: Vec<u32>,
    /// The mark in flight is for this generation, which belongs to this cluster.
    marking: Option<TopicPrefix>,
    /// When the next pass begins; `None` unless one is needed.
    due: Option<u64>,
    backoff: Backoff,
}

impl Purge {
    pub(super) fn new(topic: TopicId) -> Purge {
        Purge {
            topic,
            below: 0,
            commands: Vec::new(),
            step: Step::Idle,
            generations: Vec::new(),
            marking: None,
            due: Some(0),
            backoff: Backoff::default(),
        }
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    pub(super) fn extend(&mut self, below: u32, command: Option<u64>) {
        if below > self.below {
            (self.below, self.due) = (below, Some(0));
        }
        self.commands.extend(command);
    }

    /// The commands that have waited, once it is done.
    pub(super) fn finished(&self) -> Option<&[u64]> {
        (matches!(self.step, Step::Idle) && self.due.is_none()).then_some(&self.commands)
    }

    pub(super) fn poll(&mut self, env: &Env<'_>) -> Option<Op> {
        if !matches!(self.step, Step::Idle) || env.now.mono < self.due? || !self.backoff.is_over(env.now) {
            return None;
        }
        (self.step, self.due) = (Step::Finding, None);
        Some(Op::Directories(self.topic.to_string()))
    }

    pub(super) fn on_result(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        result: Result<Reply, TierError>,
    ) -> Option<Op> {
        let step = replace(&mut self.step, Step::Idle);
        result
            .and_then(|reply| self.on_reply(env, tuning, step, reply))
            .unwrap_or_else(|error| {
                // All brokers race to set the mark.
                if error != TierError::Conflict {
                    self.backoff
                        .on_failure(env, Some(self.topic), "remove what was deleted", &error);
                }
                self.due = Some(env.now.after_ms(tuning.settle_ms));
                // A full bucket takes the mark only once the objects are gone.
                let prefix = self
                    .marking
                    .take()
                    .filter(|_| error.is_outage() && self.backoff.failures() > 1)?;
                self.empty(vec![prefix.partitions()])
            })
    }

    fn on_reply(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        step: Step,
        reply: Reply,
    ) -> Result<Option<Op>, TierError> {
        Ok(match (step, reply) {
            (Step::Finding, Reply::Names(names)) => {
                self.generations = names.iter().filter_map(|it| it.parse().ok()).collect();
                self.empty(Vec::new())
            }
            (Step::Marking(prefix, mut register), reply) => {
                let op = match register.on_reply(reply)? {
                    Progress::Next(op) => op,
                    Progress::Loaded(Some(it))
                        if it.check_owner(env.metadata.node().cluster).is_ok()
                            && prefix.generation < self.below =>
                    {
                        self.marking = Some(prefix);
                        register.write(Descriptor {
                            deleted_ms: Some(env.time.stamp()),
                            ..it
                        })
                    }
                    Progress::Loaded(Some(it)) | Progress::Confirmed(it, _) => {
                        self.marking = None;
                        return Ok(self.empty(doomed(env, tuning, prefix, &it)));
                    }
                    Progress::Loaded(None) => return Ok(self.empty(Vec::new())),
                };
                self.step = Step::Marking(prefix, register);
                Some(op)
            }
            (Step::Emptying(mut directories), Reply::Names(keys)) if keys.is_empty() => {
                directories.pop();
                self.empty(directories)
            }
            (step @ Step::Emptying(_), Reply::Names(keys)) => {
                // Leaders may still be uploading.
                (self.step, self.due) = (step, Some(env.now.after_ms(tuning.settle_ms)));
                Some(Op::Delete(keys))
            }
            (Step::Emptying(directories), Reply::Done) => self.empty(directories),
            (step, reply) => unreachable!("{reply:?} in {step:?}"),
        })
    }

    /// Goes on with these directories, and then with the next generation.
    fn empty(&mut self, directories: Vec<String>) -> Option<Op> {
        if let Some(directory) = directories.last().cloned() {
            self.step = Step::Emptying(directories);
            return Some(Op::list(directory));
        }
        let prefix = TopicPrefix {
            topic: self.topic,
            generation: self.generations.pop()?,
        };
        let mut register = Box::new(Register::new(prefix.descriptors()));
        let op = register.load();
        self.step = Step::Marking(prefix, register);
        Some(op)
    }
}

fn doomed(env: &Env<'_>, tuning: TierTuning, prefix: TopicPrefix, descriptor: &Descriptor) -> Vec<String> {
    match descriptor.deleted_ms {
        None => Vec::new(),
        Some(at) if env.time.age(at) < tuning.mark_ms => vec![prefix.partitions()],
        Some(_) => vec![prefix.descriptors(), prefix.partitions()],
    }
}
