//! The embedded engine, called from another thread, beside a store that is driven directly.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Instant;

use ringfence_engine::{Batch, Engine, LogHandle, Options, Pending};

use super::{GIB, MIB, Outcome, config, folder, measure_one};
use crate::batches::batch;
use crate::engine::Work;
use crate::figure::{Figure, Target};
use crate::latency::median;
use crate::subject::{broker_core, load_core, pin};

const LOGS: u32 = 16;

pub(super) fn figures(dir: &Path) -> Outcome<Vec<Figure>> {
    [(504 << 10, 16, 2 * GIB), (4 << 10, 256, GIB)]
        .into_iter()
        .map(|(size, window, total)| {
            compare(
                dir,
                &Work {
                    batches: vec![batch(size, 1024, 0)],
                    window,
                    total,
                },
            )
        })
        .collect()
}

fn compare(dir: &Path, work: &Work) -> Outcome<Figure> {
    let (mut direct, mut embedded) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        direct.push(measure_one(dir, config(64 * MIB, 16), LOGS, work.clone())?.mb_per_s());
        embedded.push(mb_per_s(dir, work)?);
    }
    Ok(Figure {
        name: format!(
            "log: library, {} KiB batches, {} in flight",
            work.batches[0].len().div_ceil(1024),
            work.window
        ),
        measured: format!("{:.0} MB/s", median(&embedded)),
        reference: format!("store driven directly: {:.0} MB/s", median(&direct)),
        value: median(&embedded) / median(&direct),
        target: Some(Target::AtLeast(0.9)),
        notes: vec![format!(
            "alternating runs: library {embedded:.0?}, direct {direct:.0?}"
        )],
    })
}

fn mb_per_s(dir: &Path, work: &Work) -> Outcome<f64> {
    let dir = folder(dir)?;
    let engine = Engine::open_with(
        &dir,
        Options::default()
            .journal_bytes(GIB)
            .memory_bytes(GIB)
            .segment_bytes(GIB),
    )?;
    let logs = (0..LOGS)
        .map(|number| engine.log(number).wait())
        .collect::<Result<Vec<LogHandle>, _>>()?;
    let batch = Batch::of_values(
        ringfence_engine::formats::batch::records(&work.batches[0])?.filter_map(|record| record.ok()?.value),
    )?;
    let count = work.total as usize / batch.size();
    pin(load_core())?;
    let (start, mut pending) = (Instant::now(), VecDeque::new());
    for log in logs.iter().cycle().take(count) {
        if pending.len() == work.window {
            pending.pop_front().map(Pending::wait).transpose()?;
        }
        pending.push_back(log.append_batch(batch.clone()));
    }
    pending
        .into_iter()
        .try_for_each(|append| append.wait().map(drop))?;
    let seconds = start.elapsed().as_secs_f64();
    pin(broker_core())?;
    Ok((count * batch.size()) as f64 / seconds / 1e6)
}
