//! The leader's work that no timer drives: it advances backfills, re-arms the tasks of changed calendars, and fills
//! the indexes that a new feature level has brought.
//!
//! The tables say what is left to do, so a new leader continues where the last one stopped. Each step is bounded and
//! uses the backlog lane, so that it delays no fire.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{Command, Millis, Timestamp};
use campanile_raft::{Lane, Replica};
use campanile_seam::{self as seam, Clock, knob};
use campanile_store::{Effect, PendingRearm, StoreResult, View};
use futures::FutureExt;

use crate::definition::plan_cache::{PlanCache, PlanError};
use crate::leader::leading::{wait_for_resume, while_leading};
use crate::policy::occurrence::rearm_item;

const EFFECT_BUFFER: usize = 16;
/// Tasks that one step re-arms, and runs that one step indexes.
const BATCH: usize = 500;
/// Backfills that one round advances.
const BACKFILLS_PER_ROUND: usize = 32;
/// The pause after a round, so that a fast backfill starts its runs in batches.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// The longest sleep while a backfill is running. It may wait for a run to end, and the clock may jump.
const POLL_INTERVAL: Millis = Millis(100);

/// Does the background work whenever this node leads, until the node stops.
pub async fn run(replica: Replica, clock: Clock, plans: Arc<PlanCache>) -> StoreResult<()> {
    while_leading(&replica, || work_as_leader(&replica, &clock, &plans)).await
}

async fn work_as_leader(replica: &Replica, clock: &Clock, plans: &Arc<PlanCache>) -> StoreResult<()> {
    wait_for_resume(replica).await;
    let mut effects = replica.subscribe("background", EFFECT_BUFFER, |effect| matches!(effect, Effect::BackgroundWork));
    let mut turn = 0_usize;
    loop {
        while effects.next().now_or_never().flatten().is_some() {}
        let view = replica.store().view();
        let now = clock.now();
        let (mut commands, next_due) = due_backfills(&view, now)?;
        let mut rearms = view.pending_rearms()?;
        if !rearms.is_empty() {
            // Calendars take turns, so that one that keeps changing does not hold up the others.
            turn = turn.wrapping_add(1);
            let pending = rearms.swap_remove(turn % rearms.len());
            let view = view.clone();
            let plans = plans.clone();
            commands.push(seam::run_blocking(move || rearm_step(&view, &plans, pending)).await??);
        }
        if view.has_runs_to_index()? || view.has_approvals_to_index()? || view.has_sets_to_fill()? {
            commands.push(Command::IndexRuns { max_runs: knob!(BackgroundBatch, BATCH) as u32 });
        }
        drop(view);
        if !commands.is_empty() {
            if let Err(error) = replica.propose_as_leader(Lane::Backlog, commands).await {
                tracing::debug!(%error, "background work was not committed; it will be tried again");
            }
            clock.sleep(ROUND_INTERVAL).await;
        } else if let Some(delay) = next_due {
            clock.sleep(delay.to_std()).await;
        } else if effects.next().await.is_none() {
            return Ok(());
        }
    }
}

/// Returns the steps of the backfills that are due, longest waiting first. If any other backfill is running, also
/// returns when to look again.
fn due_backfills(view: &View, now: Timestamp) -> StoreResult<(Vec<Command>, Option<Millis>)> {
    let mut timers = view.backfill_timers()?;
    timers.sort_by_key(|timer| timer.next_micros);
    let mut steps = Vec::new();
    let mut delay = (!timers.is_empty()).then_some(POLL_INTERVAL);
    for timer in timers {
        if timer.due_at() > now {
            delay = Some(timer.due_at().since(now).min(POLL_INTERVAL));
            break;
        }
        if steps.len() < BACKFILLS_PER_ROUND && view.backfill_may_start(timer.task)? {
            steps.push(Command::AdvanceBackfill { task: timer.task });
        }
    }
    Ok((steps, delay))
}

/// Checks the next tasks of a changed calendar, and returns the command that re-arms those that need it.
fn rearm_step(view: &View, plans: &PlanCache, pending: PendingRearm) -> StoreResult<Command> {
    let PendingRearm { namespace, calendar, after } = pending;
    let batch = knob!(BackgroundBatch, BATCH);
    let tasks = view.calendar_users(&namespace, &calendar, after, batch)?;
    let mut items = Vec::new();
    for task in view.tasks(&tasks)?.into_iter().flatten() {
        match plans.get(view, &task) {
            Ok(compiled) => items.extend(rearm_item(&task, &compiled.plan)),
            Err(PlanError::Store(error)) => return Err(error),
            // The scheduler reports a definition that this build cannot use.
            Err(PlanError::Compile { .. } | PlanError::Missing { .. }) => {}
        }
    }
    let revision = view.calendar_change(&namespace)?.revision;
    let after = tasks.get(batch - 1).copied();
    Ok(Command::RearmTasks { namespace, calendar, revision, items, after })
}
