//! Follows the order of a workflow. The operator cancels its runs, and retries any run of its chain: from the failed
//! steps, with another payload, only for the undos, by force, after a success, and a step's own run by hand.

use campanile_client::{Client, Error};
use campanile_model::api::{RetryFrom, RetryRequest, RunView, SettleRequest};
use campanile_model::{RunId, RunState, StepState};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::time::sleep;

use super::definitions::{APPROVAL, BILLED, CARD, FALLBACK, FAN_OUT, ORDERS, Order, PAYMENT, is_piece_of};
use super::plans::Plan;
use super::{Driver, MAX_RUNS};
use crate::history::OrderEvent;
use crate::workload::nodes::{RETRY_DELAY, unless};

impl Driver {
    pub(super) async fn follow_workflow(&mut self, number: u64) -> Result<(), Error> {
        let is_billed = self.rng.random_bool(0.6);
        let task = if is_billed { BILLED } else { ORDERS[usize::from(self.rng.random_bool(0.3))] };
        let can_succeed = task != ORDERS[1];
        let mut order = Order { number, is_billed, seats: vec![1, 2, 3], total: Order::FIRST_TOTAL, can_succeed };
        let mut chain = vec![self.submit(task, Some(order.payload())).await?];
        let mut done = None;
        let mut plan = Plan::default();
        loop {
            let newest = chain[chain.len() - 1];
            if is_billed {
                self.answer_approval(newest, &order).await?;
            }
            self.finish(newest).await?;
            let run = self.read(newest).await?;
            if run.state == RunState::Succeeded {
                done = Some([order.undoable(), order.others()].concat());
            }
            self.record_end(&order, &run, done.as_deref());
            plan.compare(&mut self.nodes, newest, &self.recorder).await?;
            let may_recover = done.is_none();
            let goes_on = if may_recover {
                self.goes_on(&run, chain.len())
            } else {
                chain.len() < MAX_RUNS && !self.is_stopped()
            };
            if !goes_on {
                return Ok(());
            }
            let mut retry = None;
            if !may_recover || (!self.is_stopped() && self.rng.random_bool(0.75)) {
                let mut changed = order.clone();
                let request = match done {
                    Some(_) => RetryRequest { from: Some(RetryFrom::Steps(vec!["mail".into()])), ..Default::default() },
                    None => self.choose_retry(&mut changed, &run).await?,
                };
                plan = Plan::read(&mut self.nodes, newest, &request).await?;
                retry = self.retry_chain(&order, &chain, &request).await?;
                if retry.is_some() {
                    order = changed;
                }
            }
            if retry.is_none()
                && may_recover
                && let Some(request) = self.prepare_recovery(&order, newest).await?
            {
                plan = Plan::read(&mut self.nodes, newest, &request).await?;
                retry = self.insist(&run, &request).await?;
            }
            let Some(retry) = retry else { return Ok(()) };
            chain.push(retry);
        }
    }

    /// Sends a request that may be refused, and returns the new run.
    async fn retry_chain(
        &mut self,
        order: &Order,
        chain: &[RunId],
        request: &RetryRequest,
    ) -> Result<Option<RunId>, Error> {
        let newest = chain[chain.len() - 1];
        if request.force {
            drop(self.books.close(order.number, newest));
            // Work that has an undo is undone before it is repeated.
            self.record(OrderEvent::Excused { order: order.number, pieces: order.repeated_by_force() });
            return self.force(newest, request).await;
        }
        // An earlier run must be refused, or else it continues the chain.
        let earlier = chain.choose(&mut self.rng).copied().filter(|_| request.payload.is_none());
        for id in earlier.into_iter().chain([newest]) {
            if let Some(retry) = self.retry(id, request).await?.filter(|retry| !chain.contains(retry)) {
                return Ok(Some(retry));
            }
        }
        Ok(None)
    }

    /// Does what the manual advises: settles the work in doubt, and returns the retry that finishes the order or else
    /// undoes it. Returns `None` if it is undone.
    async fn prepare_recovery(&mut self, order: &Order, id: RunId) -> Result<Option<RetryRequest>, Error> {
        let finish = &RetryRequest { from: Some(RetryFrom::Failed), ..RetryRequest::default() };
        // After a forced cancel, the steps end later than the run.
        let plan = |client: Client| async move { client.plan_retry(id, finish).await };
        while self.nodes.call_with_retry(plan).await.is_err_and(|error| error.code() == Some("run_live")) {
            sleep(RETRY_DELAY).await;
        }
        let run = self.read(id).await?;
        self.record_left(&run);
        self.settle_by_books(order, &run).await?;
        let run = self.read(id).await?;
        self.record_left(&run);
        let may_have_fallback = order.is_billed && self.books.lock().made.contains(&(order.number, FALLBACK.into()));
        if order.can_succeed && !may_have_fallback {
            return Ok(Some(finish.clone()));
        }
        let undo = RetryRequest { from: Some(RetryFrom::Undo), resend: true, ..RetryRequest::default() };
        Ok((run.undo_owed || run.in_doubt > 0).then_some(undo))
    }

