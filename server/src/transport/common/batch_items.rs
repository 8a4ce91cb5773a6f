//! Handles the heartbeats, completions and steps of workers item by item, so that one invalid item does not fail the others.

use axum::body::Body;
use campanile_model::api::{BeatRequest, BeatRun, Beaten, BeatenRun, Completed, RunReport, RunSteps, StepsResponse};
use campanile_model::json::{MAX_DEPTH, Text, check};
use campanile_model::{Rejection, RunId, Token, WorkerName, limits};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Api;
use super::extract::{body, read_json};
use crate::definition::json_errors::{invalid_body, invalid_json};
use crate::service::{Principal, ServiceError, ServiceResult, check_count, refused_steps, rejected_completion};

/// The nesting depth around an item: the body object and its `runs` array.
const OUTER_DEPTH: usize = 2;

/// The body of a heartbeat or completion request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkerReport<T> {
    pub worker: String,
    pub runs: Vec<T>,
}

/// An item that could not be parsed, with its run and fencing token if those are readable.
pub struct InvalidItem {
    pub run: Option<RunId>,
    pub token: Option<Token>,
    pub error: Rejection,
}

impl WorkerReport<Result<BeatRun, InvalidItem>> {
    /// Renews the leases. An invalid item still renews its lease if its run and fencing token are readable.
    pub async fn heartbeat(self, api: &Api, caller: &Principal, namespace: String) -> ServiceResult<Beaten> {
        let Self { worker, runs } = self;
        let mut items = Vec::with_capacity(runs.len());
        let mut invalid = Vec::with_capacity(runs.len());
        for item in runs {
            let lease = item.as_ref().err().and_then(|item| item.run.zip(item.token));
            items.extend(lease.map(|(run, token)| BeatRun::new(run, token)));
            match item {
                Ok(item) => {
                    items.push(item);
                    invalid.push(None);
                }
                Err(item) => invalid.push(Some(item)),
            }
        }
        let request = BeatRequest { worker, runs: items };
        let mut results = api.service.heartbeat(caller, namespace, request).await?.runs.into_iter();
        let item_result = |invalid: Option<InvalidItem>| {
            let Some(InvalidItem { run, token, error }) = invalid else { return results.next() };
            let code = error.code;
            let detail = ServiceError(error).detail();
            match run.zip(token) {
                Some(_) => results
                    .next()
                    .map(|result| result.with_error(code, format!("the item's other fields were ignored: {detail}"))),
                None => Some(BeatenRun::refused(run.unwrap_or(RunId(0)), code, detail)),
            }
        };
        Ok(Beaten { runs: invalid.into_iter().filter_map(item_result).collect() })
    }
}

impl WorkerReport<Result<RunReport, InvalidItem>> {
    /// Completes the valid items, and rejects the others.
    pub async fn complete(self, api: &Api, caller: &Principal, namespace: String) -> ServiceResult<Completed> {
        let reject = |item: InvalidItem| rejected_completion(item.run.unwrap_or(RunId(0)), ServiceError(item.error));
        let runs = self.runs.into_iter().map(|item| item.map_err(reject)).collect();
        api.service.complete(caller, namespace, self.worker, runs).await
    }
}

impl WorkerReport<Result<RunSteps, InvalidItem>> {
    /// Stores or reads the steps of the valid items, and rejects the others.
    pub async fn store(self, api: &Api, caller: &Principal, namespace: String) -> ServiceResult<StepsResponse> {
        let reject = |item: InvalidItem| refused_steps(item.run.unwrap_or(RunId(0)), ServiceError(item.error));
        let runs = self.runs.into_iter().map(|item| item.map_err(reject)).collect();
        api.service.store_steps(caller, WorkerName { namespace, name: self.worker }, runs).await
    }
}

/// Reads a worker's request, and returns each item or its parse error. `max_items` bounds the item-by-item fallback;
/// the service checks the count of a fully valid request.
pub async fn read_report<T: DeserializeOwned>(
    request: Body,
    max_items: usize,
) -> ServiceResult<WorkerReport<Result<T, InvalidItem>>> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let error = match read_json::<WorkerReport<T>>(&bytes, &[]) {
        Ok(WorkerReport { worker, runs }) => {
            return Ok(WorkerReport { worker, runs: runs.into_iter().map(Ok).collect() });
        }
        Err(error) => error,
    };
    // serde would also accept an array in place of the object.
    let is_object = bytes.trim_ascii().starts_with(b"{");
    match serde_json::from_slice::<WorkerReport<Text<'_>>>(&bytes) {
        Ok(WorkerReport { worker, runs }) if is_object => {
            check_count("runs", runs.len(), max_items)?;
            Ok(WorkerReport { worker, runs: runs.into_iter().map(parse_item).collect() })
        }
        _ => Err(error),
    }
}

fn parse_item<T: DeserializeOwned>(item: Text<'_>) -> Result<T, InvalidItem> {
    let checked = check(item.as_str().as_bytes(), MAX_DEPTH - OUTER_DEPTH).map_err(invalid_json);
    checked.and_then(|item| serde_path_to_error::deserialize(item).map_err(invalid_body)).map_err(|error| {
        let fields = item.fields().unwrap_or_default();
        let run = fields.get("run").and_then(|run| run.read().ok());
        let token = fields.get("token").and_then(|token| token.read().ok());
        InvalidItem { run, token, error }
    })
}

#[cfg(test)]
mod tests {
    use campanile_model::Code;

    use super::*;

    async fn parse_heartbeat(text: String) -> ServiceResult<Vec<Result<BeatRun, InvalidItem>>> {
        read_report(Body::from(text), 3).await.map(|report| report.runs)
    }

    #[tokio::test]
    async fn an_invalid_item_does_not_fail_the_others() {
        let deep = format!("{}{}", "[".repeat(500), "]".repeat(500));
        for (invalid, code, run, token) in [
            (r#"{"run": "r1", "token": 2, "progress": "x"}"#.to_owned(), Code::InvalidField, Some(1), Some(2)),
            (r#"{"run": "r1", "token": "2"}"#.to_owned(), Code::InvalidField, Some(1), None),
            (r#"{"run": "r1", "token": 2, "more": 1}"#.to_owned(), Code::UnknownField, Some(1), Some(2)),
            (format!(r#"{{"run": "r1", "token": 2, "checkpoint": {deep}}}"#), Code::LimitExceeded, Some(1), Some(2)),
            ("7".to_owned(), Code::InvalidField, None, None),
        ] {
            let valid = r#"{"run": "r3", "token": 4}"#;
            let items =
                parse_heartbeat(format!(r#"{{"worker": "w", "runs": [{valid}, {invalid}, {valid}]}}"#)).await.unwrap();
            assert!(items[0].is_ok() && items[2].is_ok(), "{invalid}");
            let invalid_item = items[1].as_ref().unwrap_err();
            let read = (invalid_item.error.code, invalid_item.run, invalid_item.token);
            assert_eq!(read, (code, run.map(RunId), token.map(Token)), "{invalid}: {}", invalid_item.error);
        }
    }

    #[tokio::test]
    async fn an_error_outside_the_items_fails_the_request() {
        for text in [
            r#"["w", [7]]"#,
            r#"{"worker": "w", "runs": 7}"#,
            r#"{"worker": "w", "runs": [7], "more": 1}"#,
            r#"{"worker": "w", "runs": [7], "runs": []}"#,
            r#"{"worker": "w", "runs": [7, 7, 7, 7]}"#,
            r#"{"worker": "w", "runs": [7]"#,
        ] {
            assert!(parse_heartbeat(text.to_owned()).await.is_err(), "{text}");
        }
    }
}
