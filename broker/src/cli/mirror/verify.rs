//! `ringfence mirror verify`: reads both sides as a `read_committed` consumer would, and compares them offset by offset.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use clap::Args;
use futures_util::{StreamExt, stream};
use ringfence_client::Offset;
use ringfence_client::groups::Positions;
use ringfence_core::mirror::{Position, convert};
use ringfence_engine::formats::batch::{self, BatchError};
use serde_json::json;

use super::copies::{Inventory, TopicCopy};
use super::fetcher::{fetch, wanted};
use super::site::{self, Bound, Layout, Site, SiteError};
use super::starts::Starts;
use super::status::Findings;
use super::{Selection, SourceArgs, Target};
use crate::cli::Remote;
use crate::cli::output::{self, CliError, Table, progress_bar};

const FETCH_BYTES: usize = 2 << 20;
const FETCH_WAIT_MS: i32 = 2_000;
/// A tiered broker answers without records while it downloads them.
const MAX_EMPTY_FETCHES: usize = 15;
const MAX_PLAIN_BYTES: usize = 1 << 30;
const PARTITIONS_AT_ONCE: usize = 4;

/// Compare the records of each copy with its source's. Fails too if a copy has deleted records that its source has
#[derive(Debug, Args)]
pub(super) struct Verify {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    remote: Remote,
}

/// One cluster, and the offsets that it has.
struct Side {
    site: Site,
    layout: Layout,
    starts: Positions,
    ends: Positions,
}

impl Side {
    async fn read(site: Site, copies: &[TopicCopy]) -> site::Result<Side> {
        let layout = site.layout().await?;
        let bounds = |bound| site.bounds(&layout, copies.iter().map(|it| &it.name), bound);
        let (starts, ends) = (bounds(Bound::Start).await, bounds(Bound::Stable).await);
        Ok(Side {
            site,
            layout,
            starts,
            ends,
        })
    }

    fn span(&self, name: &str, index: u32) -> site::Result<(u64, u64)> {
        let at = (name.to_owned(), index.cast_signed());
        let span = self.starts.get(&at).zip(self.ends.get(&at));
        span.map(|(start, end)| (start.cast_unsigned(), end.cast_unsigned()))
            .ok_or_else(no_leader)
    }
}

fn no_leader() -> SiteError {
    SiteError("a leader does not answer".to_owned())
}

struct Reader<'a> {
    side: &'a Side,
    at: (&'a str, u32),
    next: Offset,
    end: Offset,
    /// Offsets, with a digest of each record.
    records: VecDeque<(Offset, u64)>,
}

impl Reader<'_> {
    async fn peek(&mut self) -> site::Result<Option<(Offset, u64)>> {
        let mut empty = 0;
        while self.records.is_empty() && self.next < self.end {
            let before = self.next;
            self.fetch().await?;
            empty = if self.next == before { empty + 1 } else { 0 };
            if empty == MAX_EMPTY_FETCHES {
                return Err(SiteError(format!("no records arrive for offset {before}")));
            }
        }
        Ok(self
            .records
            .front()
            .copied()
            .filter(|(offset, _)| *offset < self.end))
    }

    async fn fetch(&mut self) -> site::Result<()> {
        let ((name, index), Side { site, layout, .. }) = (self.at, self.side);
        let topic = &layout.topics[name];
        let address = topic
            .partitions
            .get(index as usize)
            .and_then(|it| layout.brokers.get(&it.leader));
        let (offset, epoch) = (self.next, None);
        let part = wanted(topic.id, index, (Position { offset, epoch }, None), FETCH_BYTES);
        let response = fetch(
            site,
            address.ok_or_else(no_leader)?,
            vec![part],
            (FETCH_BYTES, FETCH_WAIT_MS),
        )
        .await?;
        for fetched in response.topics.iter().flat_map(|it| &it.partitions) {
            site.check(fetched.error, &format!("offset {offset}"))?;
            let converted = convert(Position { offset, epoch }, fetched);
            let digested = converted.runs.iter().try_for_each(|run| self.digest(run));
            self.next = converted.end.offset;
            if let Some(error) = digested.err().or(converted.error) {
                return Err(SiteError(format!(
                    "a batch after offset {offset} cannot be read: {error}"
                )));
            }
        }
        Ok(())
    }

    fn digest(&mut self, run: &[u8]) -> Result<(), BatchError> {
        for (_, bytes) in batch::batches(run)
            .flatten()
            .filter(|(header, _)| !header.is_marker())
        {
            for record in batch::records(&batch::plain(bytes, MAX_PLAIN_BYTES)?)? {
                let (record, mut hasher) = (record?, DefaultHasher::new());
                (record.timestamp, record.key, record.value).hash(&mut hasher);
                record.headers.for_each(|it| it.hash(&mut hasher));
                self.records.push_back((record.offset, hasher.finish()));
            }
        }
        Ok(())
    }
}

#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    equal: u64,
    /// Compaction has removed these on one side only.
    compacted: u64,
    /// Offsets of the source that the copy does not have yet.
    uncopied: u64,
}

