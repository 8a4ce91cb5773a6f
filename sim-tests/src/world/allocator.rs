//! The simulator's allocator. It wraps mimalloc, which makes a simulation about a seventh faster, and counts
//! allocations. The count is a measure of work that other programs on the machine cannot disturb.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use campanile_seam::sim::is_counted;
use mimalloc::MiMalloc;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the number of allocations that this thread has made, without those of the simulator's probes.
pub fn allocations() -> u64 {
    ALLOCATIONS.get()
}

pub struct CountingAllocator;

fn count() {
    // An exiting thread may allocate after its counter has been destroyed.
    let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + u64::from(is_counted())));
}

// SAFETY: every call is forwarded to mimalloc, and the counter neither allocates nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { MiMalloc.realloc(pointer, layout, size) }
    }
}
