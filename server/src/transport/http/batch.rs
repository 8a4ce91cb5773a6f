//! Creates many tasks in one request, and has what other batches share with that. The request and the response are
//! NDJSON, with one result per input line, in order. An invalid line never fails the other lines.

use std::io::BufRead;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use campanile_model::api::{BatchLine, Change, DeletedTasks, Synced, TaskWritten};
use campanile_model::{Code, Idempotency, Rejection, Timestamp, limits};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};

use super::{Api, ServiceResult};
use crate::definition;
use crate::service::operations as op;
use crate::service::{BatchItem, Principal, ServiceError, batch_too_long};
use crate::transport::common::admission;
use crate::transport::common::extract::trace;
use crate::transport::common::extract::{
    Empty, Params, Segments, body, fingerprint, idempotency_key, json, read_json, reject_conditions,
};
use crate::transport::common::problem;

/// The approximate size of one line of the response.
const RESULT_LINE_BYTES: usize = 256;
const NDJSON: &str = "application/x-ndjson";

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct BatchParams {
    /// `create`; `upsert`, which updates existing tasks too; or `dry_run`, which reports what `upsert` would do
    #[serde(default)]
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    mode: crate::service::BatchMode,
}

/// Writes one task per line. By default, a line is rejected if its name is taken.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CREATE_BATCH.route, operation_id = op::CREATE_BATCH.name, tag = "tasks",
    request_body(content = String, content_type = "application/x-ndjson", description = "One definition per line, with an optional name"),
    params(BatchParams,
        ("Idempotency-Key" = Option<String>, Header, description = "Makes the batch safe to retry for 10 minutes: accepted lines are not applied again")),
    responses((status = 200, body = BatchLine, content_type = "application/x-ndjson", description = "One result per line, in order"))))]
pub async fn post(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(BatchParams { mode }): Params<BatchParams>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Response> {
    reject_conditions(&headers, &["If-Match", "If-None-Match"])?;
    let key = idempotency_key(&headers)?;
    let Some(mut permit) = api.batches.admit(&ns, &request) else { return Err(admission::reject(request).await) };
    let bytes = body(request, limits::BATCH_BODY_BYTES).await?;
    api.service.check_namespace(&ns).await?;
    let now = api.service.clock.now();
    let level = api.service.level();
    let namespace = ns.clone();
    let (numbers, items) =
        permit.parse(bytes.len(), move || parse_batch(&bytes, &namespace, key.as_deref(), now, level)).await??;
    let results = api.service.create_tasks(&caller, &ns, items, mode, trace(&headers)).await?;
    respond(&api, numbers.into_iter().zip(results).collect(), result_line).await
}

/// Deletes up to 10,000 tasks. With `cancel_runs`, none of their runs starts while those of the others are cancelled.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::DELETE_TASKS.route, operation_id = op::DELETE_TASKS.name, tag = "tasks", request_body = campanile_model::api::DeleteTasks,
    responses((status = 200, body = DeletedTasks))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<axum::Json<DeletedTasks>> {
    let results = api.service.delete_tasks(&caller, &ns, json(request, &[]).await?).await?;
    let items = results.into_iter().zip(1..).map(|(result, line)| result_line(line, result)).collect();
    Ok(axum::Json(DeletedTasks { items }))
}

/// Makes the namespace's tasks match an app's code. It also needs the permission `read`. Several callers may sync at
/// once, and a sync that has failed halfway is completed by its repeat.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SYNC_TASKS.route, operation_id = op::SYNC_TASKS.name, tag = "tasks", request_body = campanile_model::api::SyncRequest,
    responses((status = 200, body = Synced))))]
pub async fn sync(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<axum::Json<Synced>> {
    let request = read_json(&body(request, op::SYNC_TASKS.body_bytes).await?, &[])?;
    api.service.sync_tasks(&caller, &ns, request).await.map(axum::Json)
}

/// Builds the response to a batch from each line's number and result.
pub(super) async fn respond<T: Send + 'static, L: serde::Serialize + 'static>(
    api: &Api,
    results: Vec<(usize, Result<T, Rejection>)>,
    result_line: fn(usize, Result<T, Rejection>) -> L,
) -> ServiceResult<Response> {
    if let Some(rejection) = common_server_error(&results) {
        return Err(ServiceError(rejection.clone()));
    }
    let is_forbidden = |code: &Code| matches!(code, Code::Unauthenticated | Code::Forbidden);
    let forbidden = results.iter().filter_map(|(_, result)| Some(result.as_ref().err()?.code)).find(is_forbidden);
    let text = api
        .batches
        .compute_on(results.len() * RESULT_LINE_BYTES, move || {
            encode_lines(results.into_iter().map(|(line, result)| result_line(line, result)))
        })
        .await?;
    let mut response = text.map_err(encoding_error)?.into_response();
    // Lets the auth layer audit the denial, as it does when a whole request is denied.
    if let Some(code) = forbidden {
        response.extensions_mut().insert(code);
    }
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    Ok(response)
}

fn encode_lines(lines: impl ExactSizeIterator<Item: serde::Serialize>) -> serde_json::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(lines.len() * RESULT_LINE_BYTES);
    for line in lines {
        serde_json::to_writer(&mut text, &line)?;
        text.push(b'\n');
    }
    Ok(text)
}

