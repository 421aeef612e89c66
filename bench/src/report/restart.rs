//! SIGKILL under load, when the journal is as full as it gets and 10,000 partitions are dirty: time until the broker is ready again.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use ringfence_engine::partition::snapshot::SNAPSHOT_FILES;
use ringfence_protocol::native::Acks;

use super::Plan;
use super::partitions::MANY;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::load::generator::{self, Load};
use crate::load::schedule::{Length, Pace};
use crate::subject::{Outcome, Subject, drop_caches, load_core, pin};

const JOURNAL: u64 = 1 << 30;
const ROOM: &str = "ringfence_journal_room_bytes";
/// A moment with so many bytes of room more than the least is as good: the very least may not come again.
const SLACK: f64 = JOURNAL as f64 / 20.0;
/// Between two looks at the journal.
const SAMPLE: Duration = Duration::from_millis(5);
/// The load ends with the broker, long before this.
const LONGEST: Duration = Duration::from_secs(300);

/// Both figures: with both checkpoints, and with the newer one destroyed.
pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut subject = Subject::start(plan.dir(), &[("log.journal.bytes", &JOURNAL.to_string())])?;
    let load = Load {
        address: subject.broker.setup.native,
        targets: subject.topic("dirty", MANY, &[])?,
        producers: 64,
        pace: Pace::Window(4),
        length: Length::Time(LONGEST),
        acks: Acks::All,
        batch: batch(8 << 10, 1 << 10, 0),
        timeline: false,
        kafka: false,
    };
    let laps = plan.scaled(2 * JOURNAL) as f64;
    let state = kill_when_full(&mut subject, &load, laps)?;
    let (ready, cold) = subject.restart_cold()?;
    let first = figure("both checkpoints", ready, cold, &state);

    let state = kill_when_full(&mut subject, &load, laps)?;
    let destroyed = destroy_newer_checkpoint(&subject.broker.setup.data)?;
    let cold = drop_caches();
    let (ready, _) = subject.restart_cold()?;
    let name = destroyed.file_name().unwrap_or_default().display();
    let note = format!("{state}; {name} overwritten");
    let second = figure("newer checkpoint destroyed", ready, cold, &note);
    Ok(vec![first, second])
}

/// Kills the broker under load, at a moment when its journal has about as little room as it ever had in the `laps` bytes before; what it was like then.
fn kill_when_full(subject: &mut Subject, load: &Load, laps: f64) -> Outcome<String> {
    pin(load_core())?;
    let state = thread::scope(|scope| -> Outcome<_> {
        // It ends with the broker.
        let writes = scope.spawn(|| generator::run(load).map(|_| ()));
        let begin = subject.metrics();
        let (mut least, mut at) = (f64::MAX, begin.clone());
        let written = |now: &BTreeMap<String, f64>| {
            of(now, "ringfence_journal_bytes_total") - of(&begin, "ringfence_journal_bytes_total")
        };
        while written(&at) < laps || of(&at, ROOM) > least + SLACK {
            if writes.is_finished() {
                return Err("the load ended before the journal was full".into());
            }
            thread::sleep(SAMPLE);
            at = subject.metrics();
            least = least.min(of(&at, ROOM));
        }
        subject.broker.signal("KILL");
        Ok(format!(
            "{:.2} GB journalled since the load began, {:.0} MB of the journal free, {:.0} MB not in segments",
            written(&at) / 1e9,
            of(&at, ROOM) / 1e6,
            of(&at, "ringfence_dirty_bytes") / 1e6
        ))
    })?;
    subject.broker.kill();
    Ok(state)
}

fn of(metrics: &BTreeMap<String, f64>, name: &str) -> f64 {
    metrics.get(name).copied().unwrap_or(0.0)
}

fn figure(what: &str, ready: Duration, cold: bool, note: &str) -> Figure {
    let caches = if cold {
        "cold page cache"
    } else {
        "page cache NOT dropped (needs root)"
    };
    Figure {
        name: format!("restart after SIGKILL, {MANY} dirty partitions, {what}"),
        measured: format!(
            "ready {:.0} ms after the start of the process",
            ready.as_secs_f64() * 1e3
        ),
        reference: String::new(),
        value: ready.as_secs_f64(),
        target: Some(Target::AtMost(2.0)),
        notes: vec![format!("the value is seconds; {caches}; {note}")],
    }
}

/// Overwrites the checkpoint written last; its path.
fn destroy_newer_checkpoint(data: &Path) -> Outcome<PathBuf> {
    let mut found: Vec<(SystemTime, PathBuf)> = Vec::new();
    for generation in fs::read_dir(data.join("journal"))? {
        for shard in fs::read_dir(generation?.path())? {
            for name in SNAPSHOT_FILES {
                let path = shard
                    .as_ref()
                    .map_err(|error| error.to_string())?
                    .path()
                    .join(name);
                if let Ok(meta) = path.metadata() {
                    found.push((meta.modified()?, path));
                }
            }
        }
    }
    let (_, newest) = found.into_iter().max().ok_or("there is no checkpoint")?;
    let file = fs::File::options().write(true).open(&newest)?;
    file.write_all_at(&vec![0xdb; 1 << 20], 0)?;
    file.sync_all()?;
    Ok(newest)
}
