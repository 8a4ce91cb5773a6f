//! The `campanile` binary: the node process and the command line client.

mod commands;
mod config;
mod process;

use campanile_server::files;

fn main() -> std::process::ExitCode {
    campanile_globals::allocator::shorten_purge_delay();
    commands::main()
}
