//! The event workload. In a namespace of its own, one client sends events over HTTP and through a fake broker, sends
//! some of them again, changes and pauses the tasks that they fire, and replays what did not fire. At the end it waits until the inbox is empty,
//! and deletes the namespace.
//!
//! The history has this namespace's tasks and runs only as [`InboxEvent`]s, so other checkers do not see them.

mod broker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, CloudEventQuery, Condition, Error};
use campanile_model::api::{MatchSelection, MatchState, PutNamespace, RunSelection};
use campanile_model::{
    AlertCondition, AlertSpec, BrokerKind, BrokerSpec, CloudEvent, Millis, NodeId, QueueSettings, Quota, RunState,
    SourceSpec, SourceStart, TaskSpec,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};

pub use self::broker::Broker;
use super::generate::QUEUE;
use super::generate::events::{
    BROKER, CHANGING_TASKS, DEBOUNCE, Generator, LOG_TOPIC, PING_TASK, QUEUE_TOPIC, WORKFLOW_TASK, fixed_tasks,
    idle_workflow,
};
use super::nodes::{Nodes, RETRY_DELAY, is_transient, unless};
use super::plain_worker;
use super::recorder::Recorder;
use crate::history::{Event, InboxEvent};

pub const NAMESPACE: &str = "events";
/// The longest wait between two actions, in milliseconds.
const LONGEST_WAIT_MS: u64 = 900;

