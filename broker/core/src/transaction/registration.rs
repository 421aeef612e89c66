//! Holds the response to a write until the coordinator has stored the partition's registration.

use std::hash::Hash;

use super::UNAVAILABLE;
use crate::GroupError;
use crate::util::table::Map;

type Outcome<T> = Result<T, GroupError>;

/// Whichever of the two has arrived.
#[derive(Debug)]
enum Arrived<T> {
    Neither,
    Response(Outcome<T>),
    Registration(Outcome<()>),
}

#[derive(Debug)]
pub(crate) struct HeldResponses<K, T>(Map<K, Arrived<T>>);

impl<K: Hash + Eq, T> HeldResponses<K, T> {
    pub(crate) fn new() -> Self {
        HeldResponses(Map::default())
    }

    pub(crate) fn hold(&mut self, key: K) {
        self.0.insert(key, Arrived::Neither);
    }

    /// Returns what to send now.
    pub(crate) fn on_response(&mut self, key: K, response: Outcome<T>) -> Option<Outcome<T>> {
        match self.0.remove(&key) {
            None => Some(response),
            Some(Arrived::Registration(result)) => Some(result.and(response)),
            Some(_) => self.0.insert(key, Arrived::Response(response)).and(None),
        }
    }

    /// Returns what to send now.
    pub(crate) fn on_registration(&mut self, key: K, is_stored: bool) -> Option<Outcome<T>> {
        // The write may be in the log, which the coordinator's own error would deny.
        let result = UNAVAILABLE.unless(is_stored);
        match self.0.remove(&key)? {
            Arrived::Response(response) => Some(result.and(response)),
            _ => self.0.insert(key, Arrived::Registration(result)).and(None),
        }
    }
}
