//! Appends from the tasks of a `tokio-uring` application. The engine has its own ring, so the two do not interfere.

use std::error::Error;
use std::path::PathBuf;

use ringfence_engine::{Engine, LogHandle, Offset};

async fn import(path: PathBuf, log: LogHandle) -> Result<Offset, Box<dyn Error>> {
    let file = tokio_uring::fs::File::open(path).await?;
    let (read, buffer) = file.read_at(vec![0; 4096], 0).await;
    file.close().await?;
    Ok(log.append(&buffer[..read?]).await?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let input = dir.path().join("input");
    std::fs::write(&input, "hello")?;
    let engine = Engine::open(dir.path().join("logs"))?;
    let log = engine.log(0).wait()?;

    let results = tokio_uring::start(async {
        let tasks: Vec<_> = (0..32)
            .map(|_| tokio_uring::spawn(import(input.clone(), log.clone())))
            .collect();
        // Await every task, even after an error: when its runtime ends, tokio-uring 0.5 frees buffers that the kernel may still write.
        let mut results = Vec::new();
        for task in tasks {
            results.push(task.await);
        }
        results
    });
    for result in results {
        result??;
    }
    assert_eq!(log.status().wait()?.end, Offset(32));
    println!("32 tasks appended a record each");
    Ok(engine.close()?)
}
