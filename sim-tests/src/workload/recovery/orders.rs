//! Follows the order of a workflow. The operator cancels its runs, and retries any run of its chain: from the failed
//! steps, with another payload, only for the undos, by force, after a success, and a step's own run by hand.

use campanile_client::{Client, Error};
use campanile_model::api::{PlannedStep, RetryFrom, RetryRequest, RunView, SettleRequest};
use campanile_model::{Rule, RunId, RunState, StepState};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::definitions::{APPROVAL, BILLED, CARD, FAN_OUT, ORDERS, Order, PAYMENT};
use super::{Driver, MAX_RUNS, is_refusal};
use crate::history::OrderEvent;
use crate::workload::nodes::unless;

impl Driver {
    pub(super) async fn follow_workflow(&mut self, number: u64) -> Result<(), Error> {
        let is_billed = self.nodes.has(Rule::GuardedResults).await? && self.rng.random_bool(0.6);
        let task = if is_billed { BILLED } else { ORDERS[usize::from(self.rng.random_bool(0.3))] };
        let mut order = Order { number, is_billed, seats: vec![1, 2, 3], total: Order::FIRST_TOTAL };
        let is_exact = self.nodes.has(Rule::WorkRecords).await?;
        let (mut chain, mut done) = (vec![self.submit(task, Some(order.payload())).await?], None);
        let mut plan = Vec::new();
        loop {
            let newest = chain[chain.len() - 1];
            if is_billed && self.rng.random_bool(0.75) {
                self.approve(newest, &order).await?;
            }
            self.finish(newest).await?;
            let run = self.read(newest).await?;
            if run.state == RunState::Succeeded {
                done = Some([order.undoable(), order.others()].concat());
            }
            self.record_end(&order, &run, done.as_deref(), is_exact);
            self.compare_with_plan(newest, &plan).await?;
            if chain.len() == MAX_RUNS || self.is_stopped() {
                return Ok(());
            }
            let request = match done {
                Some(_) => RetryRequest { from: Some(RetryFrom::Steps(vec!["mail".into()])), ..Default::default() },
                None => self.choose_retry(&mut order, &run, is_exact).await?,
            };
            plan = if is_exact { self.plan_retry(newest, &request).await? } else { Vec::new() };
            if request.force {
                // Work that has an undo is undone before it is repeated, and work in doubt keeps its id.
                self.record(OrderEvent::Excused { order: number, pieces: order.repeated_by_force() });
                chain.extend(self.force(newest, &request).await?);
            } else {
                // An earlier run must be refused, or else it continues the chain.
                let earlier = chain.choose(&mut self.rng).copied().filter(|_| request.payload.is_none());
                for id in earlier.into_iter().chain([newest]) {
                    if let Some(retry) = self.retry(id, &request).await?.filter(|retry| !chain.contains(retry)) {
                        chain.push(retry);
                        break;
                    }
                }
            }
            if chain.last() == Some(&newest) {
                return Ok(());
            }
        }
    }

    /// Records what the end of a run promises. `done` has the pieces of the chain's success, if it has one.
    fn record_end(&self, order: &Order, run: &RunView, done: Option<&[String]>, is_exact: bool) {
        if run.unsettled.iter().any(|piece| piece.step == CARD) {
            // The invoice is sent for a card that may have been charged, and the run says so.
            self.record(OrderEvent::Excused { order: order.number, pieces: vec![PAYMENT.to_owned()] });
        }
        // A run that ends at once, by force or before it has started, has an attempt without an error, or none.
        let has_undone = run.attempts.last().is_some_and(|last| !last.error.is_empty()) && run.failed_undos == 0;
        let undone = match done {
            Some(_) => order.for_other_totals(),
            None if has_undone && run.in_doubt == 0 && !run.undo_owed => order.all_undoable(),
            None => Vec::new(),
        };
        let done = done.unwrap_or_default().to_vec();
        self.record(OrderEvent::Ended { order: order.number, run: run.id, done, undone, is_exact });
    }

