//! Publishes the effects of applied entries to the components that act on them.
//!
//! Applying never waits for a subscriber. A subscriber that falls behind misses effects, is notified once, and reads
//! the tables instead. Entries that are irrelevant to a subscriber do not wake it, but still advance its [`Cursor`].
//! A subscriber that also has a timer can leave relevant entries in its queue until then.

use campanile_seam::{planted, sometimes};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use campanile_store::{Effect, Effects};
use tokio::sync::{Notify, mpsc};

use crate::metrics::Metrics;

/// A message to a subscriber.
#[derive(Clone, Debug)]
pub enum EffectEvent {
    /// The effects of one batch of entries.
    Effects(Arc<Effects>),
    /// The subscriber missed effects, up to the entry `until`, and must read the tables.
    Lagged { until: u64 },
}

/// A subscriber's position in the log. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Cursor(Arc<Indexes>);

#[derive(Debug, Default)]
struct Indexes {
    /// The index of the last relevant batch, whether it was delivered or missed.
    last_relevant: AtomicU64,
    /// All relevant batches up to this index are queued or delivered.
    sent_until: AtomicU64,
}

impl Cursor {
    /// Returns the log index up to which the subscriber is current, given that it has processed its events up to
    /// `processed`. The result is higher than `processed` if no later batch was relevant.
    pub fn current_index(&self, processed: u64) -> u64 {
        // Load in this order, so that every relevant batch up to `until` is visible in `last_relevant`.
        let until = self.0.sent_until.load(Ordering::Acquire);
        if self.0.last_relevant.load(Ordering::Acquire) <= processed { processed.max(until) } else { processed }
    }
}

/// A subscription. Dropping it ends it.
#[derive(Debug)]
pub struct EffectStream {
    receiver: mpsc::Receiver<EffectEvent>,
    wake: Arc<Notify>,
    cursor: Cursor,
}

impl EffectStream {
    /// Waits for the next event, in log order. Returns `None` when the replica has stopped.
    pub async fn next(&mut self) -> Option<EffectEvent> {
        loop {
            // A long queue must not keep the thread from other tasks.
            #[cfg(not(madsim))]
            tokio::task::consume_budget().await;
            match self.receiver.try_recv() {
                Ok(event) => return Some(event),
                Err(_) if self.receiver.is_closed() && self.receiver.is_empty() => return None,
                Err(_) => self.wake.notified().await,
            }
        }
    }

    /// Returns the next event if one is queued.
    pub fn try_next(&mut self) -> Option<EffectEvent> {
        self.receiver.try_recv().ok()
    }

    pub fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }

    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }
}

struct Subscriber {
    name: &'static str,
    is_relevant: fn(&Effect) -> bool,
    /// Whether a relevant batch wakes the subscriber.
    is_urgent: fn(&Effects) -> bool,
    sender: mpsc::Sender<EffectEvent>,
    /// Declared after `sender`, so that the subscriber wakes to a closed queue.
    wake: Wake,
    cursor: Cursor,
    /// The index up to which the subscriber has missed effects, until it has been notified.
    missed: Option<u64>,
}

/// Also wakes the subscriber when it is dropped.
struct Wake(Arc<Notify>);

impl Drop for Wake {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Subscriber {
    /// Queues a batch if it is relevant. Returns false if the subscription was dropped.
    fn deliver(&mut self, effects: &Arc<Effects>, metrics: &Metrics) -> bool {
        if self.sender.is_closed() {
            return false;
        }
        self.notify_lagged();
        if effects.list.iter().any(self.is_relevant) {
            self.cursor.0.last_relevant.store(effects.index, Ordering::Release);
            if self.missed.is_some() || self.sender.try_send(EffectEvent::Effects(effects.clone())).is_err() {
                if self.missed.is_none() {
                    sometimes!(EffectsLagged);
                    tracing::debug!(
                        subscriber = self.name,
                        "a subscriber fell behind and missed effects; it will reread the tables"
                    );
                }
                self.missed = Some(effects.index);
                metrics.effects_lagged.add(1);
            }
            let is_half_full = self.sender.capacity() <= self.sender.max_capacity() / 2;
            if is_half_full || (self.is_urgent)(effects) {
                self.wake.0.notify_one();
            }
        }
        if self.missed.is_none() {
            self.cursor.0.sent_until.store(effects.index, Ordering::Release);
        }
        true
    }

    fn notify_lagged(&mut self) {
        if let Some(until) = self.missed
            && self.sender.try_send(EffectEvent::Lagged { until }).is_ok()
        {
            self.missed = None;
            self.wake.0.notify_one();
        }
    }
}

/// Sends effects to the subscribers. Clones share the subscribers.
#[derive(Clone, Default)]
pub struct Publisher {
    subscribers: Arc<Mutex<Vec<Subscriber>>>,
    metrics: Arc<Metrics>,
}

impl Publisher {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { subscribers: Arc::default(), metrics }
    }

    /// Subscribes to future batches that contain a relevant effect. At most `capacity` batches are queued.
    pub fn subscribe(&self, name: &'static str, capacity: usize, is_relevant: fn(&Effect) -> bool) -> EffectStream {
        self.add(name, capacity, is_relevant, |_| true)
    }

    /// Subscribes to all future batches. Only urgent ones, and a queue that is half full, wake the subscriber. It gets
    /// the others when it next asks for an event.
    pub fn subscribe_to_all(
        &self,
        name: &'static str,
        capacity: usize,
        is_urgent: fn(&Effects) -> bool,
    ) -> EffectStream {
        self.add(name, capacity, |_| true, is_urgent)
    }

