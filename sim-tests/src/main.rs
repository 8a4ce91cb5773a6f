//! The `campanile-sim` executable.

use std::process::ExitCode;

#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: campanile_sim::world::allocator::CountingAllocator =
    campanile_sim::world::allocator::CountingAllocator;

fn main() -> ExitCode {
    campanile_sim::cli::main()
}
