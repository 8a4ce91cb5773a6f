//! Bounds the streams and long polls of a node, and shares them between callers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::{Code, Millis, limits};
use campanile_seam::{knob, sometimes};

use crate::service::{Principal, Service, ServiceError, ServiceResult};

/// How often an idle stream sends a keep-alive.
pub const KEEP_ALIVE: Millis = Millis::from_secs(15);

/// A stream pauses this long per subscriber between polls, and sends the events of that time together. If hundreds of
/// streams polled after every log entry, other requests would wait for seconds.
const PAUSE_PER_SUBSCRIBER: Duration = Duration::from_millis(1);

/// A caller's slots are capped at this multiple of the free slots. A lone caller thus gets three quarters of them.
const FREE_SLOTS_MULTIPLE: usize = 3;

/// The slots for streams and long polls, counted per caller. Clones share the slots.
#[derive(Clone, Default)]
pub struct Subscribers(Arc<Mutex<BTreeMap<String, usize>>>);

/// One subscriber's slot. Dropping it frees the slot.
pub struct SubscriberSlot {
    subscribers: Subscribers,
    caller: String,
}

impl Subscribers {
    /// Acquires a slot for the named caller. Unnamed callers cannot be told apart, so together they may use every slot.
    pub fn acquire(&self, caller: Option<&str>) -> ServiceResult<SubscriberSlot> {
        let mut counts = self.counts();
        let name = caller.unwrap_or_default();
        let free = knob!(EventStreams, limits::EVENT_STREAMS).saturating_sub(counts.values().sum());
        let held = counts.get(name).copied().unwrap_or_default();
        if free == 0 || (caller.is_some() && held >= FREE_SLOTS_MULTIPLE * free) {
            sometimes!(SubscriberRefused, free > 0);
            let message = "this node has too many event subscribers; try another node";
            return Err(ServiceError::new(Code::Overloaded, message));
        }
        counts.insert(name.to_owned(), held + 1);
        Ok(SubscriberSlot { subscribers: self.clone(), caller: name.to_owned() })
    }

    /// Acquires a slot for a principal. The per-caller cap applies only when authentication is on.
    pub fn admit(&self, service: &Service, caller: &Principal) -> ServiceResult<SubscriberSlot> {
        self.acquire(service.auth.is_enabled().then_some(&*caller.actor().name))
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SubscriberSlot {
    /// Returns how long the stream pauses between polls.
    pub fn pause(&self) -> Duration {
        let subscribers: usize = self.subscribers.counts().values().sum();
        PAUSE_PER_SUBSCRIBER * subscribers as u32
    }
}

impl Drop for SubscriberSlot {
    fn drop(&mut self) {
        let mut counts = self.subscribers.counts();
        match counts.get_mut(&self.caller) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(counts.remove(&self.caller)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_cannot_take_every_slot() {
        let subscribers = Subscribers::default();
        let fill = |caller| std::iter::from_fn(|| subscribers.acquire(caller).ok()).collect::<Vec<_>>();
        let first = fill(Some("token:a"));
        assert_eq!(first.len(), limits::EVENT_STREAMS * 3 / 4);
        let second = fill(Some("token:b"));
        assert!(second.len() > limits::EVENT_STREAMS / 8, "{}", second.len());
        assert_eq!(first[0].pause(), PAUSE_PER_SUBSCRIBER * (first.len() + second.len()) as u32);
        assert!(subscribers.acquire(Some("token:c")).is_ok(), "a third caller still gets a slot");
        drop((first, second));
        assert!(subscribers.counts().is_empty());
        assert_eq!(fill(None).len(), limits::EVENT_STREAMS, "unnamed callers may use every slot");
    }
}
