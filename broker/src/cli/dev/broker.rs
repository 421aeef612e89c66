//! The broker processes of `ringfence dev`.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use ringfence_core::settings::Environment;
use rustix::process::{Pid, Signal};
use serde::Serialize;

use crate::cli::output::CliError;

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Addresses {
    pub(super) kafka: SocketAddr,
    pub(super) native: SocketAddr,
    pub(super) admin: SocketAddr,
}

impl Addresses {
    /// From the line that `serve` prints when it is ready.
    fn parse(line: &str) -> Option<Addresses> {
        let after = |word| {
            line.split_once(word)?
                .1
                .split(',')
                .next()?
                .rsplit('/')
                .next()?
                .parse()
                .ok()
        };
        Some(Addresses {
            kafka: after("kafka ")?,
            native: after("native ")?,
            admin: after("admin ")?,
        })
    }
}

/// Killed when it is dropped: its data is removed next, so a controlled shutdown would only take time.
pub(super) struct Broker(Child);

impl Broker {
    pub(super) fn spawn(id: u32, directory: &Path, flags: &[String]) -> io::Result<Broker> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "serve",
            "--enable-fault-injection",
            "--node-id",
            &id.to_string(),
            "--dev-parent",
            &std::process::id().to_string(),
        ]);
        command.arg("--data-dir").arg(directory.join(id.to_string()));
        command.args(
            ["--native", "--admin", "--control"]
                .into_iter()
                .flat_map(|flag| [flag, "127.0.0.1:0"]),
        );
        command.args(flags);
        // These may describe a real broker.
        for (name, _) in std::env::vars_os()
            .filter(|(name, _)| Environment::may_use(&name.to_string_lossy()) || name == "NOTIFY_SOCKET")
        {
            command.env_remove(name);
        }
        command.env(
            "RINGFENCE_LOG",
            std::env::var_os("RINGFENCE_LOG").unwrap_or_else(|| "error".into()),
        );
        // Huge pages would double a small broker's heap.
        command.env("MIMALLOC_ALLOW_THP", "0");
        // In a group of its own, Ctrl-C does not start a controlled shutdown.
        command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map(Broker)
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }

    pub(super) fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }

    /// `None` if the process ends instead.
    pub(super) async fn ready(&mut self) -> Option<Addresses> {
        let output = BufReader::new(self.0.stdout.take()?);
        tokio::task::spawn_blocking(|| Addresses::parse(&output.lines().next()?.ok()?))
            .await
            .ok()?
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Fails only if it has ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Makes this process end with its parent, even if that is killed.
pub(in crate::cli) fn end_with(parent: i32) -> Result<(), CliError> {
    let is_tied = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).is_ok();
    (is_tied && Pid::as_raw(rustix::process::getppid()) == parent)
        .then_some(())
        .ok_or_else(|| CliError::failed("`ringfence dev` has ended"))
}
