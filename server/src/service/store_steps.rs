//! Stores and reads the steps of durable functions for their workers. A fault in one run's item affects no other run.

use std::collections::BTreeSet;

use campanile_model::api::{ClaimedJournal, RunSteps, RunStepsResult, StepReport, StepsResponse};
use campanile_model::{
    Code, Command, Json, Level, Millis, Reply, Run, RunId, StepChange, StepWrite, StepsReply, StoreSteps, WorkState,
    WorkerName, limits, parse_node_worker, text,
};
use campanile_raft::Lane;
use campanile_seam::knob;
use campanile_store::{StoreResult, View};

use super::field_checks::{check_bytes, check_count, check_worker};
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::error::unexpected_reply;

impl Service {
    /// Returns a result for each run. An item that failed to parse arrives as `Err`, holding its result.
    pub async fn store_steps(
        &self,
        by: &Principal,
        worker: WorkerName,
        runs: Vec<Result<RunSteps, RunStepsResult>>,
    ) -> ServiceResult<StepsResponse> {
        self.authorize(&op::STORE_STEPS, by, Some(&worker.namespace)).await?;
        self.check_steps_request(by, &worker, &runs).await?;
        let mut response = StepsResponse::default();
        let mut commands = Vec::new();
        let mut waiting = Vec::new();
        let mut room = knob!(PageBytes, limits::PAGE_BYTES) as u64;
        let mut repeats = Repeats::default();
        for item in runs {
            let item = match item {
                Ok(item) => item,
                Err(result) => {
                    response.runs.push(result);
                    continue;
                }
            };
            let run = item.run;
            let token = item.token;
            let view = self.view();
            let held = self.forbidden(by, &worker.namespace, run)?.map_or_else(|| held_run(&view, &worker, &item), Err);
            let result = match (held, item.after) {
                (Err(error), _) => refused_steps(run, naming(item.steps.first().map(|it| &it.step), error)),
                (Ok(held), Some(after)) if item.steps.is_empty() => read_page(&view, &held, after, &mut room)?,
                (Ok(_), Some(_)) => {
                    refused_steps(run, ServiceError::field(Code::InvalidField, "after", "not with `steps`"))
                }
                (Ok(held), None) if repeats.add(&view, &held, &item.steps)? > limits::PAGE_BYTES as u64 => {
                    refused_steps(run, ServiceError::new(Code::Overloaded, "the request repeats too many large steps"))
                }
                (Ok(_), None) => {
                    let names: Vec<String> = item.steps.iter().map(|report| report.step.clone()).collect();
                    let mut steps = Vec::new();
                    let invalid = item
                        .steps
                        .into_iter()
                        .try_for_each(|it| checked(it, view.level()).map(|it| steps.push(it)))
                        .err();
                    commands.push(Command::StoreSteps(Box::new(StoreSteps {
                        worker: worker.clone(),
                        run,
                        token,
                        steps,
                    })));
                    waiting.push((response.runs.len(), run, names, invalid));
                    RunStepsResult::default()
                }
            };
            response.runs.push(result);
        }
        let replies = if commands.is_empty() { Vec::new() } else { self.propose(Lane::Outcome, by, commands).await? };
        for ((index, run, names, invalid), reply) in waiting.into_iter().zip(replies) {
            response.runs[index] = match reply {
                Reply::Steps(mut reply) => {
                    let error = reply.refusal.take().map(ServiceError).or(invalid);
                    let error = error.map(|error| naming(names.get(reply.rows.len()), error));
                    result_of(run, *reply, error)
                }
                Reply::Rejected(rejection) => refused_steps(run, naming(names.first(), rejection.into())),
                other => return Err(unexpected_reply(&other, "steps")),
            };
        }
        Ok(response)
    }

