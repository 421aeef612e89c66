//! `ringfence-bench host`: the comparison's workloads on the floor, on Ringfence by cores, and on running clusters.

mod broker;
mod devices;
mod error;
mod hardware;
mod layout;
mod options;
mod page;
mod progress;
mod remote;
mod report;
mod session;
mod space;
mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use crate::interrupt;
use crate::subject::Outcome;
use error::HostError;
pub(crate) use options::HostArgs;
use report::Report;
use session::Session;

/// A failed run is an error, but only after the others are measured and written.
pub(crate) fn run(args: &HostArgs) -> Outcome<()> {
    if !args.render.is_empty() {
        return finish(&Report::read(&args.render)?, &create_output(args)?);
    }
    interrupt::watch()?;
    let session = Session::prepare(args)?;
    let out = create_output(args)?;
    let report = session.run(&out);
    finish(&report, &out)?;
    match report.failures.len() {
        0 => Ok(()),
        count => Err(HostError::Incomplete(count).into()),
    }
}

fn create_output(args: &HostArgs) -> Result<PathBuf, HostError> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let out = args
        .out
        .clone()
        .unwrap_or_else(|| format!("ringfence-host-{now}").into());
    if [report::JSON, report::HTML]
        .iter()
        .any(|name| out.join(name).exists())
    {
        return Err(HostError::OutputExists(out));
    }
    fs::create_dir_all(&out).map_err(|error| HostError::Output(out.clone(), error))?;
    Ok(out)
}

fn finish(report: &Report, out: &Path) -> Outcome<()> {
    report.write(out)?;
    println!("{}", page::summary(report));
    eprintln!("wrote {} and {}", out.join(report::HTML).display(), report::JSON);
    Ok(())
}
