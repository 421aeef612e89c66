//! The Ringfence broker and its command line.
//!
//! To run a broker inside a program, pass a [`config::Config`] to [`shell::runtime::serve`]. The client is the crate `ringfence-client`.

#![forbid(unsafe_code)]

mod cli;
mod version;

#[doc(hidden)]
pub use cli::main;

/// A broker's settings.
pub mod config {
    pub use ringfence_core::settings::{Config, ConfigError, Layer, Source};
}

/// Runs a broker.
pub mod shell {
    /// The broker's threads.
    pub mod runtime {
        pub use ringfence_server::runtime::{ServeError, serve};
    }
}
