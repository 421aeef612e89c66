//! The `ringfence-bench` command.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    ringfence_bench::main()
}
