//! A bucket in memory, for the simulator and the model.

use std::collections::{BTreeMap, BTreeSet};

use super::{LISTING_KEYS, Op, Reply, TierError};
use crate::BufSlice;

#[derive(Debug, Clone, Default)]
pub struct MemoryBucket(BTreeMap<String, Vec<u8>>);

impl MemoryBucket {
    pub fn get(&self, key: &str) -> Result<&[u8], TierError> {
        self.0
            .get(key)
            .map(Vec::as_slice)
            .ok_or_else(|| TierError::Missing(key.to_owned()))
    }

    pub fn keys(&self, directory: &str) -> impl Iterator<Item = &String> + use<'_> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        self.0
            .range(prefix.clone()..)
            .map(|(key, _)| key)
            .take_while(move |key| key.starts_with(&prefix))
    }

    pub fn apply(&mut self, op: &Op) -> Result<Reply, TierError> {
        Ok(match op {
            Op::Create(key, _) if self.0.contains_key(key) => return Err(TierError::Conflict),
            Op::Create(key, pieces) => {
                self.0.insert(
                    key.clone(),
                    pieces.iter().map(|it| &it[..]).collect::<Vec<_>>().concat(),
                );
                Reply::Done
            }
            Op::Get(key, range) => {
                let whole = self.get(key)?;
                let bytes = range.as_ref().map_or(whole, |it| {
                    whole.get(it.start as usize..it.end as usize).unwrap_or_default()
                });
                Reply::Bytes(BufSlice::copy_of(bytes), crc32fast::hash(bytes))
            }
            Op::Checksum(key) => Reply::Checksum(crc32fast::hash(self.get(key)?)),
            Op::List { directory, after } => Reply::Names(
                self.keys(directory)
                    .filter(|key| *key > after)
                    .take(LISTING_KEYS)
                    .cloned()
                    .collect(),
            ),
            Op::Directories(directory) => {
                let names = self
                    .keys(directory)
                    .filter_map(|key| key[directory.len()..].trim_start_matches('/').split('/').next());
                Reply::Names(
                    BTreeSet::from_iter(names)
                        .into_iter()
                        .map(str::to_owned)
                        .collect(),
                )
            }
            Op::Delete(keys) => {
                for key in keys {
                    self.0.remove(key);
                }
                Reply::Done
            }
        })
    }
}
