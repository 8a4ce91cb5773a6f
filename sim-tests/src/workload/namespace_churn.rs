//! Repeatedly creates, fills and force-deletes a namespace while faults are injected. The history records the result of
//! each deletion, but not this namespace's tasks and runs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, Error, ErrorKind, EventQuery};
use campanile_model::api::{EventId, PutNamespace};
use campanile_model::{HttpTarget, Millis, Quota, Target, TaskSpec};

use super::clients::connect;
use super::recorder::Recorder;
use crate::history::{Event, NamespaceDeletion};

pub const NAMESPACE: &str = "neighbour";
const TASKS: u64 = 3;
/// Child runs in the first task's fan-out.
const FAN_OUT: u32 = 6;
/// The delay before retrying at the next node.
const RETRY_DELAY: Duration = Duration::from_millis(400);
const ROUND_INTERVAL: Duration = Duration::from_secs(3);

/// One request of a round.
#[derive(Clone, Copy)]
enum Step {
    Create,
    /// Limits the namespace to one webhook in flight on each node.
    LimitWebhooks,
    Put(u64),
    Trigger(u64),
    Delete {
        force: bool,
    },
    /// Reads the numbers of tasks and live runs.
    Count,
    /// Reads the current position of the event stream.
    EventPosition,
    /// Counts the events after a position.
    CountEvents {
        after: EventId,
    },
}

/// Runs rounds until `stop` is set, then deletes the namespace.
pub async fn run(mut nodes: VecDeque<String>, stop: Arc<AtomicBool>, recorder: Recorder) {
    let mut was_certain = true;
    while !stop.load(Ordering::Relaxed) {
        // A delete whose response was lost may apply late, to the next namespace of that name. Record neither round.
        let (deletion, is_certain) = round(&mut nodes).await;
        if is_certain && was_certain {
            recorder.record(Event::NamespaceDeleted(deletion));
        }
        was_certain = is_certain;
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
    call_with_retry(&mut nodes, Step::Delete { force: true }).await;
}

/// Runs one round. Returns its result, and whether no delete can still apply later.
async fn round(nodes: &mut VecDeque<String>) -> (NamespaceDeletion, bool) {
    call_with_retry(nodes, Step::Create).await;
    call_with_retry(nodes, Step::LimitWebhooks).await;
    let position = call_with_retry(nodes, Step::EventPosition).await.result;
    let mut tasks = 0;
    for number in 0..TASKS {
        tasks += u64::from(call_with_retry(nodes, Step::Put(number)).await.result.is_ok());
        call_with_retry(nodes, Step::Trigger(number)).await;
    }
    let unforced = call_with_retry(nodes, Step::Delete { force: false }).await;
    let forced = call_with_retry(nodes, Step::Delete { force: true }).await;
    // A re-created namespace must inherit nothing from the deleted one.
    call_with_retry(nodes, Step::Create).await;
    let counted = call_with_retry(nodes, Step::Count).await.result;
    let leaked_events = match position {
        Ok((index, number)) => {
            let after = EventId { index, number: u32::try_from(number).unwrap_or(u32::MAX) };
            // A failed read counts as no events: the position may have expired.
            call_with_retry(nodes, Step::CountEvents { after }).await.result.map_or(0, |(count, _)| count)
        }
        Err(_) => 0,
    };
    let is_certain = unforced.is_certain && forced.is_certain;
    let code = |result: Result<_, String>| result.err().unwrap_or_else(|| "deleted".to_owned());
    // If the new namespace is already gone, report that error as the result of the delete.
    let (left, forced) = match counted {
        Ok(left) => (left, forced.result),
        Err(code) => ((0, 0), Err(code)),
    };
    (
        NamespaceDeletion { tasks, unforced: code(unforced.result), forced: code(forced), left, leaked_events },
        is_certain,
    )
}

/// The result of a step.
struct StepResult {
    /// The numbers that the step reads (tasks and live runs, an event position, or an event count), or the error code
    /// of a rejection.
    result: Result<(u64, u64), String>,
    /// Whether it is certain that no earlier try also took effect.
    is_certain: bool,
}

/// Tries one node after another, starting with the last that responded, until the step succeeds or is rejected
/// permanently.
async fn call_with_retry(nodes: &mut VecDeque<String>, step: Step) -> StepResult {
    let mut is_certain = true;
    loop {
        let result = match connect(nodes.front().map_or("", String::as_str), NAMESPACE) {
            Ok(client) => send(&client, step).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(counted) => return StepResult { result: Ok(counted), is_certain },
            Err(error) if error.kind() == ErrorKind::Unreachable => {}
            Err(error) => match error.problem() {
                Some(problem) if problem.code == "outcome_unknown" => is_certain = false,
                Some(problem) if problem.retryable || problem.code == "namespace_closing" => {}
                Some(problem) => return StepResult { result: Err(problem.code.clone()), is_certain },
                None => is_certain = false,
            },
        }
        nodes.rotate_left(1);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn send(client: &Client, step: Step) -> Result<(u64, u64), Error> {
    let name = |number| format!("task-{number}");
    match step {
        Step::Create => client.create_namespace(NAMESPACE).await.map(drop)?,
        Step::LimitWebhooks => {
            let quota = Some(Quota { webhooks_in_flight: Some(1), ..Quota::default() });
            client.put_namespace(NAMESPACE, &PutNamespace { quota, ..PutNamespace::default() }).await.map(drop)?;
        }
        Step::Put(number) => {
            // The first task fans out.
            let spec = TaskSpec { shards: (number == 0).then_some(FAN_OUT), ..unreachable_webhook() };
            client.put_task(&name(number), &spec, Condition::None).await.map(drop)?;
        }
        Step::Trigger(number) => client.trigger_task(&name(number), None).await.map(drop)?,
        Step::Delete { force } => client.delete_namespace(NAMESPACE, force).await?,
        Step::Count => {
            let view = client.get_namespace(NAMESPACE).await?;
            return Ok((view.tasks, view.live_runs));
        }
        Step::EventPosition => {
            let EventId { index, number } = client.run_events(&EventQuery::default(), Millis(0)).await?.next;
            return Ok((index, u64::from(number)));
        }
        Step::CountEvents { after } => {
            let query = EventQuery { after: Some(after), ..EventQuery::default() };
            return Ok((client.run_events(&query, Millis(0)).await?.items.len() as u64, 0));
        }
    }
    Ok((0, 0))
}

/// Returns a task without schedules whose webhook goes to an address where nothing listens.
fn unreachable_webhook() -> TaskSpec {
    TaskSpec::plain(Vec::new(), Target::Http(HttpTarget::new("http://10.0.9.1:1/")))
}