/// Runs until `stop` is set and the inbox is empty.
pub async fn run(nodes: Vec<String>, broker: Broker, rng: SmallRng, recorder: Recorder, stop: Arc<AtomicBool>) {
    let nodes = Nodes::new(nodes, NAMESPACE);
    let generator = Generator::new(rng);
    let driver = Driver { nodes, generator, broker, recorder: recorder.clone(), sent: Vec::new() };
    if let Err(error) = driver.run(&stop).await {
        let what = "the result of the event workload".to_owned();
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

struct Driver {
    nodes: Nodes,
    generator: Generator,
    broker: Broker,
    recorder: Recorder,
    /// The events that were sent over HTTP.
    sent: Vec<CloudEvent>,
}

impl Driver {
    async fn run(mut self, stop: &AtomicBool) -> Result<(), Error> {
        self.set_up().await?;
        while !stop.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(self.generator.rng.random_range(0..LONGEST_WAIT_MS))).await;
            self.act().await?;
        }
        self.finish().await
    }

    fn record(&self, event: InboxEvent) {
        self.recorder.record(Event::Inbox(event));
    }

    async fn set_up(&mut self) -> Result<(), Error> {
        let window = Millis::from_secs(self.generator.pick([10, 3600]));
        let live_runs = self.generator.pick([None, None, Some(4)]);
        let quota = Some(Quota { event_window: Some(window), live_runs, ..Quota::default() });
        let put = &PutNamespace { quota, networks: None };
        self.nodes.call_with_retry(|client| async move { client.put_namespace(NAMESPACE, put).await }).await?;
        self.record(InboxEvent::Window { window });
        let settings = &QueueSettings::default();
        self.nodes.call_with_retry(|client| async move { client.put_queue(QUEUE, settings).await }).await?;
        campanile_seam::spawn(plain_worker::work(self.nodes.clone(), SmallRng::from_rng(&mut self.generator.rng)));
        let mut broker = BrokerSpec::new(BrokerKind::Nats, "nats://broker");
        broker.namespaces = vec![NAMESPACE.to_owned()];
        let broker = &broker;
        self.nodes.call_with_retry(|client| async move { client.put_broker(BROKER, broker).await }).await?;
        for (name, spec) in fixed_tasks() {
            self.put_task(name, &spec).await?;
        }
        for name in CHANGING_TASKS {
            let spec = self.generator.task();
            self.put_task(name, &spec).await?;
        }
        // The task's runs are irregular, so the alert fires and resolves often.
        let mut rule = AlertSpec::new(AlertCondition::NoSuccessFor(Millis::from_secs(2)));
        rule.selector.task = Some(PING_TASK.to_owned());
        let rule = &rule;
        self.nodes.call_with_retry(|client| async move { client.put_alert(PING_TASK, rule).await }).await?;
        self.add_to_broker(LOG_TOPIC);
        self.put_source(LOG_TOPIC).await?;
        self.put_source(QUEUE_TOPIC).await
    }

    async fn put_task(&mut self, name: &str, spec: &TaskSpec) -> Result<(), Error> {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        self.nodes.call_with_retry(put).await.map(drop)
    }

    /// Creates a source, or changes its label and at times its content type, which makes its holder's next read stale.
    async fn put_source(&mut self, name: &str) -> Result<(), Error> {
        let mut spec = SourceSpec::new(BROKER, name);
        if name == LOG_TOPIC {
            spec.start = SourceStart::Latest;
        }
        spec.content_type = self.generator.pick([None, Some("application/json")]).map(str::to_owned);
        spec.labels.insert("changed".to_owned(), self.recorder.now().to_string());
        let spec = &spec;
        self.nodes.call_with_retry(|client| async move { client.put_source(name, spec).await }).await.map(drop)
    }

    /// Does one random thing.
    async fn act(&mut self) -> Result<(), Error> {
        let topic = self.generator.pick([LOG_TOPIC, QUEUE_TOPIC]);
        let count = self.generator.pick([1, 1, 1, 2, 6]);
        let task = self.generator.pick([PING_TASK, CHANGING_TASKS[0]]);
        match self.generator.rng.random_range(0..21) {
            0..7 => self.send(count).await,
            7 => self.race_debounce().await,
            8..14 => {
                (0..count).for_each(|_| self.add_to_broker(topic));
                Ok(())
            }
            14..16 => {
                let name = self.generator.pick(CHANGING_TASKS);
                let spec = self.generator.task();
                self.put_task(name, &spec).await
            }
            16 => self.put_source(topic).await,
            20 => unless("invalid_field", self.replay(task).await).map(drop),
            17 => {
                self.nodes.call_with_retry(|client| async move { client.pause_task(task, None).await }).await.map(drop)
            }
            _ => {
                self.nodes.call_with_retry(|client| async move { client.resume_task(task, None).await }).await.map(drop)
            }
        }
    }

    fn add_to_broker(&mut self, topic: &str) {
        let event = self.generator.event();
        let is_poison = self.generator.rng.random_bool(0.1);
        self.broker.add(topic, &event, is_poison);
        self.record(InboxEvent::Sent { id: event.id });
    }

    /// Sends events with one key, each at about the moment at which the debounce of the one before fires.
    async fn race_debounce(&mut self) -> Result<(), Error> {
        for event in self.generator.debounced_events() {
            let next =
                Instant::now() + DEBOUNCE.to_std() + Duration::from_millis(self.generator.rng.random_range(0..12));
            self.offer(vec![event]).await?;
            sleep_until(next - Duration::from_millis(4)).await;
        }
        Ok(())
    }

    /// Sends a batch of new events and, at times, an earlier one. It does not wait for a leader.
    async fn send(&mut self, count: usize) -> Result<(), Error> {
        let mut events: Vec<CloudEvent> = (0..count).map(|_| self.generator.event()).collect();
        self.sent.extend(events.clone());
        if self.generator.rng.random_bool(0.3) {
            events.push(self.sent[self.generator.rng.random_range(0..self.sent.len())].clone());
        }
        self.offer(events).await
    }

    async fn offer(&mut self, events: Vec<CloudEvent>) -> Result<(), Error> {
        let events = &events;
        match self.nodes.call_once(|client| async move { client.send_events(events).await }).await {
            Ok(_) => events.iter().for_each(|event| self.record(InboxEvent::Sent { id: event.id.clone() })),
            Err(error) if is_transient(&error) || error.code() == Some("quota_exceeded") => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Replays a task's unfired events, and returns whether that has left none. A paused task refuses.
    async fn replay(&mut self, task: &str) -> Result<bool, Error> {
        let mut selection = MatchSelection::default();
        let mut is_complete = true;
        loop {
            let asked = &selection;
            let page =
                self.nodes.call_with_retry(|client| async move { client.replay_matches(task, asked).await }).await?;
            is_complete = is_complete && page.left.is_empty();
            selection.page_token = page.next_page_token;
            if selection.page_token.is_none() {
                return Ok(is_complete);
            }
        }
    }

    async fn has_waiting_workflow(&mut self) -> Result<bool, Error> {
        let mut token = None;
        loop {
            let from = token.as_deref();
            let list = |client: Client| async move { client.list_matches(WORKFLOW_TASK, from).await };
            let page = self.nodes.call_with_retry(list).await?;
            let is_waiting = page.items.iter().any(|found| found.state == MatchState::Waiting);
            if is_waiting || page.next_page_token.is_none() {
                return Ok(is_waiting);
            }
            token = page.next_page_token;
        }
    }

    /// Cancels the workflow's unfired matches, for which events are kept.
    async fn cancel_unfired(&mut self) -> Result<(), Error> {
        let mut selection = MatchSelection::default();
        selection.state = Some(MatchState::Unfired);
        loop {
            let asked = &selection;
            let cancel = |client: Client| async move { client.cancel_matches(WORKFLOW_TASK, asked).await };
            selection.page_token = self.nodes.call_with_retry(cancel).await?.next_page_token;
            if selection.page_token.is_none() {
                return Ok(());
            }
        }
    }

    /// Retries the workflow's failed runs, for which events are kept, in a version that needs none.
    async fn retry_workflows(&mut self) -> Result<(), Error> {
        self.put_task(WORKFLOW_TASK, &idle_workflow()).await?;
        let mut failed = RunSelection::default();
        failed.task = Some(WORKFLOW_TASK.to_owned());
        failed.states = vec![RunState::Failed];
        loop {
            let asked = &failed;
            let retry = |client: Client| async move { client.retry_runs(asked).await };
            failed.page_token = self.nodes.call_with_retry(retry).await?.next_page_token;
            if failed.page_token.is_none() {
                return Ok(());
            }
        }
    }

    async fn finish(mut self) -> Result<(), Error> {
        while !self.broker.is_read() {
            sleep(RETRY_DELAY).await;
        }
        self.record(InboxEvent::Draining);
        let query = &CloudEventQuery::default();
        loop {
            let page =
                self.nodes.call_with_retry(|client| async move { client.list_cloud_events(query).await }).await?;
            if page.inbox.backlog + page.inbox.pending == 0 {
                break;
            }
            // A match that waits for room would run the version that needs no payment.
            if page.inbox.backlog == 0 && !self.has_waiting_workflow().await? {
                self.retry_workflows().await?;
                self.cancel_unfired().await?;
            }
            sleep(RETRY_DELAY).await;
        }
        self.nodes.call_with_retry(|client| async move { client.resume_task(PING_TASK, None).await }).await?;
        while !self.replay(PING_TASK).await? {
            sleep(RETRY_DELAY).await;
        }
        self.record(InboxEvent::Drained);
        let delete = |client: Client| async move { client.delete_namespace(NAMESPACE, true).await };
        unless("namespace_not_found", self.nodes.call_with_retry(delete).await).map(drop)
    }
}
