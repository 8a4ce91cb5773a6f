//! The binary `campanile`: a node as a process, and the command line for a cluster of them.

mod allocator;
mod commands;
mod config;
mod files;
mod keys;
mod log;
mod process;

fn main() -> std::process::ExitCode {
    allocator::shorten_purge_delay();
    commands::main()
}
