//! The released items of `shell`.

pub mod cli {
    pub use crate::cli::main;
}

pub mod control {}

pub mod datadir {
    pub use crate::server::datadir::{DataDir, DataDirError};
}

pub mod http {}

pub mod runtime {
    pub use crate::server::runtime::{ServeError, serve};
}
