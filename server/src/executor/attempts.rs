//! Executes one attempt: a command, or a call of a handler. An attempt never outlasts this node's lease on its run.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Instant;

use campanile_client::JobError;
use campanile_model::api::{FailureKind, RetryAsked};
use campanile_model::{
    BackupTarget, Completion, Delivery, ExecTarget, HandlerTarget, Json, PublishTarget, RunId, WorkerName, limits,
    node_worker, unanswered,
};
use campanile_runner::{self as runner, End, Program, Rules, Stream};
use campanile_seam::{Clock, Threads, panic_message, sometimes};
use futures::FutureExt;
use tokio::sync::{oneshot, watch};

use super::ended::Ended;
use super::functions::{LocalTransport, call_function};
use super::handlers::{HandlerContext, Handlers};
use super::unrunnable::Unrunnable;
use crate::events::brokers::Publishers;
use crate::executor::backups::BackupWriter;
use crate::executor::output::capture::Captured;
use crate::executor::output::{HandlerLog, Logs};
use crate::service::claims::described_run;
use crate::service::{LocalRun, Service};
use tracing::Instrument;

/// Which programs a node runs, and how.
#[derive(Clone, Debug)]
pub struct CommandsConfig {
    /// Path of the `campanile` binary of the same build. Started with the argument `runner`, it launches the commands.
    pub runner: PathBuf,
    pub rules: Rules,
    /// Maximum number of commands that run concurrently.
    pub at_once: usize,
    /// Directory in which the output of commands is stored.
    pub logs: Option<PathBuf>,
}

/// When an attempt must end.
#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptDeadline {
    /// End of this node's lease on the run.
    pub lease_end: Instant,
    /// If set, the attempt is asked to stop, and is killed at this instant: it was cancelled, or the node is shutting
    /// down.
    pub stop_by: Option<Instant>,
    is_shutdown: bool,
}

impl AttemptDeadline {
    pub fn new(lease_end: Instant) -> Self {
        Self { lease_end, stop_by: None, is_shutdown: false }
    }

    /// Cancels the attempt. It must end by `by`, or by an earlier instant that was already set.
    pub fn cancel(&mut self, by: Instant) {
        self.stop_by = Some(self.stop_by.map_or(by, |earlier| earlier.min(by)));
        self.is_shutdown = false;
    }

    /// Stops the attempt because the node is shutting down. An earlier cancellation remains the reason.
    pub fn stop_for_shutdown(&mut self, by: Instant) {
        let was_cancelled = self.stop_by.is_some() && !self.is_shutdown;
        self.cancel(by);
        self.is_shutdown = !was_cancelled;
    }

    /// Returns the completion to report for an attempt that ended because it was asked to stop.
    pub fn stop_completion(&self) -> Ended {
        if self.is_shutdown {
            return Ended::failed(FailureKind::Unknown, unanswered::SHUT_DOWN.to_owned(), RetryAsked::Auto);
        }
        // The caller that cancelled the run is waiting for this release.
        Completion::Released.into()
    }
}

/// The means of executing attempts.
pub(super) struct Backends {
    /// The runner for new commands, and its rules.
    pub commands: Mutex<Option<(Rules, runner::Commands)>>,
    pub handlers: Handlers,
    pub publishers: Option<Publishers>,
    pub backups: Option<Arc<dyn BackupWriter>>,
    #[cfg(feature = "plugins")]
    pub plugins: Arc<crate::executor::plugins::Plugins>,
    pub logs: Logs,
    /// The ends of the logs of failed attempts, until they are reported.
    pub tails: Mutex<BTreeMap<RunId, String>>,
    pub clock: Clock,
    /// The threads of the embedding service. Handlers run there.
    pub threads: Threads,
    pub unrunnable: Unrunnable,
}

