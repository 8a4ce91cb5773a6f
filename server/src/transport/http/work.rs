//! Handlers for the worker protocol (claim, heartbeat, complete), queues, dead letters, workers, and explaining a run's
//! state.

use axum::body::Body;
use axum::extract::State;
use axum::{Extension, Json};
use campanile_model::api::{
    AppendLogsRequest, BeatRequest, BeatRun, Beaten, ClaimRequest, ClaimResponse, CompleteRequest, Completed,
    DeadAnswer, DeadRequest, LogsAppended, MachineReport, MachineStatus, Page, Problem, QUEUE_READ_ONLY_FIELDS,
    QueueView, RetryRequest, RunReport, RunSteps, RunView, StepsRequest, StepsResponse, Triggered, WhyView, WorkerView,
};
use campanile_model::{Code, QueueSettings, WorkerName, WorkerOrder, limits};
use campanile_store::WorkerQuery;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::runs::RunPath;
use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Consistency, DeadLetterFilter, Principal};
use crate::transport::common::batch_items::read_report;
use crate::transport::common::extract::{
    Empty, NoBody, PageReadParams, Params, ReadParams, ResourcePath, Segments, body, idempotency, json, page_position,
    page_size, page_token, read_json,
};

/// A response whose items succeed or fail separately. If one lacks a permission, the extension makes the auth layer
/// audit a denial.
type PartialResponse<T> = (Option<Extension<Code>>, Json<T>);

fn partial_response<T>(response: T, is_forbidden: bool) -> PartialResponse<T> {
    (is_forbidden.then_some(Extension(Code::Forbidden)), Json(response))
}

fn is_forbidden(code: &str) -> bool {
    code == Code::Forbidden.as_str()
}

/// Claims waiting runs from a worker's queues. If there are none, waits up to `wait` for some.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CLAIM.route, operation_id = op::CLAIM.name, tag = "work", request_body = ClaimRequest,
    responses((status = 200, body = ClaimResponse), (status = 404, description = "None of the queues exists", body = Problem))))]
pub async fn claim(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<PartialResponse<ClaimResponse>> {
    let claimed = api.service.claim(&caller, ns, json(request, &[]).await?).await?;
    let completions = claimed.completions.iter().filter_map(|run| run.code.as_deref());
    let heartbeats = claimed.heartbeats.iter().filter_map(|run| run.code.as_deref());
    let queues = claimed.refused.iter().map(|queue| queue.code.as_str());
    let is_forbidden = queues.chain(completions).chain(heartbeats).any(is_forbidden);
    Ok(partial_response(claimed, is_forbidden))
}

/// Renews a worker's leases (heartbeat), and reports the runs that it has lost. Each run gets its own result.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::BEAT.route, operation_id = op::BEAT.name, tag = "work", request_body = BeatRequest,
    responses((status = 200, body = Beaten))))]
pub async fn beat(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<PartialResponse<Beaten>> {
    let Beaten { runs } =
        read_report::<BeatRun>(request, limits::BEAT_RUNS).await?.heartbeat(&api, &caller, ns).await?;
    let is_forbidden = runs.iter().filter_map(|run| run.code.as_deref()).any(is_forbidden);
    Ok(partial_response(Beaten { runs }, is_forbidden))
}

/// Reports how runs ended. Each run gets its own result. A repeated completion gets the same result as the first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::COMPLETE.route, operation_id = op::COMPLETE.name, tag = "work", request_body = CompleteRequest,
    responses((status = 200, body = Completed))))]
pub async fn complete(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<PartialResponse<Completed>> {
    let report = read_report::<RunReport>(request, limits::CLAIM_RUNS as usize).await?;
    let completed = report.complete(&api, &caller, ns).await?;
    let is_forbidden = completed.runs.iter().filter_map(|run| run.code.as_deref()).any(is_forbidden);
    Ok(partial_response(completed, is_forbidden))
}

/// Stores or reads the steps of the durable functions that a worker holds. Each run gets its own result. A step that
/// is stored already is returned unchanged.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::STORE_STEPS.route, operation_id = op::STORE_STEPS.name, tag = "work", request_body = StepsRequest,
    responses((status = 200, body = StepsResponse))))]
pub async fn store_steps(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<PartialResponse<StepsResponse>> {
    let response = read_report::<RunSteps>(request, limits::REPORTED_STEPS).await?.store(&api, &caller, ns).await?;
    let is_forbidden = response.runs.iter().filter_map(|run| run.code.as_deref()).any(is_forbidden);
    Ok(partial_response(response, is_forbidden))
}

/// Adds lines to the logs of a worker's runs. Each run gets its own result. Logs are not replicated.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::APPEND_LOGS.route, operation_id = op::APPEND_LOGS.name, tag = "work", request_body = AppendLogsRequest,
    responses((status = 200, body = LogsAppended))))]
