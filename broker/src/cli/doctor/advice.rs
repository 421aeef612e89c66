//! Tuning findings and their shell commands. None is a failure: a broker runs on an untuned host too.

use std::fmt::Display;
use std::path::Path;

use ringfence_engine::io::probe::Finding;

/// The name of a tuning check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Check(pub(super) &'static str);

impl Check {
    pub(super) fn ok(self, found: String) -> Finding {
        Finding::ok(self.0, found)
    }

    /// `command` holds no prose, so that it can be pasted into a POSIX shell.
    pub(super) fn warn(self, found: String, command: String) -> Finding {
        Finding::warn(self.0, found, command)
    }

    pub(super) fn unknown(self, reason: impl Display) -> Finding {
        self.ok(format!("unknown: {reason}"))
    }

    pub(super) fn unreadable(self, path: impl AsRef<Path>) -> Finding {
        self.unknown(format_args!("cannot read {}", path.as_ref().display()))
    }
}

/// `word` as one argument of a POSIX shell.
pub(super) fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,=+@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// The command that writes `value` to a kernel setting.
pub(super) fn set(path: impl AsRef<Path>, value: &str) -> String {
    let path = path.as_ref().to_string_lossy();
    format!("echo {} | sudo tee {}", quote(value), quote(&path))
}
