//! A run that comes to limits that it shares with others goes at once if they have room, and else stands in line. Who goes next
//! from there, and when, is the business of `fair_lines` and `paced_lines`.

use campanile_model::{IdempotencyRow, Line, Millis, RateLimit, Run, RunFlow, RunState};
use campanile_store::keys::{self, Beside, IDEM, Kept, NAMES};

use super::Step;
use super::stored::{PARTITION, State, key_of};

/// docs/guide/flow.md: what a rate allows in this time may begin at once after a pause.
const BURST: Millis = Millis(250);
/// Nanoseconds in a millisecond.
const MILLI: u128 = 1_000_000;

pub(super) fn judge(step: &Step) {
    // What one of several has found, rows do not tell.
    let (1, Some(run)) = (step.written.runs.len(), step.written.runs.values().next().and_then(|rows| rows.first()))
    else {
        return;
    };
    let Some(flow) = run.flow.as_deref().filter(|_| run.shards().is_none()) else { return };
    let goes = run.state == RunState::Running || run.is_in_queue();
    let has_come = step.before.runs.get(&run.id).is_none_or(|before| before.state == RunState::Retrying);
    // Else other limits may hold than those that it has fired under.
    let is_current = step.task(run.task).is_some_and(|task| task.version == run.version);
    if has_come && is_current && (goes || run.is_in_line()) {
        came(step, (run, flow), goes);
    }
}

fn came(step: &Step, (run, flow): (&Run, &RunFlow), goes: bool) {
    let line = |key: Vec<u8>| step.was().get::<Line>(NAMES, &key).unwrap_or_default();
    let (namespace, concurrency, rate) = (&flow.namespace, flow.flow.concurrency.as_ref(), flow.flow.rate.as_ref());
    let places = concurrency.map(|it| (line(key_of(Beside::Line, namespace, &it.key)), u64::from(it.limit)));
    let has_place = places.as_ref().is_none_or(|(line, limit)| line.under_way < *limit);
    let now = step.time.as_millis().max(0) as u128 * MILLI;
    let next = rate.map(|rate| (next_time(step.was(), namespace, rate), rate.rate.apart()));
    let has_time = next.is_none_or(|(next, apart)| next <= now + (u128::from(BURST.0) * MILLI).saturating_sub(apart));
    let for_times = rate.map(|it| line(keys::paced_line(PARTITION, namespace, &it.key)));
    let both = concurrency.zip(rate).map(|(one, other)| keys::line_of_both(PARTITION, namespace, &one.key, &other.key));
    let mut lines = places.map(|(line, _)| line).into_iter().chain(for_times).chain(both.map(line));
    if !lines.all(|line| line.waiting == 0) {
        return;
    }
    step.hold_of(run, [("where nobody waits, it goes just if there is room", goes == (has_place && has_time))]);
    if let Some((rate, (next, apart))) = rate.zip(next) {
        let wanted = if goes { next.max(now) + apart } else { next };
        step.hold_of(run, [("it takes one time if it goes", next_time(step.is(), namespace, rate) == wanted)]);
    }
}

/// When the next attempt of a key would begin if all began apart, in nanoseconds. Its row has that in its lower half, and in its
/// upper half how far apart they lay then.
fn next_time(state: State, namespace: &str, rate: &RateLimit) -> u128 {
    let row = state.get::<IdempotencyRow>(IDEM, &keys::kept(PARTITION, Kept::Rate, namespace, &rate.key));
    row.map_or(0, |row| u128::from(row.fingerprint as u64).saturating_sub(row.fingerprint >> 64) + rate.rate.apart())
}
