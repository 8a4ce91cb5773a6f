//! Checks how webhook attempts and runs end in a calm cluster, by comparing the log's run rows with what the receiver
//! saw.
//!
//! - An attempt succeeds exactly when the response is 2xx, and its recorded status is the receiver's response to that
//!   token.
//! - A retryable status, a reset or a timeout is retried while the attempt limit and the deadline allow, and no sooner
//!   than `Retry-After` says. Any other status ends the run at once.
//! - An attempt times out only after its timeout has passed, and never lasts much longer.
//! - An attempt does not wait for a connection beyond its run's deadline or `start_by`. A missed run was never sent.

use campanile_model::{AttemptRecord, AttemptResult, Delivery, Millis, RunState, TaskSpec, Timestamp, Token};

use super::allowances;
use super::index::{At, Facts, RunFacts};
use super::report::Report;
use crate::history::RunRow;
use crate::verdict::Finding;
use crate::workload::generate::DISPATCHER_BOUNDS;

/// The longest time from a scheduler decision to the timestamp of its entry.
const PROPOSAL_DELAY: Millis = Millis::from_secs(1);
/// The longest delay that a receiver can request with `Retry-After`.
const RETRY_AFTER_MAX: Millis = Millis::from_hours(24);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("run_ends");
    for run in facts.calm_runs() {
        for pair in run.rows.windows(2) {
            let [before, after] = [&pair[0], &pair[1]];
            match before.value.state {
                RunState::Running => check_attempt_end(facts, run, before, after, &mut report),
                RunState::Retrying => check_backoff_end(facts, before, after, &mut report),
                RunState::Pending if after.value.state == RunState::Failed => {
                    check_backoff_end(facts, before, after, &mut report)
                }
                _ => {}
            }
        }
        for (nth, row) in run.rows.iter().enumerate().filter(|(_, row)| row.value.state == RunState::Running) {
            let ended = run.rows.get(nth + 1).map(|next| next.t);
            check_attempt_duration(facts, run, row, ended, &mut report);
            check_connection_wait(facts, run, row, ended, &mut report);
        }
        if let Some(view) = run.final_view {
            for record in &view.value.attempts {
                check_recorded_status(run, record, facts.history.end(), &mut report);
            }
            let last = view.value.attempts.last().map(|record| record.result);
            report.check(last.is_none_or(|last| state_fits_result(last, view.value.state)), view.t, || {
                format!("run {} is {}, but its last attempt is {last:?}", view.value.id, view.value.state.as_str())
            });
        }
    }
    report.finish_if_any("run rows with attempt records, or final runs")
}

/// Returns whether a run may be in `state` after its last attempt ended with `last`.
fn state_fits_result(last: AttemptResult, state: RunState) -> bool {
    match last {
        AttemptResult::Succeeded => state == RunState::Succeeded,
        AttemptResult::Cancelled => state == RunState::Cancelled,
        _ => state != RunState::Succeeded,
    }
}

