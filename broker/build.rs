//! Tells the crate which commit it is built from, as `SOURCE_COMMIT`.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

// Only its features count: with them, a broker and the tests share one build of etcd-client.
use indexmap as _;

const VARIABLE: &str = "SOURCE_COMMIT";
/// `git archive` replaces this with the commit; see `.gitattributes`.
const ARCHIVED: &str = "$Format:%H$";
const DIGITS: usize = 7;

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let commit = env::var(VARIABLE)
        .ok()
        .and_then(|given| abbreviate(&given))
        .or_else(|| abbreviate(ARCHIVED))
        .or_else(of_crate)
        .or_else(of_checkout);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env={VARIABLE}={commit}");
}

fn abbreviate(hash: &str) -> Option<String> {
    let digits = hash.get(..DIGITS)?;
    let is_hash = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash.then(|| digits.to_owned())
}

/// What `cargo package` recorded.
fn of_crate() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    abbreviate(json.split('"').skip_while(|token| *token != "sha1").nth(2)?)
}

fn of_checkout() -> Option<String> {
    // Each run of this script recompiles the library, so a commit that changes no code keeps the former hash.
    // Builds that are published name theirs in the variable.
    [
        "src",
        "protocol",
        "client",
        "core",
        "server",
        "../engine/src",
        "../Cargo.lock",
    ]
    .iter()
    .for_each(watch);
    abbreviate(&git(&["rev-parse", "HEAD"])?)
}

/// Cargo takes a missing file for a changed one.
fn watch(path: &impl AsRef<Path>) {
    if path.as_ref().exists() {
        println!("cargo::rerun-if-changed={}", path.as_ref().display());
    }
}

/// Names the repository, or git would find that of any directory into which the source was unpacked.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../.git").args(args).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
