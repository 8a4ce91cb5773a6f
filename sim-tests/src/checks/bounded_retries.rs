//! Checks that retries stay within the retry policy.
//!
//! Attempts are numbered from 1 without gaps, and do not exceed the policy's maximum, counting repeats of lost
//! attempts. A retry waits for its backoff, plus or minus jitter, unless a retry-now request ends the wait. The checker
//! uses the log's rows where it has them, and also the attempt records of the final state.

use campanile_model::{AttemptResult, Delivery, Millis, Ratio, Retry, TaskId, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::index::{At, Facts, Operation, RunFacts};
use super::report::Report;
use crate::history::RunRow;
use crate::verdict::Finding;

/// The longest `Retry-After` that is honoured.
const MAX_RETRY_AFTER: Millis = Millis::from_hours(24);
/// Tolerance in microseconds: timestamps are whole milliseconds, and real clocks may round differently.
const ROUNDING: u64 = 2_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("bounded_retries");
    for (id, run) in &facts.runs {
        let mut before = 0;
        for row in &run.rows {
            let attempt = row.value.attempt;
            report.check(attempt >= before && attempt <= before + 1, row.t, || {
                format!("attempt {attempt} of run {id} follows attempt {before}")
            });
            check_attempt_count(facts, row.t, row.value, &mut report);
            before = attempt;
        }
        for row in &run.rows {
            check_wait(facts, run, row, &mut report);
        }
        let mut retry_now = run.retry_now_requests.clone();
        for pair in run.rows.windows(2) {
            check_not_early(facts, pair, &mut retry_now, &mut report);
        }
        check_records(facts, run, &mut report);
    }
    report.finish_if_any("attempts")
}

fn max_attempts(facts: &Facts, task: TaskId, version: u32) -> u32 {
    match facts.spec(task, version) {
        Some(spec) if spec.delivery == Delivery::AtMostOnce => 1,
        Some(spec) => spec.retry.max_attempts,
        None => limits::MAX_ATTEMPTS,
    }
}

fn check_attempt_count(facts: &Facts, t: u64, row: &RunRow, report: &mut Report) {
    let allowed = max_attempts(facts, row.occurrence.task, row.version);
    report.check(row.attempt <= allowed, t, || {
        format!("run {} is in attempt {}, its policy allows {allowed}", row.run, row.attempt)
    });
}

/// Checks that the wait set by `row` is within the policy's range.
fn check_wait(facts: &Facts, run: &RunFacts, row: &At<&RunRow>, report: &mut Report) {
    let (Some(retry_at), Some(entry)) = (row.value.retry_at, facts.entry(row.value.index)) else { return };
    let Some(spec) = facts.spec(row.value.occurrence.task, row.value.version) else { return };
    // A run without an attempt waits for its start, not for a retry.
    if row.value.last.as_ref().map_or(row.value.attempt == 0, |record| run.hit_stale_connection(record)) {
        return;
    }
    let (shortest, mut longest) = delay(&spec.retry, row.value.attempt);
    // Only these statuses may lengthen the wait with `Retry-After`.
    let answer = run.delivery(row.value.token).and_then(|delivered| delivered.answer);
    if matches!(answer, Some((_, 429 | 503))) {
        longest = longest.max(MAX_RETRY_AFTER);
    }
    let wait = retry_at.since(entry.time);
    report.check(wait >= shortest && wait <= longest, row.t, || {
        let RunRow { run, attempt, .. } = row.value;
        format!("run {run} waits {wait} after attempt {attempt}; its policy says {shortest} to {longest}")
    });
}

/// Checks that an attempt does not start before it is due. `retry_now` holds the run's retry-now requests that do not
/// already explain an earlier attempt.
fn check_not_early(facts: &Facts, pair: &[At<&RunRow>], retry_now: &mut Vec<Operation>, report: &mut Report) {
    let (before, after) = (pair[0].value, pair[1].value);
    let (Some(retry_at), true) = (before.retry_at, after.attempt > before.attempt) else { return };
    let started_at = facts.entry(after.index).map_or(retry_at, |entry| entry.time);
    let is_due = started_at >= retry_at && facts.latest_clock(pair[1].t) >= retry_at;
    report.check(is_due || consume_request(retry_now, pair[1].t), pair[1].t, || {
        format!("attempt {} of run {} was due at {retry_at} and started at {started_at}", after.attempt, after.run)
    });
}

