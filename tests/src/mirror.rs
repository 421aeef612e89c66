//! A running `ringfence mirror run`.

use std::fs;
use std::process::{Child, Command, Stdio};

use tempfile::NamedTempFile;

use crate::process::{Broker, wait_until};

/// It is killed when it is dropped.
#[derive(Debug)]
pub struct Mirror {
    child: Child,
    log: NamedTempFile,
}

impl Mirror {
    /// Runs the program of `target`.
    #[must_use]
    pub fn start(source: &Broker, target: &Broker, options: &[&str]) -> Mirror {
        let log = NamedTempFile::new().expect("a temporary file");
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(&target.setup.program)
            .args(["mirror", "run", "--source", &source.setup.kafka.to_string()])
            .args(["--bootstrap", &target.setup.native.to_string()])
            .args(options)
            .stdin(Stdio::null())
            .stderr(log.reopen().expect("it exists"))
            .spawn();
        Mirror {
            child: child.expect("the mirror starts"),
            log,
        }
    }

    /// Waits until it has logged this.
    #[track_caller]
    pub fn wait_for(&self, text: &str) {
        wait_until(text, || {
            fs::read_to_string(self.log.path()).is_ok_and(|it| it.contains(text))
        });
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!(
                "the mirror: {}",
                fs::read_to_string(self.log.path()).unwrap_or_default()
            );
        }
    }
}

/// Waits until the copies in `target` have all that their source has.
#[track_caller]
pub fn wait_complete(target: &Broker) {
    wait_until("complete copies", || {
        let status = target.cli(&["mirror", "status", "--json"], b"");
        let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
        let copies = status["copies"].as_array();
        copies.is_some_and(|all| !all.is_empty() && all.iter().all(|it| it["state"] == "complete"))
    });
}
