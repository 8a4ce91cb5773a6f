//! The `campanile` binary: the node process and the command line client.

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
