//! Handlers for jobs: triggers, batches of them, rescheduling, and changes of the runs that match a filter.

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use campanile_model::api::{
    EraseRequest, ErasedRuns, JobLine, JobRequest, RescheduleRequest, RunSelection, RunView, SelectedRuns, Triggered,
};
use campanile_model::{Code, ContentKeys, Millis, Rejection, RunId, TaskName, limits};
use futures::future::Either;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::batch::{line_key, parse_lines, respond, split_lines};
use super::runs::RunPath;
use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Job, JobContext, Principal, RunAction, ServiceError};
use crate::transport::common::admission::{self, BatchPermit, BodyPermit};
use crate::transport::common::auth_layer::DeniedResources;
use crate::transport::common::extract::trace;
use crate::transport::common::extract::{
    Empty, Params, ResourcePath, Segments, body, check_idempotency_key, fingerprint, idempotency_key, json, read_json,
    reject_conditions,
};
use crate::transport::common::extract::{page_position, page_token};
use crate::transport::common::requests::change_runs;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct TriggerParams {
    /// How long to wait for the run to end, at most 60s
    wait: Option<Millis>,
}

/// Starts a run of a task, now or after a delay, even if the task is paused.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::TRIGGER_TASK.route, operation_id = op::TRIGGER_TASK.name, tag = "tasks", request_body = Option<JobRequest>,
    params(TriggerParams,
        ("Idempotency-Key" = Option<String>, Header, description = "Makes the request safe to retry for 10 minutes"),
        ("Idempotency-TTL" = Option<String>, Header, description = "How long the key is remembered instead, at most 30d")),
    responses((status = 202, body = Triggered))))]
pub async fn trigger(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(TriggerParams { wait }): Params<TriggerParams>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    let context = context_of(path.task(), &headers)?;
    let key = idempotency_key(&headers)?;
    let bytes = body(request, limits::BODY_BYTES).await?;
    let parts = [b"trigger", context.task.namespace.as_bytes(), context.task.name.as_bytes(), &bytes];
    let released_fingerprint = fingerprint(&parts[..parts.len() - usize::from(bytes.is_empty())]);
    let mut request = if bytes.is_empty() { JobRequest::default() } else { read_job(&bytes)? };
    drop(bytes);
    // The body goes first, because clients add a random header by themselves.
    request.key = request.key.or(key);
    let triggered = api.service.trigger_task(&caller, context, Job { request, released_fingerprint }, wait).await?;
    Ok((StatusCode::ACCEPTED, Json(triggered)).into_response())
}

/// Submits one job per line, in order. A line that is rejected does not affect the others.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::TRIGGER_BATCH.route, operation_id = op::TRIGGER_BATCH.name, tag = "tasks",
    request_body(content = String, content_type = "application/x-ndjson", description = "One body of a trigger per line, each with its own `key`"),
    params(("Idempotency-Key" = Option<String>, Header, description = "Gives each line without a `key` one, from its line number"),
        ("Idempotency-TTL" = Option<String>, Header, description = "How long the keys are remembered: 10m by default, at most 30d")),
    responses((status = 200, body = JobLine, content_type = "application/x-ndjson", description = "One result per line, in order"))))]
pub async fn trigger_batch(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    let context = context_of(path.task(), &headers)?;
    let key = idempotency_key(&headers)?;
    let namespace = context.task.namespace.clone();
    let (bytes, mut permit) = read_batch(&api, &caller, &namespace, request).await?;
    api.service.check_namespace(&namespace).await?;
    let mut contents = ContentKeys::default();
    let parse = move |number, text: &[u8]| {
        let mut job = read_job(text).map_err(|error| error.0)?;
        if let Some(key) = key.as_deref().filter(|_| job.key.is_none()) {
            job.key = Some(line_key(key, number));
            job.content_key = Some(contents.next(key, &job));
        }
        Ok(job)
    };
    let length = bytes.len();
    let parse_all = move || parse_lines(&bytes, "job", parse);
    let (numbers, jobs) = match &mut permit {
        Either::Left(_) => api.batches.compute_on(length, parse_all).await??,
        Either::Right(permit) => permit.parse(length, parse_all).await??,
    };
    let tasks: Vec<Option<String>> = jobs.iter().map(|job| job.as_ref().ok()?.task.clone()).collect();
    let results = api.service.trigger_batch(&caller, context, jobs).await?;
    let mut denied = DeniedResources::default();
    for (task, result) in tasks.into_iter().zip(&results) {
        if result.as_ref().is_err_and(|error| error.code == Code::Forbidden) {
            denied.0.extend(task);
        }
    }
    let mut response = respond(&api, numbers.into_iter().zip(results).collect(), result_line).await?;
    if !denied.0.is_empty() {
        response.extensions_mut().insert(denied);
    }
    Ok(response)
}

