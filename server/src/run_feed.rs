//! A buffer of recent run events in log order, for subscribers to the event stream.
//!
//! Every node has the same events under the same ids, as far back as its buffer goes. Events are kept in memory only: a
//! subscriber that needs older ones must list the runs, and subscribe from there.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::api::EventId;
use campanile_model::{RunId, limits};
use campanile_raft::{Cursor, EffectEvent, EffectStream};
use campanile_seam::{knob, probe_fill};
use campanile_store::{Effect, RunChange};
use tokio::sync::{oneshot, watch};

/// Batches of effects that may be queued. An overflow causes a gap in the events.
pub const EFFECTS: usize = 4096;
/// Maximum buffered events, of about 48 bytes each.
const MAX_EVENTS: usize = 65_536;

/// Returns whether an effect produces an event.
pub fn is_relevant(effect: &Effect) -> bool {
    matches!(effect, Effect::RunChanged(_))
}

/// This node's recent run events. Clones share the buffer.
#[derive(Clone)]
pub struct RunEvents {
    buffer: Arc<Mutex<Buffer>>,
    /// The log index of the last effects that were processed. The buffer is current beyond it if no event has happened
    /// since.
    processed_index: Arc<watch::Sender<u64>>,
}

struct Buffer {
    events: VecDeque<(EventId, RunChange)>,
    /// The buffer has every event after this id.
    complete_after: EventId,
    /// The position of the effect subscription in the log.
    cursor: Cursor,
    closed: bool,
    /// Those who wait for a run to end, by run and number. Dropping a sender wakes its waiter.
    waiters: BTreeMap<(RunId, u64), oneshot::Sender<()>>,
    waiters_added: u64,
}

/// A place among those who wait for a run to end. Dropping it frees the place.
pub struct EndWaiter {
    events: RunEvents,
    key: (RunId, u64),
    woken: oneshot::Receiver<()>,
}

impl EndWaiter {
    /// Completes when the run has ended, events were missed, or the buffer is closed.
    pub async fn woken(mut self) {
        let _ = (&mut self.woken).await;
    }
}

impl Drop for EndWaiter {
    fn drop(&mut self) {
        self.events.buffer().waiters.remove(&self.key);
    }
}

/// The error for a request for events that are no longer buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventsGone {
    /// The buffer has every event after this id.
    pub complete_after: EventId,
}

impl RunEvents {
    /// Creates an empty buffer that starts after the log index `index`.
    pub fn new(index: u64) -> Self {
        let complete_after = EventId::last_of(index);
        let buffer = Buffer {
            events: VecDeque::new(),
            complete_after,
            cursor: Cursor::default(),
            closed: false,
            waiters: BTreeMap::new(),
            waiters_added: 0,
        };
        Self { buffer: Arc::new(Mutex::new(buffer)), processed_index: Arc::new(watch::Sender::new(index)) }
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fills the buffer from the log's effects for as long as the node runs.
    pub async fn run(self, mut effects: EffectStream) {
        self.buffer().cursor = effects.cursor().clone();
        self.processed_index.send_modify(|_| {});
        while let Some(delivery) = effects.next().await {
            match delivery {
                EffectEvent::Effects(effects) => {
                    let changes = effects.list.iter().filter_map(|effect| match effect {
                        Effect::RunChanged(change) => Some(*change),
                        _ => None,
                    });
                    self.buffer().add(changes);
                    self.processed_index.send_replace(effects.index);
                }
                EffectEvent::Lagged { until } => {
                    self.buffer().reset(until);
                    self.processed_index.send_replace(until);
                }
            }
        }
    }

    /// Returns the id up to which the buffer is current. A subscriber that starts there gets only new events.
    pub fn last(&self) -> EventId {
        let processed = *self.processed_index.borrow();
        EventId::last_of(self.current_index(processed))
    }

    fn current_index(&self, processed: u64) -> u64 {
        self.buffer().cursor.current_index(processed)
    }

    /// Returns up to `max` events after `id`.
    pub fn after(&self, id: EventId, max: usize) -> Result<Vec<(EventId, RunChange)>, EventsGone> {
        let buffer = self.buffer();
        if id < buffer.complete_after {
            return Err(EventsGone { complete_after: buffer.complete_after });
        }
        let from = buffer.events.partition_point(|(event_id, _)| *event_id <= id);
        Ok(buffer.events.range(from..).take(max).copied().collect())
    }

    /// Waits until there may be events after the log index `since`, or the buffer is closed.
    pub async fn changed(&self, since: u64) {
        let mut processed = self.processed_index.subscribe();
        let _ = processed.wait_for(|index| self.current_index(*index) > since || self.is_closed()).await;
    }

    /// Begins to wait for a run to end. Returns `None` if too many wait already, or the buffer is closed.
    pub fn await_end(&self, run: RunId) -> Option<EndWaiter> {
        let mut buffer = self.buffer();
        if buffer.closed || buffer.waiters.len() >= limits::RUNS_AWAITED {
            return None;
        }
        buffer.waiters_added += 1;
        let key = (run, buffer.waiters_added);
        let (sender, woken) = oneshot::channel();
        buffer.waiters.insert(key, sender);
        Some(EndWaiter { events: self.clone(), key, woken })
    }

    /// Closes the buffer permanently, and wakes all subscribers.
    pub fn close(&self) {
        self.buffer().closed = true;
        self.buffer().waiters.clear();
        self.processed_index.send_modify(|_| {});
    }

    pub fn is_closed(&self) -> bool {
        self.buffer().closed
    }
}

impl Buffer {
    /// Clears the buffer after events up to this index were missed.
    fn reset(&mut self, until: u64) {
        self.events.clear();
        self.waiters.clear();
        self.complete_after = EventId::last_of(until);
    }

