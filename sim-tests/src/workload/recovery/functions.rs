//! The function workload: the orders of the recovery workload, as a durable function that the SDK's own worker runs.
//! The operator approves, rejects, cancels, settles and retries them, also with another total, which must be refused.
//! It also sends messages, each of which must lead to one piece of work.

use std::time::Duration;

use campanile_client::{Client, Error};
use campanile_model::api::{RetryRequest, SettleRequest, SignalRequest, StepView};
use campanile_model::{Json, RunId, RunState, StepState};
use rand::RngExt;
use tokio::time::sleep;

use super::Driver;
use super::shop::{self, Sale};
use crate::history::OrderEvent;
use crate::workload::nodes::unless;

pub const NAMESPACE: &str = "functions";
/// Keeps these orders apart from those of the workflows. A function that starts afresh counts as an order this much
/// higher.
const ORDER_STEP: u64 = 1_000_000;
const FIRST_TOTAL: u32 = 900;

impl Driver {
    pub(super) async fn follow_function(&mut self, number: u64) -> Result<(), Error> {
        let mut sale = Sale { order: ORDER_STEP + number, total: FIRST_TOTAL };
        let first = self.submit(shop::FUNCTION, sale.payload()).await?;
        let Some(failed) = self.follow_journal(first, sale).await? else { return Ok(()) };
        if self.rng.random_bool(0.5) && !self.is_stopped() {
            sale.order += ORDER_STEP;
            let request = RetryRequest { payload: sale.payload(), ..RetryRequest::default() };
            if let Some(fresh) = self.force(failed, &request).await? {
                self.follow_journal(fresh, sale).await?;
            }
        }
        Ok(())
    }

    /// Follows a run and its retries. Returns the last one, unless it has succeeded.
    async fn follow_journal(&mut self, mut id: RunId, sale: Sale) -> Result<Option<RunId>, Error> {
        let first = id;
        let notes = self.send_notes(id).await?;
        let mut is_approved = false;
        for number in 1.. {
            is_approved |= self.answer(first).await?;
            let run = self.finish(id).await?;
            let charge = sale.charge();
            let all_pieces = [&[&charge, "ship", "mail", "sms", "label"], notes.as_slice()].concat();
            let is_refunded = run.attempts.last().is_some_and(|last| last.error.contains(shop::REFUNDED));
            let (done, undone): (&[&str], &[&str]) = match run.state {
                RunState::Succeeded => (&all_pieces, if is_approved { &[] } else { &["ship"] }),
                _ if is_refunded => (&[], &[&charge, "ship"]),
                _ => (&[], if is_approved { &[] } else { &["ship"] }),
            };
            let [done, mut undone]: [Vec<String>; 2] =
                [done, undone].map(|pieces| pieces.iter().map(ToString::to_string).collect());
            undone.extend((FIRST_TOTAL..sale.total).map(|total| Sale { total, ..sale }.charge()));
            self.record(OrderEvent::Ended { order: sale.order, run: id, done, undone });
            if run.state == RunState::Succeeded {
                return Ok(None);
            }
            if (is_refunded && self.is_stopped()) || !self.goes_on(&run, number) {
                break;
            }
            // Either of these would ship a refunded order, or charge again.
            let steps = self.steps(id, None).await?;
            for child in steps.iter().filter(|step| step.state == StepState::Failed).filter_map(|step| step.run) {
                self.retry(child, &RetryRequest::default()).await?;
            }
            if run.in_doubt > 0 && self.rng.random_bool(0.4) {
                self.settle_steps(id, sale, &steps).await?;
            }
            if !self.is_stopped() && self.rng.random_bool(0.3) {
                // This must be refused if the parcel may have been sent.
                let reject = |client: Client| async move { client.reject_step(id, shop::PARCEL, "no").await };
                unless("run_live", unless("signal_refused", self.nodes.call_with_retry(reject).await))?;
            }
            // Only a run that has not begun accepts another total.
            let dearer = Sale { total: sale.total + 1, ..sale };
            let other = RetryRequest { payload: dearer.payload(), ..RetryRequest::default() };
            if self.rng.random_bool(0.4)
                && let Some(retry) = self.retry(id, &other).await?
            {
                return Box::pin(self.follow_journal(retry, dearer)).await;
            }
            match self.insist(&run, &RetryRequest::default()).await? {
                Some(retry) => id = retry,
                None => break,
            }
        }
        Ok(Some(id))
    }

    /// Settles the steps in doubt as the books say, and those that the books show as made.
    async fn settle_steps(&mut self, run: RunId, sale: Sale, steps: &[StepView]) -> Result<(), Error> {
        for step in steps.iter().filter(|step| step.state != StepState::Succeeded) {
            let piece = match step.step.as_str() {
                shop::PARCEL => "ship",
                name @ ("charge" | "refund" | "mail" | "sms" | "label") => name,
                _ => continue,
            };
            let is_made = self.books.close(sale.order, run).made.contains(&(sale.order, piece.to_owned()));
            let mut request = SettleRequest::new(is_made);
            request.step = Some(step.step.clone());
            request.output = is_made.then(|| Json::from_value(&"settled".into()));
            let has_ended = (is_made || step.outcome_unknown) && self.settle(run, &request).await?;
            // The courier's own steps would have to be settled first.
            if has_ended && !(step.step == shop::PARCEL && sale.has_courier()) {
                let after = self.steps(run, None).await?;
                let is_in_doubt = after.iter().any(|after| after.step == step.step && after.outcome_unknown);
                self.record(OrderEvent::Settled { run, step: step.step.clone(), is_in_doubt });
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
    async fn answer(&mut self, run: RunId) -> Result<bool, Error> {
        let choice = self.rng.random_range(if self.is_stopped() { 2..8 } else { 0..8 });
        sleep(Duration::from_millis(self.rng.random_range(0..900))).await;
        let send = |client: Client| async move {
            match choice {
                0 => Ok(()),
                1 => client.reject_step(run, shop::APPROVAL, "no").await.map(drop),
                _ => client.signal_step(run, shop::APPROVAL, Some(Json::from_value(&true.into()))).await.map(drop),
            }
        };
        unless("signal_refused", self.nodes.call_with_retry(send).await).map(|_| choice > 1)
    }
}
