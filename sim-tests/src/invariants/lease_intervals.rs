//! Who had which run when, as the workers of a workshop may count it: from when a claim was answered until its time is up,
//! the worker says how it ended, or it is told that the run is not its own.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::WorkResult;
use campanile_model::{QueueSettings, RunId, RunState, TaskId, Timestamp, Token};

use super::index::{At, Facts};
use super::spans::Span;
use crate::history::{
    Claimed, CompletionOutcome, Event, FanOutResult, HeartbeatOutcome, LateCompletion, ProcessAttempt, WorkEvent,
};

/// The server holds every lease open for so much longer, because clocks differ.
const SKEW_ALLOWANCE: u64 = 1_000_000;

/// What a worker said of the end of a run.
#[derive(Clone, Copy, Debug)]
pub struct Completion<'h> {
    pub t: u64,
    pub sent_at: u64,
    pub result: WorkResult,
    pub response: &'h CompletionOutcome,
    pub output: Option<u64>,
}

impl Completion<'_> {
    /// Whether it may have counted.
    pub fn may_have_applied(&self) -> bool {
        !matches!(self.response, CompletionOutcome::Refused { .. })
    }

    pub fn is_accepted(&self) -> bool {
        *self.response == CompletionOutcome::Accepted
    }

    pub fn is_release(&self) -> bool {
        matches!(self.result, WorkResult::Release | WorkResult::Decline)
    }
}

/// One worker's time with one run, under one token.
#[derive(Debug)]
pub struct WorkerLease<'h> {
    /// Every answer that told of it, the first one first.
    pub claims: Vec<At<&'h Claimed>>,
    /// When the worker had the run, the end exclusive.
    pub spans: Vec<Span>,
    pub heartbeats: Vec<HeartbeatOutcome>,
    /// The checkpoints that it left, and what came of the beats that they went with.
    pub checkpoints: Vec<(u64, HeartbeatOutcome)>,
    pub completions: Vec<Completion<'h>>,
    /// It was told that the run is not its own any more at the first of these times, and had it until the second.
    pub cut_short: Option<(u64, u64)>,
}

impl<'h> WorkerLease<'h> {
    pub fn first(&self) -> At<&'h Claimed> {
        self.claims[0]
    }

    /// Whether the worker has surely begun: it was told that the run is its own, and has not said that it had yet to begin.
    pub fn is_started(&self) -> bool {
        let has_declined = self
            .completions
            .iter()
            .any(|completion| completion.result == WorkResult::Decline && completion.may_have_applied());
        self.heartbeats.iter().any(|response| matches!(response, HeartbeatOutcome::Renewed { .. })) && !has_declined
    }

    /// An answer at `t` gives the worker the run until then.
    fn renew(&mut self, t: u64, until: u64) {
        match self.spans.last_mut() {
            Some(last) if last.to >= t => last.to = until.max(t),
            _ if until > t => self.spans.push(Span { from: t, to: until }),
            _ => {}
        }
    }

    /// From `t` on it is not the worker's.
    fn end(&mut self, t: u64) {
        if let Some(last) = self.spans.last_mut() {
            last.to = last.to.min(t.max(last.from));
        }
    }

    /// A refusal at `t` says that the run is not the worker's.
    fn record_loss(&mut self, t: u64) {
        let until = self.spans.last().map_or(0, |last| last.to);
        if self.completions.is_empty() && until > t {
            self.cut_short = Some((t, until));
        }
    }
}

/// A letter that somebody ordered, and when.
#[derive(Clone, Copy, Debug)]
pub struct KeyedTrigger {
    pub t: u64,
    pub number: u64,
    pub sent_at: u64,
}

