//! The version of this build.

/// Version and commit, such as `0.3.0 (1a2b3c4)`. The commit is `unknown` if the source does not record one.
pub(crate) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("SOURCE_COMMIT"), ")");
