//! Counts what the shards cost, without the simulated disks and clients around them.

use std::cell::Cell;

use allocation_counter::AllocationInfo;

thread_local! {
    static TOTAL: Cell<Option<AllocationInfo>> = const { Cell::new(None) };
}

/// Runs `work`, and returns the allocations of the shards meanwhile.
pub(super) fn measure(work: impl FnOnce()) -> AllocationInfo {
    TOTAL.set(Some(AllocationInfo::default()));
    work();
    TOTAL.take().expect("measurements do not nest")
}

/// Wraps a call into a shard.
pub(super) fn shard_call(call: impl FnOnce()) {
    let Some(mut total) = TOTAL.get() else {
        return call();
    };
    let mut call = Some(call);
    total += allocation_counter::measure(|| metered_call(&mut || call.take().expect("called once")()));
    TOTAL.set(Some(total));
}

/// `scripts/costs` has Valgrind count only below this function.
#[inline(never)]
fn metered_call(call: &mut dyn FnMut()) {
    call();
    std::hint::black_box(());
}