async fn compare(sides: [&Side; 2], copy: &TopicCopy, index: u32) -> site::Result<Tally> {
    let (there, here) = (
        sides[0].span(&copy.name, index)?,
        sides[1].span(&copy.name, index)?,
    );
    let end = copy.shared_end(index, here.1.cast_signed()).cast_unsigned();
    let here = (here.0.min(end), end);
    if here.1 > there.1 {
        return Err(SiteError(format!(
            "the copy ends at offset {}, and the source at {}",
            here.1, there.1
        )));
    }
    let [mut source, mut target] = sides.map(|side| Reader {
        side,
        at: (&copy.name, index),
        next: Offset(there.0.max(here.0)),
        end: Offset(here.1),
        records: VecDeque::new(),
    });
    let compacts = |policy: Option<&String>| policy.is_some_and(|it| it.contains("compact"));
    let source_compacts = copy.mark.source.settings.iter().any(|it| compacts(Some(it)));
    let copy_compacts = compacts(copy.settings.get("cleanup.policy"));
    let mut tally = Tally {
        uncopied: there.1 - here.1.max(there.0),
        ..Tally::default()
    };
    loop {
        let (original, copied) = tokio::try_join!(source.peek(), target.peek())?;
        let offsets = [original, copied].map(|it| it.map_or(Offset(u64::MAX), |(offset, _)| offset));
        let differs = |what: &str| Err(SiteError(format!("offset {} {what}", offsets[0].min(offsets[1]))));
        match offsets[0].cmp(&offsets[1]) {
            std::cmp::Ordering::Equal if original.is_none() => return Ok(tally),
            std::cmp::Ordering::Equal if original == copied => tally.equal += 1,
            std::cmp::Ordering::Equal => return differs("has different records"),
            std::cmp::Ordering::Less if !copy_compacts => return differs("has no record in the copy"),
            std::cmp::Ordering::Greater if !source_compacts => return differs("has no record at the source"),
            _ => tally.compacted += 1,
        }
        source.records.drain(..usize::from(offsets[0] <= offsets[1]));
        target.records.drain(..usize::from(offsets[1] <= offsets[0]));
    }
}

impl Verify {
    fn show(&self, table: &Table, rows: &[serde_json::Value], gaps: &[&String]) -> Result<(), CliError> {
        if self.remote.json {
            return output::json(&json!({"topics": rows, "not_protected": gaps}));
        }
        table.print()?;
        gaps.iter()
            .try_for_each(|it| output::line(&format!("not protected: {it}")))
    }

    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let inventory = Inventory::read(&target.client, |it| self.selection.has(it)).await?;
        let copies = &inventory.copies;
        if copies.is_empty() {
            return Err(CliError::failed(
                "no selected topic is a copy; `ringfence mirror status` lists them",
            ));
        }
        // The copies first, so that the source has all that they have.
        let here = Side::read(target.site.clone(), copies).await?;
        let there = Side::read(self.source.only_site(copies)?, copies).await?;
        copies
            .iter()
            .try_for_each(|it| it.check_source(&there.layout, false))?;
        let starts = Starts {
            there: there.starts.clone(),
            here: here.starts.clone(),
        };
        let bar = progress_bar(
            copies.iter().map(|it| u64::from(it.partitions)).sum(),
            "{wide_bar} {pos}/{len} partitions",
        );
        let mut table = Table::new(&["TOPIC", "EQUAL", "COMPACTED ON ONE SIDE", "NOT COPIED YET"]);
        let (mut rows, mut failures) = (Vec::new(), Vec::new());
        for copy in copies {
            let (name, mut total, before) = (&copy.name, Tally::default(), failures.len());
            let partitions = copy
                .original(&there.layout)
                .map_err(|stop| failures.push(format!("{name}: {}", stop.cause())));
            failures.extend(partitions.ok().and_then(|_| starts.describe_lacking(copy)));
            let indexes = stream::iter(0..partitions.map_or(0, |_| copy.partitions));
            let mut results = indexes
                .map(async |index| (index, compare([&there, &here], copy, index).await))
                .buffered(PARTITIONS_AT_ONCE);
            while let Some((index, result)) = results.next().await {
                let tally = result
                    .map_err(|error| failures.push(format!("{name}/{index}: {error}")))
                    .unwrap_or_default();
                total.equal += tally.equal;
                total.compacted += tally.compacted;
                total.uncopied += tally.uncopied;
                bar.inc(1);
            }
            rows.push(json!({"topic": name, "equal": total.equal, "compacted": total.compacted, "uncopied": total.uncopied, "failures": failures[before..]}));
            table.row(
                [name.clone()]
                    .into_iter()
                    .chain([total.equal, total.compacted, total.uncopied].map(|it| it.to_string()))
                    .collect(),
            );
        }
        bar.finish_and_clear();
        let found = Findings::of(&target, &inventory, (&self.selection, &self.source)).await?;
        self.show(&table, &rows, &found.messages())?;
        if failures.is_empty() {
            Ok(())
        } else {
            Err(CliError::failed(format!(
                "these differ or could not be compared; see `ringfence mirror status`:\n- {}",
                failures.join("\n- ")
            )))
        }
    }
}
