//! Keeps the simulator's own work out of the counts of rows and allocations that it takes of a node.

use std::cell::Cell;

thread_local! {
    static IS_COUNTED: Cell<bool> = const { Cell::new(true) };
}

/// Returns whether the current work is the product's.
pub fn is_counted() -> bool {
    IS_COUNTED.get()
}

/// Does work that only a simulation has.
pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    let before = IS_COUNTED.replace(false);
    let result = work();
    IS_COUNTED.set(before);
    result
}