impl Backends {
    pub fn commands(&self) -> MutexGuard<'_, Option<(Rules, runner::Commands)>> {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn tails(&self) -> MutexGuard<'_, BTreeMap<RunId, String>> {
        self.tails.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a command, and redacts `secrets` from its output. Returns `None` if the lease was lost, so that there is
    /// nothing to report.
    pub async fn exec(
        &self,
        service: &Service,
        claimed: &LocalRun,
        exec: &ExecTarget,
        secrets: Vec<String>,
        mut deadline: watch::Receiver<AttemptDeadline>,
    ) -> Option<Ended> {
        let Some((_, commands)) = self.commands().clone() else { return Some(Completion::Released.into()) };
        if let Some(reason) = commands.unrunnable_reason(exec).await {
            let is_for_any_node = claimed.run.work.as_ref().is_some_and(|work| work.route.worker.is_none());
            // Users see this text only if no other node can run the command.
            let reason =
                if is_for_any_node { format!("no node can run it; the last node reported: {reason}") } else { reason };
            return Some(self.unrunnable.decline(reason, self.clock.instant()).into());
        }
        self.unrunnable.reset();
        let log = self.logs.begin(claimed.run.id, claimed.run.attempt);
        log.redact(secrets.clone());
        let captured = exec.capture.then(Arc::<Mutex<Captured>>::default);
        let sink = log.clone();
        let program = program(service, claimed, exec);
        let AttemptDeadline { lease_end, stop_by, .. } = *deadline.borrow_and_update();
        let capturing = captured.clone();
        let on_output = move |stream, bytes: &[u8]| {
            if let Some(captured) = capturing.as_ref().filter(|_| stream == Stream::Output) {
                captured.lock().unwrap_or_else(PoisonError::into_inner).add(bytes);
            }
            sink.add(stream, bytes);
        };
        let mut running = commands.start(program, lease_end, Box::new(on_output));
        if let Some(by) = stop_by {
            running.stop(by);
        }
        let end = wait_for_command(&mut running, &mut deadline).await;
        drop(running);
        if let Some(note) = end.killed_note() {
            log.add(Stream::Error, format!("campanile: {note}\n").as_bytes());
        }
        self.logs.end(claimed.run.id, &log).await;
        let deadline = *deadline.borrow();
        sometimes!(CommandStopped, end == End::Stopped && deadline.is_shutdown);
        sometimes!(CommandAbandoned, end == End::Abandoned);
        let stopped = || (end == End::Stopped).then(|| deadline.stop_completion());
        let own = end.completion(exec, claimed.spec.timeout);
        let ended =
            own.map(|completion| Ended { failure: Some(end.failure()), ..completion.into() }).or_else(stopped)?;
        if let (Completion::Succeeded { .. }, Some(captured)) = (&ended.completion, captured) {
            let mut captured = captured.lock().unwrap_or_else(PoisonError::into_inner);
            captured.is_text = exec.capture_text;
            captured.may_be_masked = claimed.spec.target.masks_output();
            let output = captured.output(secrets, true).map_err(JobError::unusable_output);
            return Some(output.map_or_else(Ended::from, Ended::succeeded));
        }
        if ended.has_failed() {
            self.tails().insert(claimed.run.id, log.tail());
        }
        Some(ended)
    }

    /// Calls a handler. Returns `None` if the lease was lost, so that there is nothing to report.
    pub async fn call_handler(
        &self,
        service: &Service,
        namespace: &str,
        claimed: &LocalRun,
        target: &HandlerTarget,
        deadline: watch::Receiver<AttemptDeadline>,
    ) -> Option<Ended> {
        let Some(handler) = self.handlers.get(&target.name) else { return Some(Completion::Released.into()) };
        if handler.durable.is_none() && claimed.run.details.journal.is_some() {
            return Some(Completion::Unhandled.into());
        }
        let steps = handler.durable.clone().map(|changed| {
            let worker = WorkerName { namespace: namespace.to_owned(), name: node_worker(service.node) };
            let clock = self.clock.clone();
            let deadline = deadline.clone();
            let times_out_at = clock.instant() + claimed.spec.timeout.to_std();
            let must_stop = Box::new(move || {
                let AttemptDeadline { lease_end, stop_by, .. } = *deadline.borrow();
                stop_by.is_some() || clock.instant() >= lease_end.min(times_out_at)
            });
            LocalTransport { service: service.clone(), worker, must_stop }.into_steps(claimed, changed)
        });
        let log = Arc::new(HandlerLog::new(self.logs.clone(), claimed.run.id, claimed.run.attempt));
        let own_log = Some(log.clone());
        let call = move |context, payload| {
            let context = HandlerContext { log: own_log, ..context };
            match steps {
                Some(steps) => call_function(handler, steps, context, payload).boxed(),
                None => (handler.call)(context, payload),
            }
        };
        let completion = self.call(claimed, &target.name, call, deadline).await;
        if let Some(tail) = log.end().await
            && completion.as_ref().is_some_and(Ended::has_failed)
        {
            self.tails().insert(claimed.run.id, tail);
        }
        completion
    }

    /// Publishes a message, under the same rules as a handler.
    pub async fn publish(
        &self,
        namespace: &str,
        claimed: &LocalRun,
        target: &PublishTarget,
        deadline: watch::Receiver<AttemptDeadline>,
    ) -> Option<Ended> {
        let Some(publishers) = &self.publishers else { return Some(Completion::Released.into()) };
        let publishing = publishers.publish(namespace, claimed, target);
        let publish = |mut context: HandlerContext, _| async move {
            tokio::select! {
                biased;
                result = publishing => result.map(|()| None).map_err(JobError::new),
                () = context.cancelled() => Err(JobError::new("the broker has not confirmed the message")),
            }
        };
        self.call(claimed, "publish", publish, deadline).await
    }

    /// Writes a backup, under the same rules as a handler.
    pub async fn back_up(
        &self,
        service: &Service,
        namespace: &str,
        claimed: &LocalRun,
        target: &BackupTarget,
        deadline: watch::Receiver<AttemptDeadline>,
    ) -> Option<Ended> {
        let Some(writer) = self.backups.clone() else { return Some(Completion::Released.into()) };
        let service = service.clone();
        let target = target.clone();
        let task = format!("{namespace}/{}", claimed.task);
        let write = |mut context: HandlerContext, _| async move {
            tokio::select! {
                biased;
                result = service.write_backup(writer, task, target) => result.map(Some).map_err(JobError::new),
                () = context.cancelled() => Err(JobError::new("the backup was stopped")),
            }
        };
        self.call(claimed, "backup", write, deadline).await
    }

    /// Calls a plug-in, under the same rules as a handler.
    #[cfg(feature = "plugins")]
    pub async fn call_plugin(
        &self,
        service: &Service,
        namespace: &str,
        claimed: &LocalRun,
        target: &campanile_model::PluginTarget,
        deadline: watch::Receiver<AttemptDeadline>,
    ) -> Option<Ended> {
        let plugins = self.plugins.clone();
        let view = service.view();
        let own_namespace = namespace.to_owned();
        let plugin = target.clone();
        let input = runner::input(claimed.payload.as_ref());
        let env = variables(service, claimed);
        let call = |mut context: HandlerContext, _| async move {
            let printed = tokio::select! {
                biased;
                result = plugins.call(view, own_namespace, plugin, input, env) => result,
                () = context.cancelled() => Err("the plug-in was stopped".to_owned()),
            };
            let mut captured = Captured::default();
            captured.add(&printed.map_err(JobError::new)?);
            captured.output(Vec::new(), true).map_err(JobError::unusable_output)
        };
        self.call(claimed, &target.name, call, deadline).await
    }

    async fn call<F: Future<Output = Result<Option<Json>, JobError>> + Send>(
        &self,
        claimed: &LocalRun,
        name: &str,
        handler: impl FnOnce(HandlerContext, Option<Json>) -> F + Send + 'static,
        mut deadline: watch::Receiver<AttemptDeadline>,
    ) -> Option<Ended> {
        let (cancel_tx, cancel_rx) = watch::channel(false);
        let context = handler_context(claimed, cancel_rx);
        let released = context.released.clone();
        let release = |error: &JobError| match claimed.spec.delivery {
            Delivery::AtMostOnce => None,
            _ => released.get().cloned().map(Ended::from).or_else(|| Ended::delayed_by(error)),
        };
        let (abort_tx, mut result_rx) = self.spawn_handler(claimed, name, handler, context, deadline.clone());
        let clock = &self.clock;
        let mut abort_tx = Some(abort_tx);
        let mut end_by = clock.instant() + claimed.spec.timeout.to_std();
        // The completion to report, once the handler has been asked to stop.
        let mut stop_result: Option<Ended> = None;
        loop {
            let current = *deadline.borrow_and_update();
            let AttemptDeadline { lease_end, stop_by, .. } = current;
            if let Some(by) = stop_by {
                // A cancellation never extends the time that the handler already had.
                let latest = if stop_result.is_none() { end_by + limits::STOP_WITHIN.to_std() } else { end_by };
                end_by = by.min(latest);
                stop_result.get_or_insert_with(|| current.stop_completion());
                cancel_tx.send_replace(true);
            }
            let time_until = |at: Instant| at.saturating_duration_since(clock.instant());
            tokio::select! {
                biased;
                result = &mut result_rx => return Some(match (result, stop_result) {
                    (Ok(Ok(output)), _) => Ended::succeeded(output),
                    (Ok(Err(error)), _) if error.retry() == RetryAsked::Never => error.into(),
                    (_, Some(stop_result)) if stop_result.has_timed_out() => stop_result,
                    (Ok(Err(error)), _) if let Some(release) = release(&error) => release,
                    (_, Some(stop_result)) => stop_result,
                    (Ok(Err(error)), _) => error.into(),
                    (Err(_), None) => return None,
                }),
                // Another node has the run, or soon will.
                () = clock.sleep(time_until(lease_end)) => return None,
                changed = deadline.changed() => if changed.is_err() { return None },
                () = clock.sleep(time_until(end_by)), if abort_tx.is_some() => {
                    if stop_result.is_none() {
                        let is_plugin = matches!(claimed.spec.target, campanile_model::Target::Plugin(_));
                        let kind = if is_plugin { "plug-in" } else { "handler" };
                        let error = format!("{kind} {name} took longer than {}", claimed.spec.timeout);
                        stop_result = Some(Ended::failed(FailureKind::Unknown, error, RetryAsked::TimedOut));
                        end_by = clock.instant() + limits::STOP_WITHIN.to_std();
                        cancel_tx.send_replace(true);
                    } else {
                        // The handler is dropped at its next `await`.
                        abort_tx = None;
                    }
                }
            }
        }
    }

    /// Starts a handler on its threads. Returns a sender whose drop aborts it, and the receiver of its result.
    fn spawn_handler<F: Future<Output = Result<Option<Json>, JobError>> + Send>(
        &self,
        claimed: &LocalRun,
        name: &str,
        handler: impl FnOnce(HandlerContext, Option<Json>) -> F + Send + 'static,
        context: HandlerContext,
        deadline: watch::Receiver<AttemptDeadline>,
    ) -> (oneshot::Sender<()>, oneshot::Receiver<F::Output>) {
        let run = &claimed.run;
        let span = tracing::info_span!("attempt", task = claimed.task, run = %run.id, attempt = run.attempt);
        let own_name = name.to_owned();
        let payload = claimed.payload.clone();
        // Call the handler inside the future: its synchronous part can panic or block too.
        let work = AssertUnwindSafe(async move { handler(context, payload).await }).catch_unwind().instrument(span);
        let (result_tx, result_rx) = oneshot::channel();
        let (abort_tx, abort_rx) = oneshot::channel::<()>();
        let expiry = lease_expired(deadline, self.clock.clone());
        self.threads.spawn(async move {
            tokio::select! {
                biased;
                // Checked first, so that a handler that was stalled past its lease does not continue.
                () = expiry => {
                    sometimes!(HandlerAbandoned);
                }
                _ = abort_rx => {}
                result = work => {
                    let panicked = |panic: Box<dyn Any + Send>| {
                        sometimes!(HandlerPanicked);
                        Err(JobError::new(format!("handler {own_name} panicked: {}", panic_message(panic.as_ref()))))
                    };
                    drop(result_tx.send(result.unwrap_or_else(panicked)));
                }
            }
        });
        (abort_tx, result_rx)
    }
}

fn handler_context(claimed: &LocalRun, cancel_rx: watch::Receiver<bool>) -> HandlerContext {
    let run = &claimed.run;
    HandlerContext {
        run: run.id,
        task: claimed.task.clone(),
        attempt: run.attempt,
        token: run.token,
        occurrence: run.work_id(),
        scheduled_at: run.scheduled_for(),
        part: run.part(),
        workflow: run.step().map(Into::into),
        event: run.event().cloned(),
        cancel_rx,
        log: None,
        released: Arc::default(),
        steps: None,
    }
}

/// Waits until a command ends, and passes it each change of its deadline.
async fn wait_for_command(running: &mut runner::Running, deadline: &mut watch::Receiver<AttemptDeadline>) -> End {
    loop {
        tokio::select! {
            biased;
            end = running.ended() => break end,
            changed = deadline.changed() => match changed {
                Ok(()) => {
                    let current = *deadline.borrow_and_update();
                    // Renew the lease even while the command is stopping.
                    running.renew(current.lease_end);
                    if let Some(by) = current.stop_by {
                        running.stop(by);
                    }
                }
                Err(_) => break End::Abandoned,
            }
        }
    }
}

/// Resolves when this node's lease on the run ends. It also checks the clock on every poll: after a process pause, the
/// handler may become ready before the timer fires.
async fn lease_expired(mut deadline: watch::Receiver<AttemptDeadline>, clock: Clock) {
    loop {
        let lease_end = deadline.borrow_and_update().lease_end;
        let mut timer = pin!(clock.sleep(lease_end.saturating_duration_since(clock.instant())));
        let passed = poll_fn(|cx| if clock.instant() >= lease_end { Poll::Ready(()) } else { timer.as_mut().poll(cx) });
        tokio::select! {
            () = passed => return,
            changed = deadline.changed() => if changed.is_err() { return },
        }
    }
}

fn program(service: &Service, claimed: &LocalRun, exec: &ExecTarget) -> Program {
    let input = runner::input(claimed.payload.as_ref());
    let run_env = variables(service, claimed);
    Program { exec: exec.clone(), input, run_env, timeout: claimed.spec.timeout, grace: limits::STOP_WITHIN }
}

fn variables(service: &Service, LocalRun { run, task, lease_duration, .. }: &LocalRun) -> BTreeMap<String, String> {
    let cluster_tag = service.replica.cluster_id().map(|id| id.tag());
    runner::variables(&described_run(run, task, *lease_duration), cluster_tag.as_deref())
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn expired_lease_is_noticed_before_its_timer_fires() {
        let clock = Clock::system();
        let (_sender, deadline) = watch::channel(AttemptDeadline::new(clock.instant()));
        assert!(lease_expired(deadline, clock).now_or_never().is_some());
    }
}