    /// Validates a request, and catches up with the leader unless this node knows enough to answer it.
    async fn check_steps_request(
        &self,
        by: &Principal,
        worker: &WorkerName,
        runs: &[Result<RunSteps, RunStepsResult>],
    ) -> ServiceResult<()> {
        if !by.is_cluster() || parse_node_worker(&worker.name).is_none() {
            check_worker(&worker.name)?;
        }
        check_count("runs", runs.len(), limits::REPORTED_STEPS)?;
        check_count("steps", runs.iter().flatten().map(|item| item.steps.len()).sum(), limits::REPORTED_STEPS)?;
        // This node may not have applied the claim, or the steps to read.
        let is_known = |item: &RunSteps| item.after.is_none() && held_run(&self.view(), worker, item).is_ok();
        if runs.is_empty() || !runs.iter().flatten().all(is_known) {
            self.barrier(Consistency::Linearizable).await?;
        }
        check_namespace(&self.view(), &worker.namespace)?;
        Ok(())
    }

    /// Describes the journal of a claimed run whose task is durable, or that has one.
    pub(super) fn claimed_journal(&self, view: &View, run: &Run, max_attempts: u32) -> StoreResult<ClaimedJournal> {
        let mut claimed = ClaimedJournal::default();
        claimed.seed =
            format!("{}/{}", self.replica.cluster_id().map(|id| id.tag()).unwrap_or_default(), run.work_id());
        claimed.first_run = Some(run.details.journal.map_or(run.id, |link| link.id));
        claimed.rows = view.chains().journal(run)?.map_or(0, |journal| journal.rows);
        claimed.attempts_left = max_attempts.saturating_sub(run.counted_attempts());
        // A lost attempt may have sent a step, which only the next attempt can name.
        claimed.announce = run.work_state() == WorkState::InDoubt;
        Ok(claimed)
    }
}

/// Counts the bytes that a response would have for steps that are stored already.
#[derive(Default)]
struct Repeats {
    named: BTreeSet<(RunId, String)>,
    bytes: u64,
}

impl Repeats {
    fn add(&mut self, view: &View, run: &Run, steps: &[StepReport]) -> StoreResult<u64> {
        let journal = view.chains().journal(run)?.unwrap_or_default();
        for StepReport { step, .. } in steps {
            self.bytes += view.chains().find_row(&journal, step)?.map_or(0, |row| row.bytes());
            self.bytes += if self.named.insert((run.id, step.clone())) { 0 } else { limits::OUTPUT_BYTES as u64 };
        }
        Ok(self.bytes)
    }
}

fn held_run(view: &View, worker: &WorkerName, item: &RunSteps) -> ServiceResult<Run> {
    let is_held = |run: &Run| {
        run.token == item.token
            && run.lease().is_some_and(|lease| lease.worker == worker.name)
            && run.work.as_ref().is_some_and(|work| work.route.namespace == worker.namespace)
    };
    view.run(item.run)?
        .filter(is_held)
        .ok_or_else(|| ServiceError::new(Code::LeaseLost, "this worker does not hold the run"))
}

/// Reads at least one step, and more while the response has `room` in bytes.
fn read_page(view: &View, run: &Run, after: u32, room: &mut u64) -> StoreResult<RunStepsResult> {
    let journal = view.chains().journal(run)?.unwrap_or_default();
    let mut rows = Vec::new();
    for row in view.chains().rows(&journal, after).take(limits::PAGE_ITEMS) {
        let row = row?;
        *room = room.saturating_sub(row.bytes());
        rows.push(row);
        if *room == 0 {
            break;
        }
    }
    let next = rows.last().map(|last| last.position + 1).filter(|next| *next < journal.rows);
    // A worker would take a message for a step that its code has not reached.
    rows.retain(|row| !row.is_message());
    let mut result = result_of(run.id, view.chains().steps_reply(run, &journal, rows, view.level())?, None);
    result.next = next;
    Ok(result)
}

