//! Workers, one correct and the others faulty in different ways. Each records its requests and their responses.

use std::sync::Arc;
use std::time::Duration;

use campanile_client::{Error, ErrorKind};
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimedAttempt, CompleteRequest, Held, Holding, RetryAsked, RunReport,
    WorkResult,
};
use campanile_model::{Json, LEASE_CLOCK_MARGIN, Millis, Ratio, RunId, limits};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::limited_runs::worker_labels;
use super::shared_limits::{SHARED_LIMIT_QUEUE, SHARED_RATE_QUEUE};
use super::{
    ActiveWindow, BULK_TASK, CONCURRENCY_QUEUE, EMPTY_QUEUE, GRACE, Nodes, RATE_QUEUE, RETRY_DELAY, SINGLE_TASK, cancel,
};
use crate::history::{Claimed, CompletionOutcome, Event, HeartbeatOutcome, WorkEvent};
use crate::workload::recorder::Recorder;

/// How many times a worker sends a completion that fails.
const COMPLETION_TRIES: usize = 3;
/// How many times a worker repeats a claim without starting its runs: for longer than the cluster returns the same
/// runs.
const CLAIM_REPEATS: usize = 45;
/// A rough upper bound on the time for a response, the next request and their log entries.
const ROUND_TRIP: Duration = Duration::from_millis(40);
/// A suffix that changes how a JSON number is written, but not its value.
const ZERO_EXPONENT: &str = "e0";
/// One checkpoint in this many exceeds the size limit.
const OVERSIZED_CHECKPOINT_EVERY: u32 = 16;
/// A progress above 100%.
const INVALID_PROGRESS: Ratio = Ratio(1001);
/// A queue that does not exist. A worker may still name it in a claim.
const MISSING_QUEUE: &str = "absent";

/// How a worker treats the runs that it has claimed. A worker is named after its variant, so renaming one changes the
/// simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    /// Sends a heartbeat after each third of its lease, and completes its runs.
    Diligent,
    /// Sends neither heartbeats nor completions, and gives its claims no ids.
    Silent,
    /// Often outlasts its lease without a heartbeat, then reports progress and completes late.
    Slow,
    /// Repeats its claims, sometimes after cancelling one of the runs. Repeats its completions, also with a different
    /// output or result.
    Forgetful,
    /// Releases or declines its runs, started or not, and sends that twice.
    Reluctant,
    /// Fails its runs.
    Unlucky,
}

pub(super) struct Worker {
    name: String,
    behavior: Behavior,
    has_required_label: bool,
    /// Whether its claims have `confirm`.
    confirm: bool,
    /// Whether the last claim confirmed all its runs, so that they start without a heartbeat.
    is_confirmed: bool,
    lease: Millis,
    nodes: Nodes,
    window: Arc<ActiveWindow>,
    recorder: Recorder,
    rng: SmallRng,
    /// How many checkpoints this worker has sent.
    checkpoints_sent: u32,
    /// A run of the last claim that is safe to cancel, and when the worker expects its lease to expire.
    cancellable: Option<(RunId, Instant)>,
}

/// Creates one correct worker and two or three faulty ones. Each starts at the next node.
pub(super) fn create_workers(
    nodes: &Nodes,
    confirm: bool,
    window: &Arc<ActiveWindow>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) -> Vec<Worker> {
    use Behavior::{Diligent, Forgetful, Reluctant, Silent, Slow, Unlucky};
    let mut others = [Silent, Slow, Forgetful, Reluctant, Unlucky];
    others.shuffle(rng);
    let count = rng.random_range(2..=3);
    let mut nodes = nodes.clone();
    let mut workers = Vec::new();
    for behavior in [Diligent].into_iter().chain(others.into_iter().take(count)) {
        nodes.rotate();
        let name = format!("{behavior:?}").to_lowercase();
        let has_required_label = behavior == Diligent || rng.random_bool(0.5);
        workers.push(Worker {
            name,
            behavior,
            has_required_label,
            confirm,
            is_confirmed: false,
            lease: Millis(rng.random_range(limits::LEASE_MIN.0..=4000)),
            nodes: nodes.clone(),
            window: window.clone(),
            recorder: recorder.clone(),
            rng: SmallRng::seed_from_u64(rng.random()),
            checkpoints_sent: 0,
            cancellable: None,
        });
    }
    workers
}

