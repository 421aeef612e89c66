//! A control group that caps the writes of some processes to one drive.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use crate::subject::Outcome;

const ROOT: &str = "/sys/fs/cgroup";

/// Drop it after its processes have ended.
pub(super) struct CappedGroup {
    path: PathBuf,
}

impl CappedGroup {
    /// Caps the drive that holds `dir`. Without `iops`, only its bytes are limited.
    pub(super) fn new(dir: &Path, bytes_per_s: u64, iops: Option<u32>) -> Outcome<CappedGroup> {
        let drive = drive_of(dir).map_err(|error| {
            format!(
                "cannot find the drive of {}: {error}; name another --data-dir",
                dir.display()
            )
        })?;
        Ok(CappedGroup::create(&drive, bytes_per_s, iops).map_err(|error| {
            format!("cannot cap drive {drive}: {error}; run as root, with the io or blkio controller mounted in {ROOT}")
        })?)
    }

    fn create(drive: &str, bytes_per_s: u64, iops: Option<u32>) -> io::Result<CappedGroup> {
        let blkio = Some(Path::new(ROOT).join("blkio")).filter(|it| it.exists());
        let parent = blkio.as_deref().unwrap_or(Path::new(ROOT));
        let group = CappedGroup {
            path: TempDir::with_prefix_in("ringfence-bench-", parent)?.keep(),
        };
        let set = |file: &str, value: String| fs::write(group.path.join(file), format!("{drive} {value}"));
        if blkio.is_some() {
            set("blkio.throttle.write_bps_device", bytes_per_s.to_string())?;
            set("blkio.throttle.write_iops_device", iops.unwrap_or(0).to_string())?;
        } else {
            let iops = iops.map_or("max".to_owned(), |it| it.to_string());
            set("io.max", format!("wbps={bytes_per_s} wiops={iops}"))?;
        }
        Ok(group)
    }

    pub(super) fn add(&self, pid: u32) -> io::Result<()> {
        fs::write(self.path.join("cgroup.procs"), pid.to_string())
    }
}

impl Drop for CappedGroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// `major:minor` of the whole drive, because a partition takes no limit.
fn drive_of(dir: &Path) -> io::Result<String> {
    let number = fs::metadata(dir)?.dev();
    let device = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        libc::major(number),
        libc::minor(number)
    ));
    let file = if device.join("partition").exists() { "../dev" } else { "dev" };
    Ok(fs::read_to_string(device.join(file))?.trim().to_owned())
}
