//! Creates the copies, keeps them in step with their sources' partitions and settings, and reports their progress.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use ringfence_client::{ClientError, LeaderEpoch, NewTopic};
use ringfence_core::metadata::topic::command::Creation;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{Copier, Mark, Progress, Rules, Source, Stop, Stopped};
use ringfence_core::settings::mirrored::SourceSettings;
use ringfence_protocol::kafka::metadata::MetadataTopic;
use ringfence_protocol::native::Setting;
use tokio::sync::Notify;

use super::copies::{Inventory, TopicCopy, broker_sums};
use super::matches;
use super::partition::{Partition, Running, Shared};
use super::run::Choices;
use super::site::{self, Layout, SiteError};
use crate::cli::{topic_command, wall_clock_ms};

const SETTINGS_AGE: Duration = Duration::from_secs(5);
/// Each report is a write to the metadata, so many copies report more seldom.
const REPORT_MS: i64 = 30_000;
const REPORT_MS_PER_COPY: i64 = 100;
const MAX_BOOTSTRAP_BYTES: usize = 260;
const CHANGES_AT_ONCE: usize = 16;

/// The topic that will hold the copy of `original`.
pub(super) fn new_copy(
    (shared, choices): (&Shared, &Choices),
    layout: &Layout,
    original: &MetadataTopic,
    settings: &SourceSettings,
) -> Result<Creation, ClientError> {
    let (created_ms, partitions) = (wall_clock_ms(), original.partitions.len() as u32);
    let mut mark = Mark {
        source: Source {
            cluster: layout.cluster.clone(),
            topic: original.id.to_string(),
            created_ms,
            bootstrap: bootstrap(shared),
            brokers: broker_sums(layout),
            partitions,
            settings: settings.values(),
            ..Source::default()
        },
        progress: Progress::first(created_ms, REPORT_MS),
    };
    settings.note_defaults(&mut mark.source, |key| choices.has_setting(key));
    let mut all = settings.all().clone();
    all.extend(choices.config.iter().cloned());
    let topic = NewTopic {
        name: original.name.clone().unwrap_or_default(),
        partitions,
        replication_factor: choices.replication_factor.unwrap_or(0),
        assignment: Vec::new(),
        settings: all.into_iter().collect(),
    };
    Ok(Creation {
        request: topic.into_request(false)?,
        restored: None,
        mark: Some(Box::new(mark)),
    })
}

/// As many of the source's addresses as fit a setting.
fn bootstrap(shared: &Shared) -> String {
    let mut bytes = 0;
    let fitting = shared.source.bootstrap().iter().take_while(|it| {
        bytes += it.len() + 1;
        bytes <= MAX_BOOTSTRAP_BYTES
    });
    Vec::from_iter(fitting.cloned()).join(",")
}

pub(super) struct Topics {
    shared: Rc<Shared>,
    choices: Choices,
    settings: BTreeMap<String, site::Result<SourceSettings>>,
    settings_read: Instant,
    /// The names that the last review has dealt with.
    known: BTreeSet<String>,
}

impl Topics {
    pub(super) fn new(shared: Rc<Shared>, choices: Choices) -> Topics {
        Topics {
            shared,
            choices,
            settings: BTreeMap::new(),
            settings_read: Instant::now(),
            known: BTreeSet::new(),
        }
    }

    pub(super) async fn review(&mut self) -> site::Result<()> {
        let (shared, selection) = (Rc::clone(&self.shared), self.choices.selection.clone());
        let inventory = Inventory::read(&shared.target.client, |it| selection.has(it)).await?;
        // Before the source is asked, which may be gone when a copy is promoted.
        self.end_former_copies(&inventory);
        let layout = Rc::new(shared.source.layout().await?);
        if layout.cluster == inventory.cluster {
            return Err(SiteError(
                "--source and --bootstrap name the same cluster".to_owned(),
            ));
        }
        shared.layout.replace(Rc::clone(&layout));
        let selected: Vec<_> = layout.topics.keys().filter(|it| selection.has(it)).collect();
        self.read_settings(&selected).await?;

        for name in selected
            .iter()
            .filter(|it| inventory.writable.contains_key(**it) && !self.known.contains(**it))
        {
            shared.log.tell(&format!(
                "'{name}' is not copied, because a writable topic has that name here"
            ));
        }
        let (this, layout, count) = (&*self, &*layout, inventory.copies.len() as i64);
        let missing = inventory.missing(layout, &selection);
        let created = stream::iter(missing).for_each_concurrent(CHANGES_AT_ONCE, async |name| {
            this.shared
                .log
                .note(&format!("topic {name}"), this.create(layout, name).await);
        });
        created.await;
        let followed = stream::iter(&inventory.copies).for_each_concurrent(CHANGES_AT_ONCE, async |copy| {
            this.shared.log.note(
                &format!("topic {}", copy.name),
                this.follow(layout, copy, count).await,
            );
        });
        followed.await;

        let known = selected
            .into_iter()
            .chain(inventory.copies.iter().map(|it| &it.name));
        let before = std::mem::replace(&mut self.known, known.cloned().collect());
        before
            .difference(&self.known)
            .for_each(|name| shared.log.forget(&format!("topic {name}")));
        Ok(())
    }

