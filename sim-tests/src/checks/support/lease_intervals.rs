//! Reconstructs which worker held which run when, and indexes the other events of the worker workload.
//!
//! Leases are seen from the worker's side. A lease starts with the response to a claim, and ends when it expires, when
//! the worker reports a result, or when the worker learns that it has lost the run.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::WorkResult;
use campanile_model::{QueueSettings, RunId, RunState, TaskId, Timestamp, Token};

use crate::checks::index::{At, Facts};
use crate::checks::spans::Span;
use crate::history::{
    Claimed, CompletionOutcome, Event, FanOutResult, HeartbeatOutcome, LateCompletion, ProcessAttempt, WorkEvent,
};

/// The server keeps every lease this many microseconds longer, to allow for clock skew.
const SKEW_ALLOWANCE: u64 = 1_000_000;

/// A worker's request to complete a run, and the response.
#[derive(Clone, Copy, Debug)]
pub struct Completion<'h> {
    pub t: u64,
    pub sent_at: u64,
    pub result: WorkResult,
    pub response: &'h CompletionOutcome,
}

impl Completion<'_> {
    /// Returns whether the completion may have taken effect.
    pub fn may_have_applied(&self) -> bool {
        !matches!(self.response, CompletionOutcome::Refused { .. })
    }

    pub fn is_accepted(&self) -> bool {
        *self.response == CompletionOutcome::Accepted
    }

    /// Returns whether the worker released or declined the run instead of finishing it.
    pub fn is_release(&self) -> bool {
        matches!(self.result, WorkResult::Release | WorkResult::Decline)
    }
}

/// One worker's lease on one run, under one fencing token.
#[derive(Debug)]
pub struct WorkerLease<'h> {
    /// Every claim response that included this lease, in order of arrival.
    pub claims: Vec<At<&'h Claimed>>,
    /// The intervals in which the worker held the run. Their ends are exclusive.
    pub spans: Vec<Span>,
    pub heartbeats: Vec<HeartbeatOutcome>,
    /// The checkpoints that the worker sent, each with the response to its heartbeat.
    pub checkpoints: Vec<(u64, HeartbeatOutcome)>,
    pub completions: Vec<Completion<'h>>,
    /// If the worker lost the lease early: when it learned of that, and when the lease would have expired.
    pub cut_short: Option<(u64, u64)>,
}

impl<'h> WorkerLease<'h> {
    pub fn first(&self) -> At<&'h Claimed> {
        self.claims[0]
    }

    /// Returns whether the worker was told that it may start the run, by its claim or by a heartbeat.
    pub fn is_confirmed(&self) -> bool {
        self.claims.iter().any(|claim| claim.value.confirmed)
            || self.heartbeats.iter().any(|response| matches!(response, HeartbeatOutcome::Renewed { .. }))
    }

    /// Returns whether the worker certainly started the run: it was confirmed, and the worker did not decline it.
    pub fn is_started(&self) -> bool {
        let has_declined = self
            .completions
            .iter()
            .any(|completion| completion.result == WorkResult::Decline && completion.may_have_applied());
        self.is_confirmed() && !has_declined
    }

    /// Extends the lease to `until`, for a response that arrived at `t`.
    fn renew(&mut self, t: u64, until: u64) {
        match self.spans.last_mut() {
            Some(last) if last.to >= t => last.to = until.max(t),
            _ if until > t => self.spans.push(Span { from: t, to: until }),
            _ => {}
        }
    }

    /// Ends the lease at `t`.
    fn end(&mut self, t: u64) {
        if let Some(last) = self.spans.last_mut() {
            last.to = last.to.min(t.max(last.from));
        }
    }

    /// Records that a refusal at `t` told the worker that it had lost the run.
    fn record_loss(&mut self, t: u64) {
        let until = self.spans.last().map_or(0, |last| last.to);
        if self.completions.is_empty() && until > t {
            self.cut_short = Some((t, until));
        }
    }
}

