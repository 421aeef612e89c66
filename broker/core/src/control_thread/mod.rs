//! The state machines of a broker's control thread.

pub mod admin;
pub mod member;
