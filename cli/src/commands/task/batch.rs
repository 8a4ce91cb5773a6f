//! Creates many tasks in batches, and resends a batch if the cluster rejected some of it temporarily.

use std::time::Duration;

use campanile_client::{Client, NamedTask};
use campanile_model::api::BatchLine;
use campanile_model::{Code, limits};

/// The most bytes in a batch, unless a single task is larger.
const MAX_BATCH_BYTES: usize = limits::BATCH_BODY_BYTES / 4;

/// How many times a batch is resent.
const MAX_RETRIES: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Splits tasks or jobs into batches within the limits on their bytes and their number.
pub fn split<T: serde::Serialize>(tasks: &[T]) -> Vec<&[T]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, task) in tasks.iter().enumerate() {
        let encoded = serde_json::to_vec(task).map_or(0, |encoded| encoded.len() + 1);
        if index > start && (bytes + encoded > MAX_BATCH_BYTES || index - start == limits::BATCH_TASKS) {
            batches.push(&tasks[start..index]);
            start = index;
            bytes = 0;
        }
        bytes += encoded;
    }
    batches.extend(Some(&tasks[start..]).filter(|rest| !rest.is_empty()));
    batches
}

/// Creates a batch and returns the result for each task. Resends the batch while a task has a retryable error. The
/// idempotency key ensures that no task is created twice.
pub async fn create(client: &Client, tasks: &[NamedTask], key: &str) -> campanile_client::Result<Vec<BatchLine>> {
    let is_transient = |result: &BatchLine| match result {
        BatchLine::Refused { error, .. } => error.retryable && error.code != Code::QuotaExceeded.as_str(),
        BatchLine::Written { .. } => false,
    };
    let mut results = client.create_batch(tasks, Some(key)).await?;
    for _ in 0..MAX_RETRIES {
        if !results.iter().any(is_transient) {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        // If the retry fails, the previous results still tell which tasks were created.
        let Ok(retried) = client.create_batch(tasks, Some(key)).await else { break };
        results = retried;
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use campanile_model::{HttpTarget, Json, Target, TaskSpec};

    use super::*;

    #[test]
    fn batches_stay_within_the_limits() {
        let task = |bytes: usize| {
            let mut spec = TaskSpec::new(Vec::new(), Target::Http(HttpTarget::new("http://a/")));
            spec.payload = Some(Json::from_value(&"x".repeat(bytes).into()));
            NamedTask { name: None, state: None, decided_until: None, spec }
        };
        let sizes = |tasks: &[NamedTask]| split(tasks).iter().map(|batch| batch.len()).collect::<Vec<_>>();
        assert_eq!(sizes(&vec![task(1); limits::BATCH_TASKS + 1]), [limits::BATCH_TASKS, 1]);
        assert_eq!(
            sizes(&[task(1), task(2 * MAX_BATCH_BYTES), task(1), task(1)]),
            [1, 1, 2],
            "an oversized task gets its own batch"
        );
        assert_eq!(sizes(&[task(MAX_BATCH_BYTES / 2), task(MAX_BATCH_BYTES / 2)]), [1, 1]);
        assert!(sizes(&[]).is_empty());
    }
}
