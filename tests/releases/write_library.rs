//! Fills a directory through a release's library and exits without closing it. `scripts/compat` builds this against that release.
//!
//! `tests/compat/stored/library.rs` knows what the logs must hold.

use ringfence_engine::{Batch, Engine, EngineError, LeaderEpoch, LogHandle, Offset, Options};

/// Each record is its offset, padded to `bytes`.
fn append(log: &LogHandle, offsets: std::ops::Range<u64>, bytes: usize) -> Result<(), EngineError> {
    let values = Vec::from_iter(offsets.map(|offset| format!("{offset:<bytes$}")));
    let batch = Batch::of_values(values.iter().map(String::as_bytes))?;
    log.append_batch(batch).wait().map(drop)
}

fn main() -> Result<(), EngineError> {
    let dir = std::env::args().nth(1).expect("a directory");
    let options = Options::default().journal_bytes(16 << 20).segment_bytes(4 << 20);
    let engine = Engine::open_with(dir, options)?;

    // Enough to wrap the journal and roll segments, in batches that get a piece table.
    let large = engine.log(0).wait()?;
    for first in (0..24_000).step_by(100) {
        append(&large, first..first + 100, 1_000)?;
    }
    large.trim(Offset(6_050)).wait()?;

    let raft = engine.log(1).wait()?;
    append(&raft, 0..10, 20)?;
    raft.set_value(b"first vote").wait()?;
    raft.truncate(Offset(7)).wait()?;
    raft.start_epoch(LeaderEpoch(3)).wait()?;
    append(&raft, 7..12, 20)?;
    raft.set_value(b"second vote").wait()?;

    let reset = engine.log(2).wait()?;
    append(&reset, 0..5, 20)?;
    reset.reset(Offset(500)).wait()?;
    append(&reset, 500..503, 20)?;

    let deleted = engine.log(3).wait()?;
    append(&deleted, 0..5, 20)?;
    deleted.delete().wait()?;

    engine.log(4).wait()?.set_value(b"only a value").wait()?;
    std::process::exit(0)
}
