//! The mount that holds a directory, and options of it that cost speed or durability.

use std::path::Path;

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, quote};
use super::host::Host;

pub(super) const OPTIONS: Check = Check("mount options");
pub(super) const MOUNTINFO: &str = "/proc/self/mountinfo";

/// A line of `mountinfo`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mount {
    /// `major:minor`.
    pub(super) device: String,
    pub(super) point: String,
    pub(super) kind: String,
    pub(super) source: String,
    /// Whether only a subdirectory of the file system is mounted here.
    is_bind: bool,
    /// Those of the mount, then those of the file system.
    options: Vec<String>,
}

/// An option to replace.
struct Rule {
    option: &'static str,
    replacement: &'static str,
    cost: &'static str,
}

const NO_FLUSHES: &str =
    "syncs do not flush the drive's cache, so a power failure can lose acknowledged records";

const RULES: [Rule; 6] = [
    Rule {
        option: "nobarrier",
        replacement: "barrier",
        cost: NO_FLUSHES,
    },
    Rule {
        option: "barrier=0",
        replacement: "barrier",
        cost: NO_FLUSHES,
    },
    Rule {
        option: "data=journal",
        replacement: "data=ordered",
        cost: "data is written twice, without direct I/O",
    },
    Rule {
        option: "sync",
        replacement: "async",
        cost: "every write to a segment waits for the drive",
    },
    Rule {
        option: "strictatime",
        replacement: "noatime",
        cost: "every read updates an inode",
    },
    Rule {
        option: "discard",
        replacement: "nodiscard",
        cost: "deleting segments issues discards that can delay syncs (fstrim.timer trims in batches instead)",
    },
];

impl Mount {
    /// The mount of the canonical path `dir`. Its `device` number tells it from mounts that are covered by others.
    pub(super) fn of(host: &Host, dir: &Path, device: Option<&str>) -> Option<Mount> {
        let table = host.read(MOUNTINFO)?;
        let above = table
            .lines()
            .filter_map(Mount::parse)
            .filter(|mount| dir.starts_with(&mount.point));
        above.max_by_key(|mount| (Some(mount.device.as_str()) == device, mount.point.len()))
    }

    fn parse(line: &str) -> Option<Mount> {
        let (mount, file_system) = line.split_once(" - ")?;
        let [_, _, device, root, point, own, ..] = mount.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [kind, source, shared, ..] = file_system.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let mut options: Vec<String> = own.split(',').map(unescape).collect();
        // The kernel shows this mode only as the absence of the others.
        if !options
            .iter()
            .any(|option| option == "noatime" || option == "relatime")
        {
            options.push("strictatime".to_owned());
        }
        options.extend(shared.split(',').filter(|option| *option != "rw").map(unescape));
        Some(Mount {
            device: device.to_owned(),
            point: unescape(point),
            kind: kind.to_owned(),
            source: unescape(source),
            is_bind: root != "/",
            options,
        })
    }

    pub(super) fn examine(&self) -> Finding {
        let Mount { point, kind, .. } = self;
        if kind != "ext4" && kind != "xfs" {
            return OPTIONS.unknown(format_args!("{point} is {kind}; only ext4 and XFS are checked"));
        }
        let broken: Vec<&Rule> = RULES
            .iter()
            .filter(|rule| self.options.iter().any(|set| set == rule.option))
            .collect();
        if broken.is_empty() {
            return OPTIONS.ok(format!("{point}: {}", self.options.join(",")));
        }
        let costs: Vec<_> = broken
            .iter()
            .map(|rule| format!("with {}, {}", rule.option, rule.cost))
            .collect();
        let (step, command) = self.remedy(&broken);
        OPTIONS.warn(format!("{point}: {}; {step}", costs.join("; ")), command)
    }

    /// What to do besides running the command, and the command.
    fn remedy(&self, broken: &[&Rule]) -> (String, String) {
        let point = quote(&self.point);
        let wanted = broken
            .iter()
            .map(|rule| rule.replacement)
            .collect::<Vec<_>>()
            .join(",");
        // A remount refuses another data mode on ext4, and silently keeps `discard` on XFS.
        let needs_unmount =
            |rule: &&Rule| rule.option == "data=journal" || (rule.option == "discard" && self.kind == "xfs");
        if !broken.iter().any(needs_unmount) {
            return (
                "change /etc/fstab too".to_owned(),
                format!("sudo mount -o remount,{wanted} {point}"),
            );
        }
        if self.is_bind || self.point == "/" {
            let step = format!("set {wanted} for {} on the host, then reboot", self.source);
            return (step, "sudoedit /etc/fstab".to_owned());
        }
        let kept = self
            .options
            .iter()
            .map(String::as_str)
            .filter(|set| broken.iter().all(|rule| rule.option != *set));
        let options = quote(&kept.chain([wanted.as_str()]).collect::<Vec<_>>().join(","));
        let (kind, source) = (&self.kind, quote(&self.source));
        (
            "stop the broker first, and change /etc/fstab too".to_owned(),
            format!("sudo umount {point} && sudo mount -t {kind} -o {options} {source} {point}"),
        )
    }
}

/// Undoes the kernel's octal escapes. The backslash comes last, so that its result is not read as another escape.
fn unescape(field: &str) -> String {
    [
        (r"\040", " "),
        (r"\011", "\t"),
        (r"\012", "\n"),
        (r"\043", "#"),
        (r"\134", r"\"),
    ]
    .iter()
    .fold(field.to_owned(), |text, (escape, plain)| {
        text.replace(escape, plain)
    })
}
