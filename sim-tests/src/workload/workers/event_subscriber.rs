//! Somebody who watches: it follows the events of runs, asks one node after the other, and writes down what it sees.

use std::sync::Arc;
use std::time::Duration;

use campanile_client::{Client, ErrorKind, EventQuery};
use campanile_model::Millis;

use super::{ActiveWindow, Nodes, RETRY_DELAY, is_transient};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// So long it waits for a node that is there and cannot tell: one that was cut off is to say itself what it has missed.
const STAY_ON_NODE: Duration = Duration::from_secs(20);
/// Said by a node that has not come as far as it is asked to go on from.
const POSITION_AHEAD_ERROR: &str = "the log ends at";

/// Watches until the workshop is over and nothing happens any more.
pub(super) async fn run(mut nodes: Nodes, window: Arc<ActiveWindow>, recorder: Recorder) {
    let mut query = EventQuery::default();
    let (mut is_subscribed, mut last_response) = (false, tokio::time::Instant::now());
    loop {
        let request = query.clone();
        let is_over = window.is_over();
        // A copy of them: whose turn is next is decided here.
        match nodes
            .clone()
            .call_once(|client: Client| async move { client.run_events(&request, Millis(1000)).await })
            .await
        {
            Ok(page) => {
                if !std::mem::replace(&mut is_subscribed, true) {
                    recorder.record(Event::Work(WorkEvent::Subscribed));
                }
                for event in &page.items {
                    let (index, number) = (event.id.index, event.id.number);
                    recorder.record(Event::Work(WorkEvent::EventReceived {
                        index,
                        number,
                        run: event.run,
                        state: event.state,
                    }));
                }
                if page.items.is_empty() && is_over {
                    return;
                }
                query.after = Some(page.next);
                last_response = tokio::time::Instant::now();
                // In the end there may be nodes that are no members any more: this one is.
                if !is_over {
                    nodes.rotate();
                }
            }
            Err(error) if error.problem().is_some_and(|problem| problem.code == "events_gone") => {
                let is_ahead = error.problem().is_some_and(|problem| problem.detail.contains(POSITION_AHEAD_ERROR));
                recorder.record(Event::Work(if is_ahead { WorkEvent::PositionAhead } else { WorkEvent::EventsMissed }));
                // From the next answer on it misses nothing again.
                (is_subscribed, query.after) = (false, None);
            }
            // The namespace may not be there yet, or not any more.
            Err(error) if error.kind() == ErrorKind::Refused && !is_transient(&error) && is_over => return,
            Err(error) => {
                let is_reachable = error.kind() == ErrorKind::Refused && is_transient(&error);
                if !is_reachable || is_over || last_response.elapsed() > STAY_ON_NODE {
                    nodes.rotate();
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
