//! One attempt: a command, or a call of a handler. It ends at the latest when this node has the run no longer.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::pin;
use std::task::Poll;
use std::time::Instant;

use campanile_model::api::RetryAsked;
use campanile_model::{Completion, ExecTarget, HandlerTarget, Json, Millis, limits};
use campanile_runner::{self as runner, End, Program, Rules, Stream};
use campanile_seam::{Clock, Threads, panic_message, sometimes};
use futures::FutureExt;
use tokio::sync::{oneshot, watch};

use super::handlers::{HandlerContext, HandlerError, Handlers};
use super::unable::Unable;
use crate::logs::Logs;
use crate::service::Taken;

/// Which programs a node runs, and how.
#[derive(Clone, Debug)]
pub struct CommandsConfig {
    /// The program `campanile`, of the same build: called with the argument `runner`, it runs the others.
    pub runner: PathBuf,
    pub rules: Rules,
    /// Commands that run at one time.
    pub at_once: usize,
    /// Where what they print is kept.
    pub logs: Option<PathBuf>,
}

/// How long an attempt may go on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leave {
    pub until: Instant,
    /// It is asked to end, and ended then if it has not: it was cancelled, or its node ends.
    pub stop: Option<Instant>,
    ends_with_node: bool,
}

impl Leave {
    pub fn until(until: Instant) -> Self {
        Self { until, stop: None, ends_with_node: false }
    }

    /// It was cancelled, and is to end by then, or earlier if somebody has said so before.
    pub fn stop_by(&mut self, by: Instant) {
        self.stop = Some(self.stop.map_or(by, |known| known.min(by)));
        self.ends_with_node = false;
    }

    /// Nobody has cancelled it, but its node will not be there any longer.
    pub fn end_with_node(&mut self, by: Instant) {
        let was_cancelled = self.stop.is_some() && !self.ends_with_node;
        self.stop_by(by);
        self.ends_with_node = !was_cancelled;
    }

    /// What there is to say of one that has ended because it was asked to.
    pub fn stopped(&self) -> Completion {
        if self.ends_with_node {
            return failed("its node was stopped before it had ended".to_owned(), RetryAsked::Auto);
        }
        // The caller who has cancelled it waits for this.
        Completion::Released
    }
}

/// What attempts are made with.
pub(super) struct Hands {
    pub commands: Option<runner::Commands>,
    pub handlers: Handlers,
    pub logs: Logs,
    pub clock: Clock,
    /// Handlers are called where the service is that registered them.
    pub threads: Threads,
    pub unable: Unable,
}

impl Hands {
    /// Runs a command, and hides these secrets in what it prints. Nothing, if there is nothing to be said of it: somebody
    /// else has the run, or soon will. `log_knows` says whether the log knows which nodes cannot do a run.
    pub async fn exec(
        &self,
        taken: &Taken,
        (exec, hidden): (&ExecTarget, Vec<String>),
        mut leave: watch::Receiver<Leave>,
        log_knows: bool,
    ) -> Option<Completion> {
        let Some(commands) = &self.commands else { return Some(Completion::Released) };
        if let Some(why) = commands.refuses(exec).await {
            let is_for_any = taken.run.work.as_ref().is_some_and(|work| work.route.worker.is_none());
            // While there is another node nobody reads it.
            let why = if is_for_any { format!("no node can run it; the last one says: {why}") } else { why };
            return Some(self.unable.judge(taken.run.id, why, self.clock.instant(), log_knows));
        }
        self.unable.forget();
        let log = self.logs.begin(taken.run.id, taken.run.attempt);
        log.hide(hidden);
        let said = log.clone();
        let program = program(taken, exec);
        let Leave { until, stop, .. } = *leave.borrow_and_update();
        let mut running = commands.start(program, until, Box::new(move |stream, bytes| said.add(stream, bytes)));
        if let Some(by) = stop {
            running.stop(by);
        }
        let end = loop {
            tokio::select! {
                biased;
                end = running.ended() => break end,
                changed = leave.changed() => match changed {
                    Ok(()) => {
                        let now = *leave.borrow_and_update();
                        // Also while it ends.
                        running.renew(now.until);
                        if let Some(by) = now.stop {
                            running.stop(by);
                        }
                    }
                    Err(_) => break End::Abandoned,
                }
            }
        };
        drop(running);
        if let End::ExitedLeaving(_, killed) = &end {
            log.add(Stream::Error, format!("campanile: {}\n", killed_note(killed)).as_bytes());
        }
        self.logs.end(taken.run.id, &log).await;
        let leave = *leave.borrow();
        judge(end, exec, taken.spec.timeout, leave)
    }

