//! The recovery workload. In a namespace of its own with a small quota, one client places orders, one after the other.
//! It cancels their runs, and retries any run of their chains: from the failed steps, with other items, only for the
//! undos, after a success, and a step's own run by hand. At the end it deletes the namespace.
//!
//! The history has only what the client and the receiver saw, as [`OrderEvent`]s.

mod definitions;
pub mod functions;
mod receiver;
mod shop;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use campanile_client::{Client, Condition, Error, SubmitOptions};
use campanile_model::api::{JobRequest, PutNamespace, RetryFrom, RetryRequest, RunView, SettleRequest};
use campanile_model::{Json, Millis, NodeId, Quota, Rule, RunId, RunState, StepState, TaskSpec, limits};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use self::receiver::{Books, Receiver};
use super::nodes::{Nodes, unless};
use super::recorder::Recorder;
use crate::history::{Event, OrderEvent};

pub const NAMESPACE: &str = "recovery";
/// The most runs in the chain of one order.
const MAX_RUNS: usize = 6;

/// Runs until `stop` is set and the last run has ended.
pub async fn run(nodes: Vec<String>, rng: SmallRng, recorder: Recorder, stop: Arc<AtomicBool>) {
    let driver =
        Driver { nodes: Nodes::new(nodes, NAMESPACE), rng, recorder: recorder.clone(), books: Books::default() };
    if let Err(error) = driver.run(&stop).await {
        let (what, error) = ("the result of the recovery workload".to_owned(), error.to_string());
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

struct Driver {
    nodes: Nodes,
    rng: SmallRng,
    recorder: Recorder,
    books: Books,
}

impl Driver {
    async fn run(mut self, stop: &AtomicBool) -> Result<(), Error> {
        if !self.nodes.wait_for(Rule::RetryChains, stop).await? {
            return Ok(());
        }
        self.set_up(NAMESPACE, &definitions::all()).await?;
        for order in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            // Retention may remove a run, and the runs of the last order may still fill a quota.
            match self.follow(order, stop).await {
                Err(error) if matches!(error.code(), Some("run_not_found" | "quota_exceeded")) => {
                    sleep(Duration::from_secs(1)).await
                }
                result => result?,
            }
        }
        let delete = |client: Client| async move { client.delete_namespace(NAMESPACE, true).await };
        unless("namespace_not_found", self.nodes.call_with_retry(delete).await).map(drop)
    }

    /// Creates the namespace and its tasks, and starts the receiver.
    async fn set_up(&mut self, namespace: &str, tasks: &[(&str, TaskSpec)]) -> Result<(), Error> {
        let quota = Some(Quota { live_runs: self.rng.random_bool(0.5).then_some(3), ..Quota::default() });
        let put = &PutNamespace { quota, networks: None };
        self.nodes.call_with_retry(|client| async move { client.put_namespace(namespace, put).await }).await?;
        for (name, spec) in tasks {
            let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
            self.nodes.call_with_retry(put).await?;
        }
        let (rng, recorder) = (SmallRng::from_rng(&mut self.rng), self.recorder.clone());
        campanile_seam::spawn(
            Receiver { rng, recorder, books: self.books.clone(), unanswered: BTreeSet::new() }.run(self.nodes.clone()),
        );
        Ok(())
    }

    async fn submit(&mut self, task: &str, order: u64, payload: Option<Json>) -> Result<RunId, Error> {
        let (mut job, mut options) = (JobRequest::default(), SubmitOptions::default());
        (job.payload, job.key, options.idempotency_ttl) =
            (payload, Some(order.to_string()), Some(limits::IDEMPOTENCY_TTL_MAX));
        let (job, options) = (&job, &options);
        Ok(self.nodes.call_with_retry(|client| async move { client.submit_job(task, job, options).await }).await?.run)
    }

    /// Places an order, and retries its runs.
    async fn follow(&mut self, order: u64, stop: &AtomicBool) -> Result<(), Error> {
        let (mut seats, task) = (vec![1, 2, 3], definitions::ORDERS[usize::from(self.rng.random_bool(0.3))]);
        let payload = |seats: &[u32]| Some(Json::from_value(&json!({"order": order, "seats": seats})));
        let is_exact = self.nodes.has(Rule::WorkRecords).await?;
        let (mut chain, mut done) = (vec![self.submit(task, order, payload(&seats)).await?], None);
        loop {
            let run = self.finish(chain[chain.len() - 1]).await?;
            let (undoable, others) = definitions::pieces(&seats);
            if run.state == RunState::Succeeded {
                done = Some([undoable, others].concat());
            }
            // A run that ends at once, by force or before it has started, has an attempt without an error, or none.
            let has_undone = run.attempts.last().is_some_and(|last| !last.error.is_empty()) && run.failed_undos == 0;
            let is_undone = has_undone && run.in_doubt == 0 && !run.undo_owed && done.is_none();
            let undone = if is_undone { definitions::pieces(&[1, 2, 3, 4]).0 } else { Vec::new() };
            self.recorder.record(Event::Order(OrderEvent::Ended {
                order,
                run: run.id,
                done: done.clone().unwrap_or_default(),
                undone,
                is_exact,
            }));
            if chain.len() == MAX_RUNS || stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            let mut request = RetryRequest {
                from: self.rng.random_bool(0.7).then_some(RetryFrom::Failed),
                ..RetryRequest::default()
            };
            match self.rng.random_range(0..5) {
                _ if done.is_some() => request.from = Some(RetryFrom::Steps(vec!["mail".to_owned()])),
                0 if run.in_doubt > 0 => (request.from, request.resend) = (Some(RetryFrom::Undo), true),
                4 if run.in_doubt > 0 => self.settle(&run).await?,
                0..=1 if run.failed_undos > 0 => request.from = Some(RetryFrom::Undo),
                2 => {
                    seats = vec![1, 2, 3, 4];
                    seats.shuffle(&mut self.rng);
                    seats.truncate(self.rng.random_range(2..=3));
                    request.payload = payload(&seats);
                    // The label of a seat that leaves the order has no undo, and may stop the retry.
                    request.keep.extend((is_exact && self.rng.random_bool(0.7)).then(|| "pack".to_owned()));
                }
                3 => self.retry_step_by_hand(run.id).await?,
                _ => {}
            }
            // An earlier run must be refused, or else it continues the chain.
            let earlier = chain.choose(&mut self.rng).copied().filter(|_| request.payload.is_none());
            for id in earlier.into_iter().chain([run.id]) {
                if let Some(retry) = self.retry(id, &request).await?.filter(|retry| !chain.contains(retry)) {
                    chain.push(retry);
                    break;
                }
            }
            if chain.last() == Some(&run.id) {
                return Ok(());
            }
        }
    }

    /// Asks for the retry of a run, and returns the run that retries it now, if any.
    async fn retry(&mut self, run: RunId, request: &RetryRequest) -> Result<Option<RunId>, Error> {
        match self.nodes.call_with_retry(|client| async move { client.retry_run(run, request, None).await }).await {
            Ok(started) => Ok(Some(started.run)),
            // The response to the same request may have been lost.
            Err(error) if error.code() == Some("already_retried") => Ok(self.read(run).await?.retried_as),
            // Nothing is left to undo, the retry is not safe, or steps are still being stopped.
            Err(error) if matches!(error.code(), Some("invalid_field" | "retry_refused" | "run_live")) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Settles the work in doubt that the receiver's books show as made.
    async fn settle(&mut self, run: &RunView) -> Result<(), Error> {
        for piece in self.read(run.id).await?.unsettled.into_iter().filter(|piece| piece.in_doubt) {
            let made = piece
                .work_id
                .and_then(|id| self.books.lock().unwrap_or_else(PoisonError::into_inner).get(&id).cloned());
            let Some(output) = made else { continue };
            let mut request = SettleRequest::new(true);
            (request.step, request.item, request.undo) = (Some(piece.step), piece.item, piece.undo);
            (request.work_id, request.output) = (piece.work_id, (!piece.undo).then_some(output));
            let (run, request) = (piece.run, &request);
            // The answer to the same request may have been lost.
            let settled =
                self.nodes.call_with_retry(|client| async move { client.settle_run(run, request).await }).await;
            unless("run_live", unless("invalid_field", settled))?;
        }
        Ok(())
    }

    /// Retries the failed run of a `task` step, if there is one, and waits for its end.
    async fn retry_step_by_hand(&mut self, run: RunId) -> Result<(), Error> {
        let step = Some(if self.rng.random_bool(0.5) { "charge" } else { "pack" });
        let steps = self.nodes.call_with_retry(|client| async move { client.all_steps(run, step).await }).await?;
        let Some(failed) = steps.iter().find(|step| step.state == StepState::Failed).and_then(|step| step.run) else {
            return Ok(());
        };
        match self.retry(failed, &RetryRequest::default()).await? {
            Some(retry) => self.wait(retry).await.map(drop),
            None => Ok(()),
        }
    }

    /// Waits for the end of a run, which it may cancel first.
    async fn finish(&mut self, run: RunId) -> Result<RunView, Error> {
        if self.rng.random_bool(0.3) {
            sleep(Duration::from_millis(self.rng.random_range(0..1200))).await;
            let is_forced = self.rng.random_bool(0.2);
            let cancel = |client: Client| async move {
                if is_forced { client.force_cancel_run(run).await } else { client.cancel_run(run).await }
            };
            unless("run_finished", self.nodes.call_with_retry(cancel).await)?;
        }
        self.wait(run).await
    }

    async fn wait(&mut self, id: RunId) -> Result<RunView, Error> {
        loop {
            let wait = |client: Client| async move { client.wait_for_run(id, Millis::from_secs(1)).await };
            let run = self.nodes.call_with_retry(wait).await?;
            if run.state.is_finished() {
                return Ok(run);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn read(&mut self, run: RunId) -> Result<RunView, Error> {
        self.nodes.call_with_retry(|client| async move { client.get_run(run).await }).await
    }
}
