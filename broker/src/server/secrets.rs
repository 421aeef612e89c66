//! Files that hold passwords or keys.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::settings::Layer;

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
pub(crate) fn check_configuration(path: &Path, layer: &Layer) {
    if let Some((key, _)) = layer
        .entries
        .iter()
        .find(|(key, _)| key.ends_with(".password") || key == crate::settings::tier::OPTIONS)
    {
        check_file(path, key);
    }
}
