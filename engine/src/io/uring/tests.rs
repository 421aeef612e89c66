//! Tests of the reactor on the real kernel.

mod disk;
mod faults;
mod net;

use std::process::Command;

/// Reruns these tests without optional kernel features and direct I/O.
#[test]
fn everything_has_a_substitute() {
    // Without direct I/O no write is misaligned.
    rerun_with(
        "RINGFENCE_PLAIN_RING",
        &["--skip", "misuse_is_an_error_of_that_operation"],
    );
}

#[test]
fn the_portable_driver_passes_the_same_tests() {
    rerun_with("RINGFENCE_PORTABLE_RING", &[]);
}

fn rerun_with(variable: &str, skipped: &[&str]) {
    let program = std::env::current_exe().expect("this test has a program");
    let output = Command::new(program)
        .args(["disk", "faults", "net"].map(|module| format!("io::uring::tests::{module}::")))
        .args(skipped)
        .env(variable, "1")
        .output()
        .expect("it can be started again");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(
        text.contains(" passed; 0 failed") && !text.contains(" 0 passed"),
        "{text}"
    );
}
