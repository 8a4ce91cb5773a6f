//! Handlers that write, read, list, pause, resume, trigger and preview tasks.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{Change, NextView, Page, Preview, TaskView, TaskWritten, TriggerRequest, Triggered};
use campanile_model::{
    Code, DeleteTask, Idempotency, PauseTask, PreparedPut, PutMode, PutTask, ResumeTask, RunContext, TaskId, TaskName,
    TaskReply, TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_store::TaskQuery;
use http::header::{ETAG, LOCATION};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Deserialize;

use super::extract::{
    Empty, NoBody, Params, ReadParams, ResourcePath, Segments, body, idempotency, if_match, page_position, page_size,
    page_token, put_mode, read_json, reject_conditions, trace,
};
use super::{Api, ServiceResult};
use crate::definition::{self, Definition, PastInstants};
use crate::service::{Consistency, Principal, ServiceError};

/// Creates a task, or updates it to this definition.
#[utoipa::path(put, path = "/v1/namespaces/{ns}/tasks/{name}", tag = "tasks", operation_id = "put_task", request_body = campanile_model::TaskSpec,
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name"),
        ("If-Match" = Option<String>, Header, description = "Update only if the task is at this version; `*` matches any version"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: create only")),
    responses((status = 201, body = TaskWritten), (status = 200, body = TaskWritten),
        (status = 412, description = "The task is at another version", body = campanile_model::api::Problem)))]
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
    let mut definition = definition::read(&body(request, limits::BODY_BYTES).await?, api.service.clock.now())?;
    definition.spec.carried = run_context(&api, &headers);
    if definition.name.as_ref().is_some_and(|name| *name != task.name) {
        return Err(ServiceError::field(
            Code::InvalidField,
            "name",
            "the name in the body differs from the name in the path",
        ));
    }
    // An unnamed task is addressed by its id. Do not let a body that was read from one task overwrite another.
    let is_other_task = |id: TaskId| task.name.parse::<TaskId>().is_ok_and(|path_id| path_id != id);
    if definition.id.is_some_and(is_other_task) {
        return Err(ServiceError::field(
            Code::InvalidField,
            "id",
            "the id in the body differs from the id in the path",
        ));
    }
    write_task(&api, &caller, task, definition, mode, None).await
}

/// Creates a task. A task without a name is addressed by its id.
#[utoipa::path(post, path = "/v1/namespaces/{ns}/tasks", tag = "tasks", operation_id = "create_task", request_body = campanile_model::TaskSpec,
    params(("ns" = String, Path, description = "Namespace"),
        ("Idempotency-Key" = Option<String>, Header, description = "Makes the request safe to retry for 10 minutes")),
    responses((status = 201, body = TaskWritten),
        (status = 409, description = "The name is taken", body = campanile_model::api::Problem),
        (status = 422, description = "The key was used for another request", body = campanile_model::api::Problem)))]
pub async fn post(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    reject_conditions(&headers, &["If-Match"])?;
    let bytes = body(request, limits::BODY_BYTES).await?;
    let idempotency = idempotency(&headers, &[b"create", ns.as_bytes(), &bytes])?;
    let mut definition = definition::read(&bytes, api.service.clock.now())?;
    definition.name.as_deref().map_or(Ok(()), definition::check_name)?;
    definition.spec.carried = run_context(&api, &headers);
    let task = TaskName { namespace: ns, name: definition.name.clone().unwrap_or_default() };
    write_task(&api, &caller, task, definition, PutMode::Create, idempotency).await
}

