//! Breaks and mends the broker by the user's commands, and marks what it did.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::desk::Desk;
use super::record::Dice;
use super::stalls::{FAULT_BEGINS, FAULT_ENDS};

/// How long a command may take. A restart command has to put the broker into the background.
const PATIENCE: Duration = Duration::from_secs(60);

/// When to break and to mend.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) break_command: String,
    pub(super) mend_command: Option<String>,
    /// Pause between the mending and the next breaking, on average; each is from half to one and a half of it.
    pub(super) every: Duration,
    /// Pause between the breaking and the mending, drawn in the same way.
    pub(super) for_: Duration,
    /// Between two faults, so that a client can exceed the recovery limit.
    pub(super) least_pause: Duration,
    pub(super) seed: u64,
}

impl Plan {
    /// Breaks and mends until the load stops. What is broken is mended before this returns.
    pub(super) async fn run(self, desk: Rc<Desk>) {
        let mut dice = Dice::new(self.seed.rotate_left(16));
        for number in 1.. {
            if !desk
                .sleep(around(&mut dice, self.every).max(self.least_pause))
                .await
            {
                return;
            }
            desk.note(FAULT_BEGINS);
            run(&desk, "break", number, &self.break_command).await;
            if let Some(mend) = &self.mend_command {
                desk.sleep(around(&mut dice, self.for_)).await;
                run(&desk, "mend", number, mend).await;
            }
            desk.note(FAULT_ENDS);
        }
    }
}

pub(super) fn around(dice: &mut Dice, mean: Duration) -> Duration {
    let mean = u64::try_from(mean.as_micros()).unwrap_or(u64::MAX / 4);
    Duration::from_micros(mean / 2 + dice.below(mean.max(1)))
}

/// Runs a command of the user with marks before and after it; its failure is a problem of the run.
pub(super) async fn run(desk: &Desk, what: &str, number: u32, command: &str) {
    desk.mark(&format!("{what} {number}: {command}"));
    let (line, role) = (command.to_owned(), what.to_owned());
    let done = tokio::task::spawn_blocking(move || execute(&line, &role, number)).await;
    let failed = match done {
        Ok(Ok(())) => None,
        Ok(Err(cause)) => Some(cause),
        Err(panicked) => Some(panicked.to_string()),
    };
    match failed {
        None => desk.note(format!("{what} {number} is done")),
        Some(cause) => desk.problem(&format!("{what} {number}, `{command}`: {cause}")),
    }
}

fn execute(command: &str, what: &str, number: u32) -> Result<(), String> {
    let mut child = start(command, what, number).map_err(|error| error.to_string())?;
    let deadline = Instant::now() + PATIENCE;
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => return Ok(()),
            Ok(Some(status)) => return Err(format!("it ended with {status}")),
            Ok(None) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(5)),
            Ok(None) => {
                let hint =
                    "it still runs after 60 s and is left alone; put a broker into the background with &";
                return Err(hint.into());
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

fn start(command: &str, what: &str, number: u32) -> io::Result<Child> {
    // Standard output is the report's.
    let output = io::stderr().as_fd().try_clone_to_owned()?;
    Command::new("sh")
        .args(["-c", command])
        .env("RINGFENCE_TORTURE", what)
        .env("RINGFENCE_TORTURE_NUMBER", number.to_string())
        .stdin(Stdio::null())
        .stdout(output)
        // Ctrl-C ends the load, not the broker that a command has started.
        .process_group(0)
        .spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_get_their_purpose_and_their_status_counts() {
        let line = r#"test "$RINGFENCE_TORTURE" = break && test "$RINGFENCE_TORTURE_NUMBER" = 3"#;
        assert_eq!(execute(line, "break", 3), Ok(()));
        assert!(execute(line, "mend", 3).is_err());
        assert!(execute("exit 7", "break", 1).unwrap_err().contains('7'));
        // What runs in the background is not waited for.
        let start = Instant::now();
        assert_eq!(execute("sleep 10 &", "mend", 1), Ok(()));
        assert!(start.elapsed() < Duration::from_secs(9));
    }

    #[test]
    fn pauses_are_around_their_mean() {
        let mut dice = Dice::new(1);
        let mean = Duration::from_secs(2);
        for _ in 0..100 {
            let pause = around(&mut dice, mean);
            assert!(pause >= mean / 2 && pause <= mean * 3 / 2, "{pause:?}");
        }
    }
}
