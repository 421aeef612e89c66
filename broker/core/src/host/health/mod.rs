//! The sources of a broker's problems that are not a driver's.

mod bucket;
mod held;

pub(crate) use self::bucket::BucketHealth;
pub use self::held::{Held, Target};
