//! Files that hold passwords, keys or records.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ringfence_core::settings::Layer;
use rustix::fs::Mode;
use rustix::process::umask;

/// What 640 and 750 leave out.
const PRIVATE_MASK: u32 = 0o027;

/// Covers the files of libraries too, such as the objects of a bucket in a directory. A stricter umask stays.
pub fn keep_new_files_private() {
    let private = Mode::from_raw_mode(PRIVATE_MASK);
    umask(umask(private) | private);
}

/// For a file that was created or restored under another umask. A failure is only logged: the file may be another user's.
pub(crate) fn make_private(path: &Path) {
    let Ok(mode) = path.metadata().map(|it| it.permissions().mode()) else {
        return;
    };
    // The group keeps its rights, which Kubernetes grants on purpose.
    if mode & 0o007 != 0
        && let Err(error) = std::fs::set_permissions(path, PermissionsExt::from_mode(mode & !0o007))
    {
        tracing::warn!(path = %path.display(), %error, "every user of this host can read password verifiers; run chmod o-rwx on the file");
    }
}

/// Warns if every user of the host can read the file.
pub(crate) fn check_file(path: &Path, secret: &str) {
    let grants = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.permissions().mode() & bit != 0);
    let Ok(real) = path.canonicalize() else { return };
    if grants(&real, 0o004) && real.ancestors().skip(1).all(|directory| grants(directory, 0o001)) {
        let path = path.display();
        tracing::warn!(
            "{path} holds {secret}, and every user of this host can read it; run chmod o-r {path}"
        );
    }
}

/// Runs [`check_file`] on a configuration file that contains a password.
pub fn check_configuration(path: &Path, layer: &Layer) {
    if let Some((key, _)) = layer
        .entries
        .iter()
        .find(|(key, _)| key.ends_with(".password") || key == ringfence_core::settings::tier::OPTIONS)
    {
        check_file(path, key);
    }
}
