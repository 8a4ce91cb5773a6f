//! Handlers that write, read, list, pause, resume, trigger and preview tasks.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{Change, Page, Preview, TaskView, TaskWritten};
use campanile_model::{DeleteTask, PauseTask, PutMode, ResumeTask, TaskName, TaskStatus, Timestamp};
use campanile_store::TaskQuery;
use http::header::{ETAG, LOCATION};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Deserialize;

use super::filters::Labelled;
use super::{Api, ServiceResult};
use crate::definition;
use crate::service::operations as op;
use crate::service::{Consistency, Principal, PutRequest, TaskExtra};
use crate::transport::common::extract::trace;
use crate::transport::common::extract::{
    Empty, NoBody, Params, ResourcePath, Segments, body, idempotency, if_match, page_position, page_size, page_token,
    put_mode, reject_conditions,
};
use crate::transport::common::requests::read_definition;

/// Creates a task, or updates it to this definition.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_TASK.route, operation_id = op::PUT_TASK.name, tag = "tasks", request_body = campanile_model::TaskSpec,
    params(("If-Match" = Option<String>, Header, description = "Update only if the task is at this version; `*` matches any version"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: create only")),
    responses((status = 201, body = TaskWritten), (status = 200, body = TaskWritten),
        (status = 412, description = "The task is at another version", body = campanile_model::api::Problem))))]
pub async fn put(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    let task = path.task();
    let mode = put_mode(&headers, if_version(&api, &task, &headers).await?)?;
    let definition = read_definition(&api, body(request, op::PUT_TASK.body_bytes).await?).await?;
    write_task(
        &api,
        &caller,
        PutRequest { task, definition, mode, idempotency: None, trace: trace(&headers), rollback_of: None },
    )
    .await
}

/// Creates a task. A task without a name is addressed by its id.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CREATE_TASK.route, operation_id = op::CREATE_TASK.name, tag = "tasks", request_body = campanile_model::TaskSpec,
    params(("Idempotency-Key" = Option<String>, Header, description = "Makes the request safe to retry for 10 minutes")),
    responses((status = 201, body = TaskWritten),
        (status = 409, description = "The name is taken", body = campanile_model::api::Problem),
        (status = 422, description = "The key was used for another request", body = campanile_model::api::Problem))))]
pub async fn post(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    reject_conditions(&headers, &["If-Match"])?;
    let bytes = body(request, op::CREATE_TASK.body_bytes).await?;
    let idempotency = idempotency(&headers, &[b"create", ns.as_bytes(), &bytes])?;
    let definition = read_definition(&api, bytes).await?;
    definition.name.as_deref().map_or(Ok(()), definition::check_name)?;
    let task = TaskName { namespace: ns, name: definition.name.clone().unwrap_or_default() };
    let mode = PutMode::Create;
    let trace = trace(&headers);
    write_task(&api, &caller, PutRequest { task, definition, mode, idempotency, trace, rollback_of: None }).await
}

/// Returns the version that a write is conditional on. If `If-Match` lists several, picks the task's current version
/// when it is among them, and otherwise the first.
pub(super) async fn if_version(api: &Api, task: &TaskName, headers: &HeaderMap) -> ServiceResult<Option<u32>> {
    let allowed = if_match(headers)?;
    if allowed.len() > 1 {
        api.service.barrier(Consistency::Linearizable).await?;
        let current = api.service.view().find_task(task)?.map(|task| task.version);
        if current.is_some_and(|version| allowed.contains(&version)) {
            return Ok(current);
        }
    }
    Ok(allowed.first().copied())
}

/// Writes a task, and responds with its version and, if it is new, its location.
async fn write_task(api: &Api, caller: &Principal, request: PutRequest) -> ServiceResult<Response> {
    let result = api.service.put_task(caller, request).await?;
    let status = if result.change == Change::Created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = (status, Json(&result)).into_response();
    set_etag(&mut response, result.version);
    // Escape slashes, because the name is a single path segment.
    let name = result.name.replace('/', "%2F");
    if status == StatusCode::CREATED
        && let Ok(location) = HeaderValue::from_str(&format!("/v1/namespaces/{}/tasks/{name}", result.namespace))
    {
        response.headers_mut().insert(LOCATION, location);
    }
    Ok(response)
}

