//! An operator's decision about the defaults that a broker keeps although its configuration no longer gives them.

use serde::{Deserialize, Serialize};

use super::Api;
use super::json::JsonRequest;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldDefaults {
    /// What the configuration gives now applies.
    Confirm,
    /// The kept values stay until a setting replaces them.
    Discard,
}

impl JsonRequest for HeldDefaults {
    const API: Api = Api::HeldDefaults;
    type Response = ();
}
