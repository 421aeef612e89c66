//! What a page of a topic's records is asked for, checked against the limits before anything is read.

use serde::Deserialize;

use crate::console::api::{ApiError, Query};

/// Bounds the fetches of a request, and keeps its cursor within the size of an HTTP request.
pub(super) const MAX_PARTITIONS: u32 = 100;
const MAX_SEARCH_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::console) enum Order {
    #[default]
    Newest,
    Oldest,
}

pub(super) struct PageRequest {
    pub(super) order: Order,
    pub(super) limit: usize,
    pub(super) time_ms: Option<i64>,
    /// A backward search for a time begins at the end of the log, and so misses nothing.
    pub(super) from_end: bool,
    /// In lower case; empty matches every record.
    pub(super) search: String,
    /// Where each partition continues; `None` for one that has not responded yet. Empty on the first page.
    pub(super) cursor: Vec<Option<u64>>,
}

impl PageRequest {
    /// Timestamps need not rise with the offsets, so each record is checked.
    pub(super) fn covers(&self, timestamp: i64) -> bool {
        self.time_ms.is_none_or(|time| match self.order {
            Order::Newest => timestamp < time,
            Order::Oldest => timestamp >= time,
        })
    }

    pub(super) fn parse(query: &Query) -> Result<PageRequest, ApiError> {
        if query.search.len() > MAX_SEARCH_BYTES {
            return Err(ApiError::Invalid(format!(
                "search takes at most {MAX_SEARCH_BYTES} bytes; shorten the text"
            )));
        }
        if query.offset.is_some() || query.before.is_some() {
            return Err(ApiError::Invalid(
                "offset and before belong to the route 'records'; use time_ms or cursor here".to_owned(),
            ));
        }
        Ok(PageRequest {
            order: query.order,
            limit: query.limit(20, 100)?,
            time_ms: query.time_ms.map(|time| i64::try_from(time).unwrap_or(i64::MAX)),
            from_end: query.from_end,
            search: query.search.to_lowercase(),
            cursor: query
                .cursor
                .as_deref()
                .map(parse_cursor)
                .transpose()?
                .unwrap_or_default(),
        })
    }
}

fn parse_cursor(text: &str) -> Result<Vec<Option<u64>>, ApiError> {
    let positions = text
        .split('.')
        .map(|part| (part != "-").then(|| part.parse()).transpose());
    let positions = positions.collect::<Result<Vec<_>, _>>().ok();
    positions
        .filter(|positions| positions.len() <= MAX_PARTITIONS as usize)
        .ok_or_else(|| ApiError::Invalid("bad cursor; pass 'next' of the previous response".to_owned()))
}

pub(super) fn format_cursor(positions: impl Iterator<Item = Option<u64>>) -> String {
    let parts = positions.map(|position| position.map_or_else(|| "-".to_owned(), |at| at.to_string()));
    parts.collect::<Vec<_>>().join(".")
}
