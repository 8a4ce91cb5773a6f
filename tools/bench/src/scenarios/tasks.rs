//! The benchmark task (a one-time webhook with a 64-byte payload and no name or labels), and helpers that submit it in
//! batches.

use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use campanile_model::api::BatchLine;
use campanile_model::{Millis, TaskId, Timestamp};

use crate::check::{Expectation, Expected};
use crate::cluster::ProcessCluster;
use crate::load::{Endpoint, Load};

/// The number of tasks in one batch request.
pub const BATCH: usize = 1000;
/// The number of connections for submitting tasks during setup.
const SETUP_CONNECTIONS: usize = 6;
/// A string of 62 characters is 64 bytes of JSON.
pub const PAYLOAD: &str = "0123456789012345678901234567890123456789012345678901234567 end";

/// Returns the task as JSON, due at `at`.
pub fn task_json(url: &str, at: Timestamp) -> String {
    format!(r#"{{"schedules":[{{"at":"{at}"}}],"target":{{"http":{{"url":"{url}"}}}},"payload":"{PAYLOAD}"}}"#)
}

/// Builds a batch of tasks that recur every ten minutes, one for each start time.
pub fn repeating_json(url: &str, starts: impl IntoIterator<Item = Timestamp>) -> Bytes {
    let mut lines = String::new();
    for start in starts {
        // Writing into a string cannot fail.
        let _ = writeln!(
            lines,
            r#"{{"schedules":[{{"repeat":"R/{start}/PT10M"}}],"target":{{"http":{{"url":"{url}"}}}},"payload":"{PAYLOAD}"}}"#
        );
    }
    lines.into()
}

/// Builds a batch of tasks, one for each due time.
pub fn batch_json(url: &str, times: impl IntoIterator<Item = Timestamp>) -> Bytes {
    let mut lines = String::new();
    for at in times {
        // Writing into a string cannot fail.
        let _ = writeln!(lines, "{}", task_json(url, at));
    }
    lines.into()
}

/// Returns the n-th of a sequence of times that start a day ahead and are scattered over a month, unrelated to
/// submission order.
pub fn far_future(now: Timestamp, n: u64) -> Timestamp {
    const DAY_MS: u64 = 86_400_000;
    let spread = n.wrapping_mul(0x9E37_79B9_7F4A_7C15) % (30 * DAY_MS);
    now.saturating_add(Millis(DAY_MS + spread))
}

/// Submits one task for each due time, and returns the tasks with their expected occurrences.
pub async fn submit_due(
    cluster: &ProcessCluster,
    url: &str,
    times: Vec<Timestamp>,
    within: Duration,
) -> Result<CreatedTasks> {
    let bodies: Vec<Bytes> = times.chunks(BATCH).map(|times| batch_json(url, times.iter().copied())).collect();
    let requests = bodies.len() as u64;
    let load = Load::closed(Endpoint::Batch, SETUP_CONNECTIONS, requests, within);
    let load = Load { keep_responses: true, credentials: cluster.credentials()?, ..load };
    let submitted = load.run(&cluster.endpoints(), move |n| bodies[n as usize].clone()).await?;
    ensure!(submitted.requests == requests, "only {} of {requests} batches were accepted in time", submitted.requests);
    let mut created = CreatedTasks::default();
    for response in &submitted.responses {
        created.add_response(response)?;
    }
    ensure!(created.tasks.len() == times.len(), "only {} of {} tasks were created", created.tasks.len(), times.len());
    Ok(created)
}

/// Acknowledged tasks, and their expected occurrences.
#[derive(Debug, Default)]
pub struct CreatedTasks {
    pub tasks: Vec<TaskId>,
    pub expected: Expected,
}

impl CreatedTasks {
    fn add_response(&mut self, response: &Bytes) -> Result<()> {
        for line in serde_json::Deserializer::from_slice(response).into_iter::<BatchLine>() {
            match line.context("parsing a line of the batch response")? {
                BatchLine::Written { task, .. } => {
                    let next = task.next.with_context(|| format!("{} was due before it was acknowledged", task.id))?;
                    self.tasks.push(task.id);
                    self.expected.scheduled(task.id, next.scheduled_at, Expectation::Fire);
                }
                BatchLine::Refused { error, .. } => bail!("a task was rejected: {}: {}", error.code, error.detail),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::TaskSpec;

    use super::*;

    #[test]
    fn the_task_is_a_definition_with_64_bytes_of_payload() {
        let at = Timestamp::from_millis(1_800_000_000_123);
        let spec: TaskSpec = serde_json::from_str(&task_json("http://127.0.0.1:9000/hook", at)).unwrap();
        assert!(spec.is_one_shot());
        assert_eq!(spec.payload.unwrap().len(), 64);
        assert_eq!(spec.schedules, [campanile_model::Schedule::At(at)]);
    }

    #[test]
    fn a_batch_has_one_task_per_line() {
        let lines = batch_json("http://x", [Timestamp::from_millis(0), Timestamp::from_millis(1)]);
        assert_eq!(lines.iter().filter(|byte| **byte == b'\n').count(), 2);
    }

    #[test]
    fn far_future_is_between_a_day_and_a_month_ahead() {
        let now = Timestamp::from_millis(0);
        for n in 0..1000 {
            let days = far_future(now, n).as_millis() / 86_400_000;
            assert!((1..=31).contains(&days));
        }
    }
}