    /// Calls a handler.
    pub async fn handle(
        &self,
        taken: &Taken,
        target: &HandlerTarget,
        mut leave: watch::Receiver<Leave>,
    ) -> Option<Completion> {
        let Some(handler) = self.handlers.get(&target.name) else { return Some(Completion::Released) };
        let (ask, asked) = watch::channel(false);
        let run = &taken.run;
        let context = HandlerContext {
            run: run.id,
            task: taken.task.clone(),
            attempt: run.attempt,
            token: run.token,
            occurrence: run.occurrence(),
            scheduled_at: run.scheduled_for(),
            part: run.part(),
            leave: asked,
        };
        let (name, payload) = (target.name.clone(), taken.payload.clone());
        // It is called there too: its first part is no future, and can panic or block as well.
        let work = AssertUnwindSafe(async move { handler(context, payload).await }).catch_unwind();
        let (done, mut ended) = oneshot::channel();
        let (hold, let_go) = oneshot::channel::<()>();
        let over = over(leave.clone(), self.clock.clone());
        self.threads.spawn(async move {
            tokio::select! {
                biased;
                // First, so that one that was held up does not go on.
                () = over => {
                    sometimes!(HandlerAbandoned);
                }
                _ = let_go => {}
                worked = work => {
                    let panicked = |panic: Box<dyn Any + Send>| {
                        sometimes!(HandlerPanicked);
                        Err(HandlerError::Failed(format!("handler {name} panicked: {}", panic_message(panic.as_ref()))))
                    };
                    drop(done.send(worked.unwrap_or_else(panicked)));
                }
            }
        });
        let clock = &self.clock;
        let (mut hold, mut end_by) = (Some(hold), clock.instant() + taken.spec.timeout.to_std());
        // What it was asked to end for.
        let mut why = None;
        loop {
            let now = *leave.borrow_and_update();
            let Leave { until, stop, .. } = now;
            if let Some(by) = stop {
                // However long it is given, it has no more time than it had.
                let latest = if why.is_none() { end_by + limits::STOP_WITHIN.to_std() } else { end_by };
                end_by = by.min(latest);
                why.get_or_insert_with(|| now.stopped());
                ask.send_replace(true);
            }
            let left = |at: Instant| at.saturating_duration_since(clock.instant());
            tokio::select! {
                biased;
                worked = &mut ended => return Some(match (worked, why) {
                    (Ok(Ok(output)), _) => succeeded(output),
                    (_, Some(why)) => why,
                    (Ok(Err(HandlerError::Failed(error))), _) => failed(error, RetryAsked::Auto),
                    (Ok(Err(HandlerError::Refused(error))), _) => failed(error, RetryAsked::Never),
                    (Err(_), None) => return None,
                }),
                // Somebody else has the run, or soon will.
                () = clock.sleep(left(until)) => return None,
                changed = leave.changed() => if changed.is_err() { return None },
                () = clock.sleep(left(end_by)), if hold.is_some() => {
                    if why.is_none() {
                        let error = format!("handler {} took longer than {}", target.name, taken.spec.timeout);
                        why = Some(failed(error, RetryAsked::TimedOut));
                        end_by = clock.instant() + limits::STOP_WITHIN.to_std();
                        ask.send_replace(true);
                    } else {
                        // Dropped at its next `await`.
                        hold = None;
                    }
                }
            }
        }
    }
}

/// Ends when this node has the run no longer. It looks at the clock, too: when the process has stood still, what a handler
/// waits for may be there before the timer has rung.
async fn over(mut leave: watch::Receiver<Leave>, clock: Clock) {
    loop {
        let until = leave.borrow_and_update().until;
        let mut timer = pin!(clock.sleep(until.saturating_duration_since(clock.instant())));
        let passed = poll_fn(|cx| if clock.instant() >= until { Poll::Ready(()) } else { timer.as_mut().poll(cx) });
        tokio::select! {
            () = passed => return,
            changed = leave.changed() => if changed.is_err() { return },
        }
    }
}

fn succeeded(output: Option<Json>) -> Completion {
    match output {
        Some(output) if output.len() > limits::OUTPUT_BYTES => {
            let why = format!("the output has {} bytes, the limit is {}", output.len(), limits::OUTPUT_BYTES);
            failed(why, RetryAsked::Never)
        }
        output => Completion::Succeeded { output },
    }
}

