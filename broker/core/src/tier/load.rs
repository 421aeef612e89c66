//! Finds a partition's manifest for its leader. That writes nothing.

use std::ops::ControlFlow::{self, Break, Continue};

use super::bucket::{LISTING_KEYS, Op, Prefix, Reply, TierError};
use super::context::{Context, Env};
use super::manifest::{Descriptor, Entry, Manifest};
use super::register::{Progress, Register};
use crate::{Canary, Offset};

#[derive(Debug)]
enum Step {
    Descriptor(Box<Register<Descriptor>>),
    Manifest,
    /// The history seems empty, and would begin at this offset.
    Objects(Manifest, Offset),
    /// The newest objects, from this entry on, have records that are still on the disk. A copy of a live bucket may lack them.
    Tail(Manifest, usize),
}

pub(super) struct Loaded {
    pub(super) manifest: Manifest,
    pub(super) restores: u32,
    /// The bucket does not have this manifest yet.
    pub(super) is_new: bool,
    /// An object that it names and that the bucket lacks.
    pub(super) missing: Option<Entry>,
}

#[derive(Debug)]
pub(super) struct Load {
    prefix: Prefix,
    step: Step,
    restores: u32,
}

impl Load {
    pub(super) fn begin(prefix: Prefix) -> (Box<Load>, Op) {
        let mut register = Box::new(Register::keeping_versions(prefix.topic.descriptors()));
        let op = register.load();
        (
            Box::new(Load {
                prefix,
                step: Step::Descriptor(register),
                restores: 0,
            }),
            op,
        )
    }

    pub(super) fn on_reply(
        &mut self,
        cx: &mut Context<'_>,
        manifests: &mut Register<Manifest>,
        reply: Reply,
    ) -> Result<ControlFlow<Loaded, Op>, TierError> {
        let env = cx.env;
        Ok(match &mut self.step {
            Step::Descriptor(register) => match register.on_reply(reply)? {
                Progress::Next(op) => Continue(op),
                Progress::Loaded(Some(descriptor)) => {
                    descriptor.check_owner(env.cluster())?;
                    cx.rollback
                        .on_descriptor(&env, self.prefix.topic, &descriptor, cx.outputs);
                    (self.step, self.restores) = (Step::Manifest, descriptor.restores);
                    Continue(manifests.load())
                }
                _ => return Err(TierError::Missing(self.prefix.topic.descriptors())),
            },
            Step::Manifest => match manifests.on_reply(reply)? {
                Progress::Next(op) => Continue(op),
                Progress::Loaded(found) => self.on_manifest(&env, found),
                Progress::Confirmed(..) => unreachable!("nothing was written"),
            },
            Step::Objects(..) if !matches!(&reply, Reply::Names(keys) if keys.is_empty()) => {
                return Err(TierError::Unlisted(self.prefix.objects()));
            }
            Step::Objects(manifest, start) => {
                manifest.raise_start(start.0);
                Break(Loaded {
                    manifest: std::mem::take(manifest),
                    restores: self.restores,
                    is_new: true,
                    missing: None,
                })
            }
            Step::Tail(manifest, from) => {
                let keys = reply.into_names();
                let is_missing = |it: &&Entry| {
                    keys.len() < LISTING_KEYS && !keys.contains(&self.prefix.object(it.first, it.number))
                };
                let missing = manifest.entries[*from..].iter().find(is_missing).copied();
                Break(Loaded {
                    manifest: std::mem::take(manifest),
                    restores: self.restores,
                    is_new: false,
                    missing,
                })
            }
        })
    }

    /// A log that knows of no upload begins its history at its own start, but only if the bucket has no object of it either.
    fn on_manifest(&mut self, env: &Env<'_>, found: Option<Manifest>) -> ControlFlow<Loaded, Op> {
        let (id, is_new, mut manifest) = (self.prefix.id(), found.is_none(), found.unwrap_or_default());
        let span = env.store.remote_span(id).unwrap_or_default();
        let local_start = env.store.view(id).map_or(Offset(0), |it| it.log_start);
        let has_gap = span.start.max(Offset(manifest.end())) < local_start;
        if is_new && Canary::AbsenceIsEmptyHistory.is_on() {
            manifest.raise_start(span.end.0);
        } else if span.end == Offset(0)
            && manifest.entries.is_empty()
            && (has_gap || (is_new && local_start == Offset(0)))
        {
            self.step = Step::Objects(manifest, local_start);
            return Continue(Op::list(self.prefix.objects()));
        }
        let has_records = env.store.view(id).is_some_and(|it| it.log_start < it.log_end);
        let from = manifest
            .entries
            .iter()
            .rposition(|it| it.level > 0 || it.next <= local_start.0)
            .map_or(0, |at| at + 1);
        if let Some(after) = manifest
            .entries
            .get(from)
            .filter(|_| has_records)
            .map(|it| self.prefix.object(it.first, 0))
        {
            self.step = Step::Tail(manifest, from);
            return Continue(Op::List {
                directory: self.prefix.objects(),
                after,
            });
        }
        Break(Loaded {
            manifest,
            restores: self.restores,
            is_new,
            missing: None,
        })
    }
}
