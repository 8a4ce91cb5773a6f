//! The service `Workers`.

use campanile_model::api::{
    BeatRun, BeatenRun, ClaimRequest, ClaimedAttempt, CompletedRun, FailureKind, Holding, RetryAsked, RunReport,
    WorkResult,
};
use campanile_model::{Code, Ratio, RunId, Token, WorkerOrder, limits};
use campanile_proto::v1::{self as pb, completion::Retry, workers_server::Workers};
use tonic::Request;

use super::call::Call;
use super::events::event;
use super::fields::{
    duration, json_text, optional, part, read_duration, read_enum, read_json, same_variant, step_context, timestamp,
};
use super::runs::STATES;
use super::status::{any_forbidden, item_error, partial_response};
use super::{Answer, Handlers};
use crate::service::{ServiceError, ServiceResult, check_count};
use crate::transport::common::batch_items::{InvalidItem, WorkerReport};

/// How deep a checkpoint or an output sits in a body of the HTTP API.
const LEVELS_AROUND: usize = 3;

#[tonic::async_trait]
impl Workers for Handlers {
    async fn claim(&self, request: Request<pb::WorkersClaimRequest>) -> Answer<pb::WorkersClaimResponse> {
        let (call, message) = Call::of(request)?;
        let defaults = ClaimRequest::new(message.worker, message.queues);
        let read = |item: &pb::Completion| read_item(&item.run, item.fencing_token, |run| read_completion(run, item));
        let completions: Result<Vec<RunReport>, InvalidItem> = message.completions.iter().map(read).collect();
        let request = ClaimRequest {
            claim_id: optional(message.claim_id),
            max: if message.max == 0 && message.ahead == 0 { defaults.max } else { message.max },
            ahead: message.ahead,
            confirm: message.confirm,
            completions: completions.map_err(|item| ServiceError(item.error))?,
            wait: read_duration("wait", message.wait)?.unwrap_or(defaults.wait),
            lease: read_duration("lease", message.lease)?.unwrap_or(defaults.lease),
            capacity: message.capacity,
            labels: message.labels,
            zone: optional(message.zone),
            version: optional(message.version),
            handlers: optional(message.handlers),
            ..defaults
        };
        let claimed = call.api.service.claim(&call.caller, call.namespace, request).await?;
        let cancelled = claimed.cancelled.iter();
        let refused = claimed.refused.into_iter();
        let response = pb::WorkersClaimResponse {
            runs: claimed.runs.into_iter().map(claimed_run).collect(),
            heartbeat_within: duration(claimed.beat_within),
            cancelled: cancelled
                .map(|held| pb::CancelledRun { run: held.run.to_string(), fencing_token: held.token.0 })
                .collect(),
            mode: same_variant!(claimed.order, WorkerOrder => WorkerMode: Work | Pause | Drain),
            refused: refused
                .filter_map(|it| Some((it.queue, item_error(Some(it.code), Some(it.detail), None)?)))
                .collect(),
            completions: claimed.completions.into_iter().map(|result| completion_result(result, None)).collect(),
        };
        let rejected = response.completions.iter().flat_map(|result| &result.error);
        let is_forbidden = any_forbidden(response.refused.values().chain(rejected));
        Ok(partial_response(response, is_forbidden))
    }

    async fn heartbeat(&self, request: Request<pb::WorkersHeartbeatRequest>) -> Answer<pb::WorkersHeartbeatResponse> {
        let (call, pb::WorkersHeartbeatRequest { worker, runs, .. }) = Call::of(request)?;
        check_count("runs", runs.len(), limits::BEAT_RUNS)?;
        let read = |item: &pb::Heartbeat| read_item(&item.run, item.fencing_token, |run| read_heartbeat(run, item));
        let report = WorkerReport { worker, runs: runs.iter().map(read).collect() };
        let fields = invalid_fields(&report);
        let results = report.heartbeat(&call.api, &call.caller, call.namespace).await?.runs;
        let results: Vec<_> =
            results.into_iter().zip(fields).map(|(result, field)| heartbeat_result(result, field)).collect();
        let is_forbidden = any_forbidden(results.iter().flat_map(|result| &result.error));
        Ok(partial_response(pb::WorkersHeartbeatResponse { results }, is_forbidden))
    }

    async fn complete(&self, request: Request<pb::WorkersCompleteRequest>) -> Answer<pb::WorkersCompleteResponse> {
        let (call, pb::WorkersCompleteRequest { worker, runs, .. }) = Call::of(request)?;
        check_count("runs", runs.len(), limits::CLAIM_RUNS as usize)?;
        let read = |item: &pb::Completion| read_item(&item.run, item.fencing_token, |run| read_completion(run, item));
        let report = WorkerReport { worker, runs: runs.iter().map(read).collect() };
        let fields = invalid_fields(&report);
        let results = report.complete(&call.api, &call.caller, call.namespace).await?.runs;
        let results: Vec<_> =
            results.into_iter().zip(fields).map(|(result, field)| completion_result(result, field)).collect();
        let is_forbidden = any_forbidden(results.iter().flat_map(|result| &result.error));
        Ok(partial_response(pb::WorkersCompleteResponse { results }, is_forbidden))
    }
}