    fn end_former_copies(&mut self, inventory: &Inventory) {
        let ids = BTreeSet::from_iter(inventory.copies.iter().map(|it| it.id));
        self.shared.partitions.borrow_mut().retain(|name, running| {
            let stays = running
                .first()
                .is_some_and(|it| ids.contains(&it.partition.copy.topic));
            if !stays {
                let id = running.first().map(|it| &it.partition.copy.topic);
                let fate = if inventory.writable.get(name) == id {
                    "promoted"
                } else {
                    self.known.remove(name);
                    "deleted"
                };
                self.shared.log.forget(&format!("topic {name}"));
                self.shared.log.tell(&format!("the copy '{name}' was {fate}"));
            }
            stays
        });
    }

    async fn read_settings(&mut self, selected: &[&String]) -> site::Result<()> {
        if self.settings_read.elapsed() >= SETTINGS_AGE
            || selected.iter().any(|it| !self.settings.contains_key(*it))
        {
            self.settings = self.shared.source.settings(selected).await?;
            self.settings_read = Instant::now();
        }
        Ok(())
    }

    fn settings_of(&self, name: &str) -> site::Result<&SourceSettings> {
        let found = self
            .settings
            .get(name)
            .map(|it| it.as_ref().map_err(Clone::clone));
        found.unwrap_or_else(|| Err(SiteError("the source does not describe its settings".to_owned())))
    }

    async fn create(&self, layout: &Layout, name: &String) -> site::Result<()> {
        let (shared, original) = (&*self.shared, &layout.topics[name]);
        shared.source.check(original.error, "the topic")?;
        // Those from the last review may be of an earlier topic with that name.
        let settings = shared.source.settings(&[name]).await?.remove(name);
        let settings = settings.unwrap_or_else(|| self.settings_of(name).cloned())?;
        let topic = new_copy((shared, &self.choices), layout, original, &settings)?;
        topic_command::create(&shared.target.client, topic).await?;
        shared.log.tell(&format!(
            "created the copy '{name}' with {} partition(s)",
            original.partitions.len()
        ));
        shared.outdated.notify_one();
        Ok(())
    }

    async fn follow(&self, layout: &Layout, copy: &TopicCopy, copies: i64) -> site::Result<()> {
        let compared = copy
            .check_source(layout, self.choices.source_moved)
            .map(|()| copy.original(layout));
        let Ok(Ok(original)) = compared else {
            self.shared.partitions.borrow_mut().remove(&copy.name);
            return self
                .stop_whole(copy, compared?.err().unwrap_or(Stop::Deleted))
                .await;
        };
        let settings = self.settings_of(&copy.name)?;
        let partitions = original.partitions.len() as u32;
        let mut mark = copy.mark.clone();
        mark.source.bootstrap = bootstrap(&self.shared);
        mark.source.partitions = partitions.max(copy.partitions);
        // A broker that is down for a while is no reason to write.
        if broker_sums(layout)
            .iter()
            .any(|it| !mark.source.brokers.contains(it))
        {
            mark.source.brokers = broker_sums(layout);
        }
        settings.note_defaults(&mut mark.source, |key| self.choices.has_setting(key));
        let noted = if mark.source == copy.mark.source {
            Ok(())
        } else {
            self.note(copy, &mark.source, None).await
        };
        // Before more records arrive, which the former settings might compact.
        let followed = self.follow_settings(copy, &mut mark, settings).await;
        self.run_partitions(copy, original, settings);
        mark.progress = self.progress(copy, REPORT_MS.max(copies * REPORT_MS_PER_COPY));
        let reported = self.report(copy, mark.progress).await;
        if partitions > copy.partitions {
            self.shared
                .target
                .client
                .add_partitions(&copy.name, partitions)
                .await?;
            self.shared.outdated.notify_one();
        }
        noted.and(reported)?;
        followed
    }

