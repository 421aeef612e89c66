//! Repair.

pub(crate) mod in_place;
pub(crate) mod new_file;
