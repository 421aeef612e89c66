//! Replaces the broker's process by `exec`. That loses what SIGKILL loses, but keeps the process id and needs no supervisor.

use std::io;
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use ringfence_protocol::native::scenario::Started;
use serde::{Deserialize, Serialize};

const VARIABLE: &str = "_RINGFENCE_RESTART";

/// What a process passes on to the one that replaces it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub(super) scenarios: Vec<Started>,
    pub(crate) is_down: bool,
    /// Each counts as a reboot of the host.
    pub(crate) power_cuts: u32,
    /// Those that the kernel chose, in the order in which they were bound.
    pub(crate) ports: Vec<u16>,
}

impl Restart {
    pub(crate) fn inherited() -> Option<Restart> {
        serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()
    }

    /// The admin listener stays open as standard input, so that HTTP requests wait out the restart.
    pub(crate) fn inherited_listener() -> io::Result<TcpListener> {
        Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
    }

    /// Returns only on failure. Call it on the main thread, whose priority, affinity and parent-death signal are the process's.
    pub(crate) fn exec(self, ports: Vec<u16>, admin: TcpListener) -> io::Error {
        let state = serde_json::to_string(&Restart { ports, ..self }).expect("numbers and text");
        // The path is gone if the program was upgraded.
        let program = std::env::current_exe()
            .ok()
            .filter(|path| path.exists())
            .unwrap_or_else(|| "/proc/self/exe".into());
        Command::new(program)
            .args(std::env::args_os().skip(1))
            .env(VARIABLE, state)
            .stdin(OwnedFd::from(admin))
            .exec()
    }
}