fn result_of(run: RunId, reply: StepsReply, error: Option<ServiceError>) -> RunStepsResult {
    let mut result = RunStepsResult::default();
    match error {
        Some(error) => result = refused_steps(run, error),
        None => {
            result.run = run;
            result.status = 200;
        }
    }
    result.steps = reply.rows.into_iter().map(|row| row.view(run)).collect();
    result.attempts_left = reply.attempts_left;
    result.full = reply.is_full;
    result.cancelled = reply.is_cancelled;
    result.announce = reply.is_in_doubt;
    result
}

pub fn refused_steps(run: RunId, error: ServiceError) -> RunStepsResult {
    let mut result = RunStepsResult::default();
    result.run = run;
    result.status = error.status().as_u16();
    result.code = Some(error.0.code.as_str().to_owned());
    result.detail = Some(error.detail());
    result
}

fn naming(step: Option<&String>, error: ServiceError) -> ServiceError {
    let Some(step) = step.map(|step| text::shorten(step.clone(), limits::STEP_NAME_BYTES)) else { return error };
    ServiceError::new(error.0.code, format!("step {step:?}: {}", error.detail()))
}

fn checked(report: StepReport, level: Level) -> ServiceResult<StepWrite> {
    let StepReport { step, key, output, error, doubt, took, sleep, signal, timeout, task, payload, .. } = report;
    let invalid = |field, message: &str| Err(ServiceError::field(Code::InvalidField, field, message));
    let queue = signal.as_ref().and_then(|signal| signal.name.as_ref());
    let names = [("step", &step, limits::STEP_NAME_BYTES), ("key", &key, limits::STEP_KEY_BYTES)];
    for (field, text, max) in names.into_iter().chain(queue.map(|name| ("signal.name", name, limits::STEP_NAME_BYTES)))
    {
        check_bytes(field, text, max)?;
        if text.trim_matches('.').is_empty() || text.contains(char::is_control) {
            return invalid(field, "it must not be empty, have only dots, or have control characters");
        }
    }
    for (field, span) in [("sleep", sleep), ("timeout", timeout), ("took", took)] {
        if span > Some(limits::STEP_WAIT_MAX) {
            return Err(ServiceError::field(
                Code::LimitExceeded,
                field,
                format!("the limit is {}", limits::STEP_WAIT_MAX),
            ));
        }
    }
    let max_payload = if task.is_some() { level.payload_bytes() } else { limits::SIGNAL_BYTES };
    check_bytes("output", output.as_ref().map_or("", Json::as_str), level.output_bytes())?;
    check_bytes("payload", payload.as_ref().map_or("", Json::as_str), max_payload)?;
    if signal.is_none() && (timeout.is_some() || (payload.is_some() && task.is_none())) {
        return invalid("signal", "`timeout` needs it, and `payload` needs it or `task`");
    }
    let change = match (output, error, doubt, sleep, signal, task) {
        (output, None, None, None, None, None) => StepChange::Output(output),
        (None, Some(error), None, None, None, None) => StepChange::Error(text::shorten(error, limits::ERROR_BYTES)),
        (None, None, Some(doubt), None, None, None) => StepChange::Doubt(text::shorten(doubt, limits::ERROR_BYTES)),
        (None, None, None, Some(span), None, None) => StepChange::Sleep(span),
        (None, None, None, None, Some(signal), None) => {
            check_bytes("signal.prompt", signal.prompt.as_deref().unwrap_or_default(), limits::APPROVAL_TEXT_BYTES)?;
            match signal.name {
                None => StepChange::Wait { prompt: signal.prompt, data: payload, timeout },
                Some(queue) => StepChange::Listen { queue, prompt: signal.prompt, data: payload, timeout },
            }
        }
        (None, None, None, None, None, Some(task)) => {
            check_bytes("task", &task, limits::NAME_BYTES)?;
            StepChange::Call { task, payload }
        }
        _ => return invalid("steps", "a step has at most one of output, error, doubt, sleep, signal and task"),
    };
    Ok(StepWrite { name: step, key, took: took.unwrap_or(Millis(0)), change })
}
