//! Tests of the reactor on the real kernel.

mod disk;
mod faults;
mod net;

use std::process::Command;

/// Reruns these tests without optional kernel features and direct I/O.
#[test]
fn everything_has_a_substitute() {
    const PLAIN: &str = "RINGFENCE_PLAIN_RING";
    if std::env::var_os(PLAIN).is_some() {
        return;
    }
    let program = std::env::current_exe().expect("this test has a program");
    // Without direct I/O no write is misaligned.
    let skipped = ["--skip", "misuse_is_an_error_of_that_operation"];
    let output = Command::new(program)
        .arg("io::uring::tests")
        .args(skipped)
        .env(PLAIN, "1")
        .output()
        .expect("it can be started again");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(
        text.contains(" passed; 0 failed") && !text.contains(" 0 passed"),
        "{text}"
    );
}
