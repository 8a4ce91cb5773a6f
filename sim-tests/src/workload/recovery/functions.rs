//! The function workload: the orders of the recovery workload, as a durable function that the SDK's own worker runs.
//! The client approves, rejects, cancels and retries them, also with another payload, which must be refused.
//! It also sends messages, each of which must lead to one piece of work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Error};
use campanile_model::api::{RetryRequest, SignalRequest};
use campanile_model::{Json, NodeId, Rule, RunId, RunState, StepState};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::receiver::Books;
use super::{Driver, MAX_RUNS, shop};
use crate::history::{Event, OrderEvent};
use crate::workload::clients::MASTER_KEY;
use crate::workload::nodes::{Nodes, unless};
use crate::workload::recorder::Recorder;

pub const NAMESPACE: &str = "functions";
/// Keeps these orders apart from those of the workflows.
const FIRST_ORDER: u64 = 1_000_000;

/// Runs until `stop` is set and the last run has ended.
pub async fn run(nodes: Vec<String>, rng: SmallRng, recorder: Recorder, stop: Arc<AtomicBool>) {
    let driver = Driver {
        nodes: Nodes::new(nodes.clone(), NAMESPACE),
        rng,
        recorder: recorder.clone(),
        books: Books::default(),
    };
    if let Err(error) = driver.run_functions(nodes, &stop).await {
        let (what, error) = ("the result of the function workload".to_owned(), error.to_string());
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

impl Driver {
    async fn run_functions(mut self, nodes: Vec<String>, stop: &AtomicBool) -> Result<(), Error> {
        if !self.nodes.wait_for(Rule::Functions, stop).await? {
            return Ok(());
        }
        self.set_up(NAMESPACE, &shop::definitions()).await?;
        let client = Client::builder(nodes).namespace(NAMESPACE).token(MASTER_KEY)?.build()?;
        let worker = shop::worker(client, SmallRng::from_rng(&mut self.rng), self.recorder.clone())?;
        let handle = worker.handle();
        campanile_seam::spawn(worker.run());
        for order in (FIRST_ORDER..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            if unless("quota_exceeded", unless("run_not_found", self.follow_function(order, stop).await))?.is_none() {
                sleep(Duration::from_secs(1)).await;
            }
        }
        handle.drain(Duration::ZERO);
        let delete = |client: Client| async move { client.delete_namespace(NAMESPACE, true).await };
        unless("namespace_not_found", self.nodes.call_with_retry(delete).await).map(drop)
    }

    async fn follow_function(&mut self, order: u64, stop: &AtomicBool) -> Result<(), Error> {
        let mut id = self.submit(shop::FUNCTION, order, Some(Json::from_value(&order.into()))).await?;
        let link = self.nodes.has(Rule::JournalSignals).await?.then_some(id);
        let notes = if link.is_some() { self.send_notes(id).await? } else { Vec::new() };
        let all_pieces = [&["charge", "ship", "mail", "sms", "label"], notes.as_slice()].concat();
        let mut is_approved = false;
        for number in 1.. {
            is_approved |= self.answer(link.unwrap_or(id), link.is_some()).await?;
            let run = self.finish(id).await?;
            let is_refunded = run.attempts.last().is_some_and(|last| last.error.contains(shop::REFUNDED));
            let (done, undone): (&[&str], &[&str]) = match run.state {
                RunState::Succeeded => (&all_pieces, if is_approved { &[] } else { &["ship"] }),
                _ if is_refunded => (&[], &["charge", "ship"]),
                _ => (&[], if is_approved { &[] } else { &["ship"] }),
            };
            let [done, undone] = [done, undone].map(|pieces| pieces.iter().map(ToString::to_string).collect());
            self.recorder.record(Event::Order(OrderEvent::Ended { order, run: id, done, undone, is_exact: true }));
            if run.state == RunState::Succeeded || number == MAX_RUNS || stop.load(Ordering::Relaxed) {
                break;
            }
            // Either of these would ship a refunded order, or charge again.
            let steps = self.nodes.call_with_retry(|client| async move { client.all_steps(id, None).await }).await?;
            for child in steps.iter().filter(|step| step.state == StepState::Failed).filter_map(|step| step.run) {
                self.retry(child, &RetryRequest::default()).await?;
            }
            if link.is_some() && self.rng.random_bool(0.3) {
                // This must be refused if the parcel may have been sent.
                let reject = |client: Client| async move { client.reject_step(id, shop::PARCEL, "no").await };
                unless("run_live", unless("signal_refused", self.nodes.call_with_retry(reject).await))?;
            }
            let other =
                RetryRequest { payload: Some(Json::from_value(&vec![order].into())), ..RetryRequest::default() };
            let changed = if self.rng.random_bool(0.2) { self.retry(id, &other).await? } else { None };
            match changed.or(self.retry(id, &RetryRequest::default()).await?) {
                Some(retry) => id = retry,
                None => break,
            }
        }
        Ok(())
    }

    /// Sends up to two messages, some of them twice. Returns those that were acknowledged.
    async fn send_notes(&mut self, run: RunId) -> Result<Vec<&'static str>, Error> {
        let mut sent = Vec::new();
        for _ in 0..self.rng.random_range(0..4) {
            let piece = if self.rng.random_bool(0.5) { "gift" } else { "card" };
            let request = &SignalRequest::new(Some(Json::from_value(&piece.into()))).key(piece);
            let send = |client: Client| async move { client.signal_step_with(run, shop::NOTE, request).await };
            sent.extend(unless("signal_refused", self.nodes.call_with_retry(send).await)?.map(|_| piece));
        }
        Ok(sent)
    }

    /// Approves or rejects a run, before or during its wait, or lets that time out. Returns whether it has approved.
    async fn answer(&mut self, run: RunId, has_queues: bool) -> Result<bool, Error> {
        let choice = self.rng.random_range(0..8);
        sleep(Duration::from_millis(self.rng.random_range(0..900))).await;
        let send = |client: Client| async move {
            match choice {
                0 => Ok(()),
                1 => client.reject_step(run, shop::APPROVAL, "no").await.map(drop),
                _ => {
                    client.signal_step(run, shop::APPROVAL, Some(Json::from_value(&has_queues.into()))).await.map(drop)
                }
            }
        };
        unless("signal_refused", self.nodes.call_with_retry(send).await).map(|_| choice > 1)
    }
}
