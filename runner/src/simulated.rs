//! Programs under the simulator: each is `sleep`, and takes as many seconds as its first argument says, and exits with its second.
//! What a real runner would do
//! is done here by arithmetic, also while the node that started them stands still. What [`Rules`] name is what a machine has.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{ExecTarget, Token};
use campanile_seam::{Clock, sim};
use tokio::sync::Notify;

use crate::program::{End, MARK, Program, Rules, Stream};
use crate::{Said, Told};

/// So long a program goes on that is asked to end.
const TIDIES: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Commands {
    clock: Clock,
    rules: Rules,
}

/// A program that was started. Dropping it stops the program.
pub struct Running {
    clock: Clock,
    program: Program,
    began: Instant,
    times: Mutex<Times>,
    changed: Notify,
}

#[derive(Clone, Copy)]
struct Times {
    until: Instant,
    stopped: Option<Instant>,
}

impl Commands {
    pub fn new(_runner: PathBuf, rules: Rules, clock: Clock, _told: Told) -> Self {
        Self { clock, rules }
    }

    pub async fn refuses(&self, exec: &ExecTarget) -> Option<String> {
        let has_it = exec.argv.first().is_some_and(|program| self.rules.programs.contains(program));
        (!has_it).then(|| "there is no such program here".to_owned())
    }

    pub fn start(&self, program: Program, until: Instant, said: Said) -> Running {
        said(Stream::Output, program.exec.argv.join(" ").as_bytes());
        let times = Mutex::new(Times { until, stopped: None });
        let began = self.clock.instant();
        let running = Running { began, clock: self.clock.clone(), program, times, changed: Notify::new() };
        // What comes too late is not begun.
        if began < until {
            running.tell(None);
        }
        running
    }
}

impl Running {
    fn tell(&self, ended: Option<Duration>) {
        let about = &self.program.about;
        let run = about.get("CAMPANILE_RUN_ID").and_then(|run| run.parse().ok()).unwrap_or_default();
        let token = about.get(MARK).and_then(|token| token.parse().ok()).map(Token).unwrap_or_default();
        sim::ran(sim::Ran { run, token, ended });
    }

    fn times(&self) -> std::sync::MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn renew(&self, until: Instant) {
        let mut times = self.times();
        times.until = times.until.max(until);
        drop(times);
        self.changed.notify_one();
    }

    /// It ends a moment after it was asked to, or is killed if it has less.
    pub fn stop(&self, by: Instant) {
        let ends = by.min(self.clock.instant() + TIDIES);
        let mut times = self.times();
        times.stopped = Some(times.stopped.map_or(ends, |known| known.min(ends)));
        drop(times);
        self.changed.notify_one();
    }

    /// When it ends if nothing changes, and how.
    fn end(&self) -> (Instant, End) {
        let seconds = self.program.exec.argv.get(1).and_then(|text| text.parse().ok()).unwrap_or_default();
        let code = self.program.exec.argv.get(2).and_then(|text| text.parse().ok()).unwrap_or_default();
        let Times { until, stopped } = *self.times();
        let ends = [
            (self.began + Duration::from_secs(seconds), End::Exited(code)),
            (self.began + self.program.timeout.to_std(), End::TimedOut),
            (until, End::Abandoned),
        ];
        let ends = ends.into_iter().chain(stopped.map(|at| (at, End::Stopped)));
        ends.min_by_key(|(at, _)| *at).unwrap_or((until, End::Abandoned))
    }

    pub async fn ended(&mut self) -> End {
        loop {
            let (at, end) = self.end();
            let left = at.saturating_duration_since(self.clock.instant());
            if left.is_zero() {
                return end;
            }
            tokio::select! {
                () = self.clock.sleep(left) => {}
                () = self.changed.notified() => {}
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let now = self.clock.instant();
        self.tell(Some(now.saturating_duration_since(self.end().0)));
    }
}
