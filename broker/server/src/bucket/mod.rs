//! The bucket of tiered storage: S3, GCS, Azure or a directory.

mod directory;
mod download;
mod failure;
mod http;
mod link;
mod open;
mod options;
pub mod probe;
mod transfers;

use std::ops::Range;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, PutMode, PutPayload};
use ringfence_engine::io::buf::BufSlice;
use tokio_stream::StreamExt;

use self::directory::Directory;
use self::download::Download;
use self::failure::{catch_panic, tier_error};
pub(crate) use self::transfers::Transfers;
use ringfence_core::tier::{LISTING_KEYS, Op, Reply, TierError};

/// Nothing that brokers store is larger.
const MAX_OBJECT_BYTES: u64 = 1 << 30;

#[derive(Debug)]
pub struct Bucket {
    store: Box<dyn ObjectStore>,
    root: Path,
    directory: Option<Directory>,
}

struct Piece(BufSlice);

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Bucket {
    fn path(&self, key: &str) -> Path {
        // Keys from a listing are escaped already.
        let key = Path::parse(key).unwrap_or_else(|_| key.into());
        self.root.parts().chain(key.parts()).collect()
    }

    /// Never retries: a repeated creation could not tell its own object from another broker's.
    pub async fn execute(&self, op: Op) -> Result<Reply, TierError> {
        Ok(match op {
            Op::Create(key, pieces) => {
                self.create(&key, pieces).await?;
                Reply::Done
            }
            Op::Get(key, range) => {
                let (bytes, crc) = self.download(&key, range, Download::kept).await?;
                Reply::Bytes(bytes, crc)
            }
            Op::Checksum(key) => {
                Reply::Checksum(self.download(&key, None, |_| Download::discarded()).await?.1)
            }
            Op::List { directory, after } => Reply::Names(self.list(&directory, &after).await?),
            Op::Directories(directory) => Reply::Names(self.directories(&directory).await?),
            Op::Delete(keys) => {
                self.delete(&keys).await?;
                Reply::Done
            }
        })
    }

    pub(crate) async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<BufSlice, TierError> {
        Ok(self.download(key, range, Download::kept).await?.0)
    }

    /// Every request passes through here.
    async fn request<T>(&self, request: impl Future<Output = Result<T, TierError>>) -> Result<T, TierError> {
        if let Some(directory) = &self.directory {
            directory.check().await?;
        }
        catch_panic(request).await
    }

    async fn create(&self, key: &str, pieces: Vec<BufSlice>) -> Result<(), TierError> {
        let payload = PutPayload::from_iter(pieces.into_iter().map(|it| Bytes::from_owner(Piece(it))));
        self.request(async {
            let result = self
                .store
                .put_opts(&self.path(key), payload, PutMode::Create.into())
                .await;
            if let (Some(directory), Err(error)) = (&self.directory, &result) {
                directory.on_failed_write(error);
            }
            result.map(drop).map_err(failure::of_creation)
        })
        .await
    }

    async fn download(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        begin: fn(usize) -> Download,
    ) -> Result<(BufSlice, u32), TierError> {
        let options = GetOptions::default().with_range(range);
        self.request(async {
            let found = match self.store.get_opts(&self.path(key), options).await {
                Err(error) if failure::is_missing_object(&error) => {
                    return Err(TierError::Missing(key.to_owned()));
                }
                found => found.map_err(tier_error)?,
            };
            match found.range.end - found.range.start {
                bytes @ ..=MAX_OBJECT_BYTES => begin(bytes as usize).receive(found).await,
                _ => Err(TierError::Corrupt(key.to_owned())),
            }
        })
        .await
    }

    /// The first [`LISTING_KEYS`] keys that follow `after`.
    pub(crate) async fn list(&self, directory: &str, after: &str) -> Result<Vec<String>, TierError> {
        self.first_keys(directory, after, LISTING_KEYS).await
    }

    /// In order.
    pub async fn list_all(&self, directory: &str) -> Result<Vec<String>, TierError> {
        self.first_keys(directory, "", usize::MAX).await
    }

    async fn first_keys(&self, directory: &str, after: &str, most: usize) -> Result<Vec<String>, TierError> {
        if let Some(files) = &self.directory {
            files.remove_abandoned(directory).await;
        }
        self.request(async {
            let mut listing = match after {
                "" => self.store.list(Some(&self.path(directory))),
                _ => self
                    .store
                    .list_with_offset(Some(&self.path(directory)), &self.path(after)),
            };
            // No store promises an order. The rest of a listing is skipped only if all of its keys so far have risen.
            let (mut keys, mut is_ordered) = (std::collections::BTreeSet::new(), self.directory.is_none());
            while (keys.len() < most || !is_ordered)
                && let Some(object) = listing.try_next().await.map_err(tier_error)?
            {
                let key = object.location.prefix_match(&self.root);
                // Azurite ignores the offset.
                let key = key
                    .map(|it| Path::from_iter(it).to_string())
                    .filter(|it| it.as_str() > after);
                is_ordered &= key.as_ref().is_none_or(|it| keys.last() < Some(it));
                keys.extend(key);
                if keys.len() > most {
                    keys.pop_last();
                }
            }
            Ok(keys.into_iter().collect())
        })
        .await
    }

    pub(crate) async fn directories(&self, directory: &str) -> Result<Vec<String>, TierError> {
        self.request(async {
            let listing = self
                .store
                .list_with_delimiter(Some(&self.path(directory)))
                .await
                .map_err(tier_error)?;
            let names = listing.common_prefixes.iter().filter_map(Path::filename);
            Ok(names.map(str::to_owned).collect())
        })
        .await
    }

    async fn delete(&self, keys: &[String]) -> Result<(), TierError> {
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
        self.request(async {
            let mut results = self.store.delete_stream(Box::pin(tokio_stream::iter(paths)));
            while let Some(result) = results.next().await {
                if !result.as_ref().is_err_and(failure::is_missing_object) {
                    result.map_err(tier_error)?;
                }
            }
            Ok(())
        })
        .await
    }
}
