//! A fault-injection test: a journal write is torn. It is not acknowledged, and nothing acknowledged is lost.

use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::{Fault, FaultKind, When};
use ringfence_engine::{Engine, Offset, Options};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let engine = Engine::open_with(&dir, Options::default().faults(1, Vec::new()))?;
    let log = engine.log(0).wait()?;

    let torn = Fault::new(FaultKind::TornWrite, When::Nth(20)).class(FileClass::Journal);
    engine.set_faults(vec![torn]).wait()?;
    let acknowledged = (0..100u8)
        .take_while(|n| log.append([*n; 10_000]).wait().is_ok())
        .count();
    assert!((1..100).contains(&acknowledged));
    // A failed sync is never retried.
    assert!(log.append("refused").wait().is_err());
    assert!(engine.close().is_err());

    let engine = Engine::open(&dir)?;
    let log = engine.log(0).wait()?;
    for n in 0..acknowledged as u8 {
        let read = log.read(Offset(n.into()), 1).wait()?;
        assert_eq!(
            read.records().next().ok_or("a record is lost")??.value,
            Some(&[n; 10_000][..])
        );
    }
    println!("all {acknowledged} records acknowledged before the torn write are intact");
    Ok(())
}
