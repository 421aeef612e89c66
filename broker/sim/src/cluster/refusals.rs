//! Checks that a write never appears if its response said that it was not stored.
//!
//! A retry may be stored where an earlier attempt was refused. So each attempt writes its own number into its records,
//! in the two high bytes of the number with which their values begin.

use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::Violation;

const NUMBER_BITS: u32 = 48;

/// The first bytes of a record's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Label {
    pub(super) number: u64,
    pub(super) attempt: u16,
}

impl Label {
    pub(super) fn of(value: &[u8]) -> Option<Label> {
        let bits = u64::from_be_bytes(*value.first_chunk()?);
        Some(Label {
            number: bits % (1 << NUMBER_BITS),
            attempt: (bits >> NUMBER_BITS) as u16,
        })
    }

    pub(super) fn bytes(self) -> [u8; 8] {
        assert!(self.number < 1 << NUMBER_BITS);
        (u64::from(self.attempt) << NUMBER_BITS | self.number).to_be_bytes()
    }
}

/// Whether Kafka's clients take this code of a Produce response as "not stored".
pub(super) fn refuses_batch(code: i16) -> bool {
    !matches!(code, 0 | 7 | 20)
}

/// The same for an offset commit.
pub(super) fn refuses_commit(code: i16) -> bool {
    !matches!(code, 0 | 7 | 15 | 16)
}

/// The error codes of the refused attempts, by their source.
#[derive(Debug, Default)]
pub(super) struct Refusals<S>(BTreeMap<(S, Label), i16>);

impl<S: Ord + Copy + Debug> Refusals<S> {
    pub(super) fn record(&mut self, source: S, label: Label, code: i16) {
        self.0.insert((source, label), code);
    }

    /// Checks the value of a record that is in a log.
    pub(super) fn check(&self, source: S, value: Option<&[u8]>) -> Result<(), Violation> {
        let label = value.and_then(Label::of);
        match label.and_then(|label| self.0.get_key_value(&(source, label))) {
            Some((attempt, code)) => Err(Violation(format!(
                "a refused write is stored: {attempt:?} got error {code}"
            ))),
            None => Ok(()),
        }
    }
}
