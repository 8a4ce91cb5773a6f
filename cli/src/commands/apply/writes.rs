//! Sends tasks to the cluster in batches, to be written or only checked.

use std::time::Duration;

use campanile_client::{BatchMode, Client, NamedTask};
use campanile_model::api::{BatchLine, Problem, TaskWritten};
use campanile_model::{Code, limits};

use super::super::failure::Failure;

/// The size of a batch. It is below the limits, so that a busy cluster answers within the timeout of a request.
pub const BATCH_TASKS: usize = 1000;
const BATCH_BYTES: usize = limits::BATCH_BODY_BYTES / 8;

/// How many times a task is resent after a temporary rejection.
const MAX_RETRIES: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The result for one task. `None` if it is too large for a batch, and was not sent.
pub type Outcome = Option<Result<TaskWritten, Problem>>;

/// Returns the outcome of each task, in order.
pub async fn send(client: &Client, tasks: &[&NamedTask], mode: BatchMode) -> Result<Vec<Outcome>, Failure> {
    let lines: serde_json::Result<Vec<Vec<u8>>> = tasks.iter().map(serde_json::to_vec).collect();
    let lines = lines.map_err(|error| Failure::failed(error.to_string()))?;
    let mut outcomes: Vec<Outcome> = vec![None; tasks.len()];
    let mut pending: Vec<usize> = (0..lines.len()).filter(|at| lines[*at].len() <= limits::BATCH_LINE_BYTES).collect();
    for retry in 0..=MAX_RETRIES {
        if retry > 0 && !pending.is_empty() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let mut rest = &pending[..];
        while !rest.is_empty() {
            let mut body = Vec::new();
            let mut count = 0;
            while count < rest.len().min(BATCH_TASKS) && body.len() < BATCH_BYTES {
                body.extend_from_slice(&lines[rest[count]]);
                body.push(b'\n');
                count += 1;
            }
            let results = client.write_batch_raw(body.into(), mode).await?;
            if results.len() != count {
                return Err(Failure::failed(format!("the cluster answered for {} of {count} tasks", results.len())));
            }
            for (index, result) in rest.iter().zip(results) {
                outcomes[*index] = Some(match result {
                    BatchLine::Written { task, .. } => Ok(task),
                    BatchLine::Refused { error, .. } => Err(error),
                });
            }
            rest = &rest[count..];
        }
        pending.retain(|index| matches!(&outcomes[*index], Some(Err(problem)) if is_temporary(problem)));
    }
    Ok(outcomes)
}

fn is_temporary(problem: &Problem) -> bool {
    problem.retryable && problem.code != Code::QuotaExceeded.as_str()
}
