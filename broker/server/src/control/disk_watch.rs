//! Samples the free space of the broker's file systems, and checks that each of several drives can be read.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_core::host::space::Drive;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_engine::names::{JOURNAL, LOGS};
use rustix::fs::{Advice, fadvise};

use crate::datadir::drives::LABEL;
use crate::datadir::layout;

const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Measures the data directory's free space periodically.
pub(super) async fn watch_space(node: NodeInfo) {
    if node.space.drive_count() > 1 {
        return (0..node.space.drives.len())
            .for_each(|drive| drop(spawn_local(watch_drive(node.clone(), drive))));
    }
    loop {
        for (name, usage) in [(LOGS, &node.space.segments), (JOURNAL, &node.space.journal)] {
            let data = node.data_dir.clone();
            // On a network file system this can block for a long time.
            let measure = move || rustix::fs::statvfs(layout::home_of(data.as_ref(), name));
            if let Ok(Ok(stat)) = tokio::task::spawn_blocking(measure).await {
                usage.update(name, &stat);
            }
        }
        tokio::time::sleep(SPACE_INTERVAL).await;
    }
}

/// A task per drive, because one may hang. The directory of an offline one may be on another disk.
async fn watch_drive(node: NodeInfo, number: usize) {
    while node.space.drives[number].outage.get().is_none() {
        let space = std::sync::Arc::clone(&node.space);
        if tokio::task::spawn_blocking(move || sample(&space.drives[number]))
            .await
            .is_ok()
        {
            node.space.follow_fullest();
        }
        tokio::time::sleep(SPACE_INTERVAL).await;
    }
}

fn sample(drive: &Drive) {
    if let Ok(metadata) = std::fs::metadata(&drive.path) {
        drive.device.get_or_init(|| metadata.dev());
    }
    if let Ok(stat) = rustix::fs::statvfs(&drive.path) {
        drive.usage.update(&drive.path, &stat);
    }
    // Other errors, such as a lack of descriptors, say nothing about the drive.
    let is_of_device =
        |error: &io::Error| matches!(error.raw_os_error(), Some(libc::EIO | libc::ENXIO | libc::ENODEV));
    let error = read_label(drive.path.as_ref()).err().filter(is_of_device);
    if drive.health.set_unreadable(error.is_some()) {
        match error {
            Some(error) => tracing::error!(drive = drive.path, %error, "a drive cannot be read"),
            None => tracing::warn!(drive = drive.path, "a drive can be read again"),
        }
    }
}

/// A failed read of a segment may be one bad sector, and an idle drive fails no write. This tells a dead one.
fn read_label(directory: &Path) -> io::Result<usize> {
    let mut label = File::open(directory.join(LABEL))?;
    // Otherwise the page cache would answer.
    fadvise(&label, 0, None, Advice::DontNeed)?;
    label.read(&mut [0])
}
