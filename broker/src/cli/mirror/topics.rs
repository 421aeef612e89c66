//! Creates the copies, and keeps them in step with their sources' partitions and settings.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use ringfence_client::{ClientError, LeaderEpoch, NewTopic};
use ringfence_core::metadata::topic::command::Creation;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{Copier, Mark, Progress, Rules, Source, Stop};
use ringfence_core::settings::mirrored::SourceSettings;
use ringfence_protocol::kafka::metadata::MetadataTopic;
use ringfence_protocol::native::Setting;
use tokio::sync::Notify;

use super::copies::{Inventory, TopicCopy, broker_sums};
use super::partition::{Partition, Running, Shared};
use super::reporter::REPORT_MS;
use super::run::Choices;
use super::selection::matches;
use super::site::{self, Described, Descriptions, Layout, SiteError};
use super::tails;
use crate::cli::{topic_command, wall_clock_ms};

const SETTINGS_AGE: Duration = Duration::from_secs(5);
/// Changes that take longer continue in the next review, which also learns the source's new leaders.
const CHANGES_PATIENCE: Duration = Duration::from_secs(15);
const NO_LEADER: &str = "it has no leader at the source";
const MAX_BOOTSTRAP_BYTES: usize = 260;
const CHANGES_AT_ONCE: usize = 16;

pub(super) fn new_mark(
    (shared, choices): (&Shared, &Choices),
    layout: &Layout,
    original: &MetadataTopic,
    settings: &SourceSettings,
) -> Mark {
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
        ..Mark::default()
    };
    settings.note_defaults(&mut mark.source, |key| choices.has_setting(key));
    mark
}

