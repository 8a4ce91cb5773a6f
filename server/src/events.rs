//! What has happened to runs lately, in the order of the log, for those who follow it.
//!
//! Every node has the same events under the same ids, as far back as it remembers. It keeps them in memory only: who asks for
//! more has to read the runs themselves, and follow from there.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::api::EventId;
use campanile_raft::{Delivery, EffectStream, Told};
use campanile_seam::{bound, filled};
use campanile_store::{Effect, RunChange};
use tokio::sync::watch;

/// Batches of effects that may wait; beyond that there is a gap.
pub const EFFECTS: usize = 4096;
/// Events kept: some 48 bytes each.
const KEPT: usize = 65_536;

/// What of the log they are made of.
pub fn concerns(effect: &Effect) -> bool {
    matches!(effect, Effect::RunChanged(_))
}

/// The latest events of this node. Clones are the same.
#[derive(Clone)]
pub struct RunEvents {
    past: Arc<Mutex<Past>>,
    /// The index of the log up to which they were taken in: they go further if there were none since.
    reach: Arc<watch::Sender<u64>>,
}

struct Past {
    events: VecDeque<(EventId, RunChange)>,
    /// Every event after this one is known.
    complete_after: EventId,
    /// How far those who follow the log were told of them.
    told: Told,
    closed: bool,
}

/// Events are asked for that this node does not have any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// It has those after this one.
    pub complete_after: EventId,
}

impl RunEvents {
    /// Knows nothing of what was before `index`.
    pub fn new(index: u64) -> Self {
        let complete_after = EventId::last_of(index);
        let past = Past { events: VecDeque::new(), complete_after, told: Told::default(), closed: false };
        Self { past: Arc::new(Mutex::new(past)), reach: Arc::new(watch::Sender::new(index)) }
    }

    fn past(&self) -> MutexGuard<'_, Past> {
        self.past.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the log for as long as the node runs.
    pub async fn follow(self, mut effects: EffectStream) {
        self.past().told = effects.told().clone();
        self.reach.send_modify(|_| {});
        while let Some(delivery) = effects.next().await {
            match delivery {
                Delivery::Effects(effects) => {
                    let changes = effects.list.iter().filter_map(|effect| match effect {
                        Effect::RunChanged(change) => Some(*change),
                        _ => None,
                    });
                    self.past().add(changes);
                    self.reach.send_replace(effects.index);
                }
                Delivery::Lagged { until } => {
                    self.past().forget(until);
                    self.reach.send_replace(until);
                }
            }
        }
    }

    /// The last event there is, or the place before the first one.
    pub fn last(&self) -> EventId {
        let reach = *self.reach.borrow();
        EventId::last_of(self.followed(reach))
    }

    fn followed(&self, reach: u64) -> u64 {
        self.past().told.followed(reach)
    }

    /// Events after one, at most so many.
    pub fn after(&self, id: EventId, max: usize) -> Result<Vec<(EventId, RunChange)>, Gone> {
        let past = self.past();
        if id < past.complete_after {
            return Err(Gone { complete_after: past.complete_after });
        }
        let from = past.events.partition_point(|(known, _)| *known <= id);
        Ok(past.events.range(from..).take(max).copied().collect())
    }

    /// Waits until there may be something new.
    pub async fn changed(&self, since: u64) {
        let mut reach = self.reach.subscribe();
        let _ = reach.wait_for(|index| self.followed(*index) > since || self.is_closed()).await;
    }

    /// Those who wait go, for good.
    pub fn close(&self) {
        self.past().closed = true;
        self.reach.send_modify(|_| {});
    }

    pub fn is_closed(&self) -> bool {
        self.past().closed
    }
}

impl Past {
    /// Some were missed, up to this index.
    fn forget(&mut self, until: u64) {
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
        let most = bound!(EventsKept, KEPT);
        while self.events.len() > most {
            if let Some((gone, _)) = self.events.pop_front() {
                self.complete_after = gone;
            }
        }
        filled!("run events", self.events.len(), most);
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

    fn runs(events: &RunEvents, after: EventId) -> Result<Vec<u64>, Gone> {
        events.after(after, 10).map(|found| found.iter().map(|(_, change)| change.run.0).collect())
    }

    #[test]
    fn who_goes_on_misses_nothing_and_sees_nothing_twice() {
        let events = RunEvents::new(4);
        events.past().add([change(5, 1), change(5, 2), change(7, 3)].into_iter());
        assert_eq!(runs(&events, EventId::last_of(4)), Ok(vec![1, 2, 3]));
        assert_eq!(runs(&events, EventId { index: 5, number: 0 }), Ok(vec![2, 3]));
        assert_eq!(runs(&events, EventId::last_of(5)), Ok(vec![3]));
        let gone = runs(&events, EventId { index: 4, number: 0 });
        assert_eq!(gone, Err(Gone { complete_after: EventId::last_of(4) }));
    }

    #[test]
    fn a_gap_is_told() {
        let events = RunEvents::new(4);
        events.past().add([change(5, 1)].into_iter());
        events.past().forget(9);
        events.past().add([change(10, 2)].into_iter());
        assert!(runs(&events, EventId::last_of(8)).is_err());
        assert_eq!(runs(&events, EventId::last_of(9)), Ok(vec![2]));
    }
}