/// Removes a request that may have taken effect at `t`, and returns whether there was one. Each request takes effect at
/// most once. The one that ended first is taken: an unanswered request may take effect at any time, so it is saved for
/// later attempts.
fn consume_request(retry_now: &mut Vec<Operation>, t: u64) -> bool {
    let candidates =
        retry_now.iter().enumerate().filter(|(_, request)| (request.invoked..=request.latest_effect()).contains(&t));
    let earliest = candidates.min_by_key(|(_, request)| request.latest_effect()).map(|(index, _)| index);
    earliest.map(|index| retry_now.remove(index)).is_some()
}

/// Checks the attempt records of the final state against the deliveries and the policy. Histories of real processes
/// have no other evidence.
fn check_records(facts: &Facts, run: &RunFacts, report: &mut Report) {
    let Some(At { t, value: view }) = run.final_view else { return };
    let allowed = max_attempts(facts, view.task_id, view.version);
    report.check(view.attempt <= allowed, t, || {
        format!("run {} took {} attempts, its policy allows {allowed}", view.id, view.attempt)
    });
    // The final read need not reflect later deliveries.
    for delivered in run.deliveries.iter().filter(|delivered| delivered.t <= t) {
        report.check((1..=view.attempt).contains(&delivered.event.attempt), delivered.t, || {
            format!(
                "attempt {} of run {} arrived, but the run had only {} attempts",
                delivered.event.attempt, view.id, view.attempt
            )
        });
    }
    // The oldest records are dropped, so they need not begin with 1.
    let history_limit = facts.history.header.bound(Bound::AttemptHistory, limits::ATTEMPT_HISTORY as u64);
    let is_truncated = view.attempts.len() as u64 >= history_limit;
    let first = view.attempts.first().map_or(1, |first| first.number);
    report
        .check(first == 1 || is_truncated, t, || format!("the records of run {} begin with attempt {first}", view.id));
    let retry = facts.spec(view.task_id, view.version).map(|spec| spec.retry);
    for pair in view.attempts.windows(2) {
        report.check(pair[1].number == pair[0].number + 1, t, || {
            format!("attempt {} of run {} follows attempt {}", pair[1].number, view.id, pair[0].number)
        });
        let must_wait = matches!(pair[0].result, AttemptResult::Failed | AttemptResult::TimedOut);
        let (from, to) = (facts.earliest(pair[0].ended_at), facts.since_start(pair[1].ended_at));
        // Log time stops while the leader's clock is frozen or set back, so also use the time at which the row was
        // seen.
        let row = run.rows.iter().find(|row| row.value.last.as_ref().is_some_and(|last| last.number == pair[1].number));
        let until = to.saturating_add(facts.clock_error() + ROUNDING).max(row.map_or(0, |row| row.t));
        let retried_now =
            run.retry_now_requests.iter().any(|request| request.invoked <= until && request.latest_effect() >= from);
        let must_wait = must_wait && !run.hit_stale_connection(&pair[0]) && !retried_now;
        if let (true, Some(retry)) = (must_wait, &retry) {
            let earliest: Timestamp = pair[0].ended_at.saturating_add(delay(retry, pair[0].number).0);
            report.check(pair[1].ended_at >= earliest, t, || {
                let (number, ended) = (pair[1].number, pair[1].ended_at);
                format!(
                    "attempt {number} of run {} ended at {ended}, but was not due to start before {earliest}",
                    view.id
                )
            });
        }
    }
}

