//! The service `Runs`.

use campanile_model::api::{RescheduleRequest, RetryRequest, RunSelection, RunView};
use campanile_model::{AttemptRecord, AttemptResult, RunState};
use campanile_proto::v1::{self as pb, runs_server::Runs};
use campanile_store::{RunFilter, RunQuery};
use tonic::{Request, Response};

use super::call::Call;
use super::events::event;
use super::fields::{
    Paging, json_text, optional, part, read_duration, read_enum, read_json, read_timestamp, rename_field, same_variant,
    started_run, step_context, text, timestamp,
};
use super::status::item_error;
use super::{Answer, Handlers};
use crate::service::{Consistency, RunAction, ServiceResult};
use crate::transport::common::requests::{change_runs, parse_run};

pub const STATES: [(RunState, pb::RunState); 8] = [
    (RunState::Pending, pb::RunState::Pending),
    (RunState::Running, pb::RunState::Running),
    (RunState::Retrying, pb::RunState::Retrying),
    (RunState::Succeeded, pb::RunState::Succeeded),
    (RunState::Failed, pb::RunState::Failed),
    (RunState::Cancelled, pb::RunState::Cancelled),
    (RunState::TimedOut, pb::RunState::TimedOut),
    (RunState::Missed, pb::RunState::Missed),
];

#[tonic::async_trait]
impl Runs for Handlers {
    async fn get(&self, request: Request<pb::RunsGetRequest>) -> Answer<pb::RunsGetResponse> {
        let (call, message) = Call::of(request)?;
        let id = parse_run(&message.run)?;
        let wait = call.wait(message.wait)?;
        let view = call.api.service.get_run(&call.caller, &call.namespace, id, wait, Consistency::Linearizable).await?;
        wait.map_or(Ok(()), |_| call.recheck())?;
        Ok(Response::new(pb::RunsGetResponse { run: Some(run(view)) }))
    }

    async fn list(&self, request: Request<pb::RunsListRequest>) -> Answer<pb::RunsListResponse> {
        let (call, pb::RunsListRequest { task, state, page_size, page_token, run_labels, delayed, .. }) =
            Call::of(request)?;
        let is_filtered = !run_labels.is_empty() || delayed.is_some();
        let filters = if is_filtered { format!("{run_labels:?}{delayed:?}") } else { String::new() };
        let paging = Paging::new(format!("runs/{}/{task}?{state}{filters}", call.namespace), page_size, page_token)?;
        let state = read_state("state", state)?;
        let service = &call.api.service;
        let after = paging.after.clone();
        let max = paging.max;
        let (runs, next) = if task.is_empty() || is_filtered {
            let filter = RunFilter {
                namespace: call.namespace,
                states: state.into_iter().collect(),
                run_labels: run_labels.into_iter().collect(),
                task: optional(task),
                delayed,
                after,
                max,
                ..RunFilter::default()
            };
            service.find_runs(&call.caller, filter, Consistency::Linearizable).await?
        } else {
            let query = RunQuery { state, max, after };
            service.list_runs(&call.caller, call.task(task), query, Consistency::Linearizable).await?
        };
        let runs = runs.into_iter().map(run).collect();
        Ok(Response::new(pb::RunsListResponse { runs, next_page_token: paging.next_token(next) }))
    }

    async fn cancel(&self, request: Request<pb::RunsCancelRequest>) -> Answer<pb::RunsCancelResponse> {
        let (call, message) = Call::of(request)?;
        Ok(Response::new(pb::RunsCancelResponse { run: Some(cancel(&call, &message.run, message.grace).await?) }))
    }

    async fn retry(&self, request: Request<pb::RunsRetryRequest>) -> Answer<pb::RunsRetryResponse> {
        let (call, pb::RunsRetryRequest { run, payload_json, idempotency_key, force, .. }) = Call::of(request)?;
        let idempotency = call.idempotency(&idempotency_key, "retry", &[&run, &payload_json])?;
        let request =
            RetryRequest { payload: read_json("payload_json", &payload_json, 1)?, force, ..RetryRequest::default() };
        let started =
            call.api.service.retry(&call.caller, call.namespace, parse_run(&run)?, request, idempotency).await;
        let started = started.map_err(rename_field("payload", "payload_json"))?;
        Ok(Response::new(pb::RunsRetryResponse { run: Some(started_run(&started)) }))
    }

    async fn reschedule(&self, request: Request<pb::RunsRescheduleRequest>) -> Answer<pb::RunsRescheduleResponse> {
        let (Call { api, caller, namespace, .. }, message) = Call::of(request)?;
        let request = RescheduleRequest::new(read_duration("delay", message.delay)?, read_timestamp("at", message.at)?);
        let view = api.service.reschedule_run(&caller, &namespace, parse_run(&message.run)?, request).await?;
        Ok(Response::new(pb::RunsRescheduleResponse { run: Some(run(view)) }))
    }