/// Everything that the history records about the runs of the worker workload.
#[derive(Default)]
pub struct WorkerRuns<'h> {
    /// Each run's leases by token, which is log order.
    pub runs: BTreeMap<RunId, BTreeMap<Token, WorkerLease<'h>>>,
    /// When each run's trigger was acknowledged.
    pub triggered: BTreeMap<RunId, u64>,
    /// When a client was about to cancel each run.
    pub cancel_requested: BTreeMap<RunId, u64>,
    /// The runs that were replaced, each with its replacement.
    pub replaced_by: BTreeMap<RunId, RunId>,
    /// Workers that were paused, and when.
    pub pauses: Vec<(&'h str, Span)>,
    /// Each queue's concurrency limit.
    pub limits: BTreeMap<&'h str, u32>,
    pub settings: BTreeMap<&'h str, QueueSettings>,
    /// When nodes executed runs themselves, by run and token.
    pub node_executions: BTreeMap<RunId, BTreeMap<Token, Span>>,
    /// The final state and the minimum duration, in milliseconds, of each run that nodes execute.
    pub node_runs: BTreeMap<RunId, (RunState, u64)>,
    /// The runs executed by nodes that were retried after a permanent failure.
    pub retried_after_permanent_failure: BTreeSet<RunId>,
    /// The runs that two programs executed at once, each with the time at which that was reported.
    pub collided: Vec<(u64, RunId)>,
    /// The executions by real worker processes, for each run in token order.
    pub process_executions: BTreeMap<RunId, Vec<&'h ProcessAttempt>>,
    /// The results that real worker processes reported after they had lost the run.
    pub late_reports: Vec<LateCompletion>,
    /// How often real worker processes were killed or paused.
    pub process_faults: usize,
    /// The final state of each webhook run, and whether it is a dead letter.
    pub webhooks: Vec<(RunId, RunState, bool)>,
    /// One-time tasks whose webhook was certain to fail, and whether each left a dead letter.
    pub failing_webhooks: Vec<(TaskId, bool)>,
    /// Callbacks that the receiver never accepted, each with its state and its number of attempts.
    pub callbacks: Vec<(RunId, RunState, u32)>,
    /// Fan-out runs.
    pub fan_outs: Vec<&'h FanOutResult>,
    /// The final state of each run for workers.
    pub final_states: BTreeMap<RunId, RunState>,
    /// When those runs ended, by log time.
    pub ended: BTreeMap<RunId, Timestamp>,
    /// When the workload finished recording the final states.
    pub closed: Option<u64>,
    /// How much earlier than promised a worker may lose a lease: the clock error beyond the server's allowance.
    pub slack: u64,
}

impl<'h> WorkerRuns<'h> {
    pub fn new(facts: &Facts<'h>) -> Self {
        let mut worker_runs = Self { slack: facts.clock_error().saturating_sub(SKEW_ALLOWANCE), ..Self::default() };
        for timed in &facts.history.events {
            if let Event::Work(work) = &timed.event {
                worker_runs.record(timed.t, work);
            }
        }
        // Cancelling a run cancels its parts, which may be removed before the workload lists them.
        for claimed in worker_runs.runs.values().flat_map(BTreeMap::values).flat_map(|lease| &lease.claims) {
            if let Some(at) =
                claimed.value.part_of.and_then(|parent| worker_runs.cancel_requested.get(&parent)).copied()
            {
                worker_runs.cancel_requested.entry(claimed.value.run).or_insert(at);
            }
        }
        worker_runs
            .process_executions
            .values_mut()
            .for_each(|served| served.sort_by_key(|execution| (execution.token, execution.from)));
        worker_runs
    }

    /// Returns every lease, ordered by run and then by token.
    pub fn all(&self) -> impl Iterator<Item = (RunId, Token, &WorkerLease<'h>)> {
        self.runs.iter().flat_map(|(run, by_token)| by_token.iter().map(|(token, lease)| (*run, *token, lease)))
    }

