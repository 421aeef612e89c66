//! A file system of its own on a loop device: made, mounted, cut from power, mounted again, taken down.
//!
//! The image is a sparse file in the test's folder. The loop device is told to go with its last use, so unmounting
//! frees it; [`Volume`] unmounts when dropped, on a panic too. Hold the broker in a field or variable that drops first.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::process::{PATIENCE, is_root};

/// The file systems that Ringfence is meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum FileSystem {
    /// ext4 with a small journal.
    Ext4,
    /// XFS as it comes.
    Xfs,
}

impl FileSystem {
    /// Its name for mount(8).
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    /// Why there can be no such volume here; `None` when there can.
    #[must_use]
    pub fn missing(self) -> Option<String> {
        if !is_root() {
            return Some("needs root for loop devices and mounts".into());
        }
        // Where it is built in, or there are no modules, this fails and does no harm.
        let _ = run("modprobe", &[self.name()]);
        let known = fs::read_to_string("/proc/filesystems").unwrap_or_default();
        if !known.split_whitespace().any(|name| name == self.name()) {
            return Some(format!("the kernel has no {}", self.name()));
        }
        let mkfs = format!("mkfs.{}", self.name());
        // xfs_io sends the shutdown ioctl, which ext4 and XFS share.
        for (program, argument) in [(&*mkfs, "-V"), ("xfs_io", "-V"), ("losetup", "--version")] {
            if run(program, &[argument]).is_err() {
                return Some(format!("{program} is not installed"));
            }
        }
        let free = run("losetup", &["--find"]).err();
        let mounts = run("unshare", &["--mount", "true"]).err();
        free.or(mounts)
    }
}

/// A mounted volume.
#[derive(Debug)]
pub struct Volume {
    kind: FileSystem,
    image: PathBuf,
    mount: PathBuf,
    /// Logical sector of the loop device, in bytes.
    sector: u32,
    /// The loop device while it is mounted.
    device: Option<String>,
}

impl Volume {
    /// Makes a volume of `mib` MiB on a device with 512-byte sectors and mounts it below `dir`.
    ///
    /// # Panics
    /// When a step fails. Ask [`FileSystem::missing`] first.
    #[must_use]
    pub fn new(kind: FileSystem, dir: &Path, mib: u64) -> Volume {
        Volume::with_sector(kind, dir, mib, 512)
    }

