//! Records the history, stamping each event with true time instead of a node's clock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::history::{Event, Message, Timed};

/// The history so far. Clones share it.
#[derive(Clone)]
pub struct Recorder {
    start: Instant,
    events: Arc<Mutex<Vec<Timed>>>,
    messages: Arc<Mutex<Vec<Message>>>,
}

impl Recorder {
    /// Creates a recorder whose times count from `start`.
    pub fn since(start: Instant) -> Self {
        Self { start, events: Arc::default(), messages: Arc::default() }
    }

    /// Returns the microseconds since the start.
    pub fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    pub fn record(&self, event: Event) {
        // Read the time under the lock, so that events stay in time order.
        let mut events = self.events();
        let t = self.now();
        events.push(Timed { t, event });
    }

    /// Records a message between nodes. Messages are only for diagrams, so they are stored apart from the events.
    pub fn record_message(&self, message: Message) {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner).push(message);
    }

    /// Counts the events so far that satisfy a condition.
    pub fn count(&self, condition: impl Fn(&Event) -> bool) -> u64 {
        self.events().iter().filter(|timed| condition(&timed.event)).count() as u64
    }

    pub fn take_messages(&self) -> Vec<Message> {
        std::mem::take(&mut *self.messages.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Takes the events so far, leaving none.
    pub fn take(&self) -> Vec<Timed> {
        std::mem::take(&mut *self.events())
    }

    fn events(&self) -> MutexGuard<'_, Vec<Timed>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
