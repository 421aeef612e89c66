//! The `ringfence` command.

use std::process::ExitCode;

// The tests share one build with the canaries. Only Rust code can switch one on, and this program has none that does.
const _: () = assert!(
    !ringfence_engine::canary::BUILT_IN || cfg!(debug_assertions),
    "a release is never built with the feature `canary`, which has deliberate bugs"
);

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ringfence_broker::main()
}
