//! Reads the run ids, task definitions, selections and trace contexts of requests.

use campanile_model::api::{RunSelection, SelectedRuns};
use campanile_model::{Code, RunId};

use super::{Api, extract};
use crate::definition;
use crate::service::{Principal, RunAction, ServiceError, ServiceResult};

pub fn parse_run(id: &str) -> ServiceResult<RunId> {
    id.parse().map_err(|_| ServiceError::new(Code::RunNotFound, format!("{id:?} is not a run id")))
}

/// Parses a definition. A large one, such as a workflow of many steps, is parsed off the threads that serve requests.
pub async fn read_definition(api: &Api, bytes: bytes::Bytes) -> ServiceResult<definition::Definition> {
    const LARGE_BYTES: usize = 64 << 10;
    let now = api.service.clock.now();
    let level = api.service.level();
    if bytes.len() < LARGE_BYTES {
        return Ok(definition::read(&bytes, now, level)?);
    }
    let parsed = campanile_seam::run_blocking(move || definition::read(&bytes, now, level)).await;
    Ok(parsed.map_err(|error| ServiceError::new(Code::Internal, error.to_string()))??)
}

/// Cancels or retries the page of a selection that its page token names.
pub async fn change_runs(
    api: &Api,
    caller: &Principal,
    namespace: String,
    action: RunAction,
    selection: RunSelection,
) -> ServiceResult<SelectedRuns> {
    // The token of a dry run is refused otherwise: the real run would skip the pages before it.
    let RunSelection { task, states, run_labels, labels, delayed, dry_run, .. } = &selection;
    let list = format!("{action:?}/{namespace}?{:?}", (task, states, run_labels, labels, delayed, dry_run));
    let after = extract::page_position(&list, selection.page_token.as_deref())?;
    let (runs, next) = api.service.change_runs(caller, namespace, action, selection, after).await?;
    let mut page = SelectedRuns::default();
    page.runs = runs;
    page.next_page_token = next.map(|position| extract::page_token(&list, &position));
    Ok(page)
}
