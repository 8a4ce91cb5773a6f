//! The simulator's stand-in for the runner. Every program acts like `sleep`: it takes as many seconds as its first
//! argument says, and exits with its second argument as the code.
//!
//! End times are computed, so deadlines hold even while the node is paused, as with a real runner. The programs listed
//! in [`Rules`] are the ones that exist on the simulated machine. A [`StandIn`] can take over other programs.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{ExecTarget, Token};
use campanile_seam::{Clock, sim};
use tokio::sync::Notify;

use crate::program::{ATTEMPT_VAR, End, Program, Rules, Stream};
use crate::{IsolationCallback, OutputCallback};

/// How long a program takes to exit after it is asked to stop.
const STOP_DELAY: Duration = Duration::from_secs(1);

/// Plays programs on every simulated machine.
pub trait StandIn {
    fn plays(&self, exec: &ExecTarget) -> bool;
    fn start(&self, program: &Program) -> Script;
}

/// What a program does, unless it is stopped first.
pub struct Script {
    pub takes: Duration,
    pub output: Vec<u8>,
    pub end: End,
    /// Called if the program reaches that end.
    pub on_end: Box<dyn Fn() + Send + Sync>,
}

thread_local! {
    static STAND_IN: RefCell<Option<Box<dyn StandIn>>> = const { RefCell::new(None) };
}

/// Sets the stand-in of this thread's simulation.
pub fn set_stand_in(stand_in: impl StandIn + 'static) {
    STAND_IN.set(Some(Box::new(stand_in)));
}

fn with_stand_in<T>(exec: &ExecTarget, call: impl FnOnce(&dyn StandIn) -> T) -> Option<T> {
    STAND_IN.with_borrow(|stand_in| Some(call(stand_in.as_deref().filter(|stand_in| stand_in.plays(exec))?)))
}

#[derive(Clone)]
pub struct Commands {
    clock: Clock,
    rules: Rules,
}

/// A started program. Dropping it stops the program.
pub struct Running {
    clock: Clock,
    program: Program,
    script: Option<Script>,
    started_at: Instant,
    times: Mutex<Times>,
    changed: Notify,
}

#[derive(Clone, Copy)]
struct Times {
    until: Instant,
    stopped: Option<Instant>,
}

impl Commands {
    pub fn new(_runner: PathBuf, rules: Rules, clock: Clock, _on_isolation: IsolationCallback) -> Self {
        Self { clock, rules }
    }

    pub async fn unrunnable_reason(&self, exec: &ExecTarget) -> Option<String> {
        let exists = exec.argv.first().is_some_and(|program| self.rules.programs.contains(program))
            || with_stand_in(exec, |_| ()).is_some();
        (!exists).then(|| "there is no such program on this node".to_owned())
    }

    pub fn start(&self, program: Program, until: Instant, on_output: OutputCallback) -> Running {
        let times = Mutex::new(Times { until, stopped: None });
        let started_at = self.clock.instant();
        let script = (started_at < until).then(|| with_stand_in(&program.exec, |it| it.start(&program))).flatten();
        let arguments = program.exec.argv.join(" ");
        on_output(Stream::Output, script.as_ref().map_or(arguments.as_bytes(), |script| &script.output));
        let running = Running { started_at, clock: self.clock.clone(), program, script, times, changed: Notify::new() };
        // A program whose lease has already expired never starts.
        if started_at < until {
            running.report(None);
        }
        running
    }
}

impl Running {
    /// Reports to the simulator that the program has started (`None`), or how long ago it ended.
    fn report(&self, ended: Option<Duration>) {
        if with_stand_in(&self.program.exec, |_| ()).is_some() {
            return;
        }
        let run_env = &self.program.run_env;
        let run = run_env.get("CAMPANILE_RUN_ID").and_then(|run| run.parse().ok()).unwrap_or_default();
        let token = run_env.get(ATTEMPT_VAR).and_then(|token| token.parse().ok()).map(Token).unwrap_or_default();
        sim::record_execution(sim::Execution { run, token, ended });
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

    /// Stops the program after `STOP_DELAY`, or at `by` if that is earlier.
    pub fn stop(&self, by: Instant) {
        let ends = by.min(self.clock.instant() + STOP_DELAY);
        let mut times = self.times();
        times.stopped = Some(times.stopped.map_or(ends, |earlier| earlier.min(ends)));
        drop(times);
        self.changed.notify_one();
    }

    /// Returns when and how the program will end, unless it is renewed or stopped first.
    fn end(&self) -> (Instant, End) {
        let seconds = self.program.exec.argv.get(1).and_then(|text| text.parse().ok()).unwrap_or_default();
        let code = self.program.exec.argv.get(2).and_then(|text| text.parse().ok()).unwrap_or_default();
        let Times { until, stopped } = *self.times();
        let scripted = self.script.as_ref().map(|script| (script.takes, script.end.clone()));
        let (takes, end) = scripted.unwrap_or((Duration::from_secs(seconds), End::Exited(code)));
        let ends = [
            (self.started_at + takes, end),
            (self.started_at + self.program.timeout.to_std(), End::TimedOut),
            (until, End::Abandoned),
        ];
        let ends = ends.into_iter().chain(stopped.map(|at| (at, End::Stopped)));
        ends.min_by_key(|(at, _)| *at).unwrap_or((until, End::Abandoned))
    }

    pub async fn ended(&mut self) -> End {
        loop {
            let (at, end) = self.end();
            let remaining = at.saturating_duration_since(self.clock.instant());
            if remaining.is_zero() {
                self.script.iter().filter(|script| script.end == end).for_each(|script| (script.on_end)());
                return end;
            }
            tokio::select! {
                () = self.clock.sleep(remaining) => {}
                () = self.changed.notified() => {}
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let now = self.clock.instant();
        self.report(Some(now.saturating_duration_since(self.end().0)));
    }
}