    fn add(
        &self,
        name: &'static str,
        capacity: usize,
        is_relevant: fn(&Effect) -> bool,
        is_urgent: fn(&Effects) -> bool,
    ) -> EffectStream {
        let (sender, receiver) = mpsc::channel(capacity.max(1));
        let stream = EffectStream { receiver, wake: Arc::default(), cursor: Cursor::default() };
        let wake = Wake(stream.wake.clone());
        let cursor = stream.cursor.clone();
        self.lock().push(Subscriber { name, is_relevant, is_urgent, sender, wake, cursor, missed: None });
        stream
    }

    pub fn publish(&self, effects: Effects) {
        let effects = Arc::new(effects);
        self.lock().retain_mut(|subscriber| subscriber.deliver(&effects, &self.metrics));
    }

    /// Notifies all subscribers that they missed effects, because a snapshot at index `until` replaced the state.
    pub fn publish_gap(&self, until: u64) {
        sometimes!(SnapshotInstalled);
        if planted!(GapNotReported) {
            return;
        }
        self.lock().retain_mut(|subscriber| {
            subscriber.cursor.0.last_relevant.store(until, Ordering::Release);
            subscriber.missed = Some(until);
            subscriber.notify_lagged();
            !subscriber.sender.is_closed()
        });
    }

    /// Ends every subscription.
    pub fn close(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Subscriber>> {
        self.subscribers.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use campanile_model::{TaskId, Timestamp};

    fn effects(index: u64) -> Effects {
        Effects { index, time: Timestamp::from_millis(0), list: vec![Effect::ShardsMoved] }
    }

    fn task_effects(index: u64) -> Effects {
        Effects { list: vec![Effect::TrimDue { task: TaskId(1) }], ..effects(index) }
    }

    fn any(_: &Effect) -> bool {
        true
    }

    fn drain(stream: &mut EffectStream) -> Vec<u64> {
        std::iter::from_fn(|| stream.try_next())
            .map(|event| match event {
                EffectEvent::Effects(effects) => effects.index,
                EffectEvent::Lagged { .. } => 0,
            })
            .collect()
    }

    #[test]
    fn a_slow_subscriber_is_notified_once_and_continues() {
        let publisher = Publisher::default();
        let mut slow = publisher.subscribe("slow", 2, any);
        let mut fast = publisher.subscribe("fast", 100, any);
        (1..=5).for_each(|index| publisher.publish(effects(index)));
        assert_eq!(drain(&mut slow), [1, 2]);
        (6..=7).for_each(|index| publisher.publish(effects(index)));
        assert_eq!(drain(&mut slow), [0, 6], "notified of the gap, then 6; 7 did not fit");
        publisher.publish(effects(8));
        assert_eq!(drain(&mut slow), [0, 8]);
        assert_eq!(drain(&mut fast), [1, 2, 3, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn only_an_urgent_batch_a_half_full_queue_or_the_end_wakes_the_subscriber() {
        let publisher = Publisher::default();
        let mut stream = publisher.subscribe_to_all("timer", 8, |effects| effects.list == [Effect::ShardsMoved]);
        let wake = stream.wake.clone();
        let is_woken = || futures::FutureExt::now_or_never(wake.notified()).is_some();
        publisher.publish(task_effects(1));
        assert!(!is_woken());
        publisher.publish(effects(2));
        assert!(is_woken());
        assert_eq!(drain(&mut stream), [1, 2]);
        (3..=5).for_each(|index| publisher.publish(task_effects(index)));
        assert!(!is_woken());
        publisher.publish(task_effects(6));
        assert!(is_woken());
        publisher.close();
        assert!(is_woken());
        assert_eq!(drain(&mut stream), [3, 4, 5, 6]);
    }

    #[test]
    fn a_replaced_state_is_reported_as_a_gap() {
        let publisher = Publisher::default();
        let mut stream = publisher.subscribe("any", 4, any);
        publisher.publish(effects(1));
        publisher.publish_gap(8);
        publisher.publish(effects(9));
        assert_eq!(drain(&mut stream), [1, 0, 9]);
    }

    #[test]
    fn irrelevant_batches_are_skipped_but_advance_the_cursor() {
        let publisher = Publisher::default();
        let mut stream = publisher.subscribe("shards", 1, |effect| matches!(effect, Effect::ShardsMoved));
        publisher.publish(task_effects(1));
        assert_eq!((stream.cursor().current_index(0), drain(&mut stream)), (1, vec![]));
        publisher.publish(effects(2));
        publisher.publish(task_effects(3));
        assert_eq!(stream.cursor().current_index(1), 1, "batch 2 is not processed yet");
        assert_eq!((drain(&mut stream), stream.cursor().current_index(2)), (vec![2], 3));
        (4..=5).for_each(|index| publisher.publish(effects(index)));
        publisher.publish(task_effects(6));
        assert_eq!((drain(&mut stream), stream.cursor().current_index(4)), (vec![4], 4), "batch 5 was missed");
        publisher.publish(task_effects(7));
        assert!(matches!(stream.try_next(), Some(EffectEvent::Lagged { until: 5 })));
        assert_eq!(stream.cursor().current_index(5), 7, "rereading the tables covers the gap");
        publisher.publish_gap(20);
        assert_eq!(stream.cursor().current_index(7), 7);
        publisher.publish(task_effects(21));
        assert_eq!(stream.cursor().current_index(7), 7, "the new state is not read yet");
        assert_eq!((drain(&mut stream), stream.cursor().current_index(20)), (vec![0], 21));
    }
}
