//! A value in the bucket that several writers change in turn, with nothing but creations and listings.
//!
//! Each version is an object with the next number. A write is *confirmed* once it was read back and a listing shows its predecessor
//! but no higher number. A writer that was paused can create a number again that has been deleted since, and a directory can be unmounted.

use std::ops::Range;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bucket::{LISTING_KEYS, Op, Reply, TierError};
use crate::{BufSlice, Canary};

const FORMAT: &str = "1";
/// With several versions, a listing that runs beside a write still finds a recent one.
const KEPT_VERSIONS: u64 = 3;
const MAX_OBSOLETE: usize = 128;

#[derive(Debug, Clone)]
enum Step {
    Idle,
    Finding,
    Reading,
    /// The version may have been deleted and created again between the listing and the read.
    Rechecking,
    Creating,
    Verifying,
    Confirming,
}

#[derive(Debug)]
pub enum Progress<T> {
    Next(Op),
    Loaded(Option<T>),
    /// With the numbers of some obsolete versions.
    Confirmed(T, Vec<u64>),
}

/// After an error it must be loaded again.
#[derive(Debug, Clone)]
pub struct Register<T> {
    directory: String,
    number: u64,
    step: Step,
    written: Option<T>,
    read: Option<T>,
    obsolete: Vec<u64>,
    /// The lowest number in the last listing. On a versioned bucket, one that begins below it would cross all delete markers.
    lowest: u64,
    has_predecessor: bool,
    /// The numbers that a write has passed over. A version among them is from another writer.
    skipped: Range<u64>,
    keeps_versions: bool,
}

impl<T: Serialize + DeserializeOwned + PartialEq> Register<T> {
    pub fn new(directory: String) -> Register<T> {
        Register {
            directory,
            number: 0,
            step: Step::Idle,
            written: None,
            read: None,
            obsolete: Vec::new(),
            lowest: 0,
            has_predecessor: false,
            skipped: 0..0,
            keeps_versions: false,
        }
    }

    /// For a value whose old versions are not deleted. No number is then created twice, so a load needs no second listing.
    pub(super) fn keeping_versions(directory: String) -> Register<T> {
        Register {
            keeps_versions: true,
            ..Register::new(directory)
        }
    }