fn failed(error: String, retry: RetryAsked) -> Completion {
    Completion::Failed { error, retry, prepared: None }
}

fn killed_note(killed: &str) -> String {
    format!("killed because still running {} after the command exited: {killed}", limits::BACKGROUND_GRACE)
}

/// What an end means by the task's rules.
fn judge(end: End, exec: &ExecTarget, timeout: Millis, leave: Leave) -> Option<Completion> {
    Some(match end {
        End::Exited(code) if exec.success.contains(&code) => Completion::Succeeded { output: None },
        End::Exited(code) => {
            let again = exec.retry.as_ref().is_none_or(|codes| codes.contains(&code));
            failed(format!("exit code {code}"), if again { RetryAsked::Auto } else { RetryAsked::Never })
        }
        End::ExitedLeaving(code, killed) => match judge(End::Exited(code), exec, timeout, leave)? {
            Completion::Failed { error, retry, .. } => failed(format!("{error}; {}", killed_note(&killed)), retry),
            _ => succeeded(Some(Json::from_value(&serde_json::json!({ "warning": killed_note(&killed) })))),
        },
        End::Killed(signal) => failed(format!("ended by signal {signal}"), RetryAsked::Auto),
        End::TimedOut => failed(format!("it took longer than {timeout}"), RetryAsked::TimedOut),
        End::Failed(why) => failed(why, RetryAsked::Auto),
        End::Stopped => {
            sometimes!(CommandStopped, leave.ends_with_node);
            leave.stopped()
        }
        End::Abandoned => {
            sometimes!(CommandAbandoned);
            return None;
        }
    })
}

fn program(taken: &Taken, exec: &ExecTarget) -> Program {
    let run = &taken.run;
    let mut about = BTreeMap::from([
        ("CAMPANILE_TASK".to_owned(), taken.task.clone()),
        ("CAMPANILE_RUN_ID".to_owned(), run.id.to_string()),
        ("CAMPANILE_ATTEMPT".to_owned(), run.attempt.to_string()),
        (runner::MARK.to_owned(), run.token.to_string()),
        ("CAMPANILE_OCCURRENCE_ID".to_owned(), run.occurrence().to_string()),
        ("CAMPANILE_SCHEDULED_AT".to_owned(), run.scheduled_for().to_string()),
    ]);
    if let Some((parent, state)) = run.trace() {
        about.insert("TRACEPARENT".to_owned(), parent.to_owned());
        about.extend(state.map(|state| ("TRACESTATE".to_owned(), state.to_owned())));
    }
    if let Some(part) = run.part() {
        about.insert("CAMPANILE_PART_INDEX".to_owned(), part.index.to_string());
        about.insert("CAMPANILE_PART_TOTAL".to_owned(), part.total.to_string());
    }
    // Text as it is, and everything else as JSON.
    let text = |json: &Json| serde_json::from_str(json.as_str()).unwrap_or_else(|_| json.as_str().to_owned());
    let input = taken.payload.as_ref().map(text).unwrap_or_default().into_bytes();
    Program { exec: exec.clone(), input, about, timeout: taken.spec.timeout, grace: limits::STOP_WITHIN }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_over_is_over_before_a_timer_says_so() {
        let clock = Clock::system();
        let (_leave, left) = watch::channel(Leave::until(clock.instant()));
        assert!(over(left, clock).now_or_never().is_some());
    }

    #[test]
    fn exit_codes_mean_what_the_task_says() {
        let leave = Leave::until(Clock::system().instant());
        let [succeeds, again, never] = [None, Some(RetryAsked::Auto), Some(RetryAsked::Never)];
        let cases = [
            (vec![0], None, [succeeds, again, again]),
            (vec![0, 24], Some(vec![75]), [succeeds, succeeds, again]),
            (vec![24], Some(vec![0]), [again, succeeds, never]),
        ];
        for (success, retry, expected) in cases {
            let exec = ExecTarget { success, retry, ..ExecTarget::new(Vec::new()) };
            let ends = [0, 24, 75].map(|code| match judge(End::Exited(code), &exec, Millis(1), leave) {
                Some(Completion::Failed { error, retry, .. }) => {
                    assert_eq!(error, format!("exit code {code}"));
                    Some(retry)
                }
                Some(Completion::Succeeded { output: None }) => None,
                other => panic!("{other:?}"),
            });
            assert_eq!(ends, expected, "{exec:?}");
        }
    }
}
