//! The bucket of tiered storage: S3, GCS, Azure or a directory.

mod download;
mod open;
mod transfers;

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, PutMode, PutPayload};
use ringfence_engine::io::buf::BufSlice;
use tokio_stream::StreamExt;

use self::download::Download;
pub(crate) use self::transfers::Transfers;
use crate::core::tier::{LISTING_KEYS, Op, Reply, TierError};

/// Nothing that brokers store is larger.
const MAX_OBJECT_BYTES: u64 = 1 << 30;
/// A temporary file that has not changed for this long is from a broker that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
const MAX_MESSAGE_CHARS: usize = 600;

#[derive(Debug)]
pub(crate) struct Bucket {
    store: Box<dyn ObjectStore>,
    root: Path,
    directory: Option<PathBuf>,
}

struct Piece(BufSlice);

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Error> for TierError {
    fn from(error: Error) -> TierError {
        if let Error::AlreadyExists { .. } = error {
            return TierError::Conflict;
        }
        let mut text = error.to_string();
        let causes = std::iter::successors(std::error::Error::source(&error), |it| it.source());
        if let Some(cause) = causes
            .last()
            .map(ToString::to_string)
            .filter(|it| !text.contains(it))
        {
            text = format!("{text}: {cause}");
        }
        TierError::Bucket(
            text.chars()
                .filter(|it| !it.is_control())
                .take(MAX_MESSAGE_CHARS)
                .collect(),
        )
    }
}

impl Bucket {
    fn path(&self, key: &str) -> Path {
        // Keys from a listing are escaped already.
        let key = Path::parse(key).unwrap_or_else(|_| key.into());
        self.root.parts().chain(key.parts()).collect()
    }

    /// Never retries: a repeated creation could not tell its own object from another broker's.
    pub(crate) async fn execute(&self, op: Op) -> Result<Reply, TierError> {
        Ok(match op {
            Op::Create(key, pieces) => {
                let payload =
                    PutPayload::from_iter(pieces.into_iter().map(|it| Bytes::from_owner(Piece(it))));
                self.store
                    .put_opts(&self.path(&key), payload, PutMode::Create.into())
                    .await?;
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

    async fn download(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        begin: fn(usize) -> Download,
    ) -> Result<(BufSlice, u32), TierError> {
        let found = match self
            .store
            .get_opts(&self.path(key), GetOptions::default().with_range(range))
            .await
        {
            Err(Error::NotFound { .. }) => return Err(TierError::Missing(key.to_owned())),
            found => found?,
        };
        match found.range.end - found.range.start {
            bytes @ ..=MAX_OBJECT_BYTES => begin(bytes as usize).receive(found).await,
            _ => Err(TierError::Corrupt(key.to_owned())),
        }
    }

    pub(crate) async fn list(&self, directory: &str, after: &str) -> Result<Vec<String>, TierError> {
        if let Some(path) = self.directory.as_ref().map(|it| it.join(directory)) {
            // The next listing tries again.
            let _ = tokio::task::spawn_blocking(move || remove_abandoned(&path)).await;
        }
        let mut listing = match after {
            "" => self.store.list(Some(&self.path(directory))),
            _ => self
                .store
                .list_with_offset(Some(&self.path(directory)), &self.path(after)),
        };
        let mut keys = std::collections::BTreeSet::new();
        // Only a directory is listed out of order.
        while (keys.len() < LISTING_KEYS || self.directory.is_some())
            && let Some(object) = listing.try_next().await?
        {
            keys.extend(
                object
                    .location
                    .prefix_match(&self.root)
                    .map(|parts| Path::from_iter(parts).to_string()),
            );
            if keys.len() > LISTING_KEYS {
                keys.pop_last();
            }
        }
        Ok(keys.into_iter().collect())
    }

    pub(crate) async fn directories(&self, directory: &str) -> Result<Vec<String>, TierError> {
        let listing = self
            .store
            .list_with_delimiter(Some(&self.path(directory)))
            .await?;
        Ok(listing
            .common_prefixes
            .iter()
            .filter_map(Path::filename)
            .map(str::to_owned)
            .collect())
    }

    async fn delete(&self, keys: &[String]) -> Result<(), TierError> {
        let paths = Vec::from_iter(keys.iter().map(|key| Ok(self.path(key))));
        let mut results = self.store.delete_stream(Box::pin(tokio_stream::iter(paths)));
        while let Some(result) = results.next().await {
            if !matches!(result, Err(Error::NotFound { .. })) {
                result?;
            }
        }
        Ok(())
    }

    /// Tries each operation, and what fencing relies on: a second creation fails, and a listing shows the first.
    pub(crate) async fn probe(&self) -> Result<(), TierError> {
        let id = super::control::random_id().map_err(|error| TierError::Bucket(error.to_string()))?;
        let directory = format!("probe-{:x}", u128::from_be_bytes(id));
        let key = format!("{directory}/1");
        let create = |bytes| self.execute(Op::Create(key.clone(), vec![BufSlice::copy_of(bytes)]));
        create(b"first").await?;
        let (second, read, listed) = (
            create(b"other").await,
            self.get(&key, Some(1..3)).await,
            self.list(&directory, "").await,
        );
        self.delete(std::slice::from_ref(&key)).await?;
        let (read, listed) = (read?, listed?);
        match second {
            Ok(_) => Err(TierError::Unsuitable(
                "overwrites an object despite If-None-Match",
            )),
            Err(TierError::Conflict) if *read != *b"ir" => {
                Err(TierError::Unsuitable("returns other bytes than it was given"))
            }
            Err(TierError::Conflict) if !listed.contains(&key) => {
                Err(TierError::Unsuitable("does not list a new object at once"))
            }
            Err(TierError::Conflict) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// The library writes to `NAME#N` first, and neither lists nor deletes such files.
fn remove_abandoned(directory: &std::path::Path) -> std::io::Result<()> {
    for entry in directory.read_dir()?.flatten() {
        if entry.file_type()?.is_dir() {
            remove_abandoned(&entry.path())?;
        } else if entry.file_name().as_encoded_bytes().contains(&b'#')
            && entry
                .metadata()?
                .modified()?
                .elapsed()
                .is_ok_and(|age| age > ABANDONED_AFTER)
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