    fn add(&mut self, changes: impl Iterator<Item = RunChange>) {
        for change in changes {
            if change.state.is_finished() {
                self.waiters.extract_if((change.run, 0)..=(change.run, u64::MAX), |_, _| true).for_each(drop);
            }
            let number = match self.events.back() {
                Some((last, _)) if last.index == change.index => last.number + 1,
                _ => 0,
            };
            let id = EventId { index: change.index, number };
            if id > self.complete_after {
                self.events.push_back((id, change));
            }
        }
        let limit = knob!(EventsKept, MAX_EVENTS);
        while self.events.len() > limit {
            if let Some((evicted, _)) = self.events.pop_front() {
                self.complete_after = evicted;
            }
        }
        probe_fill!("run events", self.events.len(), limit);
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{RunId, RunState, TaskId, Timestamp};

    use super::*;

    fn change(index: u64, run: u64) -> RunChange {
        let at = Timestamp::from_millis(0);
        RunChange {
            index,
            at,
            run: RunId(run),
            task: TaskId(1),
            state: RunState::Running,
            attempt: 1,
            workflow_run: None,
        }
    }

    fn runs(events: &RunEvents, after: EventId) -> Result<Vec<u64>, EventsGone> {
        events.after(after, 10).map(|found| found.iter().map(|(_, change)| change.run.0).collect())
    }

    #[test]
    fn resuming_neither_skips_nor_repeats_events() {
        let events = RunEvents::new(4);
        events.buffer().add([change(5, 1), change(5, 2), change(7, 3)].into_iter());
        assert_eq!(runs(&events, EventId::last_of(4)), Ok(vec![1, 2, 3]));
        assert_eq!(runs(&events, EventId { index: 5, number: 0 }), Ok(vec![2, 3]));
        assert_eq!(runs(&events, EventId::last_of(5)), Ok(vec![3]));
        let gone = runs(&events, EventId { index: 4, number: 0 });
        assert_eq!(gone, Err(EventsGone { complete_after: EventId::last_of(4) }));
    }

    #[test]
    fn gap_is_reported() {
        let events = RunEvents::new(4);
        events.buffer().add([change(5, 1)].into_iter());
        events.buffer().reset(9);
        events.buffer().add([change(10, 2)].into_iter());
        assert!(runs(&events, EventId::last_of(8)).is_err());
        assert_eq!(runs(&events, EventId::last_of(9)), Ok(vec![2]));
    }
}
