//! The process allocator, also for RocksDB: mimalloc. Submits and fires make many small allocations on several threads.
//! Batch submits ran at 61,000 to 77,000 tasks a second, against 49,000 to 54,000 with glibc. Transparent huge pages
//! are off (`no_thp`), because they cost 70 MiB a node.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

unsafe extern "C" {
    fn mi_option_set(option: c_int, value: c_long);
}

/// The index of mimalloc's option `purge_delay` in `mi_option_e`, as of mimalloc 3.
const PURGE_DELAY: c_int = 15;

/// How long mimalloc keeps freed memory before it returns it to the OS. With the default second, a busy node keeps
/// about 50 MiB that batches, compactions and snapshots have used. With a few milliseconds, page faults are a fifth of
/// a burst's processor time.
const PURGE_DELAY_MS: c_long = 500;

/// Makes mimalloc return freed memory to the OS promptly. Must be called before any thread is started.
pub fn shorten_purge_delay() {
    // SAFETY: `void mi_option_set(mi_option_t, long)` writes a number, and no other thread exists to read it.
    unsafe { mi_option_set(PURGE_DELAY, PURGE_DELAY_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_option_get(option: c_int) -> c_long;
    }

    /// A mimalloc release could renumber its options. The default of 1,000 ms identifies this one.
    #[test]
    fn purge_delay_has_the_expected_option_index() {
        // SAFETY: `long mi_option_get(mi_option_t)` reads a number.
        let delay = || unsafe { mi_option_get(PURGE_DELAY) };
        assert_eq!(delay(), 1000);
        shorten_purge_delay();
        assert_eq!(delay(), PURGE_DELAY_MS);
    }
}