/// Checks the end of an attempt, given the run's rows before and after it.
fn check_attempt_end(facts: &Facts, run: &RunFacts, before: &At<&RunRow>, after: &At<&RunRow>, report: &mut Report) {
    let old = before.value;
    let new = after.value;
    let t = after.t;
    let attempt = old.attempt;
    let id = old.run;
    let stamp = facts.entry_time(new.index);
    // A cluster that has only just started gives its shards their first owners.
    if old.is_unowned() {
        return;
    }
    let own_record = new.last.as_ref().filter(|record| {
        (record.token, record.number, record.node) == (old.token, old.attempt, old.owner)
            && stamp.is_none_or(|stamp| stamp == record.ended_at)
    });
    report.check(own_record.is_some(), t, || {
        format!(
            "entry {} ended attempt {attempt} of run {id}, but its record does not match: {:?}",
            new.index, new.last
        )
    });
    let Some(record) = own_record else { return };
    check_recorded_status(run, record, t, report);
    if new.state == RunState::Missed {
        let start_by = facts.spec(old.occurrence.task, old.version).and_then(|spec| spec.start_by);
        let elapsed = stamp.map_or(0, |stamp| stamp.since(old.due_at).0);
        let has_begun = attempt > 1 || !run.deliveries.is_empty();
        report.check(start_by.is_some_and(|start_by| elapsed >= start_by.0) && !has_begun, t, || {
            format!(
                "run {id} was missed {elapsed} ms after it was due; its start_by is {start_by:?}, begun: {has_begun}"
            )
        });
        return;
    }
    if matches!(record.result, AttemptResult::TimedOut | AttemptResult::Failed) && record.status.is_none() {
        check_no_ignored_response(facts, run, before, after, report);
    }
    let expected = match record.result {
        AttemptResult::Succeeded => Some(RunState::Succeeded),
        AttemptResult::Cancelled => Some(RunState::Cancelled),
        // Only a fault loses an outcome.
        AttemptResult::OutcomeUnknown => None,
        AttemptResult::Failed if record.status.is_some_and(|status| !is_retryable(status)) => Some(RunState::Failed),
        AttemptResult::Failed | AttemptResult::TimedOut => {
            let Some(spec) = facts.spec(old.occurrence.task, old.version) else { return };
            check_backoff(facts, spec, run, before, after, report);
            state_after_failure(spec, record, run, after, facts)
        }
    };
    // A manual retry may end the backoff in the entry that began it.
    let retried_at_once =
        expected == Some(RunState::Retrying) && new.state == RunState::Running && run.had_retry_now(t);
    report.check(expected == Some(new.state) || retried_at_once, t, || {
        let result = record.result;
        let status = record.status;
        let state = new.state.as_str();
        format!("run {id} is {state} after attempt {attempt} ended as {result:?} {status:?}; it should be {expected:?}")
    });
    if record.result == AttemptResult::TimedOut
        && let Some(spec) = facts.spec(old.occurrence.task, old.version)
    {
        let timeout = facts.timeout_range(spec, old, before.t).0 - before.t;
        report.check(t >= before.t.saturating_add(timeout), t, || {
            format!(
                "attempt {attempt} of run {id} timed out after only {} ms; its timeout is {}",
                (t - before.t) / 1000,
                spec.timeout
            )
        });
    }
}

/// Returns whether the same request may succeed later after this HTTP status.
fn is_retryable(status: i32) -> bool {
    matches!(status, 408 | 425 | 429 | 500..=599)
}

/// Returns whether the task's policies allow no further attempt.
fn is_last_attempt(spec: &TaskSpec, record: &AttemptRecord) -> bool {
    spec.delivery == Delivery::AtMostOnce || record.number >= spec.retry.max_attempts
}

/// Returns the expected state of a run after a retryable failure.
fn state_after_failure(
    spec: &TaskSpec,
    record: &AttemptRecord,
    run: &RunFacts,
    after: &At<&RunRow>,
    facts: &Facts,
) -> Option<RunState> {
    let final_state = if record.result == AttemptResult::TimedOut { RunState::TimedOut } else { RunState::Failed };
    // A history does not show which attempts were probes. The postconditions check that they do not count.
    let may_have_probed = spec.breaker.is_some() && spec.delivery != Delivery::AtMostOnce;
    if is_last_attempt(spec, record) && !(may_have_probed && after.value.state == RunState::Retrying) {
        return Some(final_state);
    }
    // The run may also end if the backoff could extend beyond the deadline.
    let has_retry_after = run.delivery(record.token).is_some_and(|delivered| delivered.retry_after.is_some());
    let longest = spec.retry.max.0.saturating_add(spec.retry.max.0.saturating_mul(spec.retry.jitter.0.into()) / 1000);
    let longest = if has_retry_after { RETRY_AFTER_MAX } else { Millis(longest.saturating_add(1)) };
    let may_exceed_deadline = spec.deadline.is_some_and(|deadline| {
        let until = facts.entry_time(after.value.index).unwrap_or(record.ended_at).saturating_add(longest);
        until > after.value.fired_at.saturating_add(deadline)
    });
    if may_exceed_deadline && after.value.state == final_state { Some(final_state) } else { Some(RunState::Retrying) }
}

