//! A command's requests to the bucket, which are repeated after a failure.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringfence_core::tier::claim::Claim;
use ringfence_core::tier::register::{self, Progress, Register};
use ringfence_core::tier::{ClusterPrefix, Op, Reply, TierError};
use ringfence_engine::io::buf::BufSlice;
use serde::Serialize;
use serde::de::DeserializeOwned;

use ringfence_server::bucket::Bucket;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// From a request's first failure on.
const PATIENCE: Duration = Duration::from_secs(15);
/// How often a conditional write is tried, because the partition's leader may change the same object meanwhile.
pub(super) const ATTEMPTS: usize = 30;

pub(in crate::cli) struct Requests {
    bucket: Bucket,
    /// A request was given up, and none has succeeded since. Each partition would otherwise wait out the same outage.
    is_down: Cell<bool>,
}

impl Requests {
    pub(in crate::cli) fn new(bucket: Bucket) -> Requests {
        Requests {
            bucket,
            is_down: Cell::new(false),
        }
    }

    /// Returns the last result, and whether an attempt had failed before it.
    async fn repeat<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, TierError>,
    ) -> (Result<T, TierError>, bool) {
        let (mut pause, mut failed_at) = (FIRST_PAUSE, None::<Instant>);
        loop {
            let result = attempt().await;
            let has_failed = matches!(result, Err(TierError::Bucket(_)));
            if !has_failed
                || self.is_down.get()
                || failed_at.get_or_insert_with(Instant::now).elapsed() >= PATIENCE
            {
                self.is_down.set(has_failed);
                return (result, failed_at.is_some());
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(MAX_PAUSE);
        }
    }

    pub(super) async fn execute(&self, op: &Op) -> Result<Reply, TierError> {
        match (
            self.repeat(async || self.bucket.execute(op.clone()).await).await,
            op,
        ) {
            // The attempt that failed may have taken effect.
            ((Err(TierError::Conflict), true), Op::Create(key, pieces)) => {
                let stored = Box::pin(self.get(key.clone())).await?;
                let is_own =
                    stored.is_some_and(|it| it.iter().eq(pieces.iter().flat_map(|piece| piece.iter())));
                is_own.then_some(Reply::Done).ok_or(TierError::Conflict)
            }
            ((result, _), _) => result,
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

    pub(in crate::cli) async fn names(&self, listing: Op) -> Result<Vec<String>, TierError> {
        self.execute(&listing).await.map(Reply::into_names)
    }

    /// All keys below a directory, in order.
    pub(in crate::cli) async fn keys(&self, directory: String) -> Result<Vec<String>, TierError> {
        self.repeat(async || self.bucket.list_all(&directory).await)
            .await
            .0
    }

    pub(in crate::cli) async fn claim(&self, cluster: ClusterPrefix) -> Result<Option<Claim>, TierError> {
        self.load(&mut Register::new(cluster.claims())).await
    }

    /// The version before it need not be readable.
    pub(super) async fn set_claim(&self, cluster: ClusterPrefix, claim: Claim) -> Result<(), TierError> {
        for _ in 0..ATTEMPTS {
            let highest = register::numbers(&self.keys(cluster.claims()).await?)
                .max()
                .unwrap_or(0);
            let mut register = Register::new(cluster.claims());
            let op = register.skip_to(highest, highest + 1, claim.clone());
            match self.complete(&mut register, op).await {
                Err(TierError::Conflict) => {}
                result => return result.map(drop),
            }
        }
        Err(TierError::Conflict)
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
