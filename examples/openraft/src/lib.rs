//! openraft's log storage on one Ringfence log. An entry's index is its offset, and the vote is in the log's value.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftLogReader, RaftTypeConfig};
use ringfence_engine::{Batch, LogHandle, Offset, Pending};

/// Entries share a batch until it has this size.
const BATCH_BYTES: usize = 256 << 10;
const READ_BYTES: usize = 1 << 20;

/// What Raft keeps beside its entries.
#[derive(Default, serde::Serialize, serde::Deserialize)]
#[serde(bound = "")]
struct HardState<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    committed: Option<LogIdOf<C>>,
    purged: Option<LogIdOf<C>>,
}

/// The storage of one Raft group. The groups of one engine share their syncs.
#[derive(Clone)]
pub struct LogStore<C> {
    log: LogHandle,
    config: PhantomData<C>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// # Errors
    /// If the log cannot be read, or holds something else.
    pub async fn open(log: &LogHandle) -> io::Result<LogStore<C>> {
        let store = LogStore {
            // openraft reads entries before they are synced.
            log: log.with_pending(),
            config: PhantomData,
        };
        // A crash may have interrupted a purge.
        if let Some(purged) = store.hard_state().await?.purged {
            store.log.trim(Offset(purged.index + 1)).await?;
        }
        Ok(store)
    }

    async fn hard_state(&self) -> io::Result<HardState<C>> {
        match self.log.value().await? {
            Some(bytes) => Ok(serde_json::from_slice(&bytes)?),
            None => Ok(HardState::default()),
        }
    }

    async fn save(&self, change: impl FnOnce(&mut HardState<C>)) -> io::Result<()> {
        let mut state = self.hard_state().await?;
        change(&mut state);
        Ok(self.log.set_value(serde_json::to_vec(&state)?).await?)
    }

    /// Submits the encoded entries from `index` on.
    fn submit(&self, mut index: u64, values: &[Vec<u8>]) -> io::Result<Vec<Pending<Offset>>> {
        let (mut rest, mut appends) = (values, Vec::new());
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |value: &&Vec<u8>| {
                bytes += value.len();
                bytes <= BATCH_BYTES
            };
            let (batch, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            let records = Batch::of_values(batch.iter().map(Vec::as_slice))?;
            appends.push(self.log.append_at(Offset(index), records));
            (index, rest) = (index + batch.len() as u64, later);
        }
        Ok(appends)
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogStore<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<C>>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let status = self.log.status().await?;
        let (mut at, end) = (status.start.max(Offset(from)), status.end.min(Offset(to)));
        let mut entries = Vec::new();
        while at < end {
            let read = self.log.read_range(at..end, READ_BYTES).await?;
            for record in read.records() {
                entries.push(serde_json::from_slice(record?.value.unwrap_or_default())?);
            }
            // A truncation may have shortened the log meanwhile.
            at = if read.is_empty() { end } else { read.next_offset() };
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.hard_state().await?.vote)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogStore<C>;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let purged = self.hard_state().await?.purged;
        let end = self.log.status().await?.end.0;
        let last = self.try_get_log_entries(end.saturating_sub(1)..).await?.pop();
        Ok(LogState {
            last_log_id: last.map(|entry| entry.log_id()).or(purged.clone()),
            last_purged_log_id: purged,
        })
    }

    async fn get_log_reader(&mut self) -> LogStore<C> {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        self.save(|state| state.vote = Some(vote.clone())).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        self.save(|state| state.committed = committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.hard_state().await?.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = Vec::from_iter(entries);
        let values = entries
            .iter()
            .map(serde_json::to_vec)
            .collect::<Result<Vec<_>, _>>()?;
        let status = self.log.status().await?;
        let first = entries.first().map_or(status.end.0, RaftEntry::index);
        if status.start == status.end && status.end != Offset(first) {
            self.log.reset(Offset(first)).await?;
        }
        self.log.ready().await?;
        let appends = self.submit(first, &values)?;
        let synced = async move {
            for append in appends {
                append.await?;
            }
            Ok(())
        };
        tokio::spawn(async move { callback.io_completed(synced.await) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        let status = self.log.status().await?;
        let from = Offset(last.map_or(0, |id| id.index + 1));
        Ok(self.log.truncate(from.min(status.end)).await?)
    }

    async fn purge(&mut self, last: LogIdOf<C>) -> io::Result<()> {
        let start = Offset(last.index + 1);
        self.save(|state| state.purged = Some(last)).await?;
        Ok(self.log.trim(start).await?)
    }
}