/// Reads an item's run, and then the rest of it.
fn read_item<T>(run: &str, token: u64, read: impl FnOnce(RunId) -> ServiceResult<T>) -> Result<T, InvalidItem> {
    let id = run.parse::<RunId>().ok();
    let item = id.map_or_else(|| Err(ServiceError::field(Code::InvalidField, "run", "this is not a run id")), read);
    item.map_err(|error| InvalidItem { run: id, token: Some(Token(token)), error: error.0 })
}

/// Returns for each item the field that could not be read, if any.
fn invalid_fields<T>(report: &WorkerReport<Result<T, InvalidItem>>) -> Vec<Option<String>> {
    report.runs.iter().map(|item| item.as_ref().err()?.error.field.clone()).collect()
}

fn read_heartbeat(run: RunId, item: &pb::Heartbeat) -> ServiceResult<BeatRun> {
    if item.progress.is_some_and(|progress| !(0.0..=1.0).contains(&progress)) {
        return Err(ServiceError::field(Code::LimitExceeded, "progress", "must be between 0 and 1"));
    }
    let progress = item.progress.map(|progress| Ratio((progress * f64::from(Ratio::ONE.0)).round() as u32));
    let checkpoint = read_json("checkpoint_json", &item.checkpoint_json, LEVELS_AROUND)?;
    Ok(BeatRun { progress, checkpoint, ..BeatRun::new(run, Token(item.fencing_token)) })
}

fn read_completion(run: RunId, item: &pb::Completion) -> ServiceResult<RunReport> {
    let result = match read_enum("result", item.result)? {
        pb::WorkResult::Unspecified => return Err(ServiceError::field(Code::InvalidField, "result", "it is required")),
        pb::WorkResult::Succeed => WorkResult::Succeed,
        pb::WorkResult::Fail => WorkResult::Fail,
        pb::WorkResult::Release => WorkResult::Release,
        pb::WorkResult::Decline => WorkResult::Decline,
    };
    let retry = match item.retry {
        None | Some(Retry::NeverRetry(false)) => None,
        Some(Retry::NeverRetry(true)) => Some(RetryAsked::Never),
        Some(Retry::RetryAfter(after)) => read_duration("retry_after", Some(after))?.map(RetryAsked::After),
    };
    let failure = match read_enum("failure", item.failure)? {
        pb::FailureKind::Unspecified => item.outcome_unknown.then_some(FailureKind::Unknown),
        pb::FailureKind::Error => Some(FailureKind::Error),
        pb::FailureKind::Refused => Some(FailureKind::Refused),
        pb::FailureKind::Unknown => Some(FailureKind::Unknown),
    };
    Ok(RunReport {
        output: read_json("output_json", &item.output_json, LEVELS_AROUND)?,
        error: optional(item.error.clone()),
        retry,
        stack: optional(item.stack.clone()),
        unhandled: item.unhandled,
        failure,
        ..RunReport::new(run, Token(item.fencing_token), result)
    })
}

fn claimed_run(run: ClaimedAttempt) -> pb::ClaimedRun {
    pb::ClaimedRun {
        run: run.run.to_string(),
        fencing_token: run.token.0,
        task: run.task,
        queue: run.queue,
        attempt: run.attempt,
        scheduled_at: Some(timestamp(run.scheduled_at)),
        occurrence_id: run.occurrence.to_string(),
        payload_json: json_text(run.payload),
        checkpoint_json: json_text(run.checkpoint),
        expires_in: duration(run.expires_in),
        traceparent: run.traceparent.unwrap_or_default(),
        tracestate: run.tracestate.unwrap_or_default(),
        workflow: run.workflow.map(step_context),
        part: run.part.map(part),
        event: run.event.map(event),
        confirmed: run.confirmed,
    }
}

fn heartbeat_result(result: BeatenRun, field: Option<String>) -> pb::HeartbeatResult {
    pb::HeartbeatResult {
        run: result.run.to_string(),
        state: same_variant!(result.state, Holding => LeaseState: Ok | Cancel | Lost | Refused),
        expires_in: result.expires_in.and_then(duration),
        error: item_error(result.code, result.reason.clone(), field),
        reason: result.reason.unwrap_or_default(),
    }
}

fn completion_result(result: CompletedRun, field: Option<String>) -> pb::CompletionResult {
    let state = STATES.iter().find(|(state, _)| Some(state.as_str()) == result.state.as_deref());
    pb::CompletionResult {
        run: result.run.to_string(),
        state: state.map_or(0, |(_, message)| (*message).into()),
        error: item_error(result.code, result.detail, field),
    }
}
