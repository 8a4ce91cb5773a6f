//! The `campanile` binary: the node process and the command line client.

mod commands;
mod config;
mod files;
mod keys;
mod process;

fn main() -> std::process::ExitCode {
    campanile_globals::allocator::shorten_purge_delay();
    commands::main()
}
