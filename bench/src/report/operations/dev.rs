//! What `ringfence dev` costs a test.

use std::process::Command;
use std::time::Instant;

use ringfence_harness::dev::Dev;
use ringfence_harness::process::cli;

use super::{absolute, folder};
use crate::figure::Figure;
use crate::report::Plan;
use crate::subject::{Outcome, program, unpin};

const STARTS: u64 = 9;
const RECORDS: usize = 1_000;
const MIB_PER_BROKER: f64 = 64.0;

pub(in crate::report) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    unpin()?;
    let mut figures = Vec::new();
    for (brokers, ready_ms) in [(1, 300.0), (3, 1_000.0)] {
        let runs = (0..plan.scaled(STARTS))
            .map(|_| run(plan, brokers))
            .collect::<Outcome<Vec<_>>>()?;
        let columns = [
            ("ready with a topic", "ms", ready_ms),
            ("memory per broker", "MiB", MIB_PER_BROKER),
            ("disk per broker", "MiB", MIB_PER_BROKER),
        ];
        for (column, (what, unit, limit)) in columns.into_iter().enumerate() {
            let values = Vec::from_iter(runs.iter().map(|run| run[column].ceil()));
            figures.push(absolute(
                &format!("dev, {brokers} broker(s): {what}"),
                unit,
                &values,
                limit,
            ));
        }
    }
    Ok(figures)
}

/// The time to start, and memory and disk after a small test.
fn run(plan: &Plan, brokers: u32) -> Outcome<[f64; 3]> {
    let (dir, program, began) = (folder(plan)?, program()?, Instant::now());
    let dev = Dev::start(
        Command::new(&program),
        &format!("--brokers {brokers} --topic t:3"),
        dir.path(),
    )?;
    let ready_ms = began.elapsed().as_secs_f64() * 1e3;
    for command in [
        "produce t".to_owned(),
        format!("consume t --group g --max {RECORDS}"),
    ] {
        let line = format!("{command} --bootstrap {}", dev.ready.native);
        let output = cli(
            &program,
            &Vec::from_iter(line.split(' ')),
            &b"record\n".repeat(RECORDS),
        );
        if output.code != 0 {
            return Err(format!("{command}: {}", output.stderr).into());
        }
    }
    let each = |bytes: u64| bytes as f64 / f64::from(brokers << 20);
    Ok([ready_ms, each(dev.memory_bytes()?), each(dev.disk_bytes())])
}
