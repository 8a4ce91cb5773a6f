//! Checks that the wait before a retry follows the retry policy to the millisecond.
//!
//! The wait is `initial * factor^(n-1)`, rounded down and capped at `max` at each step, plus or minus the jitter.
//! `Retry-After` on a 429 or 503 lengthens it to exactly that value, up to a day. The next attempt starts when the wait
//! ends, or on a retry-now request.
//!
//! The checker recomputes the allowed range for each `retrying` row. It also checks that the jittered waits of the
//! whole history spread over their ranges.

use campanile_model::{NodeId, Ratio, Retry, RunState};

use super::allowances;
use super::index::{At, Facts, RunFacts};
use super::report::Report;
use crate::history::RunRow;
use crate::verdict::Finding;

/// The longest `Retry-After` that is honoured, in milliseconds.
const MAX_RETRY_AFTER_MS: u64 = 24 * 3_600_000;
/// Detecting constant jitter needs `MIN_DRAWS` waits, from ranges at least this wide.
const MIN_RANGE_MS: u64 = 20;
const MIN_DRAWS: usize = 5;
/// Detecting one-sided jitter needs this many waits: all of them fall into one half by chance about once in a billion
/// histories. Each half is widened to `HALF_PER_MILLE` because its ends may be off by a few milliseconds, so only
/// ranges of at least `BIAS_MIN_RANGE_MS` count.
const BIAS_MIN_DRAWS: usize = 32;
const HALF_PER_MILLE: u64 = 520;
const BIAS_MIN_RANGE_MS: u64 = 200;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("backoff_exact");
    let mut draws: Vec<Draw> = Vec::new();
    for run in facts.runs.values() {
        for (nth, row) in run.rows.iter().enumerate().filter(|(_, row)| row.value.state == RunState::Retrying) {
            draws.extend(check_wait(facts, run, row, &mut report));
            check_retries_on_time(facts, row, run.rows.get(nth + 1), &mut report);
            check_retry_now(facts, run, row, run.rows.get(nth + 1), &mut report);
        }
    }
    check_jitter_spread(&mut draws, &mut report);
    report.finish_if_any("retry waits of tasks with known definitions")
}

/// A wait that only the jitter decided, and the ends of its range, in milliseconds.
#[derive(Clone, Copy)]
struct Draw {
    t: u64,
    low: u64,
    high: u64,
    wait_ms: u64,
}

/// Checks the wait that `row` sets. Returns it if it is a usable sample of the jitter.
fn check_wait(facts: &Facts, run: &RunFacts, row: &At<&RunRow>, report: &mut Report) -> Option<Draw> {
    let RunRow { index, run: id, attempt, version, occurrence, .. } = row.value;
    let (retry_at, stamp) = (row.value.retry_at?, facts.entry_time(*index)?);
    let spec = facts.spec(occurrence.task, *version)?;
    let wait_ms = retry_at.since(stamp).0;
    let (low, high) = range(&spec.retry, *attempt);
    let status = row.value.last.as_ref().and_then(|record| record.status);
    let delivered = run.delivery(row.value.token);
    let retry_after = match (status, delivered) {
        (Some(429 | 503), Some(delivered)) => delivered.retry_after.and_then(|text| {
            let (answered, _) = delivered.answer?;
            RetryAfter::parse(text)
                .map(|retry_after| retry_after.wait_range(facts, delivered.event.node, answered, row.t))
        }),
        _ => None,
    };
    let (min, max) = retry_after.map_or((low, high), |(min, max)| (low.max(min), high.max(max)));
    if row.value.last.as_ref().is_some_and(|record| run.hit_stale_connection(record)) {
        report.check(wait_ms == 0, row.t, || {
            format!("run {id} waits {wait_ms} ms after a stale keep-alive connection; it should retry at once")
        });
        return None;
    }
    report.check((min..=max).contains(&wait_ms), row.t, || {
        format!(
            "run {id} waits {wait_ms} ms after attempt {attempt} ({status:?}, Retry-After {:?}); it should be {min} to {max}",
            delivered.and_then(|delivered| delivered.retry_after)
        )
    });
    let is_sample = retry_after.is_none() && high - low >= MIN_RANGE_MS;
    is_sample.then_some(Draw { t: row.t, low, high, wait_ms })
}

/// A parsed `Retry-After` header.
enum RetryAfter {
    Seconds(u64),
    /// Milliseconds since 1970.
    Until(i64),
}

