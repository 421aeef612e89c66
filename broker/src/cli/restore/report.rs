//! What `topics restore` and `topics rebuild` print.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use ringfence_core::tier::rebuild::{Condition, Goal, Plan};
use ringfence_core::tier::{Manifest, Prefix};
use serde::Serialize;

use super::archive::ArchivedTopic;
use super::target::Target;
use crate::cli::output::{self, CliError, Table, line, or_dash};

#[derive(Default, Serialize)]
struct Extent {
    start: u64,
    end: u64,
    bytes: u64,
    max_timestamp: Option<i64>,
    last_upload_ms: Option<i64>,
    #[serde(skip)]
    epoch: u32,
}

impl Extent {
    fn of(manifest: &Manifest) -> Extent {
        Extent {
            start: manifest.start,
            end: manifest.end(),
            bytes: manifest.bytes(),
            max_timestamp: manifest.entries.iter().map(|it| it.max_timestamp).max(),
            last_upload_ms: manifest.last_upload_ms(),
            epoch: manifest.writer.epoch,
        }
    }
}

#[derive(Serialize)]
pub(super) struct PartitionReport {
    partition: u32,
    #[serde(flatten)]
    extent: Extent,
    /// As it was found.
    manifest: Condition,
    /// Offsets whose objects are gone.
    missing: Vec<Range<u64>>,
    /// What another cluster has uploaded or deleted since it took the topic from this one.
    pub(super) discarded: Option<Range<u64>>,
    deleted: Option<Range<u64>>,
    /// What retention deletes at once, and what `--stop-at-gap` gives up.
    expired: Option<Range<u64>>,
    cut_off: Option<Range<u64>>,
    unreadable: Vec<String>,
    /// See [`Manifest::location`].
    #[serde(skip)]
    location: Option<u32>,
    /// The manifest is made from the objects on purpose.
    #[serde(skip)]
    is_revived: bool,
    #[serde(skip)]
    has_leader: bool,
    #[serde(skip)]
    is_written: bool,
}

impl PartitionReport {
    pub(super) fn new(
        prefix: Prefix,
        partition: u32,
        plan: &Plan,
        goal: &Goal,
        discarded: Option<Range<u64>>,
    ) -> PartitionReport {
        PartitionReport {
            partition,
            extent: Extent::of(&plan.manifest),
            manifest: plan.condition,
            missing: plan.missing.clone(),
            discarded,
            location: plan.manifest.location,
            deleted: goal
                .limit
                .and(goal.leader.start)
                .map(|start| start..plan.manifest.start)
                .filter(|it| !it.is_empty()),
            expired: None,
            cut_off: Some(plan.manifest.end()..plan.promised_end)
                .filter(|it| goal.stops_at_gap && !it.is_empty()),
            is_revived: goal.revives_from.is_some(),
            unreadable: plan
                .unreadable
                .iter()
                .map(|it| prefix.object(it.0, it.1))
                .collect(),
            has_leader: goal.leader.local_start.is_some(),
            is_written: false,
        }
    }

    pub(super) fn set_first_retained(&mut self, offset: u64) {
        self.expired = Some(self.extent.start..offset).filter(|it| !it.is_empty());
    }

    /// The first offsets whose objects are missing.
    pub(super) fn first_gap(&self) -> Option<(u32, Range<u64>)> {
        Some((self.partition, self.missing.first()?.clone()))
    }

    pub(super) fn on_written(&mut self, manifest: &Manifest) {
        (self.extent, self.is_written) = (Extent::of(manifest), true);
    }

    pub(super) fn end(&self) -> u64 {
        self.extent.end
    }

    pub(super) fn epoch(&self) -> u32 {
        self.extent.epoch
    }

    pub(super) fn is_sound(&self) -> bool {
        self.manifest == Condition::Sound
    }

    /// Nothing says what it had. Even an empty partition has a manifest.
    pub(super) fn is_absent(&self) -> bool {
        !self.is_sound()
            && !self.has_leader
            && self.extent.end == 0
            && self.discarded.is_none()
            && !self.is_revived
    }

    /// A copy that is only shorter than its original is usable once it has a new manifest.
    fn is_problem(&self, missing: &Range<u64>) -> bool {
        !self.is_written || self.has_leader || (self.extent.start..self.extent.end).contains(&missing.start)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_absent() || self.missing.iter().any(|it| self.is_problem(it))
    }