/// Checks that a retry waits for a `Retry-After` in seconds, and is not scheduled after the run's deadline. The node
/// decides when it gets the response or, without one, at any time since the attempt started.
fn check_backoff(
    facts: &Facts,
    spec: &TaskSpec,
    run: &RunFacts,
    before: &At<&RunRow>,
    after: &At<&RunRow>,
    report: &mut Report,
) {
    let old = before.value;
    let Some((retry_at, stamp)) = after.value.retry_at.zip(facts.entry_time(after.value.index)) else { return };
    let backoff = retry_at.since(stamp);
    let status = after.value.last.as_ref().and_then(|record| record.status);
    let answered = run.delivery(old.token).filter(|_| status.is_some());
    let asked = answered.filter(|_| matches!(status, Some(429 | 503))).and_then(|it| it.retry_after?.parse().ok());
    let asked = asked.map_or(Millis(0), |seconds: u32| Millis::from_secs(seconds.into()).min(RETRY_AFTER_MAX));
    report.check(backoff >= asked, after.t, || format!("run {} waits {backoff}, but Retry-After is {asked}", old.run));
    let Some(deadline) = spec.deadline else { return };
    let decided_at = answered.and_then(|delivered| delivered.answer).map_or(before.t, |(t, _)| t);
    let earliest = Timestamp::from_millis(facts.history.wall_ms(decided_at) - 1);
    report.check(earliest.saturating_add(backoff) <= old.fired_at.saturating_add(deadline), after.t, || {
        format!("run {} waits {backoff} after attempt {}, beyond its deadline of {deadline}", old.run, old.attempt)
    });
}

/// Checks the end of a backoff, or the failure of a run that waits for its first attempt. `before` and `after` are its
/// rows.
fn check_backoff_end(facts: &Facts, before: &At<&RunRow>, after: &At<&RunRow>, report: &mut Report) {
    let old = before.value;
    let new = after.value;
    let (Some(spec), Some(stamp)) = (facts.spec(old.occurrence.task, old.version), facts.entry_time(new.index)) else {
        return;
    };
    let elapsed = stamp.since(old.fired_at);
    match new.state {
        RunState::Running => {
            let allowed = spec.deadline.map(|deadline| Millis(deadline.0.saturating_add(PROPOSAL_DELAY.0)));
            report.check(allowed.is_none_or(|allowed| elapsed <= allowed), after.t, || {
                let deadline = spec.deadline.unwrap_or_default();
                format!(
                    "attempt {} of run {} started {elapsed} after the run fired, beyond its deadline of {deadline}",
                    new.attempt, new.run
                )
            });
        }
        RunState::Failed => {
            report.check(
                spec.deadline.is_some_and(|deadline| elapsed > deadline) && new.last == old.last,
                after.t,
                || {
                    format!(
                        "run {} failed while it waited, {elapsed} after it fired; its deadline is {:?}",
                        new.run, spec.deadline
                    )
                },
            );
        }
        state => report.check(state == RunState::Cancelled, after.t, || {
            format!("run {} became {} while it waited for its next attempt", new.run, state.as_str())
        }),
    }
}

/// Checks that a record's status is one that the receiver sent, and that success coincides with 2xx.
fn check_recorded_status(run: &RunFacts, record: &AttemptRecord, t: u64, report: &mut Report) {
    let Some(status) = record.status else {
        report.check(record.result != AttemptResult::Succeeded, t, || {
            format!("attempt {} of a run succeeded without a response", record.number)
        });
        return;
    };
    let success = (200..300).contains(&status);
    report.check(success == (record.result == AttemptResult::Succeeded), t, || {
        format!("attempt {} got status {status}, but is recorded as {:?}", record.number, record.result)
    });
    let mut sent = responses(run, record.token).filter(|(at, _)| *at <= t);
    report.check(sent.any(|(_, answered)| answered == status), t, || {
        format!(
            "attempt {} with token {} is recorded with status {status}, which the receiver never sent",
            record.number, record.token
        )
    });
}