/// Admits a batch of jobs and reads it. A short one counts as an ordinary request, and takes no slot for batches: the
/// SDKs send concurrent triggers that way, from any number of processes.
async fn read_batch<'a>(
    api: &'a Api,
    caller: &Principal,
    namespace: &'a str,
    mut request: Body,
) -> ServiceResult<(Bytes, Either<Option<BodyPermit>, BatchPermit<'a>>)> {
    if request.size_hint().upper().is_some_and(|bytes| bytes <= limits::BODY_BYTES as u64)
        && let Ok(permit) = api.bodies.admit(&api.service.caller_key(caller), &request)
    {
        let bytes = body(request, limits::BODY_BYTES).await?;
        if split_lines(bytes.trim_ascii_end()).nth(limits::SHORT_BATCH_JOBS).is_none() {
            return Ok((bytes, Either::Left(permit)));
        }
        request = bytes.into();
    }
    let Some(permit) = api.batches.admit(namespace, &request) else { return Err(admission::reject(request).await) };
    Ok((body(request, limits::BATCH_BODY_BYTES).await?, Either::Right(permit)))
}

fn context_of(task: TaskName, headers: &HeaderMap) -> ServiceResult<JobContext> {
    reject_conditions(headers, &["If-Match", "If-None-Match"])?;
    let key_ttl = headers.get("idempotency-ttl").map(|ttl| String::from_utf8_lossy(ttl.as_bytes()).parse::<Millis>());
    let key_ttl = key_ttl.transpose();
    let key_ttl =
        key_ttl.map_err(|error| ServiceError::field(Code::InvalidField, "Idempotency-TTL", error.to_string()))?;
    let app = headers.get("campanile-app").map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
    Ok(JobContext { task, trace: trace(headers), key_ttl, app })
}

fn read_job(text: &[u8]) -> ServiceResult<JobRequest> {
    let job: JobRequest = read_json(text, &[])?;
    job.key.as_ref().map(|key| check_idempotency_key("key", key.as_bytes())).transpose()?;
    job.content_key.as_ref().map(|key| check_idempotency_key("content_key", key.as_bytes())).transpose()?;
    Ok(job)
}

fn result_line(line: usize, result: Result<Triggered, Rejection>) -> JobLine {
    match result.map_err(ServiceError) {
        Ok(job) => JobLine::Accepted { line, status: StatusCode::ACCEPTED.as_u16(), job },
        Err(error) => JobLine::Refused { line, status: error.status().as_u16(), error: error.problem() },
    }
}

/// Changes when a delayed job is due.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RESCHEDULE_RUN.route, operation_id = op::RESCHEDULE_RUN.name, tag = "runs", request_body = RescheduleRequest,
    responses((status = 200, body = RunView),
        (status = 409, description = "The run is already due, or has finished", body = campanile_model::api::Problem))))]
pub async fn reschedule(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<RunView>> {
    api.service.reschedule_run(&caller, &path.ns, path.run()?, json(request, &[]).await?).await.map(Json)
}

/// Cancels the runs that match a filter, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CANCEL_RUNS.route, operation_id = op::CANCEL_RUNS.name, tag = "runs", request_body = RunSelection,
    responses((status = 200, body = SelectedRuns))))]
pub async fn cancel_runs(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<SelectedRuns>> {
    change_runs(&api, &caller, ns, RunAction::Cancel, json(request, &[]).await?).await.map(Json)
}

/// Retries the runs that match a filter, a page at a time. Those that were already retried or purged are left out.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RETRY_RUNS.route, operation_id = op::RETRY_RUNS.name, tag = "runs", request_body = RunSelection,
    responses((status = 200, body = SelectedRuns))))]
pub async fn retry_runs(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<SelectedRuns>> {
    change_runs(&api, &caller, ns, RunAction::Retry, json(request, &[]).await?).await.map(Json)
}

/// Erases the data of the runs that have the given labels, and cancels the live ones, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::ERASE_RUNS.route, operation_id = op::ERASE_RUNS.name, tag = "runs", request_body = EraseRequest,
    responses((status = 200, body = ErasedRuns))))]
pub async fn erase_runs(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<ErasedRuns>> {
    let request: EraseRequest = json(request, &[]).await?;
    // The token of a dry run is refused otherwise: the real run would skip the pages before it.
    let list = format!("erase/{ns}?{:?}", (&request.run_labels, request.dry_run));
    let position = page_position(&list, request.page_token.as_deref())?;
    let after = position.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
    let (mut page, next) = api.service.erase_runs(&caller, ns, request, RunId(after)).await?;
    page.next_page_token = next.map(|run| page_token(&list, &run.0.to_be_bytes()));
    Ok(Json(page))
}

/// Moves the live runs that match a filter to the queue that their task has now, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::MOVE_RUNS.route, operation_id = op::MOVE_RUNS.name, tag = "runs", request_body = RunSelection,
    responses((status = 200, body = SelectedRuns))))]
pub async fn move_runs(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<SelectedRuns>> {
    change_runs(&api, &caller, ns, RunAction::Move, json(request, &[]).await?).await.map(Json)
}