pub async fn append_logs(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<PartialResponse<LogsAppended>> {
    let appended = api.service.append_logs(&caller, &ns, json(request, &[]).await?).await?;
    let is_forbidden = appended.runs.iter().filter_map(|run| run.code.as_deref()).any(is_forbidden);
    Ok(partial_response(appended, is_forbidden))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct QueuesParams {
    /// `age` adds when each queue's oldest waiting run fired
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    include: Option<QueueExtra>,
    #[serde(default)]
    consistency: Consistency,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum QueueExtra {
    Age,
}

/// Lists all queues by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_QUEUES.route, operation_id = op::LIST_QUEUES.name, tag = "work",
    params(QueuesParams), responses((status = 200, body = Page<QueueView>))))]
pub async fn list_queues(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<QueuesParams>,
) -> ServiceResult<Json<Page<QueueView>>> {
    api.service.list_queues(&caller, &ns, params.include.is_some(), params.consistency).await.map(Json)
}

/// Reads a queue.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_QUEUE.route, operation_id = op::GET_QUEUE.name, tag = "work",
    responses((status = 200, body = QueueView), (status = 404, body = Problem))))]
pub async fn get_queue(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<QueueView>> {
    let (ns, name) = path.parts();
    api.service.get_queue(&caller, &ns, &name, params.consistency).await.map(Json)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PutQueueParams {
    /// Adds the queue to this set of definition files
    set: Option<String>,
}

#[derive(Deserialize)]
struct NamedPause {
    paused: Option<bool>,
}

/// Creates a queue or replaces its settings. Omitted settings take their defaults, but without `paused` a pause stays.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_QUEUE.route, operation_id = op::PUT_QUEUE.name, tag = "work", request_body = QueueSettings,
    params(PutQueueParams), responses((status = 200, body = QueueView))))]
pub async fn put_queue(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(PutQueueParams { set }): Params<PutQueueParams>,
    request: Body,
) -> ServiceResult<Json<QueueView>> {
    let (ns, name) = path.parts();
    let bytes = body(request, campanile_model::limits::BODY_BYTES).await?;
    let settings = read_json(&bytes, &QUEUE_READ_ONLY_FIELDS)?;
    let NamedPause { paused } = read_json(&bytes, &[])?;
    api.service.put_queue(&caller, ns, name, settings, paused.is_none(), set).await.map(Json)
}

/// Deletes a queue that has no waiting or leased runs.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_QUEUE.route, operation_id = op::DELETE_QUEUE.name, tag = "work",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem),
        (status = 409, description = "The queue is not empty", body = Problem))))]
pub async fn delete_queue(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    let (ns, name) = path.parts();
    api.service.delete_queue(&caller, ns, name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists a queue's waiting and leased runs, oldest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_QUEUED.route, operation_id = op::LIST_QUEUED.name, tag = "work",
    params(PageReadParams), responses((status = 200, body = Page<RunView>), (status = 404, body = Problem))))]
pub async fn list_queued(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<PageReadParams>,
) -> ServiceResult<Json<Page<RunView>>> {
    let (namespace, queue) = path.parts();
    let list = format!("queued/{namespace}/{queue}");
    let max = page_size(params.limit);
    let after = page_position(&list, params.page_token.as_deref())?;
    let (items, next) = api.service.list_queued(&caller, namespace, queue, max, after, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct DeadParams {
    /// Only runs of this task
    task: Option<String>,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// Lists a queue's dead letters (runs that failed permanently), oldest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_DEAD.route, operation_id = op::LIST_DEAD.name, tag = "work",
    params(DeadParams), responses((status = 200, body = Page<RunView>), (status = 404, body = Problem))))]
pub async fn list_dead(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<DeadParams>,
) -> ServiceResult<Json<Page<RunView>>> {
    let (namespace, queue) = path.parts();
    let list = format!("dead/{namespace}/{queue}?{:?}", params.task);
    let max = page_size(params.limit);
    let after = page_position(&list, params.page_token.as_deref())?;
    let filter = DeadLetterFilter { namespace, queue, task: params.task, max, after };
    let (items, next) = api.service.list_dead_letters(&caller, filter, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

/// Parses the body of a replay or purge. An empty body selects the oldest dead letters of all tasks.
fn parse_dead_request(bytes: &[u8]) -> ServiceResult<DeadRequest> {
    if bytes.is_empty() { Ok(DeadRequest::default()) } else { read_json(bytes, &[]) }
}

/// Replays dead letters as new runs.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::REPLAY_DEAD.route, operation_id = op::REPLAY_DEAD.name, tag = "work", request_body = Option<DeadRequest>,
    params(("Idempotency-Key" = Option<String>, Header, description = "With `runs`: makes the request safe to retry for 10 minutes")),
    responses((status = 200, body = DeadAnswer), (status = 404, body = Problem))))]
pub async fn replay_dead(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Json<DeadAnswer>> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let (namespace, queue) = path.parts();
    let idempotency = idempotency(&headers, &[b"replay", namespace.as_bytes(), queue.as_bytes(), &bytes])?;
    api.service
        .replay_or_purge(&caller, namespace, queue, parse_dead_request(&bytes)?, idempotency, true)
        .await
        .map(Json)
}

