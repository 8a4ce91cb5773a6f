//! Simulated time that stands still: something in a node tries again and again without ever waiting, so that time has no
//! reason to move on. Nothing inside the simulation would ever see that, so a real thread beside it does.
//!
//! It counts the processor's time, not the clock's: a busy machine is no reason to give up.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::cli::EXIT_LIVELOCK;

/// Processor time that a second of simulated time may take. It takes a hundredth of one, in a big cluster a few tenths.
const MAX_CPU_PER_SECOND: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How far simulated time has come, in whole seconds, and whether the simulation is over.
static SECOND: AtomicU64 = AtomicU64::new(0);
static FINISHED: AtomicBool = AtomicBool::new(false);

/// Simulated time has come so far, in microseconds.
pub fn report_time(now: u64) {
    SECOND.store(now / 1_000_000, Ordering::Relaxed);
}

/// Nothing is simulated any more; what is computed now is the judgement.
pub fn stop() {
    FINISHED.store(true, Ordering::Relaxed);
}

/// Ends the process if simulated time stands still.
pub fn start() {
    thread::spawn(|| {
        let mut last = (SECOND.load(Ordering::Relaxed), cpu_time());
        while !FINISHED.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
            let (second, cpu_used) = (SECOND.load(Ordering::Relaxed), cpu_time());
            if second != last.0 {
                last = (second, cpu_used);
            } else if cpu_used.saturating_sub(last.1) > MAX_CPU_PER_SECOND {
                eprintln!(
                    "error: simulated time stands still at second {second}: a node tries something without a pause"
                );
                std::process::exit(i32::from(EXIT_LIVELOCK));
            }
        }
    });
}

/// How long this process has computed.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
