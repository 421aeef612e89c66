//! What a broker knows about the machine that it runs on.

pub mod clock;
pub mod drives;
pub mod health;
pub mod space;
