//! A write-ahead log that survives `kill -9`: a child process logs deposits and is killed, and the parent replays them.

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use ringfence_engine::{Engine, LogHandle, Offset};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The balance that the log adds up to.
fn replay(log: &LogHandle) -> Result<u64> {
    let (mut offset, mut balance) = (Offset(0), 0);
    loop {
        let read = log.read(offset, 1 << 20).wait()?;
        if read.is_empty() {
            return Ok(balance);
        }
        for record in read.records() {
            balance += u64::from_be_bytes(record?.value.unwrap_or_default().try_into()?);
        }
        offset = read.next_offset();
    }
}

/// Prints the balance after each durable deposit.
fn deposit_for_ever(dir: &Path) -> Result<()> {
    let engine = Engine::open(dir)?;
    let log = engine.log(0).wait()?;
    let mut balance = replay(&log)?;
    loop {
        log.append(10u64.to_be_bytes()).wait()?;
        balance += 10;
        println!("{balance}");
    }
}

/// The last balance that the child confirmed.
fn run_and_kill(dir: &Path) -> Result<u64> {
    let mut child = Command::new(std::env::current_exe()?)
        .arg(dir)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
    let seen = lines.nth(200);
    child.kill()?;
    child.wait()?;
    Ok(lines.last().or(seen).ok_or("the child failed")??.parse()?)
}

fn main() -> Result<()> {
    if let Some(dir) = std::env::args_os().nth(1) {
        return deposit_for_ever(dir.as_ref());
    }
    let dir = tempfile::tempdir()?;
    for _ in 0..3 {
        let confirmed = run_and_kill(dir.path())?;
        let engine = Engine::open(&dir)?;
        let recovered = replay(&engine.log(0).wait()?)?;
        println!("confirmed before kill -9: {confirmed}, recovered: {recovered}");
        assert!((confirmed..=confirmed + 10).contains(&recovered));
    }
    Ok(())
}
