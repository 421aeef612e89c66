//! The sources of settings. Each is a layer of text, and a later layer wins.

use std::fmt;

/// Where a setting came from; shown in messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The configuration file.
    File,
    /// An environment variable.
    Environment,
    /// The command line.
    Flag,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::File => "configuration file",
            Source::Environment => "environment",
            Source::Flag => "command line",
        })
    }
}

/// One source of settings: (key, value) pairs of text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layer {
    /// Where the pairs came from.
    pub from: Source,
    /// Key as in [`KEYS`](super::KEYS), value as text.
    pub entries: Vec<(String, String)>,
}

impl Layer {
    /// A layer of command-line flags.
    #[must_use]
    pub fn flags(entries: Vec<(String, String)>) -> Layer {
        Layer {
            from: Source::Flag,
            entries,
        }
    }
}
