//! Runs a command that may not set up a ring, as below the default seccomp profile of container runtimes.
//!
//! `without-io-uring [--no-pwritev2 | --no-fallocate | --no-clone3] PROGRAM ARGUMENTS...`: `io_uring_setup` fails with
//! EPERM, and the named call fails too. Everything else works.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};

fn deny(call: i64, errno: i32) -> Result<(), Box<dyn std::error::Error>> {
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    let denied = BTreeMap::from([(call, Vec::new())]);
    let failure = SeccompAction::Errno(errno.unsigned_abs());
    let filter = SeccompFilter::new(denied, SeccompAction::Allow, failure, arch)?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

fn run() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args_os().skip(1).peekable();
    for (flag, call, errno) in [
        ("--no-pwritev2", libc::SYS_pwritev2, libc::EOPNOTSUPP),
        ("--no-fallocate", libc::SYS_fallocate, libc::EOPNOTSUPP),
        ("--no-clone3", libc::SYS_clone3, libc::EPERM),
    ] {
        if args.next_if(|arg| arg == flag).is_some() {
            deny(call, errno)?;
        }
    }
    let program = args
        .next()
        .ok_or("usage: without-io-uring PROGRAM ARGUMENTS...")?;
    deny(libc::SYS_io_uring_setup, libc::EPERM)?;
    Err(Command::new(program).args(args).exec().into())
}

fn main() -> ExitCode {
    if let Err(error) = run() {
        eprintln!("without-io-uring: {error}");
    }
    ExitCode::from(2)
}
