//! All records at one revision, read in pages.
//!
//! For each page etcd walks its index to the end of the range, whatever the limit. Pages of a fixed size would make a
//! listing quadratic, so they grow with the number of records.

use etcd_client::{Client, GetOptions, GetResponse, KeyValue};
use ringfence_core::metadata::{MetadataError, Version};

use super::failure::Rejection;
use super::{Etcd, MAX_BYTES, Snapshot, end_of, revision, signed, versioned};

/// This many records fit into a response even if each has the maximum size.
const SAFE_RECORDS: usize = 64;
const MAX_RESPONSE_BYTES: usize = SAFE_RECORDS * (MAX_BYTES + 1024);
/// Pages to aim for, as long as their size stays within the next two bounds.
const TARGET_PAGES: usize = 8;
const MIN_PAGE_BYTES: usize = 256 << 10;
const MAX_PAGE_BYTES: usize = 4 << 20;

/// Chooses the number of records of each page.
#[derive(Debug)]
struct PageSize {
    limit: usize,
    ceiling: usize,
    /// Records in the whole listing.
    total: usize,
}

impl PageSize {
    fn new() -> PageSize {
        PageSize {
            limit: SAFE_RECORDS,
            ceiling: usize::MAX,
            total: 0,
        }
    }

    /// Adapts to a page of `records` with `bytes`, out of `remaining` records in its range.
    fn adapt(&mut self, records: usize, bytes: usize, remaining: usize) {
        self.total = self.total.max(remaining);
        let fitting = |page_bytes: usize| page_bytes * records / bytes.max(1);
        let wanted = (self.total / TARGET_PAGES).clamp(fitting(MIN_PAGE_BYTES), fitting(MAX_PAGE_BYTES));
        self.limit = wanted.clamp(1, self.ceiling);
    }

    /// Shrinks the page after a failure, which large records after small ones can cause. Returns whether to retry.
    fn shrink(&mut self) -> bool {
        let failed = std::mem::replace(&mut self.limit, SAFE_RECORDS);
        self.ceiling = (failed / 4).max(SAFE_RECORDS);
        failed > SAFE_RECORDS
    }
}

/// One attempt at a snapshot; `None` when the revision of its first page was compacted meanwhile.
pub(super) async fn list(store: &Etcd) -> Result<Option<Snapshot>, MetadataError> {
    let mut snapshot = Snapshot {
        revision: Version(0),
        records: Vec::new(),
    };
    let (mut from, mut size) = (store.prefix.as_bytes().to_vec(), PageSize::new());
    loop {
        let mut page = match read_page(store, &from, size.limit, snapshot.revision).await {
            Ok(Some(page)) => page,
            Ok(None) => return Ok(None),
            Err(_) if size.shrink() => continue,
            Err(error) => return Err(error),
        };
        if snapshot.revision == Version(0) {
            snapshot.revision = revision(page.header());
        }
        let found = page.take_kvs();
        let bytes = found.iter().map(|kv| kv.key().len() + kv.value().len()).sum();
        size.adapt(found.len(), bytes, usize::try_from(page.count()).unwrap_or(0));
        // The first key after the last one.
        if let Some(last) = found.last() {
            from = [last.key(), &[0]].concat();
        }
        for kv in found {
            snapshot.records.push((name(&store.prefix, &kv)?, versioned(kv)));
        }
        if !page.more() {
            return Ok(Some(snapshot));
        }
    }
}

async fn read_page(
    store: &Etcd,
    from: &[u8],
    limit: usize,
    at: Version,
) -> Result<Option<GetResponse>, MetadataError> {
    let options = GetOptions::new()
        .with_range(end_of(&store.prefix))
        .with_limit(signed(limit as u64))
        .with_revision(signed(at.0));
    let call = |client: Client| {
        let (from, options) = (from.to_vec(), options.clone());
        let mut client = client.kv_client().max_decoding_message_size(MAX_RESPONSE_BYTES);
        async move {
            match client.get(from, Some(options)).await {
                Err(error) if Rejection::of(&error) == Some(Rejection::Compacted) => Ok(None),
                response => response.map(Some),
            }
        }
    };
    Ok(store.members.call_with_retry(call).await?)
}

/// The key of a record without the prefix.
fn name(prefix: &str, kv: &KeyValue) -> Result<String, MetadataError> {
    let name = kv.key().strip_prefix(prefix.as_bytes()).unwrap_or(kv.key());
    String::from_utf8(name.to_vec()).map_err(|error| MetadataError::Damaged {
        key: String::from_utf8_lossy(name).into_owned(),
        reason: format!("the key is not text: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_grow_with_the_listing_up_to_a_size() {
        let limit = |total, record_bytes: usize| {
            let mut size = PageSize::new();
            size.adapt(64, 64 * record_bytes, total);
            size.limit
        };
        assert_eq!(limit(2_000, 256), 1_024);
        assert_eq!(limit(20_000, 256), 2_500);
        assert_eq!(limit(60_000, 256), 7_500);
        assert_eq!(limit(60_000, 16 << 10), 256);
    }

    #[test]
    fn failed_pages_shrink_and_the_retries_end() {
        let mut size = PageSize::new();
        for expected in [8_000, 2_000, 500, 125] {
            size.adapt(64, 64 * 200, 64_000);
            assert_eq!(size.limit, expected);
            assert!(size.shrink());
        }
        size.adapt(64, 64 * 200, 64_000);
        assert!(!size.shrink());
    }
}
