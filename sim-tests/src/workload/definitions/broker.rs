//! The broker of a scenario's definitions. It never fails, and a source reads what tasks publish to its topic.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SourcePartition, SourcePosition};
use campanile_seam::broker::{Call, Connector, Message, Publisher, Reader, Subscription};
use tokio::time::sleep;

use super::setup::STAND_IN;
use super::stand_ins::{FAILURE, StandIns};

/// Connects nodes to this broker, or to `others` for the brokers of other workloads. Clones share their state.
#[derive(Clone)]
pub struct Brokers {
    others: Arc<dyn Connector>,
    stand_ins: StandIns,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    topics: BTreeMap<String, Vec<Message>>,
    /// How many messages each source has acknowledged.
    acknowledged: BTreeMap<String, usize>,
}

impl Brokers {
    pub fn new(others: Arc<dyn Connector>, stand_ins: StandIns) -> Self {
        Self { others, stand_ins, state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connector for Brokers {
    fn subscribe(&self, subscription: Subscription) -> Call<'static, Box<dyn Reader>> {
        if !subscription.broker.url.ends_with(STAND_IN) {
            return self.others.subscribe(subscription);
        }
        let Subscription { source, client_id, position, .. } = subscription;
        let stored = position.and_then(|position| Some(position.partitions.first()?.next as usize));
        let next = stored.or_else(|| self.state().acknowledged.get(&client_id).copied()).unwrap_or_default();
        let reader = TopicReader { brokers: self.clone(), topic: source.topic, client_id, next };
        Box::pin(async move { Ok(Box::new(reader) as Box<dyn Reader>) })
    }

    fn connect(&self, broker: BrokerSpec) -> Call<'static, Arc<dyn Publisher>> {
        if !broker.url.ends_with(STAND_IN) {
            return self.others.connect(broker);
        }
        let publisher: Arc<dyn Publisher> = Arc::new(self.clone());
        Box::pin(async move { Ok(publisher) })
    }
}

impl Publisher for Brokers {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            let header = |name: &str| message.headers.iter().find(|(other, _)| other == name).map(|(_, text)| text);
            let run = header("campanile-run-id").and_then(|run| run.parse().ok()).ok_or("the message names no run")?;
            let task = header("campanile-task").map_or("", String::as_str);
            let key = message.id.clone();
            let attempt = self.stand_ins.arrive(run, key.unwrap_or_default(), task, self.stand_ins.step_of(run));
            sleep(attempt.takes).await;
            self.stand_ins.answer(&attempt, !attempt.fails);
            if attempt.fails {
                return Err(FAILURE.to_owned());
            }
            self.state().topics.entry(message.topic.clone()).or_default().push(message);
            if attempt.is_lost { Err("the connection to the broker was lost".to_owned()) } else { Ok(()) }
        })
    }

    fn is_closed(&self) -> bool {
        false
    }
}

struct TopicReader {
    brokers: Brokers,
    topic: String,
    client_id: String,
    /// How many messages the source has read.
    next: usize,
}

impl TopicReader {
    fn take(&mut self) -> Option<Message> {
        let message = self.brokers.state().topics.get(&self.topic)?.get(self.next)?.clone();
        self.next += 1;
        Some(message)
    }
}

impl Reader for TopicReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            if let Some(message) = self.take() {
                return Ok(Some(message));
            }
            sleep(wait).await;
            Ok(self.take())
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        let partitions = vec![SourcePartition { id: 0, next: self.next as u64, lag: 0 }];
        Box::pin(async move { Ok(SourcePosition { stream: String::new(), partitions, ..Default::default() }) })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        self.brokers.state().acknowledged.insert(self.client_id.clone(), self.next);
        Box::pin(async move { Ok(()) })
    }
}