impl RetryAfter {
    /// Parses a number of seconds or an HTTP date in its current format. Returns `None` for anything else.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Some(Self::Seconds(text.parse::<u32>().unwrap_or(u32::MAX).into()));
        }
        let date = chrono::DateTime::parse_from_rfc2822(text).ok()?;
        Some(Self::Until(date.timestamp_millis()))
    }

    /// Returns the shortest and longest wait in milliseconds, if `node` read the response between `from` and `to` with
    /// a clock that may be off.
    fn wait_range(&self, facts: &Facts, node: NodeId, from: u64, to: u64) -> (u64, u64) {
        let (min, max) = match self {
            Self::Seconds(seconds) => (seconds * 1000, seconds * 1000),
            Self::Until(at) => {
                // A follower's clock may exceed the history's clock error by the injected skew.
                let skew = facts.clock_skew_ms(node, from, to).cast_signed();
                let error = facts.history.header.clock_error_ms + 1 + skew;
                let remaining = |t: u64| at.saturating_sub(facts.history.wall_ms(t));
                let non_negative = |ms: i64| u64::try_from(ms).unwrap_or(0);
                (non_negative(remaining(to).saturating_sub(error)), non_negative(remaining(from).saturating_add(error)))
            }
        };
        (min.min(MAX_RETRY_AFTER_MS), max.min(MAX_RETRY_AFTER_MS))
    }
}

/// Returns the shortest and longest wait after attempt number `attempt`, in milliseconds.
fn range(retry: &Retry, attempt: u32) -> (u64, u64) {
    let scale = |of: u64, ratio: Ratio| u64::try_from(u128::from(of) * u128::from(ratio.0) / 1000).unwrap_or(u64::MAX);
    let mut nominal = retry.initial.0.min(retry.max.0);
    // The loop is short, because a policy allows at most 100 attempts.
    for _ in 1..attempt {
        nominal = scale(nominal, retry.factor).min(retry.max.0);
    }
    let spread = scale(nominal, retry.jitter);
    (nominal - spread.min(nominal), nominal.saturating_add(spread))
}

/// Checks that the run's next row follows soon after its wait ends.
fn check_retries_on_time(facts: &Facts, waiting: &At<&RunRow>, next: Option<&At<&RunRow>>, report: &mut Report) {
    let Some(retry_at) = waiting.value.retry_at else { return };
    let due = facts.since_start(retry_at).max(waiting.t).saturating_add(facts.clock_error());
    let calm_until = due.saturating_add(facts.allow(allowances::RETRY));
    let until = if facts.is_calm(waiting.t, calm_until) { calm_until } else { facts.deadline(due) };
    let seen = next.map_or_else(|| facts.history.end(), |next| next.t);
    report.check(seen <= until, seen, || {
        let RunRow { run, attempt, .. } = waiting.value;
        format!(
            "run {run} was due for a retry after attempt {attempt} at {retry_at}, and was still waiting {} ms later",
            (seen - due) / 1000
        )
    });
}

/// Checks that an acknowledged retry-now request has ended the wait that it found.
fn check_retry_now(
    facts: &Facts,
    run: &RunFacts,
    waiting: &At<&RunRow>,
    next: Option<&At<&RunRow>>,
    report: &mut Report,
) {
    let Some(retry_at) = waiting.value.retry_at else { return };
    let wait_ended = |t: u64| next.is_some_and(|next| next.t <= t);
    // A run past its deadline, by the log's time, is abandoned instead of retried.
    let may_begin = |t: u64| {
        let seen = facts.entries.partition_point(|entry| entry.t <= t);
        let (spec, now) =
            (facts.spec(waiting.value.occurrence.task, waiting.value.version), facts.entries[..seen].last());
        let elapsed = now.map(|entry| entry.time.since(waiting.value.fired_at));
        spec.zip(elapsed).is_some_and(|(spec, elapsed)| spec.deadline.is_none_or(|deadline| elapsed <= deadline))
    };
    for request in
        run.retry_now_requests.iter().filter(|request| request.invoked >= waiting.t && !wait_ended(request.invoked))
    {
        let Some((t, _)) = request.acknowledged().filter(|(t, _)| may_begin(*t)) else { continue };
        report.check(wait_ended(t), t, || {
            format!(
                "a retry-now request for run {} was acknowledged, but the run still waits until {retry_at}",
                waiting.value.run
            )
        });
    }
}

