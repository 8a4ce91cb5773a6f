//! Waits for the processes that a program was allowed to leave running. It must never signal them.
//!
//! Their runner has to live as long as they do. Without it, a write to the program's output would end them with
//! `SIGPIPE`, the next runner would clear their cgroup as stale, and a runner with the same PID would take them for its
//! own.

use std::fs::File;

use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::dup2_stderr;
use rustix::process::{WaitOptions, wait};

use super::child::Child;

const REAP_INTERVAL_MS: u16 = 250;

/// Discards the output of the program's processes and reaps them, until none is left.
pub fn wait_for_processes(mut child: Child) {
    // A reader of the agent's output must get end-of-file when the agent exits.
    if let Ok(null) = File::options().write(true).open("/dev/null") {
        let _ = dup2_stderr(&null);
    }
    loop {
        child.read_output();
        let has_children = loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) => {}
                result => break result.is_ok(),
            }
        };
        let mut outputs: Vec<_> = child.output_fds().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        if !has_children && outputs.is_empty() {
            return;
        }
        let _ = poll(&mut outputs, REAP_INTERVAL_MS);
    }
}