fn responses<'r>(run: &'r RunFacts, token: Token) -> impl Iterator<Item = (u64, i32)> + 'r {
    run.deliveries
        .iter()
        .filter(move |delivered| delivered.event.token == token)
        .filter_map(|delivered| delivered.answer)
        .map(|(at, status)| (at, i32::from(status)))
}

/// Checks that an attempt recorded without a status did not get a response well before its timeout.
fn check_no_ignored_response(
    facts: &Facts,
    run: &RunFacts,
    before: &At<&RunRow>,
    after: &At<&RunRow>,
    report: &mut Report,
) {
    let Some(spec) = facts.spec(before.value.occurrence.task, before.value.version) else { return };
    let until =
        facts.timeout_range(spec, before.value, before.t).0.saturating_sub(facts.allow(allowances::RESPONSE_TRANSIT));
    let response = responses(run, before.value.token)
        .find(|(at, _)| *at < until && *at + allowances::RESPONSE_TRANSIT.in_fast_world() < after.t);
    report.check(response.is_none(), after.t, || {
        let attempt = before.value.attempt;
        let id = before.value.run;
        format!("attempt {attempt} of run {id} got the response {response:?} in time, but is recorded as unanswered")
    });
}

/// Checks that an attempt ends soon after its timeout.
fn check_attempt_duration(facts: &Facts, run: &RunFacts, began: &At<&RunRow>, ended: Option<u64>, report: &mut Report) {
    let Some(spec) = facts.spec(began.value.occurrence.task, began.value.version) else { return };
    let since = match (facts.connection_wait(), run.delivery(began.value.token)) {
        (0, _) => began.t,
        // With few connections the attempt waits for one, and its timeout counts from the send.
        (_, Some(delivered)) => delivered.t,
        (turn, None) => facts.healed.map_or(u64::MAX, |healed| healed.max(began.t).saturating_add(turn)),
    };
    let timeout_at = facts.timeout_range(spec, began.value, since).1;
    let until = timeout_at.saturating_add(facts.allow(allowances::ATTEMPT_END));
    let last_seen = ended.unwrap_or_else(|| facts.history.end());
    report.check(last_seen <= until, last_seen, || {
        let RunRow { run, attempt, .. } = began.value;
        let lasted = (last_seen - began.t) / 1000;
        let timeout = spec.timeout;
        let deadline = spec.deadline.unwrap_or_default();
        format!(
            "attempt {attempt} of run {run} lasted {lasted} ms according to the log; its timeout is {timeout} \
             and its deadline {deadline}"
        )
    });
}