/// Returns the version that a write is conditional on. If `If-Match` lists several, picks the task's current version
/// when it is among them, and otherwise the first.
async fn if_version(api: &Api, task: &TaskName, headers: &HeaderMap) -> ServiceResult<Option<u32>> {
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

/// Returns the request's trace context, which the runs of the written tasks inherit.
pub(super) fn run_context(api: &Api, headers: &HeaderMap) -> Option<Box<RunContext>> {
    let trace = trace(headers, api.service.replica.levels().current()).filter(|_| api.service.supports_traces());
    trace.map(|trace| Box::new(RunContext { trace: Some(trace), ..RunContext::default() }))
}

async fn write_task(
    api: &Api,
    caller: &Principal,
    task: TaskName,
    definition: Definition,
    mode: PutMode,
    idempotency: Option<Idempotency>,
) -> ServiceResult<Response> {
    let Definition { spec, warnings, initial_status: begins, decided_until, .. } = definition;
    let now = api.service.clock.now();
    let prepared = decided_until.map(PreparedPut::restored);
    let put = PutTask { task: task.clone(), spec: spec.clone(), mode, begins, idempotency, prepared };
    let reply = api.service.put_task(caller, put).await?;
    let past = PastInstants::of(&spec, now).warnings(&reply);
    let unmatched = api.service.selector_warnings(&task.namespace, &[&spec]).await;
    let mut result = write_response_with_advice(api, &task, reply, Some(&spec)).await;
    result.warnings.extend(warnings);
    result.warnings.extend(unmatched.into_iter().flatten());
    if result.change != Change::Unchanged {
        result.warnings.extend(past);
    }
    if (result.change, result.state) == (Change::Updated, TaskStatus::Finished) {
        result.warnings.extend(definition::spent_delays(&spec, now));
    }
    let status = if result.change == Change::Created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = (status, Json(&result)).into_response();
    set_etag(&mut response, result.version);
    // Escape slashes, because the name is a single path segment.
    let name = result.name.replace('/', "%2F");
    if status == StatusCode::CREATED
        && let Ok(location) = HeaderValue::from_str(&format!("/v1/namespaces/{}/tasks/{name}", task.namespace))
    {
        response.headers_mut().insert(LOCATION, location);
    }
    Ok(response)
}

/// Builds the response to a task write from the log's reply.
pub(super) fn write_response(task: &TaskName, reply: TaskReply) -> TaskWritten {
    TaskWritten {
        id: reply.id,
        namespace: task.namespace.clone(),
        name: if task.name.is_empty() { reply.id.to_string() } else { task.name.clone() },
        version: reply.version,
        state: reply.status,
        change: reply.change.into(),
        next: reply.next.map(NextView::from),
        warnings: Vec::new(),
        fired: None,
        live_runs: Vec::new(),
    }
}

/// Builds the response to a task write, with its consequences: warnings, whether the task fired, and its live runs.
async fn write_response_with_advice(
    api: &Api,
    task: &TaskName,
    reply: TaskReply,
    spec: Option<&TaskSpec>,
) -> TaskWritten {
    let advice = api.service.advise(&task.namespace, &reply, spec).await;
    TaskWritten {
        warnings: advice.warnings,
        fired: advice.fired,
        live_runs: advice.live_runs,
        ..write_response(task, reply)
    }
}

fn set_etag(response: &mut Response, version: u32) {
    if let Ok(etag) = HeaderValue::from_str(&format!("\"{version}\"")) {
        response.headers_mut().insert(ETAG, etag);
    }
}

/// Reads a task.
#[utoipa::path(get, path = "/v1/namespaces/{ns}/tasks/{name}", tag = "tasks", operation_id = "get_task",
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name or id"),
        ("consistency" = Option<String>, Query, description = "`stale` reads this node's local state, which may lag behind the leader")),
    responses((status = 200, body = TaskView), (status = 404, body = campanile_model::api::Problem)))]
pub async fn get(
    State(api): State<Api>,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Response> {
    let task = api.service.get_task(&path.task(), params.consistency).await?;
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
    label: Option<String>,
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
#[utoipa::path(get, path = "/v1/namespaces/{ns}/tasks", tag = "tasks", operation_id = "list_tasks",
    params(("ns" = String, Path, description = "Namespace"),
        ("prefix" = Option<String>, Query, description = "Names that start with this"),
        ("state" = Option<String>, Query, description = "active, paused or finished"),
        ("due_after" = Option<String>, Query, description = "Next occurrence due at or after this time"),
        ("due_before" = Option<String>, Query, description = "Next occurrence due before this time"),
        ("label" = Option<String>, Query, description = "key=value. The tasks of fanned-out parts are listed only with a label or prefix filter"),
        ("limit" = Option<usize>, Query, description = "Page size, 1 to 1000"),
        ("page_token" = Option<String>, Query, description = "`next_page_token` of the previous page"),
        ("consistency" = Option<String>, Query, description = "`stale` reads this node's local state, which may lag behind the leader")),
    responses((status = 200, body = Page<TaskView>)))]
