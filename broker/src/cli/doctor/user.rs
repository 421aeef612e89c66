//! The broker's user, and whether it may write to a directory. `doctor` itself often runs as root.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringfence_engine::io::probe::Finding;

use super::advice::quote;

/// The user of the package's unit.
const SERVICE_USER: &str = "ringfence";
const CHECK: &str = "broker's user";
const SEARCH: u32 = 0o1;
const READ_WRITE_SEARCH: u32 = 0o7;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct User {
    uid: u32,
    /// The primary one first.
    groups: Vec<u32>,
}

impl User {
    /// From the `status` file of a process.
    pub(super) fn of_process(status: &str) -> Option<User> {
        let ids = |field: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(field))?;
            Some(line.split_whitespace().filter_map(|id| id.parse::<u32>().ok()))
        };
        // The last id of a line is that for file access.
        let groups = ids("Gid:")?.next_back().into_iter().chain(ids("Groups:")?);
        Some(User {
            uid: ids("Uid:")?.next_back()?,
            groups: groups.collect(),
        })
    }

    /// The user of the package's unit, if the configuration file belongs to it or to its group.
    pub(super) fn of_service(config: &Path) -> Option<User> {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let user = User::named(SERVICE_USER, &read("/etc/passwd"), &read("/etc/group"))?;
        let file = config.metadata().ok()?;
        (file.uid() == user.uid || file.gid() == user.groups[0]).then_some(user)
    }

    fn named(name: &str, passwd: &str, group: &str) -> Option<User> {
        let fields = |line| Vec::from_iter(str::split(line, ':'));
        let (uid, gid) = passwd.lines().map(fields).find_map(|line| match line[..] {
            [user, _, uid, gid, ..] if user == name => uid.parse().ok().zip(gid.parse().ok()),
            _ => None,
        })?;
        let others = group.lines().map(fields).filter_map(|line| match line[..] {
            [_, _, gid, members] if members.split(',').any(|it| it == name) => gid.parse::<u32>().ok(),
            _ => None,
        });
        Some(User {
            uid,
            groups: [gid].into_iter().chain(others).collect(),
        })
    }

    pub(super) fn uid(&self) -> u32 {
        self.uid
    }

    fn has(&self, rights: u32, file: &Metadata) -> bool {
        let shift = match file {
            _ if file.uid() == self.uid => 6,
            _ if self.groups.contains(&file.gid()) => 3,
            _ => 0,
        };
        self.uid == 0 || (file.mode() >> shift) & rights == rights
    }

    /// Judges by the permission bits of `dir` and its ancestors.
    pub(super) fn examine(&self, dir: &Path) -> Finding {
        let (uid, dir) = (self.uid, dir.canonicalize().unwrap_or_else(|_| dir.to_owned()));
        let closed = dir.ancestors().find(|path| {
            let rights = if *path == dir { READ_WRITE_SEARCH } else { SEARCH };
            path.metadata().is_ok_and(|it| !self.has(rights, &it))
        });
        let Some(closed) = closed else {
            return Finding::ok(CHECK, format!("user {uid} may write to {}", dir.display()));
        };
        let path = quote(&closed.to_string_lossy());
        if rustix::fs::getxattr(closed, "system.posix_acl_access", &mut [0u8; 0][..]).is_ok() {
            return Finding::ok(CHECK, format!("unknown: {path} has an access control list"));
        }
        let found = format!("user {uid} may not write to {}", dir.display());
        Finding::fail(
            CHECK,
            found,
            if closed == dir {
                format!(
                    "let it own the directory: sudo chown {uid}:{} {path}",
                    self.groups[0]
                )
            } else {
                format!("let it pass through: sudo chmod o+x {path}")
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use ringfence_engine::io::probe::Verdict;

    use super::*;

    #[test]
    fn a_user_is_read_from_a_process_or_from_the_password_file() {
        let expected = Some(User {
            uid: 103,
            groups: vec![107, 6],
        });
        let status = "Uid:\t0\t103\t103\t103\nGid:\t107\t107\t107\t107\nGroups:\t6 \n";
        assert_eq!(User::of_process(status), expected);
        let passwd = "root:x:0:0::/root:/bin/sh\nringfence:x:103:107::/:/bin/false\n";
        assert_eq!(
            User::named("ringfence", passwd, "adm:x:4:\ndisk:x:6:a,ringfence\n"),
            expected
        );
        assert_eq!(User::named("kafka", passwd, ""), None);
    }

    #[test]
    fn a_directory_of_another_user_fails_and_so_does_a_closed_parent() {
        let parent = tempfile::tempdir_in("/tmp").unwrap();
        let dir = parent.path().join("data");
        fs::create_dir(&dir).unwrap();
        let stranger = User {
            uid: 54_321,
            groups: vec![54_321],
        };
        for (parent_mode, mode, fix) in [
            (0o755, 0o777, ""),
            (0o755, 0o755, "chown"),
            (0o700, 0o777, "chmod"),
        ] {
            fs::set_permissions(parent.path(), fs::Permissions::from_mode(parent_mode)).unwrap();
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
            let finding = stranger.examine(&dir);
            assert_eq!(finding.verdict == Verdict::Ok, fix.is_empty(), "{finding:?}");
            assert!(finding.fix.contains(fix), "{finding:?}");
        }
    }
}
