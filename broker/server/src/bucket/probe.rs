//! Tries what fencing relies on: a second creation fails, and a listing shows the first.

use ringfence_core::tier::{Op, TierError};
use ringfence_engine::io::buf::BufSlice;

use super::Bucket;
use super::failure::names_missing_bucket;
use crate::control::random_id;

const DIRECTORY: &str = "probe";

/// All brokers share one object, which stays. So they need no right to delete, and nothing accumulates.
pub(super) async fn before_writing(bucket: &Bucket) -> Result<(), TierError> {
    check(bucket, &format!("{DIRECTORY}/0")).await
}

/// Tries each operation on an object of its own.
pub async fn all_operations(bucket: &Bucket) -> Result<(), TierError> {
    let id = random_id().map_err(|error| TierError::Bucket(error.to_string()))?;
    let key = format!("{DIRECTORY}/{:x}", u128::from_be_bytes(id));
    let delete = || bucket.execute(Op::Delete(vec![key.clone()]));
    // Where deletions are refused, each run would leave an object.
    match delete().await {
        // Some stores create the bucket at the first upload.
        Err(TierError::Bucket(cause)) if names_missing_bucket(&cause) => {}
        Err(TierError::Bucket(cause)) => {
            return Err(TierError::Bucket(format!("cannot delete an object: {cause}")));
        }
        result => _ = result?,
    }
    let checked = check(bucket, &key).await;
    checked.and(delete().await.map(drop))
}

async fn check(bucket: &Bucket, key: &str) -> Result<(), TierError> {
    let is_new = create(bucket, key, b"first").await?;
    if create(bucket, key, b"other").await? {
        return Err(TierError::Unsuitable(
            "overwrites an object despite If-None-Match",
        ));
    }
    // An old one may have been archived, or overwritten before the store was upgraded.
    if is_new && *bucket.get(key, Some(1..3)).await? != *b"ir" {
        return Err(TierError::Unsuitable("returns other bytes than it was given"));
    }
    if bucket.list(DIRECTORY, "").await?.iter().any(|it| it == key) {
        Ok(())
    } else {
        Err(TierError::Unsuitable("does not list a new object at once"))
    }
}

/// Returns whether the key was free.
async fn create(bucket: &Bucket, key: &str, bytes: &[u8]) -> Result<bool, TierError> {
    match bucket.create(key, vec![BufSlice::copy_of(bytes)]).await {
        Err(TierError::Conflict) => Ok(false),
        result => result.map(|()| true),
    }
}
