//! Checks admission under shared limits: a run proceeds at once if its limits have capacity, and otherwise joins a wait
//! queue. [`super::order`] checks who leaves it first.

use campanile_model::{IdempotencyRow, Millis, RateLimit, Run, RunPolicyState, RunState, WaitQueue};
use campanile_store::schema::{self, IDEM, NAMES, Subspace, TtlKeyKind};

use super::Step;
use super::stored::{RowView, key_of};

/// After an idle period, the runs that a rate allows in this time may start at once.
const BURST: Millis = Millis(250);
/// Nanoseconds in a millisecond.
const NANOS_PER_MILLI: u128 = 1_000_000;

pub(super) fn check(step: &Step) {
    // If a command wrote several runs, the rows do not show what each one found.
    let (1, Some(run)) = (step.written.runs.len(), step.written.runs.values().next().and_then(|rows| rows.first()))
    else {
        return;
    };
    let Some(flow) = run.flow.as_deref().filter(|_| run.shards().is_none()) else { return };
    let is_backlogged = matches!(flow.gate, campanile_model::Admission::Backlogged { .. });
    let is_admitted = run.state == RunState::Running || run.is_in_queue() || is_backlogged;
    // An ordered run keeps its permit between attempts.
    let asks_again = |before: &Run| before.state == RunState::Retrying && !flow.flow.is_ordered();
    let has_arrived = step.before.runs.get(&run.id).is_none_or(asks_again);
    // For an older version, the limits may differ from those that the run fired under. A part follows its parent's task.
    let is_current = step.task(run.task).is_some_and(|task| task.version == run.version) && run.part().is_none();
    let is_at_limit = run.waits_for_limit() && !run.waits_in_line() && !run.waits_for_breaker();
    if has_arrived && is_current && (is_admitted || is_at_limit) {
        check_admission(step, run, flow, is_admitted);
    }
}

fn check_admission(step: &Step, run: &Run, flow: &RunPolicyState, is_admitted: bool) {
    let wait_queue = |key: Vec<u8>| step.old_rows().get::<WaitQueue>(NAMES, &key).unwrap_or_default();
    let namespace = &flow.namespace;
    let concurrency = flow.flow.concurrency.as_ref();
    let rate = flow.flow.rate.as_ref();
    let permits = concurrency
        .map(|policy| (wait_queue(key_of(Subspace::WaitQueue, namespace, &policy.key)), u64::from(policy.permits())));
    let has_permit = permits.as_ref().is_none_or(|(wait_queue, limit)| wait_queue.under_way < *limit);
    let now = step.time.as_millis().max(0) as u128 * NANOS_PER_MILLI;
    let next = rate.map(|rate| (next_rate_slot(step.old_rows(), namespace, rate), rate.rate.interval_nanos()));
    let has_rate_slot = next
        .is_none_or(|(next, spacing)| next <= now + (u128::from(BURST.0) * NANOS_PER_MILLI).saturating_sub(spacing));
    let rate_queue = rate.map(|policy| wait_queue(schema::rate_wait_queue_key(namespace, &policy.key)));
    let combined_queue = concurrency
        .zip(rate)
        .map(|(concurrency, rate)| schema::combined_wait_queue_key(namespace, &concurrency.key, &rate.key));
    let mut wait_queues =
        permits.map(|(wait_queue, _)| wait_queue).into_iter().chain(rate_queue).chain(combined_queue.map(wait_queue));
    if !wait_queues.all(|wait_queue| wait_queue.waiting == 0) {
        return;
    }
    step.require_of_run(
        run,
        [(
            "with empty wait queues, the run is admitted exactly when the limits have capacity",
            is_admitted == (has_permit && has_rate_slot),
        )],
    );
    if let Some((rate, (next, spacing))) = rate.zip(next) {
        let expected = if is_admitted { next.max(now) + spacing } else { next };
        step.require_of_run(
            run,
            [(
                "the run takes one rate slot exactly when it is admitted",
                next_rate_slot(step.new_rows(), namespace, rate) == expected,
            )],
        );
    }
}

/// Returns a key's next rate slot in nanoseconds, assuming even spacing. The row's fingerprint has that time in its low
/// half, and the spacing at the time of writing in its high half.
fn next_rate_slot(state: RowView, namespace: &str, rate: &RateLimit) -> u128 {
    let row = state.get::<IdempotencyRow>(IDEM, &schema::ttl_key(TtlKeyKind::Rate, namespace, &rate.key));
    row.map_or(0, |row| {
        u128::from(row.fingerprint as u64).saturating_sub(row.fingerprint >> 64) + rate.rate.interval_nanos()
    })
}
