//! Somebody else on the same cluster: a namespace that is created, filled and deleted with all that is in it, over and
//! over, whatever is broken meanwhile. Its tasks and runs are no part of the history; how it went is.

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
const FAN_OUT: u32 = 6;
/// After a node that cannot tell, and between two rounds.
const RETRY_DELAY: Duration = Duration::from_millis(400);
const ROUND_INTERVAL: Duration = Duration::from_secs(3);

/// What it asks for.
#[derive(Clone, Copy)]
enum Step {
    Create,
    /// One webhook at a time, from each node.
    LimitWebhooks,
    Put(u64),
    Trigger(u64),
    Delete {
        force: bool,
    },
    Count,
    /// Begins to follow what happens there.
    EventPosition,
    /// What has happened since.
    CountEvents {
        after: EventId,
    },
}

/// Lives until it is to stop, and leaves nothing behind.
pub async fn run(mut nodes: VecDeque<String>, stop: Arc<AtomicBool>, recorder: Recorder) {
    let mut was_certain = true;
    while !stop.load(Ordering::Relaxed) {
        // A delete whose answer was lost may be done late, to the next one of the name: then nothing is told of that.
        let (deletion, is_certain) = round(&mut nodes).await;
        if is_certain && was_certain {
            recorder.record(Event::NamespaceDeleted(deletion));
        }
        was_certain = is_certain;
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
    call_with_retry(&mut nodes, Step::Delete { force: true }).await;
}

/// How it went, and whether all that was deleted was deleted then.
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
    // A new one of the name has nothing of the one that went.
    call_with_retry(nodes, Step::Create).await;
    let counted = call_with_retry(nodes, Step::Count).await.result;
    let leaked_events = match position {
        Ok((index, number)) => {
            let after = EventId { index, number: u32::try_from(number).unwrap_or(u32::MAX) };
            // One that is told nothing may have come too late.
            call_with_retry(nodes, Step::CountEvents { after }).await.result.map_or(0, |(count, _)| count)
        }
        Err(_) => 0,
    };
    let is_certain = unforced.is_certain && forced.is_certain;
    let code = |result: Result<_, String>| result.err().unwrap_or_else(|| "deleted".to_owned());
    // Where the new one is gone by now, that tells as much of the delete as its own answer.
    let (left, forced) = match counted {
        Ok(left) => (left, forced.result),
        Err(code) => ((0, 0), Err(code)),
    };
    (
        NamespaceDeletion { tasks, unforced: code(unforced.result), forced: code(forced), left, leaked_events },
        is_certain,
    )
}

/// What became of a step.
struct StepResult {
    /// Tasks and live runs, the place of an event, or how many events there are, if they were asked for; or the code of a refusal.
    result: Result<(u64, u64), String>,
    /// No earlier try may have been done as well.
    is_certain: bool,
}

/// Asks one node after another, the last that answered first, until one says what became of it, or refuses for good.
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
            // Many at one time, of the first.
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

/// Fires by hand only, and nobody listens where it is sent.
fn unreachable_webhook() -> TaskSpec {
    TaskSpec::new(Vec::new(), Target::Http(HttpTarget::new("http://10.0.9.1:1/")))
}