    fn cells(&self) -> Vec<String> {
        let manifest = match self.manifest {
            Condition::Sound => "ok",
            Condition::Stale if self.is_revived && !self.is_written => "ok",
            _ if self.is_written && !self.is_absent() => "rebuilt",
            Condition::Missing => "missing",
            Condition::Corrupt => "corrupt",
            Condition::Stale => "stale",
        };
        vec![
            self.partition.to_string(),
            self.extent.start.to_string(),
            self.extent.end.to_string(),
            indicatif::HumanBytes(self.extent.bytes).to_string(),
            date(self.extent.max_timestamp),
            manifest.to_owned(),
        ]
    }
}

/// A topic's state, and its partitions.
pub(super) type Outcome = Result<(&'static str, Vec<PartitionReport>), CliError>;

#[derive(Serialize)]
struct TopicReport {
    name: String,
    id: String,
    state: &'static str,
    /// The cluster that had it when the command began.
    owner: String,
    last_upload_ms: Option<i64>,
    partitions: Vec<PartitionReport>,
}

#[derive(Default, Serialize)]
pub(super) struct Report {
    /// The one that the command has connected to.
    pub(super) cluster: Option<String>,
    topics: Vec<TopicReport>,
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Those of the problems that are about missing objects.
    #[serde(skip)]
    damage: Vec<String>,
    /// Those of the warnings that are about what another cluster has uploaded or deleted.
    #[serde(skip)]
    of_other_cluster: Vec<String>,
    /// The name and address of each deleted topic that was named, but is left out because another has its name.
    #[serde(skip)]
    pub(super) namesakes: Vec<(String, String)>,
}

impl Report {
    pub(super) fn of(target: &Target) -> Report {
        Report {
            cluster: Some(target.id().to_string()),
            ..Report::default()
        }
    }

    /// Where the named topic needed no restore, its deleted namesake was probably meant.
    pub(super) fn refuse_namesakes(&mut self) {
        for (name, address) in &self.namesakes {
            if self
                .topics
                .iter()
                .any(|it| it.name == *name && it.state == "present")
            {
                self.problems.push(format!(
                    "{name}: nothing was restored, because this name belongs to an existing topic; to copy the deleted one, run this with `{address} --as NAME` instead of the name"
                ));
            }
        }
    }

    /// A preview warns of what stops the command.
    pub(super) fn refuse(&mut self, refusal: String, executes: bool) {
        if executes {
            self.problems.push(format!("nothing was changed: {refusal}"));
        } else {
            self.warnings
                .push(format!("--execute would be refused: {refusal}"));
        }
    }

    /// Missing objects become warnings.
    pub(super) fn downgrade_damage(&mut self) {
        self.problems.retain(|it| !self.damage.contains(it));
        self.warnings.append(&mut self.damage);
    }

    /// In a copy of its bucket, the other cluster's changes are expected, and it loses nothing.
    pub(super) fn ignore_other_cluster(&mut self) {
        self.warnings.retain(|it| !self.of_other_cluster.contains(it));
    }

    /// Where the manifests were written.
    pub(super) fn locations(&self) -> impl Iterator<Item = u32> {
        self.topics
            .iter()
            .flat_map(|it| &it.partitions)
            .filter_map(|it| it.location)
    }

    fn count(&self, of: fn(&PartitionReport) -> &Option<Range<u64>>) -> u64 {
        let partitions = self.topics.iter().flat_map(|it| &it.partitions);
        partitions.flat_map(of).map(|it| it.end - it.start).sum()
    }

    pub(super) fn discarded(&self) -> u64 {
        self.count(|it| &it.discarded)
    }

    /// How many records the command deletes or gives up.
    pub(super) fn losses(&self) -> u64 {
        self.discarded() + self.count(|it| &it.expired) + self.count(|it| &it.cut_off)
    }

    pub(super) fn add(&mut self, topic: &ArchivedTopic, outcome: Outcome) -> Result<(), CliError> {
        let name = topic.descriptor.name.clone();
        let (state, partitions) = match outcome {
            Err(CliError::Failed(cause)) => {
                self.problems.push(format!("{name}: {cause}"));
                return Ok(());
            }
            outcome => outcome?,
        };
        let known = self.problems.len();
        partitions
            .iter()
            .for_each(|it| self.explain(&format!("{name}/{}", it.partition), it));
        self.damage.extend_from_slice(&self.problems[known..]);
        self.topics.push(TopicReport {
            name,
            id: topic.prefix.topic.to_string(),
            state,
            owner: topic.descriptor.cluster.clone(),
            last_upload_ms: partitions.iter().filter_map(|it| it.extent.last_upload_ms).max(),
            partitions,
        });
        Ok(())
    }

    fn explain(&mut self, name: &str, found: &PartitionReport) {
        let offsets = |it: &Range<u64>| format!("offsets {} to {}", it.start, it.end - 1);
        let Extent { start, end, .. } = found.extent;
        if found.is_absent() {
            self.problems.push(format!("{name}: the bucket has no usable manifest or object; unless the partition was new, its records are missing, so complete the copy"));
        } else if !found.is_sound() && !found.is_written && found.discarded.is_none() && !found.is_revived {
            self.warnings.push(format!("{name}: the manifest does not match the objects, which end at offset {end}; `ringfence topics rebuild --execute` replaces it, as does a restore into a new cluster"));
        }
        for missing in &found.missing {
            let advice = if found.has_leader || (start..end).contains(&missing.start) {
                format!(
                    "put their objects back and run `ringfence topics rebuild`, or give up these and all earlier records with `ringfence topics trim --before {}`",
                    missing.end
                )
            } else {
                format!("without them, the partition starts at offset {start} and ends at {end}")
            };
            let list = if found.is_problem(missing) { &mut self.problems } else { &mut self.warnings };
            list.push(format!("{name}: the bucket lacks {}; {advice}", offsets(missing)));
        }
        self.warnings.extend(
            found
                .unreadable
                .iter()
                .map(|key| format!("{name}: {key} is corrupt, and is left out")),
        );
        let known = self.warnings.len();
        self.warnings.extend(found.discarded.iter().map(|it| format!("{name}: the other cluster has uploaded {}, which --discard-uploads gives up for this cluster's own records", offsets(it))));
        self.warnings.extend(
            found
                .deleted
                .iter()
                .map(|it| format!("{name}: the other cluster has deleted {}", offsets(it))),
        );
        self.of_other_cluster.extend_from_slice(&self.warnings[known..]);
        self.warnings.extend(found.expired.iter().map(|it| {
            format!("{name}: retention deletes {} at once; --config retention.ms=-1 and --config retention.bytes=-1 keep them", offsets(it))
        }));
        self.warnings.extend(
            found
                .cut_off
                .iter()
                .map(|it| format!("{name}: --stop-at-gap gives up {}", offsets(it))),
        );
    }

    /// Prints it before a question.
    pub(super) fn show(&self) -> Result<(), CliError> {
        self.topics.iter().try_for_each(|it| self.print(it))?;
        self.print_warnings();
        Ok(())
    }

    pub(super) fn print_warnings(&self) {
        self.warnings
            .iter()
            .for_each(|it| eprintln!("warning: {}", output::escaped(it.as_bytes())));
    }

    /// Prints it, and fails if it has problems.
    pub(super) fn finish(&self, is_json: bool, footer: &[&str]) -> Result<(), CliError> {
        if is_json {
            output::json(self)?;
        } else if !self.topics.is_empty() {
            self.topics.iter().try_for_each(|it| self.print(it))?;
            footer.iter().try_for_each(|it| line(it))?;
        }
        self.print_warnings();
        if self.problems.is_empty() {
            Ok(())
        } else {
            Err(CliError::failed(self.problems.join("\n")))
        }
    }

    fn print(&self, topic: &TopicReport) -> Result<(), CliError> {
        let whose = match &self.cluster {
            Some(_) if topic.state == "held elsewhere" => "",
            Some(cluster) if *cluster == topic.owner => " (this cluster)",
            Some(_) if matches!(topic.state, "restored" | "returned") => " (until now)",
            Some(_) => " (another cluster)",
            None => "",
        };
        line(&format!("topic {}  id {}  {}", topic.name, topic.id, topic.state))?;
        line(&format!(
            "owner {}{whose}  last upload {}",
            topic.owner,
            date(topic.last_upload_ms)
        ))?;
        let mut table = Table::new(&["PARTITION", "START", "END", "SIZE", "NEWEST RECORD", "MANIFEST"]);
        topic.partitions.iter().for_each(|it| table.row(it.cells()));
        table.print()?;
        line("")
    }
}

/// A dash outside the years that can be printed.
fn date(timestamp: Option<i64>) -> String {
    let printable = timestamp.filter(|it| (0..1 << 47).contains(it));
    or_dash(
        printable.map(|it| {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(it.unsigned_abs()))
        }),
    )
}