    /// Chooses the retry of a run that did not succeed. It may first settle work, or retry a step's run.
    async fn choose_retry(&mut self, order: &mut Order, run: &RunView, is_exact: bool) -> Result<RetryRequest, Error> {
        let from = self.rng.random_bool(0.7).then_some(RetryFrom::Failed);
        let mut request = RetryRequest { from, ..RetryRequest::default() };
        match self.rng.random_range(0..7) {
            0 if run.in_doubt > 0 => (request.from, request.resend) = (Some(RetryFrom::Undo), true),
            0..=1 if run.failed_undos > 0 => request.from = Some(RetryFrom::Undo),
            2 if order.is_billed => {
                order.total += 1;
                request.payload = Some(order.payload());
            }
            2 => {
                order.seats = vec![1, 2, 3, 4];
                order.seats.shuffle(&mut self.rng);
                order.seats.truncate(self.rng.random_range(2..=3));
                request.payload = Some(order.payload());
                // The label of a seat that leaves the order has no undo, and may stop the retry.
                request.keep.extend((is_exact && self.rng.random_bool(0.7)).then(|| "pack".to_owned()));
            }
            3 => self.retry_step_by_hand(run.id, order).await?,
            4 if is_exact => self.settle_by_books(order, run).await?,
            5 if is_exact => (request.from, request.force) = (None, true),
            _ => {}
        }
        Ok(request)
    }

    async fn plan_retry(&mut self, run: RunId, request: &RetryRequest) -> Result<Vec<PlannedStep>, Error> {
        match self.nodes.call_with_retry(|client| async move { client.plan_retry(run, request).await }).await {
            Err(error) if is_refusal(&error) => Ok(Vec::new()),
            plan => Ok(plan?.steps),
        }
    }

    /// Records what has become of the plan for each single step that has succeeded.
    async fn compare_with_plan(&mut self, run: RunId, plan: &[PlannedStep]) -> Result<(), Error> {
        let steps = if plan.is_empty() { Vec::new() } else { self.steps(run, None).await? };
        for step in steps.iter().filter(|step| step.state == StepState::Succeeded && step.items.is_none()) {
            let planned = plan.iter().find(|planned| planned.step == step.step);
            // A late result may make work in doubt after the plan was read, and a step that is only undone shows as kept.
            let is_certain = |planned: &&PlannedStep| !matches!(planned.action.as_str(), "resend" | "undo");
            if let Some(PlannedStep { action, .. }) = planned.filter(is_certain) {
                let (step, action, is_kept) = (step.step.clone(), action.clone(), step.kept);
                self.record(OrderEvent::Planned { run, step, action, is_kept });
            }
        }
        Ok(())
    }

    async fn approve(&mut self, run: RunId, order: &Order) -> Result<(), Error> {
        self.record(OrderEvent::Approved { order: order.number, piece: order.charge() });
        let send = |client: Client| async move { client.signal_step(run, APPROVAL, None).await };
        unless("signal_refused", self.nodes.call_with_retry(send).await).map(drop)
    }

    /// Asks the receiver what has become of the work in doubt, and tells the cluster.
    async fn settle_by_books(&mut self, order: &Order, run: &RunView) -> Result<(), Error> {
        // The receiver knows only the ids of a fan-out's parts.
        for piece in run.unsettled.iter().filter(|piece| piece.in_doubt && (piece.step != FAN_OUT || piece.undo)) {
            let Some(id) = piece.work_id else { continue };
            let output = self.books.lock().output_or_void(id);
            let mut request = SettleRequest::new(output.is_some());
            (request.step, request.item, request.undo) = (Some(piece.step.clone()), piece.item, piece.undo);
            (request.work_id, request.output) = (piece.work_id, output.filter(|_| !piece.undo));
            if self.settle(piece.run, &request).await? {
                let after = self.read(run.id).await?;
                let is_in_doubt = after.unsettled.iter().any(|other| other.in_doubt && other.work_id == Some(id));
                self.record(OrderEvent::Settled { run: piece.run, step: piece.step.clone(), is_in_doubt });
                self.record_end(order, &after, None, true);
            }
        }
        Ok(())
    }

    /// Retries the failed run of a `task` step, if there is one, and waits for its end.
    async fn retry_step_by_hand(&mut self, run: RunId, order: &Order) -> Result<(), Error> {
        let names = if order.is_billed { [FAN_OUT, CARD] } else { ["charge", "pack"] };
        let step = names.choose(&mut self.rng).copied();
        let steps = self.steps(run, step).await?;
        let Some(failed) = steps.iter().find(|step| step.state == StepState::Failed).and_then(|step| step.run) else {
            return Ok(());
        };
        let from = (step == Some(FAN_OUT)).then_some(RetryFrom::Failed);
        match self.retry(failed, &RetryRequest { from, ..RetryRequest::default() }).await? {
            Some(retry) => self.wait(retry).await.map(drop),
            None => Ok(()),
        }
    }
}
