//! Creates many tasks in one request. The request and the response are NDJSON, with one result per input line, in
//! order. An invalid line never fails the other lines.

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use campanile_model::api::{BatchLine, Change, TaskWritten};
use campanile_model::{Code, Idempotency, Rejection, Timestamp, limits};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};

use super::{Api, ServiceResult};
use crate::definition::Definition;
use crate::definition::{self};
use crate::service::operations as op;
use crate::service::{BatchItem, Principal, ServiceError, batch_too_long};
use crate::transport::common::admission;
use crate::transport::common::extract::{Params, Segments, body, fingerprint, idempotency_key, reject_conditions};
use crate::transport::common::problem;
use crate::transport::common::requests::trace;

/// The approximate size of one line of the response.
const RESULT_LINE_BYTES: usize = 256;
const NDJSON: &str = "application/x-ndjson";

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchParams {
    #[serde(default)]
    mode: crate::service::BatchMode,
}

/// Writes one task per line. By default, a line is rejected if its name is taken.
#[utoipa::path(post, path = op::CREATE_BATCH.route, operation_id = op::CREATE_BATCH.name, tag = "tasks",
    request_body(content = String, content_type = "application/x-ndjson", description = "One definition per line, with an optional name"),
    params(("ns" = String, Path, description = "Namespace"),
        ("mode" = Option<String>, Query, description = "`create`; `upsert`, which updates existing tasks too; or `dry_run`, which reports what `upsert` would do"),
        ("Idempotency-Key" = Option<String>, Header, description = "Makes the batch safe to retry for 10 minutes: accepted lines are not applied again")),
    responses((status = 200, body = BatchLine, content_type = "application/x-ndjson", description = "One result per line, in order")))]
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
    let Some(_permit) = api.batches.admit(&ns, &request) else { return Err(admission::reject(request).await) };
    let bytes = body(request, limits::BATCH_BODY_BYTES).await?;
    api.service.check_namespace(&ns).await?;
    let now = api.service.clock.now();
    let namespace = ns.clone();
    let (numbers, items) = api.batches.compute(move || parse_batch(&bytes, &namespace, key.as_deref(), now)).await??;
    let results = api.service.create_tasks(&caller, &ns, items, mode, trace(&api, &headers)).await?;
    let results: Vec<_> = numbers.into_iter().zip(results).collect();
    if let Some(rejection) = common_server_error(&results) {
        return Err(ServiceError(rejection.clone()));
    }
    let is_forbidden = |code: &Code| matches!(code, Code::Unauthenticated | Code::Forbidden);
    let forbidden = results.iter().filter_map(|(_, result)| Some(result.as_ref().err()?.code)).find(is_forbidden);
    let text = api.batches.compute(move || encode_results(results)).await?;
    let mut response = text.map_err(encoding_error)?.into_response();
    // Lets the auth layer audit the denial, as it does when a whole request is denied.
    if let Some(code) = forbidden {
        response.extensions_mut().insert(code);
    }
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    Ok(response)
}

fn encode_results(results: Vec<(usize, Result<TaskWritten, Rejection>)>) -> serde_json::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(results.len() * RESULT_LINE_BYTES);
    for (line, result) in results {
        serde_json::to_writer(&mut text, &result_line(line, result))?;
        text.push(b'\n');
    }
    Ok(text)
}

fn encoding_error(error: serde_json::Error) -> ServiceError {
    ServiceError::new(Code::Internal, format!("cannot encode the response: {error}"))
}

/// Returns the server error with which every line failed, if all have the same code. That error then becomes the
/// response, so that a client that only checks the status backs off before it retries.
fn common_server_error(results: &[(usize, Result<TaskWritten, Rejection>)]) -> Option<&Rejection> {
    let (_, first) = results.first()?;
    let first = first.as_ref().err().filter(|rejection| problem::status(rejection.code).is_server_error())?;
    let same = |result: &Result<TaskWritten, Rejection>| result.as_ref().is_err_and(|other| other.code == first.code);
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

/// Parses the lines that are not blank. Returns their line numbers too.
fn parse_batch(
    bytes: &Bytes,
    ns: &str,
    key: Option<&str>,
    now: Timestamp,
) -> ServiceResult<(Vec<usize>, Vec<BatchItem>)> {
    let (mut numbers, mut items) = (Vec::new(), Vec::new());
    for (position, text) in bytes.split(|byte| *byte == b'\n').enumerate() {
        if text.trim_ascii().is_empty() {
            continue;
        }
        if items.len() == limits::BATCH_TASKS {
            return Err(batch_too_long());
        }
        // A header cannot contain a newline, so these keys cannot collide with the key of a single request.
        let line_idempotency = |key: &str| Idempotency {
            key: format!("{key}\n{}", position + 1),
            fingerprint: fingerprint(&[b"create", ns.as_bytes(), text]),
        };
        numbers.push(position + 1);
        items.push(parse_line(text, now).map(|definition| (definition, key.map(line_idempotency))));
    }
    if items.is_empty() {
        return Err(ServiceError::new(Code::MalformedJson, "the batch is empty; send one task definition per line"));
    }
    Ok((numbers, items))
}

fn parse_line(text: &[u8], now: Timestamp) -> Result<Definition, Rejection> {
    if text.len() > limits::BATCH_LINE_BYTES {
        let message = format!("the line has {} bytes, the limit is {}", text.len(), limits::BATCH_LINE_BYTES);
        return Err(Rejection::new(Code::LimitExceeded, message));
    }
    definition::read(text, now)
}