fn encoding_error(error: serde_json::Error) -> ServiceError {
    ServiceError::new(Code::Internal, format!("cannot encode the response: {error}"))
}

/// Returns the server error with which every line failed, if all have the same code. That error then becomes the
/// response, so that a client that only checks the status backs off before it retries.
fn common_server_error<T>(results: &[(usize, Result<T, Rejection>)]) -> Option<&Rejection> {
    let (_, first) = results.first()?;
    let first = first.as_ref().err().filter(|rejection| problem::status(rejection.code).is_server_error())?;
    let same = |result: &Result<T, Rejection>| result.as_ref().is_err_and(|other| other.code == first.code);
    results.iter().all(|(_, result)| same(result)).then_some(first)
}

fn result_line(line: usize, result: Result<TaskWritten, Rejection>) -> BatchLine {
    match result {
        Ok(task) => {
            let status = if task.change == Change::Created { 201 } else { 200 };
            BatchLine::Written { line, status, task }
        }
        Err(rejection) => {
            let error = ServiceError(rejection);
            BatchLine::Refused { line, status: error.status().as_u16(), error: error.problem() }
        }
    }
}

/// The numbers of the lines that are not blank, and their content.
type NumberedLines<T> = (Vec<usize>, Vec<Result<T, Rejection>>);

/// Returns the lines without their newlines. Unlike `split`, this searches many bytes at a time.
pub(super) fn split_lines(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let start = rest;
        let length = rest.skip_until(b'\n').ok().filter(|length| *length > 0)?;
        let line = &start[..length];
        Some(line.strip_suffix(b"\n").unwrap_or(line))
    })
}

/// Parses the lines that are not blank. `what` names the content of a line.
pub(super) fn parse_lines<T>(
    bytes: &[u8],
    what: &str,
    mut parse: impl FnMut(usize, &[u8]) -> Result<T, Rejection>,
) -> ServiceResult<NumberedLines<T>> {
    let mut numbers = Vec::new();
    let mut items = Vec::new();
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    for (text, number) in split_lines(bytes).zip(1..) {
        if text.trim_ascii().is_empty() {
            continue;
        }
        if items.len() == limits::BATCH_TASKS {
            return Err(batch_too_long());
        }
        numbers.push(number);
        items.push(if text.len() > limits::BATCH_LINE_BYTES {
            let message = format!("the line has {} bytes, the limit is {}", text.len(), limits::BATCH_LINE_BYTES);
            Err(Rejection::new(Code::LimitExceeded, message))
        } else {
            parse(number, text).map_err(|mut rejection| {
                if has_several_values(text) {
                    rejection.message +=
                        &format!("; send one {what} per line, with curl by --data-binary instead of -d");
                }
                rejection
            })
        });
    }
    if items.is_empty() {
        return Err(ServiceError::new(Code::MalformedJson, format!("the batch is empty; send one {what} per line")));
    }
    Ok((numbers, items))
}

/// Returns whether a line begins an array, or has objects whose line breaks were removed.
fn has_several_values(line: &[u8]) -> bool {
    let mut values = serde_json::Deserializer::from_slice(line).into_iter::<serde::de::IgnoredAny>();
    line.trim_ascii_start().starts_with(b"[")
        || (values.next().is_some_and(|first| first.is_ok()) && values.next().is_some())
}

/// Returns the idempotency key that a line gets from the key of its batch. A header cannot contain a newline, so it
/// cannot collide with the key of a single request.
pub(super) fn line_key(key: &str, number: usize) -> String {
    format!("{key}\n{number}")
}

fn parse_batch(
    bytes: &Bytes,
    ns: &str,
    key: Option<&str>,
    now: Timestamp,
    level: campanile_model::Level,
) -> ServiceResult<(Vec<usize>, Vec<BatchItem>)> {
    parse_lines(bytes, "task definition", |number, text| {
        let fingerprint = || fingerprint(&[b"create", ns.as_bytes(), text]);
        let idempotency = key.map(|key| Idempotency { key: line_key(key, number), fingerprint: fingerprint() });
        Ok((definition::read(text, now, level)?, idempotency))
    })
}