    fn record_left(&self, run: &RunView) {
        let RunView { id, in_doubt, undo_owed, .. } = *run;
        let is_forced = run.attempts.last().is_some_and(|last| last.error.is_empty());
        self.record(OrderEvent::Left { run: id, in_doubt, undo_owed, is_forced, unsettled: run.unsettled.clone() });
    }

    /// Records what the end of a run promises. `done` has the pieces of the chain's success, if it has one.
    fn record_end(&self, order: &Order, run: &RunView, done: Option<&[String]>) {
        if run.unsettled.iter().any(|piece| piece.step == CARD) {
            // The invoice is sent for a card that may have been charged, and the run says so.
            self.record(OrderEvent::Excused { order: order.number, pieces: vec![PAYMENT.to_owned()] });
        }
        // A run that ends at once, by force or before it has started, has an attempt without an error, or none.
        let has_undone = run.attempts.last().is_some_and(|last| !last.error.is_empty());
        let is_named = |piece: &String| run.unsettled.iter().any(|left| is_piece_of(piece, &left.step));
        let undone = match done {
            Some(_) => order.for_other_totals(),
            None if has_undone => order.all_undoable().into_iter().filter(|it| !is_named(it)).collect(),
            None => Vec::new(),
        };
        let done = done.unwrap_or_default().to_vec();
        self.record(OrderEvent::Ended { order: order.number, run: run.id, done, undone });
    }

    /// Chooses the retry of a run that did not succeed. It may first settle work, or retry a step's run.
    async fn choose_retry(&mut self, order: &mut Order, run: &RunView) -> Result<RetryRequest, Error> {
        let from = self.rng.random_bool(0.7).then_some(RetryFrom::Failed);
        let mut request = RetryRequest { from, ..RetryRequest::default() };
        match self.rng.random_range(0..7) {
            0 if run.in_doubt > 0 => {
                request.from = Some(RetryFrom::Undo);
                request.resend = true;
            }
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
                request.keep.extend(self.rng.random_bool(0.7).then(|| "pack".to_owned()));
            }
            3 => self.retry_step_by_hand(run.id, order).await?,
            4 => self.settle_by_books(order, run).await?,
            5 => {
                request.from = None;
                request.force = true;
                let in_doubt = run.unsettled.iter().filter(|piece| piece.in_doubt).filter_map(|piece| piece.work_id);
                self.books.lock().forced.extend(in_doubt.map(|id| (id, order.repeated_by_force())));
            }
            _ => {}
        }
        order.can_succeed &= request.payload.is_none();
        Ok(request)
    }

    async fn answer_approval(&mut self, run: RunId, order: &Order) -> Result<(), Error> {
        let approves = self.is_stopped() || self.rng.random_bool(0.75);
        if approves {
            self.record(OrderEvent::Approved { order: order.number, piece: order.charge() });
        }
        let send = |client: Client| async move {
            if approves {
                client.signal_step(run, APPROVAL, None).await
            } else {
                client.reject_step(run, APPROVAL, "no").await
            }
        };
        unless("signal_refused", self.nodes.call_with_retry(send).await).map(drop)
    }

    /// Asks the receiver what has become of the work in doubt, and tells the cluster.
    async fn settle_by_books(&mut self, order: &Order, run: &RunView) -> Result<(), Error> {
        // The receiver knows only the ids of a fan-out's parts.
        for piece in run.unsettled.iter().filter(|piece| piece.in_doubt && (piece.step != FAN_OUT || piece.undo)) {
            let Some(id) = piece.work_id else { continue };
            let output = self.books.close(order.number, run.id).outputs.get(&id).cloned();
            let mut request = SettleRequest::new(output.is_some());
            request.step = Some(piece.step.clone());
            request.item = piece.item;
            request.undo = piece.undo;
            request.work_id = piece.work_id;
            request.output = output.filter(|_| !piece.undo);
            if self.settle(piece.run, &request).await? {
                let after = self.read(run.id).await?;
                let is_in_doubt = after.unsettled.iter().any(|other| other.in_doubt && other.work_id == Some(id));
                self.record(OrderEvent::Settled { run: piece.run, step: piece.step.clone(), is_in_doubt });
                self.record_end(order, &after, None);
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
