//! The Ringfence broker and its command line.
//!
//! - To run a broker inside a program, pass a [`config::Config`] to [`shell::runtime::serve`].
//! - To produce, consume and administer topics, start with [`client::Client`]. The crate `ringfence-client` has it without the broker.
//! - To simulate a cluster under faults, enable the feature `sim` and call `sim::run`.

#![forbid(unsafe_code)]

mod cli;
mod version;

#[doc(hidden)]
pub use cli::main;
#[doc(no_inline)]
pub use ringfence_client::{self as client, executor};
// The types in the client's signatures.
#[doc(hidden)]
pub use ringfence_protocol::{error, native};
#[cfg(feature = "sim")]
#[doc(no_inline)]
pub use ringfence_sim as sim;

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