/// Checks that an attempt waiting for a connection is sent or abandoned before its run's deadline or `start_by`.
/// Applies however receivers behave, if the node can keep all waiting attempts in memory.
fn check_connection_wait(facts: &Facts, run: &RunFacts, began: &At<&RunRow>, ended: Option<u64>, report: &mut Report) {
    let RunRow { run: id, attempt, due_at, fired_at, occurrence, version, .. } = began.value;
    let Some(spec) = facts.spec(occurrence.task, *version) else { return };
    if DISPATCHER_BOUNDS.iter().any(|bound| facts.history.header.bounds.contains_key(bound.name())) {
        return;
    }
    let ends_by = spec.deadline.map(|deadline| fired_at.saturating_add(deadline));
    let starts_by = spec.start_by.filter(|_| *attempt == 1).map(|start_by| due_at.saturating_add(start_by));
    let sent = run.delivery(began.value.token).map(|delivered| delivered.t);
    // A request that was sent may never reach a receiver, so the attempt's end counts too.
    let sent_or_ended = sent.or(ended).unwrap_or_else(|| facts.history.end());
    for (until, seen) in [(ends_by, Some(sent_or_ended)), (starts_by, sent)] {
        let (Some(until), Some(seen)) = (until, seen) else { continue };
        let latest = facts.since_start(until).max(began.t).saturating_add(facts.allow(allowances::ATTEMPT_END));
        report.check(seen <= latest, seen, || {
            format!(
                "attempt {attempt} of run {id} could wait for a connection until {until}, but waited {} ms \
                     longer",
                (seen - latest + facts.allow(allowances::ATTEMPT_END)) / 1000
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{AttemptResult, Millis, NodeId, Retry, RunState, TaskSpec};
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use crate::history::{Action, RunRow};
    use crate::plan::Fault;
    use campanile_model::api::Change;

    const NAME: &str = "run_ends";

    fn running_with(change: impl FnOnce(&mut TaskSpec)) -> Script {
        let put = put_with(|spec| {
            spec.timeout = Millis::from_secs(5);
            spec.retry = Retry { max_attempts: 2, ..Retry::default() };
            change(spec);
        });
        Script::new().invoke(1, put).wrote(1, Change::Created, 1).at(10_000).entry(5).row(&fired(5, 10))
    }

    fn running() -> Script {
        running_with(|_| {})
    }

    /// Returns the row after entry `index` ended the attempt of `row` at `at_ms` with this result.
    fn attempt_end(
        row: &RunRow,
        index: u64,
        at_ms: i64,
        state: RunState,
        result: AttemptResult,
        status: Option<u16>,
    ) -> RunRow {
        let ended = if state == RunState::Retrying { retrying(row, index, 100) } else { ended(row, index, state) };
        changed(&ended, |ended| {
            ended.last = Some(campanile_model::AttemptRecord {
                ended_at: millis(at_ms),
                status: status.map(i32::from),
                ..record(row, result)
            });
        })
    }

    fn answered(script: Script, status: u16, row: RunRow) -> Script {
        script.deliver(1, &fired(5, 10)).at(11_000).answer(1, status).entry(6).row(&row)
    }

    fn with_status(status: u16, state: RunState, result: AttemptResult) -> Script {
        answered(running(), status, attempt_end(&fired(5, 10), 6, 11_000, state, result, Some(status)))
    }

    #[test]
    fn backoff_may_end_in_the_entry_that_begins_it() {
        let waits = attempt_end(&fired(5, 10), 6, 11_000, RunState::Retrying, AttemptResult::Failed, Some(500));
        let again = attempt(&waits, 2, 6);
        let asked = running().invoke(2, Action::RetryNow { run: again.run });
        accepts(NAME, answered(asked, 500, again.clone()));
        refuses(NAME, answered(running(), 500, again));
    }

    #[test]
    fn only_2xx_succeeds() {
        use AttemptResult::{Failed, Succeeded};
        accepts(NAME, with_status(200, RunState::Succeeded, Succeeded));
        accepts(NAME, with_status(204, RunState::Succeeded, Succeeded));
        refuses(NAME, with_status(302, RunState::Succeeded, Succeeded));
        refuses(NAME, with_status(200, RunState::Failed, Failed));
        let other = attempt_end(&fired(5, 10), 6, 11_000, RunState::Succeeded, Succeeded, Some(200));
        refuses(NAME, answered(running(), 500, other.clone()));
        refuses(NAME, running().at(11_000).entry(6).row(&other));
    }

    #[test]
    fn only_retryable_statuses_are_retried() {
        use AttemptResult::Failed;
        for status in [500, 503, 429, 408, 425] {
            accepts(NAME, with_status(status, RunState::Retrying, Failed));
            refuses(NAME, with_status(status, RunState::Failed, Failed));
        }
        for status in [400, 302, 410] {
            refuses(NAME, with_status(status, RunState::Retrying, Failed));
            accepts(NAME, with_status(status, RunState::Failed, Failed));
        }
        let second = attempt(&fired(5, 10), 2, 5);
        let last = attempt_end(&second, 6, 11_000, RunState::Retrying, Failed, Some(500));
        let created =
            Script::new().invoke(1, put_with(|spec| spec.retry.max_attempts = 2)).wrote(1, Change::Created, 1);
        let seen = created.at(10_000).entry(5).row(&second).deliver(1, &second).at(11_000).answer(1, 500).entry(6);
        refuses(NAME, seen.row(&last));
        let once = running_with(|spec| spec.delivery = campanile_model::Delivery::AtMostOnce);
        refuses(
            NAME,
            answered(once, 500, attempt_end(&fired(5, 10), 6, 11_000, RunState::Retrying, Failed, Some(500))),
        );
    }

    #[test]
    fn record_must_match_the_attempt_that_ended() {
        let good = attempt_end(&fired(5, 10), 6, 11_000, RunState::Succeeded, AttemptResult::Succeeded, Some(200));
        let wrong = |change: fn(&mut campanile_model::AttemptRecord)| {
            answered(running(), 200, changed(&good, |row| change(row.last.as_mut().expect("a record"))))
        };
        refuses(NAME, wrong(|record| record.number = 2));
        refuses(NAME, wrong(|record| record.node = NodeId(2)));
        refuses(NAME, wrong(|record| record.ended_at = millis(10_999)));
    }

    #[test]
    fn timeout_is_neither_early_nor_late() {
        let silent = |at_ms: u64, state| {
            let row = attempt_end(&fired(5, 10), 6, at_ms as i64, state, AttemptResult::TimedOut, None);
            running().deliver(1, &fired(5, 10)).at(at_ms).entry(6).row(&row)
        };
        accepts(NAME, silent(15_000, RunState::Retrying));
        refuses(NAME, silent(14_999, RunState::Retrying));
        refuses(NAME, silent(15_000, RunState::TimedOut));
        accepts(NAME, silent(16_000, RunState::Retrying));
        refuses(NAME, silent(16_001, RunState::Retrying));
        accepts(NAME, silent(16_060, RunState::Retrying).slow());
        refuses(NAME, silent(16_061, RunState::Retrying).slow());
        refuses(NAME, running().at(16_001).healed());
        not_applicable(NAME, running().begin(0, Fault::LeaderInMinority).at(16_001).converged());
    }

    #[test]
    fn timeout_counts_from_the_send_with_few_connections() {
        let few_connections = || running().with_bound(Bound::ConnectionsPerHost, 2).at(20_000);
        let ended = |script: Script, at_ms: u64| {
            let row = attempt_end(&fired(5, 10), 6, at_ms as i64, RunState::Retrying, AttemptResult::TimedOut, None);
            script.at(at_ms).entry(6).row(&row)
        };
        accepts(NAME, ended(few_connections().deliver(1, &fired(5, 10)), 26_000));
        refuses(NAME, ended(few_connections().deliver(1, &fired(5, 10)), 26_001));
        accepts(NAME, ended(few_connections(), 60_000));
        // After healing, the attempt gets a connection once all attempts have timed out. Here it is the only one.
        accepts(NAME, ended(few_connections().healed(), 31_000));
        refuses(NAME, ended(few_connections().healed(), 31_001));
    }

    #[test]
    fn connection_wait_ends_at_deadline_or_start_by() {
        let few_connections = |change: fn(&mut TaskSpec)| running_with(change).with_bound(Bound::ConnectionsPerHost, 2);
        let until = || few_connections(|spec| spec.deadline = Some(Millis::from_secs(2)));
        let soon = || few_connections(|spec| spec.start_by = Some(Millis::from_secs(2)));
        let given_up = |script: Script, at_ms: u64, state| {
            let row = attempt_end(&fired(5, 10), 6, at_ms as i64, state, AttemptResult::Failed, None);
            script.at(at_ms).entry(6).row(&row)
        };
        accepts(NAME, given_up(until(), 13_000, RunState::Failed));
        refuses(NAME, given_up(until(), 13_001, RunState::Failed));
        accepts(NAME, given_up(until().with_bound(Bound::DispatcherQueue, 2), 13_001, RunState::Failed));
        refuses(NAME, given_up(until(), 12_000, RunState::Missed));
        accepts(NAME, given_up(soon(), 12_000, RunState::Missed));
        refuses(NAME, given_up(soon(), 11_999, RunState::Missed));
        refuses(NAME, given_up(soon().deliver(1, &fired(5, 10)), 12_000, RunState::Missed));
        accepts(NAME, soon().at(13_000).deliver(1, &fired(5, 10)));
        refuses(NAME, soon().at(13_001).deliver(1, &fired(5, 10)));
        accepts(NAME, soon().at(13_060).deliver(1, &fired(5, 10)).slow());
        refuses(NAME, soon().at(13_061).deliver(1, &fired(5, 10)).slow());
    }

    #[test]
    fn timely_response_must_be_recorded() {
        let ignored = |answered_ms: u64| {
            let row = attempt_end(&fired(5, 10), 6, 15_000, RunState::Retrying, AttemptResult::TimedOut, None);
            running().deliver(1, &fired(5, 10)).at(answered_ms).answer(1, 200).at(15_000).entry(6).row(&row)
        };
        accepts(NAME, ignored(14_950));
        refuses(NAME, ignored(14_000));
        accepts(NAME, ignored(14_895).slow());
        refuses(NAME, ignored(14_894).slow());
    }

    /// Returns the row that records a 500 for the first attempt at `at_ms`, with the retry due at `retry_ms`.
    fn backing_off(at_ms: i64, retry_ms: i64) -> RunRow {
        let waits = attempt_end(&fired(5, 10), 6, at_ms, RunState::Retrying, AttemptResult::Failed, Some(500));
        changed(&waits, |row| row.retry_at = Some(millis(retry_ms)))
    }

    #[test]
    fn backoff_must_not_pass_the_deadline() {
        let with_deadline = || running_with(|spec| spec.deadline = Some(Millis::from_secs(10)));
        let retry_at = |script: Script, retry_ms| answered(script, 500, backing_off(11_000, retry_ms));
        accepts(NAME, retry_at(with_deadline(), 20_001));
        refuses(NAME, retry_at(with_deadline(), 20_002));
        // A timely decision may be logged late.
        let late = |retry_ms| {
            let answered = with_deadline().deliver(1, &fired(5, 10)).at(11_000).answer(1, 500);
            answered.at(14_000).entry(6).row(&backing_off(14_000, retry_ms))
        };
        accepts(NAME, late(23_001));
        refuses(NAME, late(23_002));
    }

    #[test]
    fn no_retry_starts_after_the_deadline() {
        let until = |deadline_s| running_with(|spec| spec.deadline = Some(Millis::from_secs(deadline_s)));
        let waits = backing_off(11_000, 30_000);
        let again = |row: &RunRow| changed(&attempt(row, 2, 7), |again| again.last = row.last.clone());
        let then = |script: Script, at, row: &RunRow| answered(script, 500, waits.clone()).at(at).entry(7).row(row);
        accepts(NAME, then(until(20), 31_000, &again(&waits)));
        refuses(NAME, then(until(20), 31_001, &again(&waits)));
        let expired = changed(&waits, |row| {
            row.index = 7;
            row.state = RunState::Failed;
            row.retry_at = None;
        });
        accepts(NAME, then(until(20), 30_001, &expired));
        refuses(NAME, then(until(20), 30_000, &expired));
        refuses(NAME, then(running(), 30_001, &expired));
        let over = attempt_end(&fired(5, 10), 6, 11_000, RunState::Failed, AttemptResult::Failed, Some(500));
        accepts(NAME, answered(until(3), 500, over.clone()));
        refuses(NAME, answered(until(3600), 500, over));
    }

    #[test]
    fn final_state_of_real_processes_is_checked() {
        let end = ended(&fired(5, 10), 6, RunState::Succeeded);
        let with_recorded_status = |status| {
            let seen = Script::new().real().at(10_000).deliver(1, &fired(5, 10)).answer(1, 200);
            seen.final_view(&end, |view| view.attempts[0].status = status)
        };
        accepts(NAME, with_recorded_status(Some(200)));
        refuses(NAME, with_recorded_status(Some(201)));
        refuses(NAME, with_recorded_status(None));
    }
}
