//! Creates many tasks in one request. The request and the response are NDJSON, with one result per input line, in
//! order. An invalid line never fails the other lines.

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use campanile_model::api::{BatchLine, Change, TaskWritten, Warning};
use campanile_model::{
    Code, Idempotency, PreparedPut, PutMode, PutTask, Rejection, TaskName, TaskSpec, Timestamp, limits,
};
use futures::future::join_all;
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};

use super::admission;
use super::extract::{Empty, Params, Segments, body, fingerprint, idempotency_key, reject_conditions};
use super::problem;
use super::tasks::{run_context, write_response};
use super::{Api, ServiceResult};
use crate::definition::{self, PastInstants};
use crate::service::{Principal, ServiceError};

/// The most tasks in one proposal, and the approximate limit on the size of their definitions.
const CHUNK_TASKS: usize = 500;
const CHUNK_BYTES: usize = 1 << 20;
/// The approximate size of one line of the response.
const RESULT_LINE_BYTES: usize = 256;
const NDJSON: &str = "application/x-ndjson";

/// One parsed line of the request.
struct BatchItem {
    number: usize,
    bytes: usize,
    task: TaskName,
    warnings: Vec<Warning>,
    past: PastInstants,
    put: Result<PutTask, Rejection>,
}

/// Creates one task per line. A line is rejected if its name is taken.
#[utoipa::path(post, path = "/v1/namespaces/{ns}/tasks:batch", tag = "tasks", operation_id = "create_batch",
    request_body(content = String, content_type = "application/x-ndjson", description = "One definition per line, with an optional name"),
    params(("ns" = String, Path, description = "Namespace"),
        ("Idempotency-Key" = Option<String>, Header, description = "Makes the batch safe to retry for 10 minutes: accepted lines are not applied again")),
    responses((status = 200, body = BatchLine, content_type = "application/x-ndjson", description = "One result per line, in order")))]
pub async fn post(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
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
    let mut items = api.batches.compute(move || parse_batch(&bytes, &namespace, key.as_deref(), now)).await??;
    let context = run_context(&api, &headers);
    for put in items.iter_mut().filter_map(|item| item.put.as_mut().ok()) {
        put.spec.carried.clone_from(&context);
    }
    // Commit the chunks concurrently, so that they share log entries and fsyncs.
    let chunks = chunks(items).into_iter().map(|chunk| commit(&api, &caller, chunk));
    let results: Vec<(usize, Result<TaskWritten, Rejection>)> = join_all(chunks).await.into_iter().flatten().collect();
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

/// Splits the items into one chunk per proposal. An oversized item gets a chunk of its own.
fn chunks(items: Vec<BatchItem>) -> Vec<Vec<BatchItem>> {
    let mut chunks: Vec<Vec<BatchItem>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += item.bytes;
        match chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK_TASKS && bytes <= CHUNK_BYTES => chunk.push(item),
            _ => {
                bytes = item.bytes;
                chunks.push(vec![item]);
            }
        }
    }
    chunks
}

fn parse_batch(bytes: &Bytes, ns: &str, key: Option<&str>, now: Timestamp) -> ServiceResult<Vec<BatchItem>> {
    let mut items = Vec::new();
    for (position, text) in bytes.split(|byte| *byte == b'\n').enumerate() {
        if text.trim_ascii().is_empty() {
            continue;
        }
        if items.len() == limits::BATCH_TASKS {
            let message = format!("the batch has more than {} tasks", limits::BATCH_TASKS);
            return Err(ServiceError::new(Code::LimitExceeded, message));
        }
        // A header cannot contain a newline, so these keys cannot collide with the key of a single request.
        let line_idempotency = |key: &str| Idempotency {
            key: format!("{key}\n{}", position + 1),
            fingerprint: fingerprint(&[b"create", ns.as_bytes(), text]),
        };
        items.push(parse_item(position + 1, text, ns, key.map(line_idempotency), now));
    }
    if items.is_empty() {
        return Err(ServiceError::new(Code::MalformedJson, "the batch is empty; send one task definition per line"));
    }
    Ok(items)
}

fn parse_item(number: usize, text: &[u8], ns: &str, idempotency: Option<Idempotency>, now: Timestamp) -> BatchItem {
    let mut task = TaskName { namespace: ns.to_owned(), name: String::new() };
    let definition = if text.len() > limits::BATCH_LINE_BYTES {
        let message = format!("the line has {} bytes, the limit is {}", text.len(), limits::BATCH_LINE_BYTES);
        Err(Rejection::new(Code::LimitExceeded, message))
    } else {
        definition::read(text, now).and_then(|definition| {
            definition.name.as_deref().map_or(Ok(()), definition::check_name)?;
            Ok(definition)
        })
    };
    match definition {
        Err(rejection) => BatchItem {
            number,
            bytes: text.len(),
            task,
            warnings: Vec::new(),
            past: PastInstants::default(),
            put: Err(rejection),
        },
        Ok(definition) => {
            task.name = definition.name.unwrap_or_default();
            // A batch only creates tasks; it never updates them.
            let (begins, decided_until) = (definition.initial_status, definition.decided_until);
            let past = PastInstants::of(&definition.spec, now);
            let put = PutTask {
                task: task.clone(),
                spec: definition.spec,
                mode: PutMode::Create,
                begins,
                idempotency,
                prepared: decided_until.map(PreparedPut::restored),
            };
            BatchItem { number, bytes: text.len(), task, warnings: definition.warnings, past, put: Ok(put) }
        }
    }
}

/// Proposes one chunk, and returns each line's number with its result.
async fn commit(api: &Api, caller: &Principal, items: Vec<BatchItem>) -> Vec<(usize, Result<TaskWritten, Rejection>)> {
    let mut puts = Vec::with_capacity(items.len());
    let mut rest = Vec::with_capacity(items.len());
    for item in items {
        let rejected = item.put.map(|put| puts.push(put)).err();
        rest.push((item.number, item.task, (item.warnings, item.past), rejected));
    }
    let mut unmatched_warnings = {
        let namespace = puts.first().map_or("", |put| put.task.namespace.as_str());
        let specs: Vec<&TaskSpec> = puts.iter().map(|put| &put.spec).collect();
        api.service.selector_warnings(namespace, &specs).await.into_iter()
    };
    let replies = if puts.is_empty() { Ok(Vec::new()) } else { api.service.create_tasks(caller, puts).await };
    // If the whole proposal failed, each of its items fails with that error.
    let (mut replies, failed) = match replies {
        Ok(replies) => (replies.into_iter(), None),
        Err(error) => (Vec::new().into_iter(), Some(error.0)),
    };
    rest.into_iter()
        .map(|(line, task, (mut warnings, past), rejected)| {
            let reply = match (rejected, &failed) {
                (Some(rejection), _) => Err(rejection),
                (None, Some(rejection)) => Err(rejection.clone()),
                (None, None) => {
                    warnings.extend(unmatched_warnings.next().flatten());
                    let missing =
                        || Rejection::new(Code::Internal, "the log returned fewer results than the batch has lines");
                    replies.next().unwrap_or_else(|| Err(missing()))
                }
            };
            let task = reply.map(|reply| {
                warnings.extend(past.warnings(&reply));
                TaskWritten { warnings, ..write_response(&task, reply) }
            });
            (line, task)
        })
        .collect()
}
