//! The manual: its links resolve, what it names exists, and its reference tables match the code.
//!
//! `UPDATE_DOCS=1 cargo test -p ringfence-tests --test docs` regenerates the tables.

mod links;
mod names;
mod reference;
mod rust;

use std::path::Path;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the crate is in a workspace")
}