fn set_etag(response: &mut Response, version: u32) {
    if let Ok(etag) = HeaderValue::from_str(&format!("\"{version}\"")) {
        response.headers_mut().insert(ETAG, etag);
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct GetParams {
    /// `status` adds the last result, the last success and the consecutive failures; `summary` also the latest runs and the schedules in words
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    include: Option<TaskExtra>,
    /// `stale` reads this node's local state, which may lag behind the leader
    #[serde(default)]
    consistency: Consistency,
}

/// Reads a task.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_TASK.route, operation_id = op::GET_TASK.name, tag = "tasks",
    params(GetParams),
    responses((status = 200, body = TaskView), (status = 404, body = campanile_model::api::Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<GetParams>,
) -> ServiceResult<Response> {
    let task = api.service.get_task(&caller, &path.task(), params.include, params.consistency).await?;
    let version = task.version;
    let mut response = Json(task).into_response();
    set_etag(&mut response, version);
    Ok(response)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListParams {
    prefix: Option<String>,
    state: Option<StateFilter>,
    due_after: Option<Timestamp>,
    due_before: Option<Timestamp>,
    search: Option<String>,
    #[serde(default)]
    failing: bool,
    include: Option<TaskExtra>,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// The task states that a list can be filtered by. Deleted tasks are never listed.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StateFilter {
    Active,
    Paused,
    Finished,
}

impl From<StateFilter> for TaskStatus {
    fn from(filter: StateFilter) -> Self {
        match filter {
            StateFilter::Active => Self::Active,
            StateFilter::Paused => Self::Paused,
            StateFilter::Finished => Self::Finished,
        }
    }
}

/// Lists tasks by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_TASKS.route, operation_id = op::LIST_TASKS.name, tag = "tasks",
    params(("prefix" = Option<String>, Query, description = "Names that start with this"),
        ("state" = Option<String>, Query, description = "active, paused or finished"),
        ("due_after" = Option<String>, Query, description = "Next occurrence due at or after this time"),
        ("due_before" = Option<String>, Query, description = "Next occurrence due before this time"),
        ("search" = Option<String>, Query, description = "Names that contain this, in any case"),
        ("failing" = Option<bool>, Query, description = "Only tasks with a failed run and no success since"),
        ("label" = Option<String>, Query, description = "key=value. If it is repeated, all must match. The tasks of fanned-out parts are listed only with a label or prefix filter"),
        ("limit" = Option<usize>, Query, description = "Page size, 1 to 1000"),
        ("page_token" = Option<String>, Query, description = "`next_page_token` of the previous page"),
        ("include" = Option<String>, Query, description = "`status` adds the last result, the last success and the consecutive failures; `summary` also the latest runs and the schedules in words"),
        ("consistency" = Option<String>, Query, description = "`stale` reads this node's local state, which may lag behind the leader")),
    responses((status = 200, body = Page<TaskView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Labelled(params, labels): Labelled<ListParams>,
) -> ServiceResult<Json<Page<TaskView>>> {
    // Newer filters only append to this text, so that nodes of the last release accept this build's page tokens.
    let mut texts = labels.iter().map(|(key, value)| format!("{key}={value}"));
    let mut list = format!(
        "tasks/{ns}?{:?}{:?}{:?}{:?}{:?}",
        params.prefix,
        params.state,
        params.due_after,
        params.due_before,
        texts.next()
    );
    list.extend(texts.chain(params.search.clone()).map(|text| format!("{text:?}")));
    list.push_str(if params.failing { "failing" } else { "" });
    let query = TaskQuery {
        name_part: params.search.unwrap_or_default().to_ascii_lowercase(),
        failing: params.failing,
        exclude_parts: labels.is_empty() && params.prefix.is_none(),
        name_prefix: params.prefix.unwrap_or_default(),
        status: params.state.map(TaskStatus::from),
        due_from: params.due_after,
        due_until: params.due_before,
        labels,
        max: page_size(params.limit),
        after: page_position(&list, params.page_token.as_deref())?,
        namespace: ns,
    };
    let (items, next) = api.service.list_tasks(&caller, query, params.include, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct DeleteParams {
    /// What to do with live runs: keep (they finish) or cancel
    #[serde(default)]
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    runs: LiveRunsPolicy,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LiveRunsPolicy {
    #[default]
    Keep,
    Cancel,
}

/// Deletes a task. After the response, the task fires no more. The response says whether it had fired, and which runs
/// are still live.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_TASK.route, operation_id = op::DELETE_TASK.name, tag = "tasks",
    params(DeleteParams,
        ("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten), (status = 404, body = campanile_model::api::Problem))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<DeleteParams>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<Json<TaskWritten>> {
    reject_conditions(&headers, &["If-None-Match"])?;
    let task = path.task();
    let cancel_runs = params.runs == LiveRunsPolicy::Cancel;
    let delete = DeleteTask {
        task: task.clone(),
        if_version: if_version(&api, &task, &headers).await?,
        cancel_runs,
        only_closes: false,
    };
    api.service.delete_task(&caller, delete).await.map(Json)
}

/// Pauses a task: its occurrences are skipped until it is resumed. A one-shot is held, and fires when it is resumed.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PAUSE_TASK.route, operation_id = op::PAUSE_TASK.name, tag = "tasks",
    params(("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten))))]
pub async fn pause(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<Json<TaskWritten>> {
    reject_conditions(&headers, &["If-None-Match"])?;
    let task = path.task();
    let pause = PauseTask { task: task.clone(), if_version: if_version(&api, &task, &headers).await?, author: None };
    api.service.pause_task(&caller, pause).await.map(Json)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct ResumeParams {
    /// Record a one-shot that came due during the pause as paused, instead of firing it
    #[serde(default)]
    skip: bool,
    /// Warn about what it would start, and change nothing
    #[serde(default)]
    dry_run: bool,
}

/// Resumes a paused task with its next occurrence.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RESUME_TASK.route, operation_id = op::RESUME_TASK.name, tag = "tasks",
    params(ResumeParams,
        ("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten))))]
pub async fn resume(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(ResumeParams { skip, dry_run }): Params<ResumeParams>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<Json<TaskWritten>> {
    reject_conditions(&headers, &["If-None-Match"])?;
    let task = path.task();
    let resume = ResumeTask { task: task.clone(), if_version: if_version(&api, &task, &headers).await?, author: None };
    if dry_run {
        return api.service.plan_resume(&caller, resume, skip).await.map(Json);
    }
    api.service.resume_task(&caller, resume, skip).await.map(Json)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PreviewParams {
    /// Number of occurrences, 1 to 1000; 10 by default
    count: Option<usize>,
    /// Start after this time; now by default
    after: Option<Timestamp>,
    #[serde(default)]
    consistency: Consistency,
}

/// The number of occurrences in a preview, unless the request gives a count.
const PREVIEW_COUNT: usize = 10;

/// Lists the next occurrences of a task.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::PREVIEW_TASK.route, operation_id = op::PREVIEW_TASK.name, tag = "tasks",
    params(PreviewParams), responses((status = 200, body = Preview))))]
pub async fn preview(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<PreviewParams>,
) -> ServiceResult<Json<Preview>> {
    let count = params.count.unwrap_or(PREVIEW_COUNT);
    api.service.preview_task(&caller, &path.task(), params.after, count, params.consistency).await.map(Json)
}

/// Lists the next occurrences that a definition would have, without storing it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PREVIEW.route, operation_id = op::PREVIEW.name, tag = "tasks", request_body = campanile_model::TaskSpec,
    params(PreviewParams), responses((status = 200, body = Preview))))]
pub async fn preview_definition(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<PreviewParams>,
    request: Body,
) -> ServiceResult<Json<Preview>> {
    let count = params.count.unwrap_or(PREVIEW_COUNT);
    let definition = read_definition(&api, body(request, op::PREVIEW.body_bytes).await?).await?;
    let task = TaskName { namespace: ns, name: definition.name.clone().unwrap_or_default() };
    api.service.preview_definition(&caller, task, definition, params.after, count).await.map(Json)
}