    /// The same on a device that takes nothing smaller than `sector` bytes.
    ///
    /// # Panics
    /// When a step fails.
    #[must_use]
    pub fn with_sector(kind: FileSystem, dir: &Path, mib: u64, sector: u32) -> Volume {
        let mut volume = Volume {
            kind,
            image: dir.join("image"),
            mount: dir.join("mount"),
            sector,
            device: None,
        };
        fs::create_dir_all(&volume.mount).expect("the scratch folder is writable");
        let image = File::create(&volume.image).expect("the scratch folder is writable");
        image.set_len(mib << 20).expect("a sparse file takes no space");
        let device = volume.attach();
        let made = match kind {
            FileSystem::Ext4 => run(
                "mkfs.ext4",
                &["-q", "-m", "0", "-e", "remount-ro", "-J", "size=8", &device],
            ),
            FileSystem::Xfs => run("mkfs.xfs", &["-q", &device]),
        };
        if let Err(error) = made.and_then(|()| volume.mount_device(&device)) {
            // Nothing holds the device yet, so nothing else lets it go.
            let freed = run("losetup", &["--detach", &device]);
            panic!("{error} (device freed: {freed:?})");
        }
        volume
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// The directory in sysfs with the settings of its device's queue. They outlast the volume.
    ///
    /// # Panics
    /// When it is not mounted.
    #[must_use]
    pub fn queue(&self) -> PathBuf {
        let device = self.device.as_deref().expect("it is mounted");
        format!("/sys/block/{}/queue", device.trim_start_matches("/dev/")).into()
    }

    /// Mounts it (again).
    ///
    /// # Panics
    /// When it cannot be mounted.
    pub fn mount(&mut self) {
        let device = self.attach();
        if let Err(error) = self.mount_device(&device) {
            let freed = run("losetup", &["--detach", &device]);
            panic!("{error} (device freed: {freed:?})");
        }
    }

    /// Mounts it at `path` instead, which is created.
    ///
    /// # Panics
    /// When it cannot be mounted.
    pub fn move_to(&mut self, path: &Path) {
        self.unmount();
        fs::create_dir_all(path).expect("the scratch folder is writable");
        self.mount = path.to_owned();
        self.mount();
    }

    /// Cuts the power: from now on the file system passes nothing on, its log included, and fails every operation.
    /// What reached the device stays there; what was only in memory is gone with the next [`Volume::unmount`].
    ///
    /// # Panics
    /// When the file system refuses.
    pub fn cut_power(&self) {
        // Without -f the log is not written out first: XFS_FSOP_GOING_FLAGS_NOLOGFLUSH of XFS_IOC_GOINGDOWN.
        run("xfs_io", &["-x", "-c", "shutdown", text(&self.mount)]).expect("the file system shuts down");
    }

    /// Has ext4 find an error in itself, which turns it read-only under everybody who uses it.
    ///
    /// # Panics
    /// When it is not a mounted ext4.
    pub fn find_an_error(&self) {
        let device = self.device.as_ref().expect("it is mounted");
        let trigger = format!(
            "/sys/fs/ext4/{}/trigger_fs_error",
            device.trim_start_matches("/dev/")
        );
        fs::write(trigger, "found by a test").expect("ext4 takes it");
    }

    /// Has e2fsck repair an unmounted ext4.
    ///
    /// # Panics
    /// When it finds more than it repairs by itself.
    pub fn repair(&self) {
        assert!(self.device.is_none(), "not while it is mounted");
        // 0 is no error, 1 is repaired.
        let done = run("e2fsck", &["-p", text(&self.image)]);
        assert!(
            done.as_ref()
                .map_or_else(|error| error.contains("exit status: 1:"), |()| true),
            "{done:?}"
        );
    }

    /// Takes all inodes that are left, with empty files in a new directory of this name.
    ///
    /// # Panics
    /// When a file cannot be created for another reason.
    pub fn take_inodes(&self, name: &str) {
        if self.kind == FileSystem::Xfs {
            run("xfs_growfs", &["-m", "1", text(&self.mount)]).expect("XFS limits its inodes");
        }
        let dir = self.mount.join(name);
        let create = |number: u32| File::create(dir.join(number.to_string())).map(drop);
        let filled = fs::create_dir(&dir).and_then(|()| (0..u32::MAX).try_for_each(create));
        assert_eq!(
            filled.map_err(|error| error.kind()),
            Err(std::io::ErrorKind::StorageFull)
        );
    }

    /// Mounts it read-only or writable again while it is in use.
    ///
    /// # Errors
    /// What mount(8) said.
    pub fn remount(&self, how: &str) -> Result<(), String> {
        let options = format!("remount,{how}");
        run("mount", &["-o", &options, text(&self.mount)])
    }

    /// Unmounts it, which also lets the loop device go. Waits while the kernel still takes a killed process down.
    ///
    /// # Panics
    /// When somebody keeps using it.
    pub fn unmount(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = run("umount", &[text(&self.mount)]) {
            assert!(Instant::now() < deadline, "{error}");
            thread::sleep(Duration::from_millis(1));
        }
        self.device = None;
    }

    /// A loop device on the image.
    fn attach(&self) -> String {
        let sector = self.sector.to_string();
        let arguments = ["--find", "--show", "--sector-size", &sector, text(&self.image)];
        let device = output("losetup", &arguments).expect("there is a free loop device");
        let name = device.trim_start_matches("/dev/");
        let size = fs::read_to_string(format!("/sys/block/{name}/queue/logical_block_size"));
        assert_eq!(size.expect("a block device has a sector size").trim(), sector);
        device
    }

    fn mount_device(&mut self, device: &str) -> Result<(), String> {
        run("mount", &["-t", self.kind.name(), device, text(&self.mount)])?;
        self.device = Some(device.into());
        // While it is mounted this only marks it: the device goes with its last user.
        run("losetup", &["--detach", device])
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Lazily where a panic left a user behind: the device still goes with the last of them.
        if self.device.is_some()
            && run("umount", &[text(&self.mount)]).is_err()
            && let Err(error) = run("umount", &["--lazy", text(&self.mount)])
        {
            eprintln!("left behind: {error}");
        }
    }
}

/// Paths of scratch folders are plain.
fn text(path: &Path) -> &str {
    path.to_str().expect("scratch folders have plain names")
}

/// Runs a command of the system; the error says which and why.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    output(program, arguments).map(drop)
}

/// The same; what it printed.
fn output(program: &str, arguments: &[&str]) -> Result<String, String> {
    let line = || format!("{program} {}", arguments.join(" "));
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(OsStr::new(":/usr/sbin:/sbin"));
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", path);
    let done = command.output().map_err(|error| format!("{}: {error}", line()))?;
    if !done.status.success() {
        let said = String::from_utf8_lossy(&done.stderr);
        return Err(format!("{}: {}: {}", line(), done.status, said.trim()));
    }
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}