    fn record(&mut self, t: u64, work: &'h WorkEvent) {
        match work {
            WorkEvent::ConcurrencyLimit { queue, concurrency } => drop(self.limits.insert(queue, *concurrency)),
            WorkEvent::QueueConfigured { queue, settings } => drop(self.settings.insert(queue, *settings)),
            WorkEvent::Triggered { run } => drop(self.triggered.insert(*run, t)),
            WorkEvent::Paused { worker, since } => self.pauses.push((worker, Span { from: *since, to: t })),
            WorkEvent::CancelRequested { run } => _ = self.cancel_requested.entry(*run).or_insert(t),
            WorkEvent::Replaced { run, to } => drop(self.replaced_by.insert(*run, *to)),
            WorkEvent::Claimed(claimed) => {
                let lease =
                    self.runs.entry(claimed.run).or_default().entry(claimed.token).or_insert_with(|| WorkerLease {
                        claims: Vec::new(),
                        spans: Vec::new(),
                        heartbeats: Vec::new(),
                        checkpoints: Vec::new(),
                        completions: Vec::new(),
                        cut_short: None,
                    });
                lease.claims.push(At { t, value: claimed });
                lease.renew(t, claimed.sent_at + claimed.lasts_ms * 1000);
            }
            WorkEvent::Heartbeat { run, token, sent_at: asked, outcome: response, saves } => {
                let Some(lease) = self.lease_mut(*run, *token) else { return };
                lease.heartbeats.push(*response);
                lease.checkpoints.extend(saves.then_some((*asked, *response)));
                match response {
                    HeartbeatOutcome::Renewed { lasts_ms } => lease.renew(t, asked + lasts_ms * 1000),
                    HeartbeatOutcome::Over => {
                        lease.record_loss(t);
                        lease.end(t);
                    }
                    HeartbeatOutcome::Unknown => {}
                }
            }
            WorkEvent::Completed { run, token, sent_at: asked, result: said, outcome: response } => {
                let Some(lease) = self.lease_mut(*run, *token) else { return };
                if matches!(response, CompletionOutcome::Refused { code } if code == "lease_lost" || code == "run_finished")
                {
                    lease.record_loss(t);
                }
                // A worker stops working before it reports a result.
                lease.end(*asked);
                lease.completions.push(Completion { t, sent_at: *asked, result: *said, response });
            }
            WorkEvent::FinalRun { run, state, ended } => {
                self.final_states.insert(*run, *state);
                self.ended.extend(ended.map(|at| (*run, at)));
            }
            // See [`crate::checks::events_seen`].
            WorkEvent::NodeExecuted { run, token, ended } => {
                let spans = self.node_executions.entry(*run).or_default();
                match ended {
                    None => drop(spans.insert(*token, Span { from: t, to: u64::MAX })),
                    Some(at) => {
                        if let Some(span) = spans.get_mut(token) {
                            span.to = (*at).max(span.from);
                        }
                    }
                }
            }
            WorkEvent::Collided { run } => self.collided.push((t, *run)),
            WorkEvent::ProcessAttempt(served) => self.process_executions.entry(served.run).or_default().push(served),
            WorkEvent::LateCompletion(late) => self.late_reports.push(*late),
            WorkEvent::WorkerFault { .. } => self.process_faults += 1,
            // See [`crate::checks::programs_found`], too.
            WorkEvent::ExternalRun { run, state, takes_ms, retried_after_fatal: went_on, .. } => {
                self.node_runs.insert(*run, (*state, *takes_ms));
                self.retried_after_permanent_failure.extend(went_on.then_some(*run));
            }
            WorkEvent::WebhookEnded { run, state, is_dead } => self.webhooks.push((*run, *state, *is_dead)),
            WorkEvent::FailedOneShot { task, is_dead } => self.failing_webhooks.push((*task, *is_dead)),
            WorkEvent::Callback { run, state, attempt } => self.callbacks.push((*run, *state, *attempt)),
            WorkEvent::FanOut(joined) => {
                // Cancelling a run cancels its parts.
                if let Some(at) = self.cancel_requested.get(&joined.run).copied() {
                    self.cancel_requested.extend(joined.assigned.iter().map(|(part, _)| (*part, at)));
                }
                self.fan_outs.push(joined);
            }
            WorkEvent::Subscribed
            | WorkEvent::EventReceived { .. }
            | WorkEvent::EventsMissed
            | WorkEvent::PositionAhead
            | WorkEvent::EmptyClaim { .. }
            | WorkEvent::StageChanged { .. }
            | WorkEvent::AdmittedCount { .. }
            | WorkEvent::Attempted { .. }
            | WorkEvent::UsedExpired { .. }
            | WorkEvent::Retired => {}
            WorkEvent::Finished => self.closed = Some(t),
        }
    }

    fn lease_mut(&mut self, run: RunId, token: Token) -> Option<&mut WorkerLease<'h>> {
        self.runs.get_mut(&run)?.get_mut(&token)
    }
}