    async fn cancel_matching(
        &self,
        request: Request<pb::RunsCancelMatchingRequest>,
    ) -> Answer<pb::RunsCancelMatchingResponse> {
        let (call, message) = Call::of(request)?;
        let (runs, next_page_token) = change_matching(call, message.selection, RunAction::Cancel).await?;
        Ok(Response::new(pb::RunsCancelMatchingResponse { runs, next_page_token }))
    }

    async fn retry_matching(
        &self,
        request: Request<pb::RunsRetryMatchingRequest>,
    ) -> Answer<pb::RunsRetryMatchingResponse> {
        let (call, message) = Call::of(request)?;
        let (runs, next_page_token) = change_matching(call, message.selection, RunAction::Retry).await?;
        Ok(Response::new(pb::RunsRetryMatchingResponse { runs, next_page_token }))
    }
}

/// Returns the runs of one page, and the token of the next.
async fn change_matching(
    Call { api, caller, namespace, .. }: Call,
    message: Option<pb::RunSelection>,
    action: RunAction,
) -> ServiceResult<(Vec<pb::SelectedRun>, String)> {
    let message = message.unwrap_or_default();
    let mut selection = RunSelection::default();
    for state in message.states {
        selection.states.extend(read_state("states", state)?);
    }
    selection.task = optional(message.task);
    selection.delayed = message.delayed;
    selection.run_labels = message.run_labels;
    selection.labels = message.labels;
    selection.since = read_timestamp("since", message.since)?;
    selection.until = read_timestamp("until", message.until)?;
    selection.all = message.all;
    selection.dry_run = message.dry_run;
    selection.max = (message.page_size > 0).then_some(message.page_size);
    selection.page_token = optional(message.page_token);
    let page =
        change_runs(&api, &caller, namespace, action, selection).await.map_err(rename_field("max", "page_size"))?;
    let runs = page.runs.into_iter().map(|item| pb::SelectedRun {
        run: item.run.to_string(),
        retried_as: text(item.retried_as),
        error: item_error(item.code, item.detail, None),
    });
    Ok((runs.collect(), text(page.next_page_token)))
}

fn read_state(field: &str, state: i32) -> ServiceResult<Option<RunState>> {
    let wanted: pb::RunState = read_enum(field, state)?;
    Ok(STATES.iter().find(|(_, message)| *message == wanted).map(|(state, _)| *state))
}

pub async fn cancel(call: &Call, id: &str, grace: Option<prost_types::Duration>) -> ServiceResult<pb::Run> {
    let grace = read_duration("grace", grace)?.unwrap_or_default();
    call.api.service.cancel_run(&call.caller, &call.namespace, parse_run(id)?, grace).await.map(run)
}

pub fn state(state: RunState) -> i32 {
    STATES.iter().find(|(own, _)| *own == state).map_or(0, |(_, message)| (*message).into())
}

fn run(view: RunView) -> pb::Run {
    pb::Run {
        id: view.id.to_string(),
        occurrence_id: view.occurrence_id.to_string(),
        task_id: view.task_id.to_string(),
        task: view.task.unwrap_or_default(),
        version: view.version,
        state: state(view.state),
        attempt: view.attempt,
        fencing_token: view.fencing_token.0,
        scheduled_at: Some(timestamp(view.scheduled_at)),
        fired_at: Some(timestamp(view.fired_at)),
        retry_at: view.retry_at.map(timestamp),
        finished_at: view.finished_at.map(timestamp),
        attempts: view.attempts.into_iter().map(attempt).collect(),
        queue: view.queue.unwrap_or_default(),
        worker: view.worker.unwrap_or_default(),
        progress: view.progress.map(f64::from),
        payload_json: json_text(view.payload),
        output_json: json_text(view.output),
        retry_of: text(view.retry_of),
        retried_as: text(view.retried_as),
        workflow: view.workflow.map(step_context),
        part: view.part.map(part),
        event: view.event.map(event),
        due_at: Some(timestamp(view.due_at)),
        delayed: view.delayed,
        labels: view.labels,
        stack: text(view.stack),
        error: text(view.error),
    }
}

fn attempt(record: AttemptRecord) -> pb::Attempt {
    let AttemptRecord { number, result, ended_at, status, error, .. } = record;
    let result = same_variant!(result, AttemptResult => AttemptResult: Succeeded | Failed | TimedOut | Cancelled | OutcomeUnknown);
    pb::Attempt { number, result, ended_at: Some(timestamp(ended_at)), status, error }
}