impl Worker {
    pub fn name(&self) -> String {
        self.name.clone()
    }

    pub async fn run(mut self) {
        let mut claim = 0_u64;
        while !self.window.is_over() {
            let sent_at = self.recorder.now();
            let Some(mut runs) = self.claim(claim).await else {
                // Retry with the same claim id, which may still return the runs of the lost response.
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            if runs.is_empty() {
                self.record(WorkEvent::EmptyClaim { worker: self.name.clone(), sent_at });
            }
            let behavior = if self.window.is_producing() { self.behavior } else { Behavior::Diligent };
            if behavior == Behavior::Forgetful && self.rng.random_bool(0.5) {
                self.sleep_lease_thirds(0, 2).await;
                let cancelled = self.cancellable.filter(|_| self.rng.random_bool(0.5));
                if let Some((run, _)) = cancelled {
                    cancel(&mut self.nodes, run, GRACE, &self.recorder).await;
                }
                self.nodes.rotate();
                runs = self.claim(claim).await.unwrap_or_default();
                if cancelled.is_some() {
                    // The heartbeat's response says how much of the grace period is left.
                    runs = self.heartbeat(runs, false).await;
                }
                let keeps_repeating = cancelled.is_none() && self.rng.random_bool(0.1) && !self.confirm;
                let mut repeats = if keeps_repeating { CLAIM_REPEATS } else { 0 };
                while repeats > 0 && !runs.is_empty() && self.window.is_producing() {
                    repeats -= 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                    runs = self.claim(claim).await.unwrap_or_default();
                }
            }
            claim += 1;
            if runs.is_empty() {
                self.claim_from_empty_queue().await;
                tokio::time::sleep(RETRY_DELAY).await;
            } else {
                self.perform(behavior, runs).await;
            }
        }
    }

    async fn perform(&mut self, behavior: Behavior, mut runs: Vec<Held>) {
        let begins = behavior == Behavior::Diligent || self.rng.random_bool(0.5);
        if begins && behavior != Behavior::Silent && !self.is_confirmed {
            runs = self.heartbeat(runs, true).await;
        }
        // The current time gives each attempt a different output.
        let output = self.recorder.now();
        if matches!(behavior, Behavior::Silent | Behavior::Slow) && self.rng.random_bool(0.5) {
            self.cancel_at_lease_expiry().await;
        }
        match behavior {
            Behavior::Diligent => {
                // Some runs outlast a lease, and some the attempt timeout. While draining, runs finish at once.
                let heartbeats = if self.window.is_producing() { self.rng.random_range(0..9) } else { 0 };
                for nth in 1..=heartbeats {
                    tokio::time::sleep(self.lease.to_std() / 3).await;
                    runs = self.heartbeat(runs, nth % 4 == 0).await;
                }
                self.complete(&runs, WorkResult::Succeed, output).await;
            }
            Behavior::Silent => self.sleep_lease_thirds(3, 6).await,
            Behavior::Slow => {
                self.sleep_lease_thirds(2, 8).await;
                // Complete the runs even if the heartbeat reports them lost.
                self.heartbeat(runs.clone(), true).await;
                self.complete(&runs, WorkResult::Succeed, output).await;
            }
            Behavior::Forgetful => {
                let mut results = [WorkResult::Succeed, WorkResult::Fail];
                results.shuffle(&mut self.rng);
                let other = output + self.rng.random_range(0..2_u64);
                for (result, output) in [(results[0], output), (results[0], other), (results[1], output)] {
                    self.complete(&runs, result, output).await;
                }
            }
            Behavior::Reluctant => {
                self.sleep_lease_thirds(0, 2).await;
                let result = if self.rng.random_bool(0.5) { WorkResult::Release } else { WorkResult::Decline };
                self.complete(&runs, result, output).await;
                self.complete(&runs, result, output).await;
            }
            Behavior::Unlucky => self.complete(&runs, WorkResult::Fail, output).await,
        }
    }

    /// Cancels a run just as the leader handles the expiry of its lease.
    async fn cancel_at_lease_expiry(&mut self) {
        let Some((run, ends)) = self.cancellable else { return };
        tokio::time::sleep_until(ends - self.rng.random_range(Duration::ZERO..ROUND_TRIP)).await;
        cancel(&mut self.nodes, run, GRACE, &self.recorder).await;
    }

    /// Sleeps for a random time between `min` and `max` thirds of the lease.
    async fn sleep_lease_thirds(&mut self, min: u64, max: u64) {
        let thirds = min * self.lease.0 / 3..=max * self.lease.0 / 3;
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(thirds))).await;
    }

    /// Claims runs and records them. Returns `None` if the request failed.
    async fn claim(&mut self, nth: u64) -> Option<Vec<Held>> {
        let claim = nth.to_string();
        let mut queues = vec![RATE_QUEUE, CONCURRENCY_QUEUE, SHARED_LIMIT_QUEUE, SHARED_RATE_QUEUE];
        queues.extend(nth.is_multiple_of(4).then_some(MISSING_QUEUE));
        queues.shuffle(&mut self.rng);
        let queues = queues.into_iter().map(str::to_owned).collect();
        let request = ClaimRequest {
            claim_id: (self.behavior != Behavior::Silent).then(|| claim.clone()),
            max: self.rng.random_range(1..=3),
            wait: Millis(self.rng.random_range(0..2000)),
            lease: self.lease,
            confirm: self.confirm,
            labels: worker_labels(self.has_required_label),
            ..ClaimRequest::new(&self.name, queues)
        };
        let sent_at = self.recorder.now();
        let response = self.nodes.call_once(|client| async move { client.claim(&request).await }).await;
        let response = response.ok()?;
        self.is_confirmed = response.runs.iter().all(|run| run.confirmed);
        let lasts = |run: &ClaimedAttempt| {
            if run.confirmed { run.expires_in } else { run.expires_in.min(response.beat_within) }
        };
        let cancellable = response.runs.iter().find(|run| [BULK_TASK, SINGLE_TASK].contains(&run.task.as_str()));
        self.cancellable = cancellable.map(|run| (run.run, lease_expiry(lasts(run))));
        for run in &response.runs {
            self.record(WorkEvent::Claimed(Claimed {
                worker: self.name.clone(),
                claim: claim.clone(),
                run: run.run,
                token: run.token,
                attempt: run.attempt,
                task: run.task.clone(),
                queue: run.queue.clone(),
                sent_at,
                lasts_ms: lasts(run).0,
                confirmed: run.confirmed,
                part_of: run.part.map(|part| part.of),
                checkpoint: run.checkpoint.as_ref().map(parse_number),
            }));
        }
        Some(response.runs.iter().map(|run| Held { run: run.run, token: run.token }).collect())
    }

    /// Claims from the empty queue alone. The worker must stay registered for its other queues.
    async fn claim_from_empty_queue(&mut self) {
        let labels = worker_labels(self.has_required_label);
        let request = ClaimRequest { labels, ..ClaimRequest::new(&self.name, vec![EMPTY_QUEUE.to_owned()]) };
        let _ = self.nodes.call_once(|client| async move { client.claim(&request).await }).await;
    }

    /// Sends a heartbeat for these runs. With `saves`, it includes progress and the current time as a checkpoint.
    /// Returns the runs to continue with.
    async fn heartbeat(&mut self, runs: Vec<Held>, saves: bool) -> Vec<Held> {
        if runs.is_empty() {
            return runs;
        }
        let sent_at = self.recorder.now();
        self.checkpoints_sent += u32::from(saves);
        let is_too_large = saves && self.checkpoints_sent.is_multiple_of(OVERSIZED_CHECKPOINT_EVERY);
        let value = if is_too_large { "x".repeat(limits::CHECKPOINT_BYTES).into() } else { sent_at.into() };
        let checkpoint = saves.then(|| Json::from_value(&value));
        let item = |held: &Held| BeatRun {
            run: held.run,
            token: held.token,
            progress: saves.then_some(Ratio(500)),
            checkpoint: checkpoint.clone(),
            progress_data: None,
        };
        let mut request = BeatRequest { worker: self.name.clone(), runs: runs.iter().map(item).collect() };
        if self.checkpoints_sent.is_multiple_of(3) {
            request.runs[0].progress = Some(INVALID_PROGRESS);
        }
        let outcomes: Vec<HeartbeatOutcome> =
            match self.nodes.call_once(|client| async move { client.heartbeat(&request).await }).await {
                Ok(response) => {
                    if let Some((cancellable, ends)) = &mut self.cancellable
                        && let Some(expires_in) =
                            response.runs.iter().find(|run| run.run == *cancellable).and_then(|run| run.expires_in)
                    {
                        *ends = lease_expiry(expires_in);
                    }
                    let outcomes = response.runs.iter().map(|run| match (run.state, run.expires_in) {
                        (Holding::Ok, Some(expires_in)) => HeartbeatOutcome::Renewed { lasts_ms: expires_in.0 },
                        _ => HeartbeatOutcome::Over,
                    });
                    outcomes.collect()
                }
                Err(error) if is_without_effect(&error) => return runs,
                Err(_) => vec![HeartbeatOutcome::Unknown; runs.len()],
            };
        for (Held { run, token }, outcome) in runs.iter().copied().zip(&outcomes) {
            self.record(WorkEvent::Heartbeat { run, token, sent_at, outcome: *outcome, saves: saves && !is_too_large });
        }
        runs.into_iter()
            .zip(outcomes)
            .filter(|(_, outcome)| *outcome != HeartbeatOutcome::Over)
            .map(|(held, _)| held)
            .collect()
    }

    /// Completes these runs, retrying a few times. A success carries the output, written in one of two equivalent
    /// forms.
    async fn complete(&mut self, runs: &[Held], result: WorkResult, output: u64) {
        if runs.is_empty() {
            return;
        }
        let retry = match self.rng.random_range(0..10) {
            0 => RetryAsked::Never,
            1 => RetryAsked::After(Millis::from_secs(5)),
            2..4 => RetryAsked::After(Millis(self.rng.random_range(1..1000))),
            _ => RetryAsked::Auto,
        };
        let retry = (result == WorkResult::Fail).then_some(retry);
        let output = (result == WorkResult::Succeed).then_some(output);
        let item = |held: &Held| RunReport {
            output: output.and_then(|output| {
                let exponent = if self.recorder.now().is_multiple_of(2) { ZERO_EXPONENT } else { "" };
                format!("{output}{exponent}").parse().ok()
            }),
            error: retry.map(|_| "no luck".to_owned()),
            retry,
            ..RunReport::new(held.run, held.token, result)
        };
        for _ in 0..COMPLETION_TRIES {
            let request = CompleteRequest { worker: self.name.clone(), runs: runs.iter().map(item).collect() };
            let sent_at = self.recorder.now();
            let response = self.nodes.call_once(|client| async move { client.complete(&request).await }).await;
            let outcomes: Vec<CompletionOutcome> = match &response {
                Ok(completed) => {
                    let outcomes = completed.runs.iter().map(|run| match run.status {
                        200 => CompletionOutcome::Accepted,
                        _ => CompletionOutcome::Refused { code: run.code.clone().unwrap_or_default() },
                    });
                    outcomes.collect()
                }
                Err(error) if is_without_effect(error) => {
                    let code = error.problem().map_or_else(|| "unreachable".to_owned(), |problem| problem.code.clone());
                    vec![CompletionOutcome::Refused { code }; runs.len()]
                }
                Err(_) => vec![CompletionOutcome::Unknown; runs.len()],
            };
            for (Held { run, token }, outcome) in runs.iter().copied().zip(outcomes) {
                self.record(WorkEvent::Completed { run, token, sent_at, result, outcome });
            }
            if response.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn record(&self, work: WorkEvent) {
        self.recorder.record(Event::Work(work));
    }
}

/// Returns when the leader will consider a lease expired that has `expires_in` left.
fn lease_expiry(expires_in: Millis) -> Instant {
    Instant::now() + expires_in.to_std() + LEASE_CLOCK_MARGIN.to_std()
}

/// Parses a worker's output or checkpoint. Returns 0 for any other value.
pub(super) fn parse_number(value: &Json) -> u64 {
    value.as_str().trim_end_matches(ZERO_EXPONENT).parse().unwrap_or_default()
}

fn is_without_effect(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Refused | ErrorKind::Unreachable | ErrorKind::InvalidRequest)
}
