//! What has happened to runs lately, in the order of the log, for those who follow it.
//!
//! Every node has the same events under the same ids, as far back as it remembers. It keeps them in memory only: who asks for
//! more has to read the runs themselves, and follow from there.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::api::EventId;
use campanile_raft::{Cursor, EffectEvent, EffectStream};
use campanile_seam::{knob, probe_fill};
use campanile_store::{Effect, RunChange};
use tokio::sync::watch;

/// Batches of effects that may wait; beyond that there is a gap.
pub const EFFECTS: usize = 4096;
/// Events kept: some 48 bytes each.
const MAX_EVENTS: usize = 65_536;

/// What of the log they are made of.
pub fn is_relevant(effect: &Effect) -> bool {
    matches!(effect, Effect::RunChanged(_))
}

/// The latest events of this node. Clones are the same.
#[derive(Clone)]
pub struct RunEvents {
    buffer: Arc<Mutex<Buffer>>,
    /// The index of the log up to which they were taken in: they go further if there were none since.
    processed_index: Arc<watch::Sender<u64>>,
}

struct Buffer {
    events: VecDeque<(EventId, RunChange)>,
    /// Every event after this one is known.
    complete_after: EventId,
    /// How far those who follow the log were told of them.
    cursor: Cursor,
    closed: bool,
}

/// Events are asked for that this node does not have any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventsGone {
    /// It has those after this one.
    pub complete_after: EventId,
}

impl RunEvents {
    /// Knows nothing of what was before `index`.
    pub fn new(index: u64) -> Self {
        let complete_after = EventId::last_of(index);
        let buffer = Buffer { events: VecDeque::new(), complete_after, cursor: Cursor::default(), closed: false };
        Self { buffer: Arc::new(Mutex::new(buffer)), processed_index: Arc::new(watch::Sender::new(index)) }
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the log for as long as the node runs.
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

    /// The last event there is, or the place before the first one.
    pub fn last(&self) -> EventId {
        let processed = *self.processed_index.borrow();
        EventId::last_of(self.current_index(processed))
    }

    fn current_index(&self, processed: u64) -> u64 {
        self.buffer().cursor.current_index(processed)
    }

    /// Events after one, at most so many.
    pub fn after(&self, id: EventId, max: usize) -> Result<Vec<(EventId, RunChange)>, EventsGone> {
        let buffer = self.buffer();
        if id < buffer.complete_after {
            return Err(EventsGone { complete_after: buffer.complete_after });
        }
        let from = buffer.events.partition_point(|(event_id, _)| *event_id <= id);
        Ok(buffer.events.range(from..).take(max).copied().collect())
    }

    /// Waits until there may be something new.
    pub async fn changed(&self, since: u64) {
        let mut processed = self.processed_index.subscribe();
        let _ = processed.wait_for(|index| self.current_index(*index) > since || self.is_closed()).await;
    }

    /// Those who wait go, for good.
    pub fn close(&self) {
        self.buffer().closed = true;
        self.processed_index.send_modify(|_| {});
    }

    pub fn is_closed(&self) -> bool {
        self.buffer().closed
    }
}

impl Buffer {
    /// Some were missed, up to this index.
    fn reset(&mut self, until: u64) {
        self.events.clear();
        self.complete_after = EventId::last_of(until);
    }

    fn add(&mut self, changes: impl Iterator<Item = RunChange>) {
        for change in changes {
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
        RunChange { index, at, run: RunId(run), task: TaskId(1), state: RunState::Running, attempt: 1 }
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
