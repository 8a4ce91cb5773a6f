//! The evaluator: on the leader, evaluates the expressions that workflow runs wait for, and proposes the results.
//!
//! It works from a state that may lag, so it decides nothing else: `apply` ignores a result unless the step still waits
//! for it. Evaluation runs on a blocking thread, so that a costly expression delays no fire.

mod evaluate;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::BTreeSet;
use std::time::Duration;

use campanile_model::{Command, RunId};
use campanile_raft::{EffectEvent, Lane, Replica};
use campanile_seam::{self as seam, Clock};
use campanile_store::{Effect, StoreResult};
use futures::FutureExt;

use crate::expression::Engine;
use evaluate::Batch;
use waits::Waits;

const EFFECT_BUFFER: usize = 1024;
/// The most runs that wait in memory. The others are found in the table.
const MAX_PENDING: usize = 4096;
/// How often timeouts that are held back for a source are checked.
const HOLD_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs the evaluator whenever this node leads, until the node stops.
pub async fn run(replica: Replica, clock: Clock) -> StoreResult<()> {
    let mut leadership = replica.leadership();
    let mut engine = None;
    loop {
        let current = *leadership.borrow_and_update();
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return Ok(()) },
            result = evaluate_as_leader(&replica, &clock, &mut engine), if current.is_leader && current.ready => return result,
        }
    }
}

/// The runs that have expressions to evaluate.
struct Pending {
    runs: BTreeSet<RunId>,
    /// Where the table has yet to be read from, after a start or after effects were dropped.
    unread_from: Option<RunId>,
    /// Runs take turns in the order of their ids, and this one is next.
    next: RunId,
}

impl Pending {
    fn add(&mut self, event: EffectEvent) {
        let EffectEvent::Effects(effects) = event else { return self.unread_from = Some(RunId(0)) };
        for effect in &effects.list {
            match effect {
                Effect::EvaluationNeeded { run } if self.runs.len() < MAX_PENDING => drop(self.runs.insert(*run)),
                Effect::EvaluationNeeded { run } => self.unread_from = self.unread_from.into_iter().chain([*run]).min(),
                _ => {}
            }
        }
    }

    fn pop(&mut self) -> Option<RunId> {
        let run = *self.runs.range(self.next..).next().or(self.runs.first())?;
        self.next = RunId(run.0 + 1);
        self.runs.take(&run)
    }
}

async fn evaluate_as_leader(replica: &Replica, clock: &Clock, engine: &mut Option<Engine>) -> StoreResult<()> {
    let is_relevant = |effect: &Effect| matches!(effect, Effect::EvaluationNeeded { .. });
    let mut effects = replica.subscribe("evaluator", EFFECT_BUFFER, is_relevant);
    let mut pending = Pending { runs: BTreeSet::new(), unread_from: Some(RunId(0)), next: RunId(0) };
    let mut waits = Waits::default();
    let mut checked_at = clock.instant();
    loop {
        if pending.runs.is_empty() && pending.unread_from.is_none() {
            let next = effects.next();
            match if waits.is_holding { seam::timeout(HOLD_INTERVAL, next).await } else { Some(next.await) } {
                Some(Some(event)) => pending.add(event),
                Some(None) => return Ok(()),
                None => {}
            }
        }
        if waits.is_holding && pending.unread_from.is_none() && clock.instant() >= checked_at + HOLD_INTERVAL {
            waits.is_holding = false;
            pending.unread_from = Some(RunId(0));
            checked_at = clock.instant();
        }
        while let Some(event) = effects.next().now_or_never().flatten() {
            pending.add(event);
        }
        let view = replica.store().view();
        if let Some(from) = pending.unread_from.filter(|_| pending.runs.len() < MAX_PENDING / 2) {
            let found = view.runs_to_evaluate(from, MAX_PENDING / 2)?;
            pending.unread_from = found.get(MAX_PENDING / 2 - 1).map(|last| RunId(last.0 + 1));
            pending.runs.extend(found);
        }
        if pending.runs.is_empty() {
            continue;
        }
        let engine = engine.get_or_insert_default().clone();
        waits.begin_batch(replica.status().term, clock.now());
        let evaluated = seam::run_blocking(move || -> StoreResult<_> {
            let mut batch = Batch::new(engine, view, waits);
            while let Some(run) = (!batch.is_full()).then(|| pending.pop()).flatten() {
                batch.add_run(run)?;
            }
            Ok((pending, batch.items, batch.waits))
        });
        let items;
        (pending, items, waits) = evaluated.await??;
        // A run that has more to evaluate emits its effect again when these results are applied.
        let runs: Vec<RunId> = items.iter().map(|(run, _)| *run).collect();
        if !items.is_empty()
            && let Err(error) = replica.propose_as_leader(Lane::Outcome, vec![Command::Evaluations { items }]).await
        {
            tracing::debug!(%error, "results of expressions were not committed; evaluating them again");
            pending.runs.extend(runs);
            clock.sleep(RETRY_DELAY).await;
        }
    }
}