pub async fn list(
    State(api): State<Api>,
    Segments(ns): Segments<String>,
    Params(params): Params<ListParams>,
) -> ServiceResult<Json<Page<TaskView>>> {
    let label = params
        .label
        .as_deref()
        .map(|label| {
            label
                .split_once('=')
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .ok_or_else(|| ServiceError::field(Code::InvalidField, "label", "a label filter must be key=value"))
        })
        .transpose()?;
    let list = format!(
        "tasks/{ns}?{:?}{:?}{:?}{:?}{:?}",
        params.prefix, params.state, params.due_after, params.due_before, params.label
    );
    let query = TaskQuery {
        exclude_parts: label.is_none() && params.prefix.is_none(),
        name_prefix: params.prefix.unwrap_or_default(),
        status: params.state.map(TaskStatus::from),
        due_from: params.due_after,
        due_until: params.due_before,
        label,
        max: page_size(params.limit)?,
        after: page_position(&list, params.page_token.as_deref())?,
        namespace: ns,
    };
    let (items, next) = api.service.list_tasks(query, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteParams {
    #[serde(default)]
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
#[utoipa::path(delete, path = "/v1/namespaces/{ns}/tasks/{name}", tag = "tasks", operation_id = "delete_task",
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name or id"),
        ("runs" = Option<String>, Query, description = "What to do with live runs: keep (they finish) or cancel"),
        ("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten), (status = 404, body = campanile_model::api::Problem)))]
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
    let delete = DeleteTask { task: task.clone(), if_version: if_version(&api, &task, &headers).await?, cancel_runs };
    let reply = api.service.delete_task(&caller, delete).await?;
    Ok(Json(write_response_with_advice(&api, &task, reply, None).await))
}

/// Pauses a task: its occurrences are skipped until it is resumed. A one-shot is held, and fires when it is resumed.
#[utoipa::path(post, path = "/v1/namespaces/{ns}/tasks/{name}/pause", tag = "tasks", operation_id = "pause_task",
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name or id"),
        ("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten)))]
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
    let pause = PauseTask { task: task.clone(), if_version: if_version(&api, &task, &headers).await? };
    let reply = api.service.pause_task(&caller, pause).await?;
    Ok(Json(write_response_with_advice(&api, &task, reply, None).await))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResumeParams {
    #[serde(default)]
    skip: bool,
}

/// Resumes a paused task with its next occurrence.
#[utoipa::path(post, path = "/v1/namespaces/{ns}/tasks/{name}/resume", tag = "tasks", operation_id = "resume_task",
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name or id"),
        ("skip" = Option<bool>, Query, description = "Record a one-shot that came due during the pause as paused, instead of firing it"),
        ("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten)))]
pub async fn resume(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(ResumeParams { skip }): Params<ResumeParams>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<Json<TaskWritten>> {
    reject_conditions(&headers, &["If-None-Match"])?;
    let task = path.task();
    let resume = ResumeTask { task: task.clone(), if_version: if_version(&api, &task, &headers).await? };
    Ok(Json(write_response(&task, api.service.resume_task(&caller, resume, skip).await?)))
}

/// Fires a task now, regardless of its schedules and even if it is paused. A payload in the request replaces the
/// task's.
#[utoipa::path(post, path = "/v1/namespaces/{ns}/tasks/{name}/trigger", tag = "tasks", operation_id = "trigger_task", request_body = Option<TriggerRequest>,
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name or id"),
        ("Idempotency-Key" = Option<String>, Header, description = "Makes the request safe to retry for 10 minutes")),
    responses((status = 202, body = Triggered)))]
pub async fn trigger(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    reject_conditions(&headers, &["If-Match", "If-None-Match"])?;
    let (task, bytes) = (path.task(), body(request, limits::BODY_BYTES).await?);
    let (namespace, name) = (task.namespace.as_bytes(), task.name.as_bytes());
    let idempotency = if bytes.is_empty() {
        idempotency(&headers, &[b"trigger", namespace, name])?
    } else {
        idempotency(&headers, &[b"trigger", namespace, name, &bytes])?
    };
    let TriggerRequest { payload } = if bytes.is_empty() { TriggerRequest::default() } else { read_json(&bytes, &[])? };
    let triggered = api
        .service
        .trigger_task(&caller, task, (payload, trace(&headers, api.service.replica.levels().current())), idempotency)
        .await?;
    Ok((StatusCode::ACCEPTED, Json(triggered)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreviewParams {
    count: Option<usize>,
    after: Option<Timestamp>,
    #[serde(default)]
    consistency: Consistency,
}

impl PreviewParams {
    fn count(&self) -> ServiceResult<usize> {
        match self.count {
            None => Ok(10),
            Some(count) if (1..=limits::PREVIEW_COUNT).contains(&count) => Ok(count),
            Some(count) => Err(ServiceError::field(
                Code::LimitExceeded,
                "count",
                format!("{count} is not between 1 and {}", limits::PREVIEW_COUNT),
            )),
        }
    }
}

/// Lists the next occurrences of a task.
#[utoipa::path(get, path = "/v1/namespaces/{ns}/tasks/{name}/preview", tag = "tasks", operation_id = "preview_task",
    params(("ns" = String, Path, description = "Namespace"), ("name" = String, Path, description = "Task name or id"),
        ("count" = Option<usize>, Query, description = "Number of occurrences, 1 to 1000; 10 by default"),
        ("after" = Option<String>, Query, description = "Start after this time; now by default")),
    responses((status = 200, body = Preview)))]
pub async fn preview(
    State(api): State<Api>,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<PreviewParams>,
) -> ServiceResult<Json<Preview>> {
    let count = params.count()?;
    api.service.preview_task(&path.task(), params.after, count, params.consistency).await.map(Json)
}

/// Lists the next occurrences that a definition would have, without storing it.
#[utoipa::path(post, path = "/v1/namespaces/{ns}/preview", tag = "tasks", operation_id = "preview", request_body = campanile_model::TaskSpec,
    params(("ns" = String, Path, description = "Namespace"),
        ("count" = Option<usize>, Query, description = "Number of occurrences, 1 to 1000; 10 by default"),
        ("after" = Option<String>, Query, description = "Start after this time; now by default")),
    responses((status = 200, body = Preview)))]
pub async fn preview_definition(
    State(api): State<Api>,
    Segments(ns): Segments<String>,
    Params(params): Params<PreviewParams>,
    request: Body,
) -> ServiceResult<Json<Preview>> {
    let count = params.count()?;
    let definition = definition::read(&body(request, limits::BODY_BYTES).await?, api.service.clock.now())?;
    let task = TaskName { namespace: ns, name: definition.name.unwrap_or_default() };
    api.service.preview_definition(task, definition.spec, params.after, count).await.map(Json)
}