/// All that is known of a workshop's runs.
#[derive(Default)]
pub struct WorkerRuns<'h> {
    /// By token, which is the order in the log.
    pub runs: BTreeMap<RunId, BTreeMap<Token, WorkerLease<'h>>>,
    pub triggered: BTreeMap<RunId, u64>,
    /// When a customer was about to cancel them.
    pub cancel_requested: BTreeMap<RunId, u64>,
    /// Runs that say that another one took their place, and which.
    pub replaced_by: BTreeMap<RunId, RunId>,
    pub prioritized: BTreeSet<RunId>,
    /// Workers that were paused, and when.
    pub pauses: Vec<(&'h str, Span)>,
    /// Runs that may be with workers at one time, by queue.
    pub limits: BTreeMap<&'h str, u32>,
    pub settings: BTreeMap<&'h str, QueueSettings>,
    /// When nodes did runs themselves, by run and token, and how those ended.
    pub node_executions: BTreeMap<RunId, BTreeMap<Token, Span>>,
    /// How these are in the end, and how many milliseconds each takes at least.
    pub node_runs: BTreeMap<RunId, (RunState, u64)>,
    /// Of those, the ones that were tried again although whoever does them had refused them for good.
    pub retried_after_permanent_failure: BTreeSet<RunId>,
    /// Runs that two programs did at one time, and when that was told.
    pub collided: Vec<(u64, RunId)>,
    /// What workers did that are processes of their own, by run and then by token, and what they said when it was too late.
    pub process_executions: BTreeMap<RunId, Vec<&'h ProcessAttempt>>,
    pub late_reports: Vec<LateCompletion>,
    /// How often such processes were killed, or stood still.
    pub process_faults: usize,
    /// How webhooks have ended, and whether they are dead letters.
    pub webhooks: Vec<(RunId, RunState, bool)>,
    /// One-shots whose webhooks were sure to fail, and whether these are dead letters.
    pub failing_webhooks: Vec<(TaskId, bool)>,
    /// Calls that nobody answered, and how many attempts each has had.
    pub callbacks: Vec<(RunId, RunState, u32)>,
    /// Runs that were done in parts.
    pub fan_outs: Vec<&'h FanOutResult>,
    /// Workers that have a lathe.
    pub labelled_workers: BTreeSet<&'h str>,
    /// Queues into which runs do not come when they have fired.
    pub limited_queues: BTreeSet<&'h str>,
    pub keyed_triggers: BTreeMap<RunId, Vec<KeyedTrigger>>,
    pub final_states: BTreeMap<RunId, RunState>,
    /// When those ended, by the log.
    pub ended: BTreeMap<RunId, Timestamp>,
    /// Of those, the ones that another one was to follow, and those that followed which.
    pub expect_successor: Vec<RunId>,
    pub predecessors: BTreeMap<RunId, RunId>,
    /// What runs that have succeeded had left in the end, and when that was told.
    pub outputs: BTreeMap<RunId, (u64, Option<u64>)>,
    /// When all that are left had been told.
    pub closed: Option<u64>,
    /// How much earlier than it was told a worker may lose a run: by as much as clocks may differ beyond what the server
    /// allows for.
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
        // The cancel of a run cancels its parts. Those may be gone before anybody asks which there were.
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

    /// Every tenure, by run and then by token.
    pub fn all(&self) -> impl Iterator<Item = (RunId, Token, &WorkerLease<'h>)> {
        self.runs.iter().flat_map(|(run, by_token)| by_token.iter().map(|(token, lease)| (*run, *token, lease)))
    }

    fn record(&mut self, t: u64, work: &'h WorkEvent) {
        match work {
            WorkEvent::ConcurrencyLimit { queue, concurrency } => drop(self.limits.insert(queue, *concurrency)),
            WorkEvent::QueueConfigured { queue, settings } => drop(self.settings.insert(queue, *settings)),
            WorkEvent::Triggered { run } => drop(self.triggered.insert(*run, t)),
            WorkEvent::Paused { worker, since } => self.pauses.push((worker, Span { from: *since, to: t })),
            WorkEvent::CancelRequested { run } => drop(self.cancel_requested.insert(*run, t)),
            WorkEvent::Replaced { run, to } => drop(self.replaced_by.insert(*run, *to)),
            WorkEvent::Prioritized { run } => drop(self.prioritized.insert(*run)),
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
            WorkEvent::Completed { run, token, sent_at: asked, result: said, outcome: response, output } => {
                let Some(lease) = self.lease_mut(*run, *token) else { return };
                if matches!(response, CompletionOutcome::Refused { code } if code == "lease_lost" || code == "run_finished")
                {
                    lease.record_loss(t);
                }
                // A worker that says how it ended has stopped.
                lease.end(*asked);
                lease.completions.push(Completion { t, sent_at: *asked, result: *said, response, output: *output });
            }
            WorkEvent::HasRequiredLabel { worker } => drop(self.labelled_workers.insert(worker)),
            WorkEvent::KeyLimitedQueue { queue } => drop(self.limited_queues.insert(queue)),
            WorkEvent::PayloadDedupTrigger { run, number, sent_at: asked } => {
                self.keyed_triggers.entry(*run).or_default().push(KeyedTrigger { t, number: *number, sent_at: *asked });
            }
            WorkEvent::FinalRun { run, state, expects_successor: is_followed, caused_by, ended } => {
                self.final_states.insert(*run, *state);
                self.ended.extend(ended.map(|at| (*run, at)));
                self.expect_successor.extend(is_followed.then_some(*run));
                self.predecessors.extend(caused_by.map(|before| (*run, before)));
            }
            // See [`super::events_seen`].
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
            // See [`super::programs_found`], too.
            WorkEvent::ExternalRun { run, state, takes_ms, retried_after_fatal: went_on, .. } => {
                self.node_runs.insert(*run, (*state, *takes_ms));
                self.retried_after_permanent_failure.extend(went_on.then_some(*run));
            }
            WorkEvent::WebhookEnded { run, state, is_dead } => self.webhooks.push((*run, *state, *is_dead)),
            WorkEvent::FailedOneShot { task, is_dead } => self.failing_webhooks.push((*task, *is_dead)),
            WorkEvent::Callback { run, state, attempt } => self.callbacks.push((*run, *state, *attempt)),
            WorkEvent::FanOut(joined) => {
                // The cancel of a run cancels its parts.
                if let Some(at) = self.cancel_requested.get(&joined.run).copied() {
                    self.cancel_requested.extend(joined.assigned.iter().map(|(part, _)| (*part, at)));
                }
                self.fan_outs.push(joined);
            }
            WorkEvent::Output { run, output } => drop(self.outputs.insert(*run, (t, *output))),
            WorkEvent::Subscribed
            | WorkEvent::EventReceived { .. }
            | WorkEvent::EventsMissed
            | WorkEvent::PositionAhead => {}
            // See [`super::work_found`], [`super::fair_lines`] and [`super::restored_tasks`].
            WorkEvent::EmptyClaim { .. }
            | WorkEvent::StageChanged(_)
            | WorkEvent::TaskLimit { .. }
            | WorkEvent::Restored { .. } => {}
            // See [`super::suited_workers`], [`super::shared_keys`], [`super::followed_once`] and [`super::work_counted`].
            WorkEvent::ZoneAttempt { .. }
            | WorkEvent::DedupTrigger { .. }
            | WorkEvent::ReplaceableRun { .. }
            | WorkEvent::RepeatedRequest { .. } => {}
            // See [`super::refusals`], [`super::parts_joined`] and [`super::reasons`].
            WorkEvent::Refused { .. }
            | WorkEvent::RetriedChild { .. }
            | WorkEvent::Explained { .. }
            | WorkEvent::AdmittedCount { .. } => {}
            WorkEvent::SuccessorClaimed { .. } | WorkEvent::CancelNotified { .. } => {}
            // See [`super::as_set_up`].
            WorkEvent::Attempted { .. }
            | WorkEvent::RetryDeferred { .. }
            | WorkEvent::RetryNowRequested { .. }
            | WorkEvent::UsedExpired { .. } => {}
            WorkEvent::Finished => self.closed = Some(t),
        }
    }

    fn lease_mut(&mut self, run: RunId, token: Token) -> Option<&mut WorkerLease<'h>> {
        self.runs.get_mut(&run)?.get_mut(&token)
    }
}
