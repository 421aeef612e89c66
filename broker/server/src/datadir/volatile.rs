//! Refuses to keep records where a reboot erases them. A sync succeeds there, so they would be acknowledged as durable.

use std::path::{Path, PathBuf};

use ringfence_core::settings::Config;
use ringfence_engine::io::probe::{device_name, file_system_name};
use thiserror::Error;

use super::drives::{absolute, within_deadline};

/// The `log.dirs` of the files that come with Kafka.
const KAFKA_EXAMPLES: [&str; 4] = [
    "/tmp/kafka-logs",
    "/tmp/kraft-combined-logs",
    "/tmp/kraft-broker-logs",
    "/tmp/kraft-controller-logs",
];

#[derive(Debug, Error)]
#[error(
    "{path} is {place}, so a reboot can erase acknowledged records; name a directory on a disk, such as /var/lib/ringfence, and \
     move there what this one holds. For data that may be lost, set log.dirs.disposable=true"
)]
pub struct Volatile {
    path: PathBuf,
    place: String,
}

/// Checks the directories that the settings name, before any is created.
pub fn check_settings(config: &Config) -> Result<(), Volatile> {
    let settings = config.clone();
    let bucket = settings.tier.url.filter(|url| url.scheme == "file");
    let dirs = (settings.data_dirs.into_iter())
        .chain(settings.journal_dir)
        .chain(settings.metadata_dir)
        .chain(bucket.map(|url| Path::new("/").join(url.path)));
    // One of several drives may hang, and then goes offline.
    let checked = within_deadline(dirs.map(|dir| move || check(&dir)));
    checked.into_iter().flatten().collect()
}

/// Checks `dir`, or the directory in which it would be created.
pub fn check(dir: &Path) -> Result<(), Volatile> {
    let path = absolute(dir);
    let is_example = KAFKA_EXAMPLES.iter().any(|it| path.starts_with(it));
    let example = is_example.then(|| "where Kafka's example keeps its data, below /tmp".to_owned());
    match path
        .ancestors()
        .find(|it| it.is_dir())
        .and_then(in_memory)
        .or(example)
    {
        Some(place) => Err(Volatile { path, place }),
        None => Ok(()),
    }
}

fn in_memory(dir: &Path) -> Option<String> {
    let file_system = file_system_name(dir).ok();
    let file_system = file_system.filter(|name| ["tmpfs", "ramfs"].contains(&name.as_str()));
    let device = || device_name(dir).ok()?.filter(|name| is_ram_disk(name));
    Some(format!("in memory ({})", file_system.or_else(device)?))
}

fn is_ram_disk(device: &str) -> bool {
    let number = ["ram", "zram"].iter().find_map(|it| device.strip_prefix(it));
    number.is_some_and(|it| it.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_the_directory_of_kafkas_example_are_refused() {
        for dir in [
            "/dev/shm/not/yet/there",
            "/tmp/kafka-logs",
            "/tmp/kraft-combined-logs/",
        ] {
            let error = check(Path::new(dir)).unwrap_err().to_string();
            assert!(error.contains("log.dirs.disposable=true"), "{error}");
        }
        assert!(check(Path::new("/proc/not/there")).is_ok());
        assert_eq!(
            ["ram0", "zram12", "nvme0n1", "ramac"].map(is_ram_disk),
            [true, true, false, false]
        );
    }
}
