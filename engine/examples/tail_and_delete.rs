//! A job queue in a container that forbids io_uring: a reader waits for new records, and the finished log is deleted.

use ringfence_engine::io::uring::Driver;
use ringfence_engine::{Engine, EngineError, LogHandle, Offset, Options};

const JOBS: usize = 100;

fn read_jobs(log: &LogHandle) -> Result<usize, EngineError> {
    let (mut next, mut count) = (Offset(0), 0);
    while count < JOBS {
        log.wait_for(next).wait()?;
        let read = log.read(next, 1 << 20).wait()?;
        count += read.records().count();
        next = read.next_offset();
    }
    Ok(count)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let engine = Engine::open_with(&dir, Options::default().driver(Driver::Portable))?;
    let log = engine.log(0).wait()?;

    let tail = log.clone();
    let reader = std::thread::spawn(move || read_jobs(&tail));
    for job in 0..JOBS {
        log.append(format!("job {job}")).wait()?;
    }
    let count = reader.join().map_err(|_| "the reader panicked")??;

    log.delete().wait()?;
    assert!(engine.logs().wait()?.is_empty());
    println!("read {count} jobs as they arrived, and deleted their log");
    Ok(())
}