    /// Of the version that was last loaded or written.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    fn key(&self) -> String {
        key(&self.directory, self.number)
    }

    pub fn load(&mut self) -> Op {
        (self.number, self.step, self.written) = (0, Step::Finding, None);
        self.lowest = u64::MAX;
        Op::list(self.directory.clone())
    }

    pub fn write(&mut self, value: T) -> Op {
        debug_assert!(matches!(self.step, Step::Idle), "it is loaded or confirmed");
        (self.number, self.step) = (self.number + 1, Step::Creating);
        self.obsolete.clear();
        self.has_predecessor = self.number == 1 || Canary::ManifestSkipsListing.is_on();
        let key = self.key();
        let bytes = encode(&key, self.written.insert(value));
        Op::Create(key, vec![BufSlice::copy_of(&bytes)])
    }

    /// Writes a version with a chosen number, in a new register whose highest version is known.
    pub fn skip_to(&mut self, highest: u64, number: u64, value: T) -> Op {
        debug_assert!(highest < number);
        self.number = number - 1;
        let op = self.write(value);
        (self.skipped, self.has_predecessor) = (highest + 1..number, true);
        op
    }

    pub fn on_reply(&mut self, reply: Reply) -> Result<Progress<T>, TierError> {
        let (step, op) = match (&self.step, reply) {
            (Step::Finding | Step::Confirming, Reply::Names(keys)) => return self.on_listed(&keys),
            (Step::Reading, Reply::Bytes(bytes, _)) if self.keeps_versions => {
                self.step = Step::Idle;
                return Ok(Progress::Loaded(Some(decode(&self.key(), &bytes)?)));
            }
            (Step::Reading, Reply::Bytes(bytes, _)) => {
                self.read = Some(decode(&self.key(), &bytes)?);
                let after = key(&self.directory, self.number.saturating_add(KEPT_VERSIONS - 1));
                (
                    Step::Rechecking,
                    Op::List {
                        directory: self.directory.clone(),
                        after,
                    },
                )
            }
            (Step::Rechecking, Reply::Names(keys)) if numbers(&keys).next().is_some() => {
                self.read = None;
                (Step::Finding, self.load())
            }
            (Step::Rechecking, _) => {
                self.step = Step::Idle;
                return Ok(Progress::Loaded(self.read.take()));
            }
            (Step::Creating, Reply::Done) => (Step::Verifying, Op::Get(self.key(), None)),
            (Step::Verifying, Reply::Bytes(bytes, _))
                if Some(decode(&self.key(), &bytes)?) != self.written =>
            {
                return Err(TierError::Conflict);
            }
            (Step::Verifying, _) => {
                let lowest = std::mem::replace(&mut self.lowest, u64::MAX).min(self.number);
                let after = key(&self.directory, lowest.saturating_sub(1));
                (
                    Step::Confirming,
                    Op::List {
                        directory: self.directory.clone(),
                        after,
                    },
                )
            }
            (step, reply) => unreachable!("{reply:?} in {step:?}"),
        };
        self.step = step;
        Ok(Progress::Next(op))
    }

    fn on_listed(&mut self, keys: &[String]) -> Result<Progress<T>, TierError> {
        for number in numbers(keys) {
            self.lowest = self.lowest.min(number);
            self.has_predecessor |= number == self.number.wrapping_sub(1);
            if self.written.is_none() {
                self.number = self.number.max(number);
            } else if (number > self.number || self.skipped.contains(&number))
                && !Canary::ManifestSkipsListing.is_on()
            {
                return Err(TierError::Conflict);
            } else if number + KEPT_VERSIONS <= self.number && self.obsolete.len() < MAX_OBSOLETE {
                self.obsolete.push(number);
            }
        }
        if let Some(last) = keys.get(LISTING_KEYS - 1) {
            return Ok(Progress::Next(Op::List {
                directory: self.directory.clone(),
                after: last.clone(),
            }));
        }
        self.step = Step::Idle;
        Ok(match self.written.take() {
            Some(_) if !self.has_predecessor => return Err(TierError::Missing(self.directory.clone())),
            Some(value) => Progress::Confirmed(value, std::mem::take(&mut self.obsolete)),
            None if self.number == 0 => Progress::Loaded(None),
            None => {
                self.step = Step::Reading;
                Progress::Next(Op::Get(self.key(), None))
            }
        })
    }
}

pub fn numbers(keys: &[String]) -> impl Iterator<Item = u64> {
    keys.iter().filter_map(|key| key.rsplit('/').next()?.parse().ok())
}

pub fn key(directory: &str, number: u64) -> String {
    format!("{directory}/{number:020}")
}

fn checksum(key: &str, body: &str) -> String {
    format!("{:08x}", crc32fast::hash([key, body].concat().as_bytes()))
}

/// Two equal lines, because a partition's whole history depends on one version.
fn encode(key: &str, value: &impl Serialize) -> Vec<u8> {
    let body = format!(
        "{FORMAT} {}\n",
        serde_json::to_string(value).expect("its keys are strings")
    );
    format!("{} {body}", checksum(key, &body)).repeat(2).into_bytes()
}

pub fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, TierError> {
    let lines = bytes
        .split_inclusive(|byte| *byte == b'\n')
        .take(1)
        .chain([&bytes[bytes.len() / 2..]]);
    let mut lines = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(' '));
    let (_, body) = lines
        .find(|(stated, body)| *stated == checksum(key, body))
        .ok_or_else(|| TierError::Corrupt(key.to_owned()))?;
    let json = body.split_once(' ').filter(|(format, _)| *format == FORMAT);
    json.and_then(|(_, json)| serde_json::from_str(json).ok())
        .ok_or_else(|| TierError::Format(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_survives_any_one_flipped_bit_but_not_a_move() {
        let bytes = encode("a/1", &[1, 2]);
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode("a/1", &flipped), Ok([1, 2]));
        }
        assert_eq!(
            decode::<[u8; 2]>("a/2", &bytes),
            Err(TierError::Corrupt("a/2".to_owned()))
        );
    }
}
