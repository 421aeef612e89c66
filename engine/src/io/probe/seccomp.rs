//! Finds the system calls that a seccomp filter refuses. Each is tried with arguments that the kernel itself rejects.

use std::io;

use libc::c_long;

use super::Finding;

macro_rules! calls {
    ($($number:ident)*) => { [$((libc::$number, stringify!($number))),*] };
}

/// Those of a broker for which -1 is an invalid first argument. Of io_uring, the ring's own check reports.
const CALLS: [(c_long, &str); 23] = calls![
    SYS_accept4 SYS_bind SYS_clone3 SYS_connect SYS_epoll_create1 SYS_eventfd2 SYS_fallocate SYS_fdatasync SYS_flock
    SYS_fstatfs SYS_fsync SYS_ftruncate SYS_getdents64 SYS_listen SYS_pread64 SYS_prlimit64 SYS_pwrite64
    SYS_sched_getaffinity SYS_sched_setaffinity SYS_setsockopt SYS_socket SYS_statx SYS_syncfs
];

/// A warning that names the calls which this process needs but may not make, if there are any.
#[must_use]
pub fn refused_calls() -> Option<Finding> {
    // SAFETY: this option of the call touches no memory.
    let is_filtered = unsafe { libc::prctl(libc::PR_GET_SECCOMP) } != 0;
    let refused = CALLS
        .iter()
        .filter(|(number, _)| is_filtered && is_refused(*number));
    let names = Vec::from_iter(refused.map(|(_, name)| name.trim_start_matches("SYS_")));
    (!names.is_empty()).then(|| {
        Finding::warn(
            "system calls",
            format!("refused, most likely by a seccomp profile: {}", names.join(", ")),
            "allow them, or use this release's packaging/seccomp.json",
        )
    })
}

fn is_refused(number: c_long) -> bool {
    const INVALID: c_long = -1;
    // SAFETY: -1 is no descriptor, process, address family, set of flags or address, so each call fails without an effect.
    let result = unsafe { libc::syscall(number, INVALID, INVALID, INVALID, INVALID, INVALID) };
    match io::Error::last_os_error().raw_os_error().filter(|_| result < 0) {
        Some(libc::EPERM) => true,
        // The C library then falls back to `clone`.
        Some(libc::ENOSYS) => number != libc::SYS_clone3,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_arguments_do_not_look_like_a_refusal() {
        for (number, name) in CALLS {
            assert!(!is_refused(number), "{name}");
        }
    }
}