    /// One that is refused does not hold up the others.
    async fn follow_settings(
        &self,
        copy: &TopicCopy,
        mark: &mut Mark,
        settings: &SourceSettings,
    ) -> site::Result<()> {
        let mut result = Ok(());
        for change in settings.changes(&mark.source, &copy.settings) {
            let (key, mut changed) = (change.key, mark.clone());
            change.note_in(&mut changed.source);
            let value = change.value.filter(|_| !self.choices.has_setting(key));
            let setting = value.map(|value| Setting {
                key: key.to_owned(),
                value,
            });
            match self.note(copy, &changed.source, setting).await {
                Ok(()) => *mark = changed,
                Err(error) if error.wire().is_some_and(|it| !it.retriable()) => {
                    result = result.and(Err(SiteError(format!(
                        "the source's {key} is not followed: {error}"
                    ))));
                }
                // It may have been stored, which the next change must not undo in the mark.
                Err(error) => return Err(error.into()),
            }
        }
        result
    }

    async fn note(
        &self,
        copy: &TopicCopy,
        source: &Source,
        setting: Option<Setting>,
    ) -> Result<(), ClientError> {
        let edit = MarkEdit::Source(source.clone());
        topic_command::mark(&self.shared.target.client, &copy.name, edit, setting).await
    }

    async fn report(&self, copy: &TopicCopy, progress: Progress) -> Result<(), ClientError> {
        if progress == copy.mark.progress {
            return Ok(());
        }
        topic_command::mark(
            &self.shared.target.client,
            &copy.name,
            MarkEdit::Progress(progress),
            None,
        )
        .await
    }

    async fn stop_whole(&self, copy: &TopicCopy, stop: Stop) -> site::Result<()> {
        let mut mark = copy.mark.clone();
        mark.progress.stopped.retain(|it| it.stop.is_final());
        mark.progress.stopped.extend(copy.stopped_whole(stop));
        self.report(copy, mark.progress).await?;
        Err(SiteError(format!(
            "it has stopped, because {}; {}",
            stop.cause(),
            stop.advice()
        )))
    }

    fn run_partitions(&self, copy: &TopicCopy, original: &MetadataTopic, settings: &SourceSettings) {
        let rules = Rules {
            follows_deletes: matches(&self.choices.follow_deletes, &copy.name),
            tombstone_ms: settings.tombstone_ms(),
        };
        let earlier = Rules {
            tombstone_ms: SourceSettings::seen(&copy.mark.source).tombstone_ms(),
            ..rules
        };
        let mut all = self.shared.partitions.borrow_mut();
        let running = all.entry(copy.name.clone()).or_default();
        for index in running.len() as u32..copy.partitions {
            let partition = Partition {
                topic: copy.name.clone(),
                source_id: original.id,
                copy: copy.partition(index),
                leader: Cell::new(None),
                copier: RefCell::new(Copier::new(index, &copy.mark.progress, earlier)),
                has_steps: Notify::new(),
            };
            running.push(Running::start(&self.shared, partition));
        }
        for (running, part) in running.iter().zip(&original.partitions) {
            let epoch = u32::try_from(part.leader_epoch).ok().map(LeaderEpoch);
            running.partition.leader.set(epoch.map(|it| (part.leader, it)));
            running
                .partition
                .copier
                .borrow_mut()
                .set_rules(wall_clock_ms(), rules);
        }
    }

    /// What the copy shall say of itself. That is the same as before until it is worth a write.
    fn progress(&self, copy: &TopicCopy, report_ms: i64) -> Progress {
        let (all, old) = (self.shared.partitions.borrow(), &copy.mark.progress);
        let copiers: Vec<_> = all[&copy.name]
            .iter()
            .map(|it| it.partition.copier.borrow())
            .collect();
        let stop_of = |(index, copier): (u32, &std::cell::Ref<'_, Copier>)| {
            // An earlier report stands until this process knows better.
            let is_open = |it: &&Stopped| it.stop.is_final() || !copier.has_advanced();
            let reported = old.stopped.iter().filter(is_open).find(|it| it.covers(index));
            Some((
                index,
                copier.stop().map(|it| it.0).or(reported.map(|it| it.stop))?,
            ))
        };
        let stopped = Stopped::of((0..).zip(&copiers).filter_map(stop_of));
        let going = || {
            copiers
                .iter()
                .filter(|it| !it.stop().is_some_and(|(stop, _)| stop.is_final()))
        };
        let since_ms = going().map(|it| it.since_ms()).min().unwrap_or(old.since_ms);
        // A stopped partition must not keep the others in their first copy, whose start follows the source's.
        let caught_up = if copiers.iter().all(|it| it.has_caught_up() || it.stop().is_some()) {
            copiers.len() as u32
        } else {
            old.caught_up
        };
        let new = Progress {
            created_ms: copy.mark.source.created_ms,
            since_ms,
            caught_up,
            stopped,
            ..Progress::default()
        };
        old.followed_by(new, wall_clock_ms(), report_ms)
    }
}
