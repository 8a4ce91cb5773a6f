//! Detects livelocks. If a node retries in a loop without ever sleeping, simulated time stops advancing. Nothing inside
//! the simulation can notice that, so a real thread watches from outside.
//!
//! The detector measures CPU time instead of wall time, so that a busy machine does not trigger it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::exit::EXIT_LIVELOCK;

/// The CPU time that one simulated second may take. It normally takes 10 ms, or a few hundred in a large cluster.
const MAX_CPU_PER_SECOND: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The current simulated time in whole seconds, and whether the simulation has finished.
static SECOND: AtomicU64 = AtomicU64::new(0);
static FINISHED: AtomicBool = AtomicBool::new(false);

/// Reports the current simulated time, in microseconds.
pub fn report_time(now: u64) {
    SECOND.store(now / 1_000_000, Ordering::Relaxed);
}

/// Stops the detector. Call it when the simulation ends, because the checkers use CPU time without advancing simulated
/// time.
pub fn stop() {
    FINISHED.store(true, Ordering::Relaxed);
}

/// Starts a thread that exits the process if simulated time stops advancing.
pub fn start() {
    thread::spawn(|| {
        let mut last = (SECOND.load(Ordering::Relaxed), cpu_time());
        while !FINISHED.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
            let second = SECOND.load(Ordering::Relaxed);
            let cpu_used = cpu_time();
            if second != last.0 {
                last = (second, cpu_used);
            } else if cpu_used.saturating_sub(last.1) > MAX_CPU_PER_SECOND {
                eprintln!(
                    "error: livelock: simulated time is stuck at second {second}, because a node is looping \
                     without sleeping"
                );
                std::process::exit(i32::from(EXIT_LIVELOCK));
            }
        }
    });
}

/// Returns the CPU time that this process has used.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
