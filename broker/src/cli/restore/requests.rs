//! A command's requests to the bucket, which are repeated after a failure.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringfence_engine::io::buf::BufSlice;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::core::tier::register::{Progress, Register};
use crate::core::tier::{LISTING_KEYS, Op, Reply, TierError};
use crate::server::bucket::Bucket;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// From a request's first failure on.
const PATIENCE: Duration = Duration::from_secs(15);
/// For a change that a leader may overtake.
pub(super) const ATTEMPTS: usize = 30;

pub(super) struct Requests {
    bucket: Bucket,
    /// A request was given up, and none has succeeded since. Each partition would otherwise wait out the same outage.
    is_down: Cell<bool>,
}

impl Requests {
    pub(super) fn new(bucket: Bucket) -> Requests {
        Requests {
            bucket,
            is_down: Cell::new(false),
        }
    }

    pub(super) async fn execute(&self, op: &Op) -> Result<Reply, TierError> {
        let (mut pause, mut failed_at) = (FIRST_PAUSE, None::<Instant>);
        loop {
            match (self.bucket.execute(op.clone()).await, op) {
                (Err(TierError::Bucket(_)), _)
                    if !self.is_down.get()
                        && failed_at.get_or_insert_with(Instant::now).elapsed() < PATIENCE => {}
                // The attempt that failed may have taken effect.
                (Err(TierError::Conflict), Op::Create(key, pieces)) if failed_at.is_some() => {
                    let stored = Box::pin(self.get(key.clone())).await?;
                    let is_own =
                        stored.is_some_and(|it| it.iter().eq(pieces.iter().flat_map(|piece| piece.iter())));
                    return is_own.then_some(Reply::Done).ok_or(TierError::Conflict);
                }
                (result, _) => {
                    self.is_down.set(matches!(result, Err(TierError::Bucket(_))));
                    return result;
                }
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(MAX_PAUSE);
        }
    }

    pub(super) async fn get(&self, key: String) -> Result<Option<BufSlice>, TierError> {
        match self.execute(&Op::Get(key, None)).await {
            Ok(Reply::Bytes(bytes, _)) => Ok(Some(bytes)),
            Ok(reply) => unreachable!("{reply:?} to a download"),
            Err(TierError::Missing(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn names(&self, listing: Op) -> Result<Vec<String>, TierError> {
        match self.execute(&listing).await? {
            Reply::Names(names) => Ok(names),
            reply => unreachable!("{reply:?} to a listing"),
        }
    }

    /// All keys below a directory, in order.
    pub(super) async fn keys(&self, directory: String) -> Result<Vec<String>, TierError> {
        let mut keys = Vec::new();
        loop {
            let after = keys.last().cloned().unwrap_or_default();
            let more = self
                .names(Op::List {
                    directory: directory.clone(),
                    after,
                })
                .await?;
            let is_last = more.len() < LISTING_KEYS;
            keys.extend(more);
            if is_last {
                return Ok(keys);
            }
        }
    }

    pub(super) async fn complete<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        register: &mut Register<T>,
        mut op: Op,
    ) -> Result<Option<T>, TierError> {
        loop {
            match register.on_reply(self.execute(&op).await?)? {
                Progress::Next(next) => op = next,
                Progress::Loaded(found) => return Ok(found),
                Progress::Confirmed(value, _) => return Ok(Some(value)),
            }
        }
    }

    pub(super) async fn load<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        register: &mut Register<T>,
    ) -> Result<Option<T>, TierError> {
        let op = register.load();
        self.complete(register, op).await
    }

    pub(super) async fn change<T: Serialize + DeserializeOwned + PartialEq + Default>(
        &self,
        directory: String,
        edit: &dyn Fn(&mut T),
    ) -> Result<T, TierError> {
        let mut register = Register::new(directory);
        for _ in 0..ATTEMPTS {
            let mut value = self.load(&mut register).await?.unwrap_or_default();
            edit(&mut value);
            let op = register.write(value);
            match self.complete(&mut register, op).await {
                Err(TierError::Conflict) => {}
                result => return result.map(Option::unwrap_or_default),
            }
        }
        Err(TierError::Conflict)
    }
}