/// Checks that the waits fall neither all on one point of their ranges, nor all into one half.
fn check_jitter_spread(draws: &mut [Draw], report: &mut Report) {
    draws.sort_by_key(|draw| draw.t);
    let Some(last) = draws.last().copied() else { return };
    let at = |draw: &Draw, per_mille: u64| draw.low + (draw.high - draw.low) * per_mille / 1000;
    if draws.len() >= MIN_DRAWS {
        for (per_mille, name) in [(0, "shortest"), (500, "middle"), (1000, "longest")] {
            let same = draws.iter().all(|draw| draw.wait_ms.abs_diff(at(draw, per_mille)) <= 1);
            report.check(!same, last.t, || format!("all {} waits are the {name} of their range", draws.len()));
        }
    }
    let wide: Vec<&Draw> = draws.iter().filter(|draw| draw.high - draw.low >= BIAS_MIN_RANGE_MS).collect();
    if wide.len() >= BIAS_MIN_DRAWS {
        let short = wide.iter().filter(|draw| draw.wait_ms < at(draw, 1000 - HALF_PER_MILLE)).count();
        let long = wide.iter().filter(|draw| draw.wait_ms > at(draw, HALF_PER_MILLE)).count();
        report.check(short > 0 && long > 0, last.t, || {
            format!(
                "jitter is one-sided: of {} waits, {short} are in the lower half of their range and {long} in \
                 the upper",
                wide.len()
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::history::{Action, Event};
    use crate::plan::Fault;
    use campanile_model::api::Change;
    use campanile_model::{AttemptResult, Millis};

    const NAME: &str = "backoff_exact";

    fn with_policy(retry: Retry) -> Script {
        Script::new().invoke(1, put_with(|spec| spec.retry = retry)).wrote(1, Change::Created, 1)
    }

    /// Returns the rows of a first attempt that fails at second 11 and then waits `ms`.
    fn waiting(nth: u64, ms: i64, status: Option<u16>) -> (RunRow, RunRow) {
        let run = changed(&fired(2 * nth + 5, 10), |row| row.due_at = millis(10_000 + nth as i64));
        let waits = changed(&retrying(&run, 2 * nth + 6, 0), |row| {
            row.retry_at = Some(millis(11_000 + ms));
            row.last = Some(campanile_model::AttemptRecord {
                status: status.map(i32::from),
                ..record(&run, AttemptResult::Failed)
            });
        });
        (run, waits)
    }

    fn failed(script: Script, ms: i64, status: u16, retry_after: Option<&str>) -> Script {
        let (run, waits) = waiting(0, ms, Some(status));
        let retry_after = retry_after.map(ToOwned::to_owned);
        let answered = script.at(10_000).row(&run).deliver(1, &run).at(10_990);
        answered.event(Event::Answer { delivery: 1, status, retry_after }).at(11_000).entry(6).row(&waits)
    }

    #[test]
    fn wait_is_in_range_to_the_millisecond() {
        for (ms, fits) in [(800, true), (1200, true), (799, false), (1201, false), (0, false)] {
            let script = failed(with_policy(Retry::default()), ms, 500, None);
            if fits { accepts(NAME, script) } else { refuses(NAME, script) }
        }
    }

    #[test]
    fn retry_after_is_honoured_to_the_millisecond() {
        let with_header = |ms, status, text| failed(with_policy(Retry::default()), ms, status, Some(text));
        for status in [429, 503] {
            accepts(NAME, with_header(7000, status, "7"));
            refuses(NAME, with_header(6999, status, "7"));
            refuses(NAME, with_header(7001, status, "7"));
        }
        refuses(NAME, with_header(7000, 500, "7"));
        accepts(NAME, with_header(1000, 500, "7"));
        // A value below the backoff, or an invalid one, changes nothing.
        accepts(NAME, with_header(900, 503, "0"));
        accepts(NAME, with_header(900, 503, "soon"));
        accepts(NAME, with_header(86_400_000, 503, "999999"));
        refuses(NAME, with_header(999_999_000, 503, "999999"));
        accepts(NAME, with_header(86_400_000, 503, "99999999999999999999"));
        refuses(NAME, with_header(900, 503, "99999999999999999999"));
        // 31 seconds after the start of the history.
        let date = "Mon, 05 Jan 2026 00:00:31 GMT";
        accepts(NAME, with_header(20_000, 503, date));
        accepts(NAME, with_header(20_010, 503, date));
        refuses(NAME, with_header(19_000, 503, date));
        refuses(NAME, with_header(21_000, 503, date));
        // The date is read with the clock of the node that got the response.
        let jump = || Fault::ClockJump { node: crate::plan::NodeSelector::Node(NodeId(1)), by_ms: 2000 };
        let ahead = |node| failed(with_policy(Retry::default()).begin_at(node, 0, jump()), 18_000, 503, Some(date));
        accepts(NAME, ahead(1));
        refuses(NAME, ahead(2));
        refuses(
            NAME,
            failed(with_policy(Retry::default()).begin_at(1, 0, jump()).at(9000).end(0), 18_000, 503, Some(date)),
        );
    }

    #[test]
    fn retry_starts_when_the_wait_ends() {
        let then = |ms| {
            let (run, waits) = waiting(0, 1000, Some(500));
            let again = attempt(&waits, 2, 7);
            with_policy(Retry::default())
                .at(10_000)
                .row(&run)
                .at(11_000)
                .entry(6)
                .row(&waits)
                .at(ms)
                .entry(7)
                .row(&again)
        };
        accepts(NAME, then(12_500));
        refuses(NAME, then(12_501));
        accepts(NAME, then(12_540).slow());
        refuses(NAME, then(12_541).slow());
        refuses(NAME, failed(with_policy(Retry::default()), 1000, 500, None).at(12_501).converged());
        let faulty = failed(with_policy(Retry::default()), 1000, 500, None).begin(0, Fault::LeaderInMinority);
        accepts(NAME, faulty.at(13_000).converged());
    }

    #[test]
    fn retry_now_ends_the_wait() {
        let (run, waits) = waiting(0, 1000, Some(500));
        let again = attempt(&waits, 2, 7);
        let now = Action::RetryNow { run: run.run };
        let failed = || with_policy(Retry::default()).at(10_000).row(&run).at(11_000).entry(6).row(&waits);
        let requested = || failed().invoke(2, now.clone());
        accepts(NAME, requested().at(11_100).entry(7).row(&again).read_run(2, &again));
        let later = attempt(&waits, 2, 8);
        let late =
            |answered_at| requested().at(answered_at).entry(7).read_run(2, &waits).at(12_050).entry(8).row(&later);
        refuses(NAME, late(11_100));
        refuses(NAME, late(12_000));
        let until = |deadline: u64| {
            let put = put_with(|spec| spec.deadline = Some(Millis(deadline)));
            let requested = Script::new().invoke(1, put).wrote(1, Change::Created, 1).at(10_000).row(&run);
            let requested = requested.at(11_000).entry(6).row(&waits).invoke(2, now.clone());
            requested.at(12_000).entry(7).read_run(2, &waits).at(12_050).entry(8).row(&later)
        };
        refuses(NAME, until(2000));
        accepts(NAME, until(1999));
        accepts(NAME, requested().at(11_100).refused(2).at(12_050).entry(7).row(&again));
    }

    #[test]
    fn jitter_must_spread_over_its_range() {
        let many = |waits: &dyn Fn(u64) -> i64, count: u64| {
            (0..count).fold(with_policy(Retry::default()).at(11_000), |script, nth| {
                let (run, row) = waiting(nth, waits(nth), Some(500));
                script.row(&run).entry(2 * nth + 6).row(&row)
            })
        };
        accepts(NAME, many(&|nth| 800 + nth as i64 * 13, 31));
        accepts(NAME, many(&|_| 1000, 4));
        refuses(NAME, many(&|_| 1000, 5));
        refuses(NAME, many(&|_| 1200, 5));
        refuses(NAME, many(&|nth| 1010 + nth as i64, 32));
        refuses(NAME, many(&|nth| 800 + nth as i64 * 6, 32));
        accepts(NAME, many(&|nth| 800 + nth as i64 * 6, 31));
    }

    #[test]
    fn range_follows_the_policy() {
        let retry = Retry { jitter: Ratio(0), factor: Ratio(1500), ..Retry::default() };
        assert_eq!(range(&retry, 1), (1000, 1000));
        assert_eq!(range(&retry, 4), (3375, 3375));
        assert_eq!(range(&Retry::default(), 99), (240_000, 360_000));
        assert_eq!(range(&Retry { jitter: Ratio::ONE, ..Retry::default() }, 1), (0, 2000));
        let extreme = Retry { initial: Millis(u64::MAX), max: Millis(u64::MAX), ..Retry::default() };
        range(&extreme, 100);
    }
}