/// Removes runs from the dead letters. The runs stay readable for as long as their task's retention allows.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PURGE_DEAD.route, operation_id = op::PURGE_DEAD.name, tag = "work", request_body = Option<DeadRequest>,
    responses((status = 200, body = DeadAnswer), (status = 404, body = Problem))))]
pub async fn purge_dead(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<DeadAnswer>> {
    let request = parse_dead_request(&body(request, limits::BODY_BYTES).await?)?;
    let (namespace, queue) = path.parts();
    api.service.replay_or_purge(&caller, namespace, queue, request, None, false).await.map(Json)
}

/// Retries a finished run as a new run of the task's current definition. A payload in the request replaces the original
/// one.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RETRY_RUN.route, operation_id = op::RETRY_RUN.name, tag = "runs", request_body = Option<RetryRequest>,
    params(("Idempotency-Key" = Option<String>, Header, description = "Makes the request safe to retry for 10 minutes")),
    responses((status = 202, body = Triggered), (status = 404, body = Problem),
        (status = 409, description = "The run has not finished", body = Problem))))]
pub async fn retry(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<(StatusCode, Json<Triggered>)> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let run = path.run()?;
    let idempotency = idempotency(&headers, &[b"retry", run.to_string().as_bytes(), &bytes])?;
    // Without a body, the payload stays the same.
    let text = if bytes.is_empty() { b"{}" } else { &bytes[..] };
    let request: RetryRequest = read_json(text, &[])?;
    Ok((StatusCode::ACCEPTED, Json(api.service.retry(&caller, path.ns, run, request, idempotency).await?)))
}

/// Lists the workers that have made a claim, by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_WORKERS.route, operation_id = op::LIST_WORKERS.name, tag = "work",
    params(PageReadParams), responses((status = 200, body = Page<WorkerView>))))]
pub async fn list_workers(
    State(api): State<Api>,
    caller: Principal,
    Segments(namespace): Segments<String>,
    Params(params): Params<PageReadParams>,
) -> ServiceResult<Json<Page<WorkerView>>> {
    let list = format!("workers/{namespace}");
    let after = page_position(&list, params.page_token.as_deref())?;
    let query = WorkerQuery { namespace, after, max: page_size(params.limit) };
    let (items, next) = api.service.list_workers(&caller, query, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

/// Pauses a worker: it gets no new runs until it is resumed.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PAUSE_WORKER.route, operation_id = op::PAUSE_WORKER.name, tag = "work",
    responses((status = 200, body = WorkerView), (status = 404, body = Problem))))]
pub async fn pause_worker(
    api: State<Api>,
    caller: Principal,
    path: Segments<ResourcePath>,
    params: Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<WorkerView>> {
    set_worker_mode(api, caller, path, params, WorkerOrder::Pause).await
}

/// Drains a worker: it gets no new runs, and is told to exit after finishing the runs that it holds.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::DRAIN_WORKER.route, operation_id = op::DRAIN_WORKER.name, tag = "work",
    responses((status = 200, body = WorkerView), (status = 404, body = Problem))))]
pub async fn drain_worker(
    api: State<Api>,
    caller: Principal,
    path: Segments<ResourcePath>,
    params: Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<WorkerView>> {
    set_worker_mode(api, caller, path, params, WorkerOrder::Drain).await
}

/// Resumes a worker, so that it can claim runs again.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RESUME_WORKER.route, operation_id = op::RESUME_WORKER.name, tag = "work",
    responses((status = 200, body = WorkerView), (status = 404, body = Problem))))]
pub async fn resume_worker(
    api: State<Api>,
    caller: Principal,
    path: Segments<ResourcePath>,
    params: Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<WorkerView>> {
    set_worker_mode(api, caller, path, params, WorkerOrder::Work).await
}

/// Forgets a worker that is lost or has signed off, so that broadcasts and alerts no longer name it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::FORGET_WORKER.route, operation_id = op::FORGET_WORKER.name, tag = "work",
    responses((status = 204, description = "Forgotten"), (status = 404, body = Problem))))]
pub async fn forget_worker(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    let (namespace, name) = path.parts();
    api.service.forget_worker(&caller, WorkerName { namespace, name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reports that a worker is a machine with a lasting name, or signs it off.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::REPORT_MACHINE.route, operation_id = op::REPORT_MACHINE.name, tag = "work",
    request_body = MachineReport,
    responses((status = 200, body = MachineStatus))))]
pub async fn report_machine(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<MachineStatus>> {
    let (namespace, name) = path.parts();
    api.service.report_machine(&caller, WorkerName { namespace, name }, json(request, &[]).await?).await.map(Json)
}

async fn set_worker_mode(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    mode: WorkerOrder,
) -> ServiceResult<Json<WorkerView>> {
    let (namespace, name) = path.parts();
    api.service.set_worker_mode(&caller, WorkerName { namespace, name }, mode).await.map(Json)
}

/// Explains what a run is waiting for.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::WHY.route, operation_id = op::WHY.name, tag = "work",
    responses((status = 200, body = WhyView), (status = 404, body = Problem))))]
pub async fn why(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<WhyView>> {
    api.service.explain_run(&caller, &path.ns, path.run()?, params.consistency).await.map(Json)
}