/// The topic that will hold the copy of `original`.
pub(super) fn new_copy(
    (shared, choices): (&Shared, &Choices),
    layout: &Layout,
    original: &MetadataTopic,
    settings: &SourceSettings,
) -> Result<Creation, ClientError> {
    let (mark, partitions) = (
        new_mark((shared, choices), layout, original, settings),
        original.partitions.len() as u32,
    );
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
    settings: Descriptions,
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

    pub(super) async fn review(&mut self, inventory: &Inventory) -> site::Result<()> {
        let (shared, selection) = (Rc::clone(&self.shared), self.choices.selection.clone());
        // Before the source is asked, which may be gone when a copy is promoted.
        self.end_former_copies(inventory);
        let layout = Rc::new(shared.source.layout().await?);
        if layout.cluster == inventory.cluster {
            return Err(SiteError(
                "--source and --bootstrap name the same cluster".to_owned(),
            ));
        }
        shared.layout.replace(Rc::clone(&layout));
        self.follow_leaders(&layout);
        let selected: Vec<_> = layout.topics.keys().filter(|it| selection.has(it)).collect();
        self.read_settings(&selected).await?;

        let is_namesake = |name: &&&String| {
            inventory
                .writable
                .get(**name)
                .is_some_and(|it| it.promotion.is_none())
        };
        for name in selected
            .iter()
            .filter(is_namesake)
            .filter(|it| !self.known.contains(**it))
        {
            shared.log.tell(&format!(
                "'{name}' is not copied, because a writable topic has that name here; after a failover to the source, pass --reverse"
            ));
        }
        let (this, layout) = (&*self, &*layout);
        let mut missing = inventory.missing(layout, &selection);
        missing.retain(|name| {
            !this
                .described(name)
                .is_ok_and(|it| it.is_copy_from(&inventory.cluster))
        });
        let created = stream::iter(missing).for_each_concurrent(CHANGES_AT_ONCE, async |name| {
            this.shared
                .log
                .note(&format!("topic {name}"), this.create(layout, name).await);
        });
        let followed = stream::iter(&inventory.copies).for_each_concurrent(CHANGES_AT_ONCE, async |copy| {
            this.shared
                .log
                .note(&format!("topic {}", copy.name), this.follow(layout, copy).await);
        });
        let changed = tokio::time::timeout(CHANGES_PATIENCE, async { tokio::join!(created, followed) }).await;
        let slow =
            "this cluster takes long to create or change copies; if that lasts, see `ringfence cluster`";
        shared.log.note("changes", changed.map_err(|_| slow));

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
        let edits = BTreeMap::from_iter(inventory.copies.iter().map(|it| (it.id, it.tail_edits)));
        self.shared.partitions.borrow_mut().retain(|name, running| {
            let first = running.first().map(|it| &it.partition);
            let current = first.and_then(|it| edits.get(&it.copy.topic).copied());
            if current.is_none() {
                let fate = if inventory.writable.get(name).map(|it| it.id) == first.map(|it| it.copy.topic) {
                    "promoted"
                } else {
                    self.known.remove(name);
                    "deleted"
                };
                self.shared.log.forget(&format!("topic {name}"));
                self.shared.log.tell(&format!("the copy '{name}' was {fate}"));
            }
            current.is_some() && current == first.map(|it| it.tail_edits)
        });
    }

    async fn read_settings(&mut self, selected: &[&String]) -> site::Result<()> {
        if self.settings_read.elapsed() >= SETTINGS_AGE
            || selected.iter().any(|it| !self.settings.contains_key(*it))
        {
            self.settings = self.shared.source.describe(selected).await?;
            self.settings_read = Instant::now();
        }
        Ok(())
    }

    fn described(&self, name: &str) -> site::Result<&Described> {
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
        let described = shared.source.describe(&[name]).await?.remove(name);
        let settings = described
            .unwrap_or_else(|| self.described(name).cloned())?
            .settings;
        let topic = new_copy((shared, &self.choices), layout, original, &settings)?;
        topic_command::create(&shared.target.client, topic).await?;
        shared.log.tell(&format!(
            "created the copy '{name}' with {} partition(s)",
            original.partitions.len()
        ));
        shared.outdated.notify_one();
        Ok(())
    }

    async fn follow(&self, layout: &Layout, copy: &TopicCopy) -> site::Result<()> {
        let compared = copy
            .check_source(layout, self.choices.source_moved)
            .map(|()| copy.original(layout));
        let Ok(Ok(original)) = compared else {
            self.shared.partitions.borrow_mut().remove(&copy.name);
            let stop = compared?.err().unwrap_or(Stop::Deleted);
            return Err(SiteError(format!(
                "it has stopped, because {}; {}",
                stop.cause(),
                stop.advice()
            )));
        };
        let settings = &self.described(&copy.name)?.settings;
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
        if copy.mark.tails.as_ref().is_some_and(|it| it.drill.is_none()) {
            let target = &self.shared.target;
            if tails::release_empty(target, &target.site.layout().await?, copy).await? {
                self.shared.outdated.notify_one();
            }
        }
        // The drill could write to them, and would not undo that.
        if partitions > copy.partitions && copy.mark.drill().is_none() {
            self.shared
                .target
                .client
                .add_partitions(&copy.name, partitions)
                .await?;
            self.shared.outdated.notify_one();
        }
        noted?;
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

    fn run_partitions(&self, copy: &TopicCopy, original: &MetadataTopic, settings: &SourceSettings) {
        let rules = Rules {
            follows_deletes: matches(&self.choices.follow_deletes, &copy.name),
            tombstone_ms: settings.tombstone_ms(),
            ..Rules::default()
        };
        let rules = |index: u32| Rules {
            imported_from: copy.mark.kept(index).1,
            has_tail: copy.mark.tail(index).is_some(),
            ..rules
        };
        let mut all = self.shared.partitions.borrow_mut();
        let running = all.entry(copy.name.clone()).or_default();
        for index in running.len() as u32..copy.partitions {
            let earlier = Rules {
                tombstone_ms: copy.seen().tombstone_ms(),
                ..rules(index)
            };
            let partition = Partition {
                tail_edits: copy.tail_edits,
                tail: copy.mark.tail(index),
                turn: Cell::default(),
                topic: copy.name.clone(),
                source_id: original.id,
                copy: copy.partition(index),
                leader: Cell::new(None),
                copier: RefCell::new(Copier::new(index, &copy.mark.progress, earlier)),
                has_steps: Notify::new(),
            };
            running.push(Running::start(&self.shared, partition));
        }
        for (index, running) in (0..).zip(&*running) {
            running
                .partition
                .copier
                .borrow_mut()
                .set_rules(wall_clock_ms(), rules(index));
        }
        set_leaders(running, original);
    }

    fn follow_leaders(&self, layout: &Layout) {
        for (name, running) in &*self.shared.partitions.borrow() {
            let is_same = |it: &&MetadataTopic| {
                running
                    .first()
                    .is_some_and(|own| own.partition.source_id == it.id)
            };
            if let Some(original) = layout.topics.get(name).filter(is_same) {
                set_leaders(running, original);
            }
        }
    }
}

fn set_leaders(running: &[Running], original: &MetadataTopic) {
    let now_ms = wall_clock_ms();
    for (Running { partition, .. }, part) in running.iter().zip(&original.partitions) {
        let epoch = u32::try_from(part.leader_epoch).ok().map(LeaderEpoch);
        partition
            .leader
            .set(epoch.filter(|_| part.leader >= 0).map(|it| (part.leader, it)));
        if partition.leader.get().is_none() {
            partition
                .copier
                .borrow_mut()
                .on_failure((now_ms, now_ms), NO_LEADER.to_owned());
        }
    }
}
