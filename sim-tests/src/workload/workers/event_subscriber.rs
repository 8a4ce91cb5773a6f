//! A subscriber that polls run events from one node after another and records them.

use std::sync::Arc;
use std::time::Duration;

use campanile_client::{Client, ErrorKind, EventQuery};
use campanile_model::Millis;

use super::{ActiveWindow, Nodes, RETRY_DELAY, is_transient};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// How long to stay with a reachable node that returns transient errors, so that a node that was cut off has to serve
/// the events that it missed.
const STAY_ON_NODE: Duration = Duration::from_secs(20);
/// Part of the error from a node whose log ends before the requested position.
const POSITION_AHEAD_ERROR: &str = "the log ends at";

/// Polls until the workload is over and no events remain.
pub(super) async fn run(mut nodes: Nodes, window: Arc<ActiveWindow>, recorder: Recorder) {
    let mut query = EventQuery::default();
    let mut is_subscribed = false;
    let mut last_response = tokio::time::Instant::now();
    loop {
        let request = query.clone();
        let is_over = window.is_over();
        // Call on a clone, so that only this loop decides when to move to the next node.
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
                    let index = event.id.index;
                    let number = event.id.number;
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
                // At the end, some nodes may no longer be members. Stay with this one, which is.
                if !is_over {
                    nodes.rotate();
                }
            }
            Err(error) if error.problem().is_some_and(|problem| problem.code == "events_gone") => {
                let is_ahead = error.problem().is_some_and(|problem| problem.detail.contains(POSITION_AHEAD_ERROR));
                recorder.record(Event::Work(if is_ahead { WorkEvent::PositionAhead } else { WorkEvent::EventsMissed }));
                // Subscribe again from the current position.
                is_subscribed = false;
                query.after = None;
            }
            // The namespace may not exist yet, or no longer.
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
