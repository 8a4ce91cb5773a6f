//! Postconditions of breakers: no attempt starts while its key is held, an open breaker starts one probe at a time, and
//! results change the count of failures.

use std::collections::BTreeMap;

use campanile_model::api::RetryAsked;
use campanile_model::{
    BreakerState, Command, CompleteReply, Completion, Delivery, IdempotencyRow, Reply, Run, RunState,
};
use campanile_store::schema::{self, IDEM, TtlKeyKind};

use super::Step;
use super::stored::RowView;

pub(super) fn check(step: &Step) {
    match (step.command, step.reply) {
        (Command::Complete(complete), Reply::Completed { lines }) => {
            if let ([item], [CompleteReply::Taken(_)]) = (&complete.lines[..], &lines[..])
                && let Some(before) = step.before.runs.get(&item.run)
                && before.lease().is_some()
            {
                check_result(step, before, &item.result);
            }
        }
        // A success in these commands may close a breaker before another run starts.
        (Command::Outcomes { .. }, _) => {}
        _ => check_starts(step),
    }
}

/// Returns the row key of a run's breaker, unless an update of its task may have changed that breaker.
fn row_key(step: &Step, run: &Run) -> Option<Vec<u8>> {
    let task = step.task(run.task).filter(|task| task.version == run.version && run.part().is_none())?;
    Some(schema::ttl_key(TtlKeyKind::Breaker, &task.namespace, &run.breaker()?.key))
}

fn state(step: &Step, rows: RowView, key: &[u8]) -> BreakerState {
    let row = rows.get::<IdempotencyRow>(IDEM, key).filter(|row| row.expires_at > step.time);
    row.map(|row| row.breaker).unwrap_or_default()
}

/// Returns whether a run's key is held after the command.
pub(super) fn is_key_held(step: &Step, run: &Run) -> bool {
    let Some((flow, breaker)) = run.flow.as_deref().zip(run.breaker()) else { return false };
    let key = schema::ttl_key(TtlKeyKind::Breaker, &flow.namespace, &breaker.key);
    state(step, step.new_rows(), &key).holds_until(step.time).is_some()
}

fn check_starts(step: &Step) {
    let mut probes: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
    for run in step.written.runs.values().filter_map(|rows| rows.last()) {
        let before = step.before.runs.get(&run.id);
        let has_started = run.state == RunState::Running && run.attempt > before.map_or(0, |before| before.attempt);
        let Some(key) = row_key(step, run).filter(|_| has_started && !run.is_parent()) else { continue };
        let old = state(step, step.old_rows(), &key);
        let is_probe = old.probe_at.is_some();
        let is_repeatable = step.spec(run.task, run.version).is_some_and(|spec| spec.delivery != Delivery::AtMostOnce);
        let is_counted = run.counted_attempts() > before.map_or(0, Run::counted_attempts);
        let earlier_probes = probes.entry(key).or_default();
        step.require_of_run(
            run,
            [
                ("no attempt starts while its key is held", old.holds_until(step.time).is_none()),
                ("an open breaker starts one probe at a time", *earlier_probes == 0),
                (
                    "a probe costs no attempt, unless the run starts at most once",
                    !(is_probe && is_repeatable && is_counted),
                ),
            ],
        );
        *earlier_probes += u32::from(is_probe);
    }
}

fn check_result(step: &Step, before: &Run, result: &Completion) {
    let Some((key, breaker)) = row_key(step, before).zip(before.breaker()).filter(|_| !before.is_stopping()) else {
        return;
    };
    let old = state(step, step.old_rows(), &key);
    let new = state(step, step.new_rows(), &key);
    let condition = match result {
        Completion::Succeeded { .. } => ("a success closes the breaker", new.failures == 0 && new.probe_at.is_none()),
        Completion::Failed { retry: RetryAsked::Auto, .. } => {
            let is_open = new.probe_at.is_some();
            let must_be_open = old.probe_at.is_some() || new.failures >= breaker.after;
            (
                "a failure counts, and enough open the breaker",
                new.failures == old.failures + 1 && is_open == must_be_open,
            )
        }
        Completion::Failed { retry: RetryAsked::Never, .. } | Completion::Released | Completion::Postponed(_) => {
            ("a permanent failure and a release do not count", new.failures == old.failures)
        }
        _ => return,
    };
    step.require_of_run(before, [condition]);
}
