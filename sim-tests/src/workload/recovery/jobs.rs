//! Follows an order that is a single job: a plain one, one that is `at_most_once`, or a fan-out. The operator cancels,
//! settles and replays it, and retries it as it was, with another total, or by force.

use campanile_client::{Client, Error};
use campanile_model::api::{DeadRequest, RetryFrom, RetryRequest, RunView, SettleRequest};
use campanile_model::{Json, RunId, RunState};
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::json;

use super::Driver;
use super::definitions::{FAN_OUT, JOBS, TEXT};
use crate::history::OrderEvent;
use crate::workload::generate::QUEUE;

#[derive(Clone, Copy)]
struct Job {
    order: u64,
    task: &'static str,
    total: u32,
}

impl Job {
    /// A fan-out has a piece for each part.
    fn pieces(self) -> Vec<String> {
        let parts = if self.task == FAN_OUT { 2 } else { 1 };
        (0..parts).map(|part| format!("{}-{part}-for-{}", self.task, self.total)).collect()
    }

    fn payload(self) -> Option<Json> {
        let work = json!({"order": self.order, "pieces": self.pieces(), "ignores_id": self.task == TEXT});
        Some(Json::from_value(&work))
    }

    fn ended(self, run: RunId, is_made: bool) -> OrderEvent {
        let done = if is_made { self.pieces() } else { Vec::new() };
        let undone = (0..self.total).flat_map(|total| Self { total, ..self }.pieces()).collect();
        OrderEvent::Ended { order: self.order, run, done, undone }
    }
}

impl Driver {
    pub(super) async fn follow_job(&mut self, order: u64) -> Result<(), Error> {
        let mut job = Job { order, task: JOBS.choose(&mut self.rng).expect("there are tasks"), total: 0 };
        let mut id = self.submit(job.task, job.payload()).await?;
        let mut is_made = false;
        for number in 1.. {
            let run = self.finish(id).await?;
            self.record(job.ended(id, is_made || run.state == RunState::Succeeded));
            if run.state == RunState::Succeeded || !self.goes_on(&run, number) {
                break;
            }
            let mut retry = if self.is_stopped() { None } else { self.try_retry(&mut job, id).await? };
            if retry.is_none() {
                is_made = self.settle_job(job, &run).await?;
                let from = (job.task == FAN_OUT).then_some(RetryFrom::Failed);
                let request = &RetryRequest { from, ..RetryRequest::default() };
                // The retry of work that is made must be refused.
                retry = if is_made { self.retry(id, request).await? } else { self.insist(&run, request).await? };
            }
            let Some(retry) = retry else { break };
            id = retry;
        }
        Ok(())
    }

    /// May send a request that must be refused if it could repeat work.
    async fn try_retry(&mut self, job: &mut Job, id: RunId) -> Result<Option<RunId>, Error> {
        match self.rng.random_range(0..5) {
            _ if job.task == FAN_OUT => Ok(None),
            0 => {
                let dearer = Job { total: job.total + 1, ..*job };
                let retry = self.retry(id, &RetryRequest { payload: dearer.payload(), ..Default::default() }).await?;
                job.total += u32::from(retry.is_some());
                Ok(retry)
            }
            1 => {
                if job.task == TEXT {
                    drop(self.books.close(job.order, id));
                    self.record(OrderEvent::Excused { order: job.order, pieces: job.pieces() });
                }
                self.force(id, &RetryRequest::default()).await
            }
            2 => {
                let request = &DeadRequest { runs: Some(vec![id]), ..DeadRequest::default() };
                self.nodes.call_once(|client: Client| async move { client.replay_dead(QUEUE, request).await }).await?;
                Ok(self.read(id).await?.retried_as)
            }
            3 => self.retry(id, &RetryRequest::default()).await,
            _ => Ok(None),
        }
    }

    /// Settles a job in doubt as the receiver's books say. Returns whether that has made it.
    async fn settle_job(&mut self, job: Job, run: &RunView) -> Result<bool, Error> {
        if run.in_doubt == 0 || job.task == FAN_OUT {
            return Ok(false);
        }
        let is_made = self.books.close(job.order, run.id).made.contains(&(job.order, job.pieces().remove(0)));
        self.settle(run.id, &SettleRequest::new(is_made)).await?;
        let is_in_doubt = self.read(run.id).await?.in_doubt > 0;
        self.record(OrderEvent::Settled { run: run.id, step: job.task.to_owned(), is_in_doubt });
        Ok(is_made)
    }
}
