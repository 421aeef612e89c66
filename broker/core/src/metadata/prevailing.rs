//! The defaults of other brokers, present or removed, that prevail over a broker's own. Its [copy](super::copy) stores them,
//! so that they outlast etcd even if no topic uses them yet.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::settings::Holder;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrevailingDefaults {
    /// By setting.
    pub(crate) ranks: BTreeMap<String, (u64, Holder)>,
}
