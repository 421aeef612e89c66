//! Hides transactions from native consumers. They expect contiguous offsets, so they get empty batches in place of
//! markers and, in a committed read, of aborted batches.

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_protocol::native::FetchedPartition;

use crate::BufSlice;
use crate::util::pieces::headers;
use crate::work::FetchResult;

pub(super) fn hide(mut result: FetchResult) -> FetchedPartition<BufSlice> {
    result.fetched.high_watermark = result.visible_end();
    let FetchResult {
        fetched: mut native,
        stability: extra,
    } = result;
    let is_hidden = extra.marker_or_aborted();
    if !headers(&native.records).any(|header| is_hidden(&header)) {
        return native;
    }
    let stored = native
        .records
        .iter()
        .map(|piece| &piece[..])
        .collect::<Vec<_>>()
        .concat();
    let mut shown = Vec::with_capacity(stored.len());
    for (header, bytes) in batch::batches(&stored).map_while(Result::ok) {
        let emptied = BatchHeader {
            count: 0,
            max_timestamp: 0,
            ..header
        };
        if is_hidden(&header) {
            shown.extend(batch::clip(&emptied, header.base_offset, header.next_offset()).unwrap_or_default());
        } else {
            shown.extend_from_slice(bytes);
        }
    }
    native.records = vec![BufSlice::copy_of(&shown)];
    native
}
