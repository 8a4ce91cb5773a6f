//! The durable function of the function workload, and the payment provider behind its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_client::{Client, Error, Job, JobError, Step, StepFailed, Wait, Worker};
use campanile_model::{Json, Millis, TaskSpec, Token};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::receiver::Books;
use crate::history::{Event, OrderEvent};
use crate::scenario::world::World;
use crate::workload::generate::QUEUE;
use crate::workload::recorder::Recorder;

pub const FUNCTION: &str = "fulfil";
pub const APPROVAL: &str = "approve";
/// The queue of the messages that come before an approval. Each is the name of a piece of work.
pub const NOTE: &str = "note";
pub const PARCEL: &str = "parcel";
/// A function that sends the parcel of some orders, and may crash after that.
const COURIER: &str = "courier";
/// The error of a run that has taken its charge back.
pub const REFUNDED: &str = "the order was refunded";
/// The share of a step's tries that get no answer, half of them after their effect.
const LOST_ANSWERS: f64 = 0.3;

/// The receiver of the recovery workload does the calls.
pub fn definitions(clients: u64, world: &World) -> Vec<(&'static str, TaskSpec)> {
    let timeout = Millis(4000 + world.commits(2).0);
    let deadline = Millis(20_000 + world.commits(20).0);
    let retry = json!({"max_attempts": 2, "initial": "50ms"});
    let limit = json!({"key": "shop", "limit": clients});
    let retention = json!({"runs": 1, "age": "0s"});
    let specs = [
        (
            "ship",
            json!({"target": {"queue": {"name": QUEUE}}, "retry": retry, "concurrency": limit, "retention": retention}),
        ),
        (COURIER, json!({"target": {"queue": {"name": FUNCTION}}, "durable": {"calls": ["ship"]}, "retry": retry})),
        (
            FUNCTION,
            json!({
                "target": {"queue": {"name": FUNCTION}}, "durable": {"calls": ["ship", COURIER]},
                "timeout": timeout, "deadline": deadline, "retry": retry, "concurrency": limit, "retention": retention,
            }),
        ),
    ];
    specs.map(|(name, spec)| (name, serde_json::from_str(&spec.to_string()).expect("the definition is valid"))).into()
}

/// The function's payload.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Sale {
    pub order: u64,
    pub total: u32,
}

impl Sale {
    pub fn payload(self) -> Option<Json> {
        Some(Json::from_value(&json!(self)))
    }

    pub fn charge(self) -> String {
        format!("charge-{}", self.total)
    }

    pub fn has_courier(self) -> bool {
        self.order.is_multiple_of(2)
    }
}

struct Provider {
    rng: SmallRng,
    recorder: Recorder,
    books: Books,
    /// Once this is set, nothing fails.
    stop: Arc<AtomicBool>,
    /// The keys that it has seen.
    made: BTreeSet<String>,
    /// The first attempt that was told that a key's result is stored.
    stored: BTreeMap<String, Token>,
}

#[derive(Clone)]
struct Shop(Arc<Mutex<Provider>>);

pub fn worker(
    client: Client,
    world: &World,
    rng: SmallRng,
    recorder: Recorder,
    books: Books,
    stop: Arc<AtomicBool>,
) -> Result<Worker, Error> {
    let provider = Provider { rng, recorder, books, stop, made: BTreeSet::new(), stored: BTreeMap::new() };
    let shop = Shop(Arc::new(Mutex::new(provider)));
    // A heartbeat needs a commit, and may take a sixth of the lease.
    let lease = Duration::from_secs(3) + world.commits(6).to_std();
    let builder = Worker::builder(client, "shop").queues([FUNCTION]).capacity(4).lease(lease);
    let courier = shop.clone();
    builder
        .on_durable_task(COURIER, &[], move |job| courier.clone().send(job))
        .on_durable_task(FUNCTION, &[], move |job| shop.clone().fulfil(job))
        .build()
}

impl Shop {
    fn provider(&self) -> MutexGuard<'_, Provider> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn fulfil(self, job: Job) -> Result<(), JobError> {
        let sale: Sale = job.payload()?;
        let steps = job.steps();
        let order = sale.order;
        let work = |piece: &str| json!({"order": order, "pieces": [piece]});
        self.book(&job, "charge", sale).await?;
        steps.sleep("rest", Duration::from_millis(200)).await;
        let approved = steps.wait::<Value>(APPROVAL, Wait::new().timeout(Duration::from_secs(2))).await;
        let sender = if sale.has_courier() { COURIER } else { "ship" };
        if approved.is_err() || steps.call::<Value>(PARCEL, sender, work("ship")).await.is_err() {
            self.book(&job, "refund", sale).await?;
            return Err(JobError::new(REFUNDED).never());
        }
        // The approval says whether the cluster has queues.
        for number in (0..).take_while(|_| matches!(approved, Ok(Value::Bool(true)))) {
            let next = Wait::new().signal(NOTE).timeout(Duration::from_millis(100));
            let Ok(piece) = steps.wait::<String>(format!("note-{number}"), next).await else { break };
            steps.call::<Value>(format!("reply-{number}"), "ship", work(&piece)).await?;
        }
        steps.all::<Value>(["mail", "sms", "label"].map(|piece| Step::call(piece, "ship", work(piece)))).await?;
        Ok(())
    }

    async fn send(self, job: Job) -> Result<(), JobError> {
        job.steps().call::<Value>(PARCEL, "ship", job.payload::<Value>()?).await?;
        if self.provider().fails(0.6) { Err(JobError::new("the courier has crashed")) } else { Ok(()) }
    }

    /// The total is not in the step's input, so only the cluster can keep another payload from its result.
    async fn book(&self, job: &Job, name: &str, sale: Sale) -> Result<(), StepFailed> {
        let body = |_, key: String| async move {
            let (is_answered, delay) = self.provider().receive(job, &key, sale, name);
            tokio::time::sleep(delay).await;
            if is_answered { Ok(key) } else { Err(JobError::new("no answer")) }
        };
        let key = job.steps().run(name, sale.order, body).await?;
        self.provider().stored.entry(key).or_insert(job.token());
        Ok(())
    }
}

impl Provider {
    fn fails(&mut self, share: f64) -> bool {
        !self.stop.load(Ordering::Relaxed) && self.rng.random_bool(share)
    }

    /// Returns whether it answers, and after how long. Once a result is stored, it has forgotten the key.
    fn receive(&mut self, job: &Job, key: &str, sale: Sale, step: &str) -> (bool, Duration) {
        if self.books.lock().voided.get(&sale.order).is_some_and(|(_, run)| job.run() <= *run) {
            return (false, Duration::ZERO);
        }
        let is_answered = !self.fails(LOST_ANSWERS);
        let is_undo = step == "refund";
        let is_forgotten = self.stored.get(key).is_some_and(|token| *token < job.token());
        if (is_answered || self.rng.random_bool(0.5)) && (self.made.insert(key.to_owned()) || is_forgotten) {
            self.books.lock().made.insert((sale.order, step.to_owned()));
            let order = sale.order;
            let pieces = vec![sale.charge()];
            let run = job.run();
            let applied = OrderEvent::Applied { order, pieces, is_undo, run, needs_approval: false };
            self.recorder.record(Event::Order(applied));
        }
        let is_past_timeout = self.fails(0.05);
        (is_answered, Duration::from_millis(if is_past_timeout { 6000 } else { self.rng.random_range(0..300) }))
    }
}
