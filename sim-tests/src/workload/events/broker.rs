//! A fake message broker in memory. Every node reaches it, even one that is cut off from the cluster.
//!
//! One topic is a log that is read by position. The other is a queue that reorders its messages, takes back those of a
//! reader that has gone, and at times forgets an acknowledgement. Any call may fail.
//!
//! The log's source starts at the latest message. Its first connection breaks before it has read one, and the first
//! messages arrive at that moment. They are lost unless the source has stored its position.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::{BrokerSpec, CloudEvent, Millis, PublishTarget, SourcePartition, SourcePosition, Timestamp};
use campanile_seam::broker::{Call, Connector, Message, Publisher, Reader, Subscription};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::history::{Event, InboxEvent};
use crate::workload::generate::events::LOG_TOPIC;
use crate::workload::recorder::Recorder;

/// How often a reader looks for a message.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Clones share their state.
#[derive(Clone)]
pub struct Broker {
    state: Arc<Mutex<State>>,
    recorder: Recorder,
    /// The wall time at which the simulation began.
    start: Timestamp,
}

struct State {
    rng: SmallRng,
    log: Vec<Message>,
    /// The log's messages that wait for the end of its first connection. `None` after that.
    early: Option<Vec<Message>>,
    /// The furthest position in the log that a node has reported as committed.
    committed: usize,
    queue: Vec<Message>,
    /// How many of the queue's messages readers hold.
    unacknowledged: usize,
}

impl Broker {
    pub fn new(seed: u64, start: Timestamp, recorder: Recorder) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let log = Vec::new();
        let queue = Vec::new();
        let state = State { rng, log, early: Some(Vec::new()), committed: 0, queue, unacknowledged: 0 };
        Self { state: Arc::new(Mutex::new(state)), recorder, start }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an event to a topic, or a message with its id that is no event.
    pub fn add(&self, topic: &str, event: &CloudEvent, is_poison: bool) {
        let body = if is_poison { vec![0xff] } else { serde_json::to_vec(event).expect("an event is JSON") };
        // Only the log has times for its messages, as Kafka and NATS do.
        let sent_at = (topic == LOG_TOPIC).then(|| self.start.saturating_add(Millis(self.recorder.now() / 1000)));
        let message =
            Message { id: Some(event.id.clone()), topic: topic.to_owned(), body, sent_at, ..Message::default() };
        let State { log, early, queue, .. } = &mut *self.state();
        if topic == LOG_TOPIC { early.as_mut().unwrap_or(log).push(message) } else { queue.push(message) }
    }

    /// Returns whether the sources have committed every message.
    pub fn is_read(&self) -> bool {
        let state = self.state();
        state.early.is_none() && state.committed == state.log.len() && state.queue.len() + state.unacknowledged == 0
    }

    fn may_fail(&self) -> Result<(), String> {
        if self.state().rng.random_bool(0.03) { Err("the connection was lost".to_owned()) } else { Ok(()) }
    }
}

impl Connector for Broker {
    fn subscribe(&self, subscription: Subscription) -> Call<'static, Box<dyn Reader>> {
        let next = subscription.position.and_then(|position| position.partitions.first().map(|first| first.next));
        let is_log = subscription.source.topic == LOG_TOPIC;
        let next = next.map_or_else(|| if is_log { self.state().log.len() } else { 0 }, |next| next as usize);
        let reader = TopicReader { broker: self.clone(), is_log, next, held: Vec::new() };
        Box::pin(async move { reader.broker.may_fail().map(|()| Box::new(reader) as Box<dyn Reader>) })
    }

    fn connect(&self, _: BrokerSpec) -> Call<'static, Arc<dyn Publisher>> {
        let broker = self.clone();
        Box::pin(async move { broker.may_fail().map(|()| Arc::new(broker) as Arc<dyn Publisher>) })
    }
}

impl Publisher for Broker {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            self.may_fail()?;
            let id = message.id.as_ref().and_then(|id| id.split_once('_')).ok_or("the id lacks the cluster's tag")?.0;
            self.recorder.record(Event::Inbox(InboxEvent::Published { id: id.to_owned() }));
            self.may_fail()
        })
    }

    fn is_closed(&self) -> bool {
        false
    }
}

struct TopicReader {
    broker: Broker,
    is_log: bool,
    /// How many messages the source has read.
    next: usize,
    /// The queue's messages that were returned and not acknowledged.
    held: Vec<Message>,
}

impl TopicReader {
    fn take(&mut self) -> Option<Message> {
        let mut state = self.broker.state();
        let message = if self.is_log {
            state.log.get(self.next).cloned()?
        } else {
            let waiting = Some(state.queue.len()).filter(|waiting| *waiting > 0)?;
            let position = state.rng.random_range(0..waiting);
            state.unacknowledged += 1;
            self.held.push(state.queue.remove(position));
            self.held.last().cloned()?
        };
        self.next += 1;
        Some(message)
    }
}

impl Reader for TopicReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            let early = self.broker.state().early.take_if(|_| self.is_log);
            if let Some(early) = early {
                self.broker.state().log = early;
                return Err("the first connection was lost".to_owned());
            }
            let mut waited = Duration::ZERO;
            loop {
                if let Some(message) = self.take() {
                    return self.broker.may_fail().map(|()| Some(message));
                }
                if waited >= wait {
                    return Ok(None);
                }
                sleep(POLL_INTERVAL.min(wait)).await;
                waited += POLL_INTERVAL;
            }
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        let state = self.broker.state();
        let lag = if self.is_log { state.log.len().saturating_sub(self.next) } else { state.queue.len() };
        let partitions = vec![SourcePartition { id: 0, next: self.next as u64, lag: lag as u64 }];
        Box::pin(async move { Ok(SourcePosition { stream: String::new(), partitions, ..Default::default() }) })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async move {
            self.broker.may_fail()?;
            let mut state = self.broker.state();
            if self.is_log {
                state.committed = state.committed.max(self.next);
            }
            state.unacknowledged -= self.held.len();
            let held = std::mem::take(&mut self.held);
            if state.rng.random_bool(0.1) {
                state.queue.extend(held);
            }
            Ok(())
        })
    }
}

impl Drop for TopicReader {
    fn drop(&mut self) {
        let mut state = self.broker.state();
        state.unacknowledged -= self.held.len();
        state.queue.append(&mut self.held);
    }
}
