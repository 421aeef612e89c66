//! Saves the uploads that a command discards as a deleted topic, which gives them the grace period and `topics restore`.

use ringfence_core::tier::Name;

use super::archive::{Archive, ArchivedTopic};
use super::partitions::{Action, Partitions, Task};
use super::report::PartitionReport;
use super::target::Target;
use super::{UNLIMITED_RETENTION, copy_of};
use crate::cli::output::CliError;
use crate::cli::wall_clock_ms;

/// Returns the new topic, unless `found` discards nothing.
pub(super) async fn save(
    (archive, target, partitions): (&Archive, &Target, &Partitions<'_>),
    topic: &ArchivedTopic,
    found: &[PartitionReport],
) -> Result<Option<ArchivedTopic>, CliError> {
    if found.iter().all(|it| it.discarded.is_none()) {
        return Ok(None);
    }
    let mut saved = copy_of(topic, "", target)?;
    let (descriptor, id) = (&mut saved.descriptor, saved.prefix.topic.to_string());
    descriptor.name = format!("{:.230}.discarded-{id:.8}", topic.descriptor.name);
    descriptor.deleted_ms = Some(wall_clock_ms());
    descriptor
        .settings
        .extend(UNLIMITED_RETENTION.map(|(key, value)| (key.to_owned(), value.to_owned())));
    descriptor.defaults.clear();
    archive.describe(&saved).await?;
    for (index, offsets) in (0..)
        .zip(found)
        .filter_map(|(index, it)| Some((index, it.discarded.as_ref()?)))
    {
        let if_discarded = |name: Name| offsets.contains(&name.0).then_some(name);
        let prefixes = [topic.prefix, saved.prefix].map(|it| it.partition(index));
        partitions.copy_objects(prefixes, &if_discarded).await?;
    }
    let action = Action::TakeOver {
        stops_at_gap: false,
        revives: true,
    };
    let task = Task {
        restores: Some(saved.descriptor.restores),
        ..Task::new(&saved, action)
    };
    partitions.count_again(&saved);
    partitions.run(task).await?;
    eprintln!(
        "note: until their grace period ends, `ringfence topics restore {}` brings back the discarded records of {}",
        saved.descriptor.name, topic.descriptor.name
    );
    Ok(Some(saved))
}