/// Returns the shortest and longest wait after attempt number `attempt`, allowing for rounding in either direction.
fn delay(retry: &Retry, attempt: u32) -> (Millis, Millis) {
    let (mut low, mut high) = (retry.initial.0.min(retry.max.0), retry.initial.0.min(retry.max.0));
    for _ in 1..attempt {
        low = scaled(low, retry.factor).min(retry.max.0);
        high = scaled(high, retry.factor).saturating_add(1).min(retry.max.0);
        if low == retry.max.0 {
            break;
        }
    }
    let jitter = |nominal| scaled(nominal, retry.jitter).saturating_add(1);
    (Millis(low.saturating_sub(jitter(low))), Millis(high.saturating_add(jitter(high))))
}

fn scaled(millis: u64, by: Ratio) -> u64 {
    u64::try_from(u128::from(millis) * u128::from(by.0) / 1000).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::history::Action;
    use campanile_model::RunState;
    use campanile_model::api::Change;

    const NAME: &str = "bounded_retries";

    /// Creates task 1 with the default policy: 4 attempts, with waits of 1 s, 2 s and 4 s, each ± 20 %.
    fn with_task() -> Script {
        Script::new().invoke(1, put()).wrote(1, Change::Created, 1)
    }

    #[test]
    fn attempts_are_consecutive_and_limited() {
        let run = fired(5, 10);
        let nth = |n: u32| attempt(&run, n, 5 + u64::from(n));
        accepts(NAME, with_task().row(&run).row(&nth(2)).row(&nth(3)).row(&nth(4)));
        refuses(NAME, with_task().row(&run).row(&nth(2)).row(&nth(3)).row(&nth(4)).row(&nth(5)));
        refuses(NAME, with_task().row(&run).row(&nth(3)));
        refuses(NAME, Script::new().row(&nth(2)));
        let no_records = |view: &mut campanile_model::api::RunView| view.attempts.clear();
        accepts(NAME, with_task().real().final_view(&ended(&nth(4), 20, RunState::Failed), no_records));
        refuses(NAME, with_task().real().final_view(&ended(&nth(5), 20, RunState::Failed), no_records));
        refuses(NAME, with_task().real().final_run(&ended(&nth(4), 20, RunState::Failed)));
        refuses(NAME, with_task().real().deliver(1, &nth(2)).final_run(&ended(&run, 20, RunState::Failed)));
    }

    #[test]
    fn at_most_once_is_one_attempt() {
        let once = put_with(|spec| spec.delivery = Delivery::AtMostOnce);
        let run = fired(5, 10);
        refuses(NAME, Script::new().invoke(1, once).wrote(1, Change::Created, 1).row(&run).row(&attempt(&run, 2, 6)));
    }

    #[test]
    fn backoff_stays_in_range() {
        let run = fired(5, 10);
        let waits = |until_ms| {
            let row = changed(&retrying(&run, 6, 0), |row| row.retry_at = Some(millis(until_ms)));
            with_task().row(&run).at(11_000).entry(6).row(&row)
        };
        for (until, fits) in [(11_799, true), (12_201, true), (11_790, false), (12_210, false)] {
            if fits { accepts(NAME, waits(until)) } else { refuses(NAME, waits(until)) }
        }
        // A 503 may lengthen the wait.
        let answered_with = |status| {
            let row = retrying(&run, 6, 60);
            with_task().at(10_000).row(&run).deliver(1, &run).answer(1, status).at(11_000).entry(6).row(&row)
        };
        accepts(NAME, answered_with(503));
        refuses(NAME, answered_with(500));
    }

    #[test]
    fn retry_does_not_start_early() {
        let run = fired(5, 10);
        let retry = || with_task().at(10_000).row(&run).row(&retrying(&run, 6, 20));
        accepts(NAME, retry().at(20_000).entry(7).row(&attempt(&run, 2, 7)));
        refuses(NAME, retry().at(19_999).entry(7).row(&attempt(&run, 2, 7)));
    }

    #[test]
    fn retry_now_allows_an_early_start() {
        let run = fired(5, 10);
        let now = |of| Action::RetryNow { run: of };
        let waits = || with_task().at(10_000).row(&run).row(&retrying(&run, 6, 20)).at(12_000);
        let starts = |script: Script| script.at(13_000).entry(7).row(&attempt(&run, 2, 7));
        accepts(NAME, starts(waits().invoke(2, now(run.run))));
        refuses(NAME, starts(waits().invoke(2, now(fired(4, 10).run))));
        refuses(NAME, starts(waits().invoke(2, now(run.run)).refused(2)));
        refuses(NAME, starts(waits()).at(13_001).invoke(2, now(run.run)));
    }

    #[test]
    fn one_retry_now_request_ends_one_wait() {
        let run = fired(5, 10);
        let second = attempt(&run, 2, 7);
        let waits = || with_task().at(10_000).row(&run).row(&retrying(&run, 6, 20)).at(12_000);
        let now = || Action::RetryNow { run: run.run };
        let begins = |script: Script| script.at(13_000).entry(7).row(&second);
        let once_more =
            |script: Script| script.row(&retrying(&second, 8, 20)).at(14_000).entry(9).row(&attempt(&run, 3, 9));
        // An unanswered request may take effect at any time, but only once.
        refuses(NAME, once_more(begins(waits().invoke(2, now()))));
        accepts(NAME, once_more(begins(waits().invoke(2, now()).invoke(3, now())).read_run(3, &second)));
    }

    #[test]
    fn final_records_reveal_gaps_and_early_retries() {
        let run = fired(5, 10);
        let again = attempt(&run, 2, 7);
        let end = ended(&again, 8, RunState::Succeeded);
        let with = |ended_at, number| {
            with_task().real().final_view(&end, |view| {
                let first = record(&run, AttemptResult::Failed);
                view.attempts.insert(0, campanile_model::AttemptRecord { number, ended_at, ..first });
                view.attempts[1].ended_at = second(20);
            })
        };
        accepts(NAME, with(second(19), 1));
        refuses(NAME, with(millis(19_500), 1));
        refuses(NAME, with(second(19), 0));
        // A retry-now request explains the second attempt only if its time fits.
        let retry_now_at = |at: u64| {
            let script = with_task().real().at(at).invoke(2, Action::RetryNow { run: run.run });
            script.at(at + 100).read_run(2, &again).final_view(&end, |view| {
                view.attempts.insert(0, record(&run, AttemptResult::Failed));
                view.attempts[1].ended_at = millis(10_500);
            })
        };
        accepts(NAME, retry_now_at(10_200));
        refuses(NAME, retry_now_at(9_800));
        refuses(NAME, retry_now_at(10_600));
        // The clock was frozen, so the second attempt ended much later than its record says.
        let row = RunRow { last: Some(record(&again, AttemptResult::Succeeded)), ..end.clone() };
        let frozen = |script: Script| {
            script.at(15_000).row(&again).row(&row).final_view(&end, |view| {
                view.attempts = vec![record(&run, AttemptResult::Failed), record(&again, AttemptResult::Succeeded)];
            })
        };
        let begun = || with_task().at(10_000).row(&run).at(14_000);
        accepts(NAME, frozen(begun().invoke(2, Action::RetryNow { run: run.run }).at(14_100).read_run(2, &again)));
        refuses(NAME, frozen(begun()));
        let third = ended(&attempt(&run, 3, 8), 9, RunState::Succeeded);
        let gap = with_task().real().final_view(&third, |view| {
            view.attempts.insert(0, record(&run, AttemptResult::OutcomeUnknown));
        });
        refuses(NAME, gap);
    }

    #[test]
    fn delay_range_follows_the_policy() {
        let retry = Retry { jitter: Ratio(0), factor: Ratio(1500), ..Retry::default() };
        assert_eq!(delay(&retry, 1), (Millis(999), Millis(1001)));
        let (low, high) = delay(&retry, 3);
        assert!(low.0 >= 2240 && high.0 <= 2260, "{low} {high}");
        assert_eq!(delay(&Retry::default(), 99), (Millis(239_999), Millis(360_001)));
        delay(&Retry { initial: Millis(u64::MAX), max: Millis(u64::MAX), ..retry }, 100);
    }
}
