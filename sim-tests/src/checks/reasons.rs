//! Checks that attempt records explain failures, and that explanations of waiting runs are plausible.
//!
//! A failed or timed-out attempt must have an error text within the size limit. The text names the HTTP status if there
//! was a response, the timeout if the attempt timed out, and the connection if the receiver reset it. Any other attempt
//! has no error text.
//!
//! The explanation of why a run waits in a queue must not contradict the queue's settings.

use std::collections::BTreeMap;

use campanile_model::api::Why;
use campanile_model::{AttemptRecord, AttemptResult, QueueSettings, TaskSpec, limits};

use super::allowances;
use super::index::{Facts, RunFacts};
use super::report::Report;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

/// The start of the error text of an attempt that timed out.
const TIMEOUT_PREFIX: &str = "no answer within ";

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("reasons");
    for run in facts.runs.values() {
        let mut before = None;
        for row in &run.rows {
            let last = row.value.last.as_ref().filter(|last| before != Some(last.token));
            if let Some(record) = last {
                before = Some(record.token);
                let spec = facts.spec(row.value.occurrence.task, row.value.version);
                check_error_text(facts, run, spec, record, row.t, &mut report);
            }
        }
        if let Some(view) = run.final_view {
            let spec = facts.spec(view.value.task_id, view.value.version);
            for record in &view.value.attempts {
                check_error_text(facts, run, spec, record, view.t, &mut report);
            }
        }
    }
    let mut queue_settings = BTreeMap::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Work(WorkEvent::QueueConfigured { queue, settings }) => drop(queue_settings.insert(queue, settings)),
            Event::Work(WorkEvent::Explained { run, queue, why }) => {
                let Some(settings) = queue_settings.get(queue) else { continue };
                report.check(is_plausible(*why, settings), timed.t, || {
                    format!("run {run} is explained as {why:?}, but queue {queue} has {settings:?}")
                });
            }
            _ => {}
        }
    }
    report.finish_if_any("attempt records")
}

/// Returns whether `why` is possible for a run without limit keys of its own, in a queue with these settings.
fn is_plausible(why: Why, settings: &QueueSettings) -> bool {
    match why {
        // The run has left the queue in the meantime.
        Why::Finished | Why::Running | Why::Retrying => true,
        Why::Paused | Why::AwaitingSignal => false,
        Why::QueuePaused => settings.paused,
        Why::ConcurrencyReached => !settings.paused && settings.concurrency.is_some(),
        Why::RateReached => !settings.paused && settings.rate.is_some(),
        Why::NoWorkers | Why::InLine => !settings.paused,
        Why::EarlierRun => false,
    }
}

fn check_error_text(
    facts: &Facts,
    run: &RunFacts,
    spec: Option<&TaskSpec>,
    record: &AttemptRecord,
    t: u64,
    report: &mut Report,
) {
    let AttemptRecord { number, result, status, ref error, .. } = *record;
    let required_words = match result {
        AttemptResult::Succeeded | AttemptResult::Cancelled | AttemptResult::OutcomeUnknown => {
            report
                .check(error.is_empty(), t, || format!("attempt {number} is {result:?}, but has an error: {error:?}"));
            return;
        }
        AttemptResult::Failed | AttemptResult::TimedOut => match (status, spec) {
            (Some(status), _) => vec![status.to_string()],
            (None, Some(spec)) if spec.deadline.is_some() && error.contains("deadline") => Vec::new(),
            (None, Some(spec)) if result == AttemptResult::TimedOut || error.starts_with(TIMEOUT_PREFIX) => {
                vec![spec.timeout.to_string()]
            }
            (None, _) => Vec::new(),
        },
    };
    report.check(!error.is_empty() && error.len() <= limits::ERROR_BYTES, t, || {
        format!("attempt {number} is {result:?}, but its error is empty or too long ({} bytes): {error:?}", error.len())
    });
    report.check(error.starts_with(TIMEOUT_PREFIX) == (result == AttemptResult::TimedOut), t, || {
        format!("attempt {number} is {result:?}, which contradicts its error {error:?}")
    });
    report.check(required_words.iter().all(|word| error.contains(word)), t, || {
        format!(
            "attempt {number} is {result:?} {status:?}, but its error does not mention {required_words:?}: \
             {error:?}"
        )
    });
    if status.is_none() && was_reset(facts, run, spec, record) {
        report.check(error.to_ascii_lowercase().contains("connection"), t, || {
            format!("the receiver reset the connection of attempt {number}, but the error is {error:?}")
        });
    }
}

/// Returns whether the receiver reset the connection without a response, early enough for the node to notice.
fn was_reset(facts: &Facts, run: &RunFacts, spec: Option<&TaskSpec>, record: &AttemptRecord) -> bool {
    let Some((delivered, spec)) = run.delivery(record.token).zip(spec) else { return false };
    let Some(reset) = delivered.reset else { return false };
    let Some(began) = run.row_for_token(record.token) else { return false };
    let until = facts.timeout_range(spec, began.value, delivered.t).0;
    reset.saturating_add(facts.allow(allowances::RESPONSE_TRANSIT)) < until && facts.is_link_healthy(delivered.t, until)
}

#[cfg(test)]
mod tests {
    use campanile_model::api::{Change, Why};
    use campanile_model::{AttemptRecord, AttemptResult, Millis, QueueSettings, RunState, limits};

    use super::super::testing::*;
    use crate::history::{Event, WorkEvent};
    use crate::plan::Fault;

    const NAME: &str = "reasons";

    fn delivered() -> Script {
        let put = put_with(|spec| spec.timeout = Millis::from_secs(5));
        Script::new()
            .invoke(1, put)
            .wrote(1, Change::Created, 1)
            .at(10_000)
            .row(&fired(5, 10))
            .deliver(1, &fired(5, 10))
    }

    fn with_attempt(script: Script, result: AttemptResult, status: Option<u16>, error: &str) -> Script {
        let run = fired(5, 10);
        let row = changed(&ended(&run, 6, RunState::Failed), |row| {
            row.last =
                Some(AttemptRecord { status: status.map(i32::from), error: error.into(), ..record(&run, result) });
        });
        script.row(&row)
    }

    #[test]
    fn only_failed_attempts_have_an_error() {
        use AttemptResult::{Cancelled, Failed, OutcomeUnknown, Succeeded};
        let short = "x".repeat(limits::ERROR_BYTES);
        accepts(NAME, with_attempt(delivered(), Failed, None, &short));
        refuses(NAME, with_attempt(delivered(), Failed, None, &format!("{short}x")));
        refuses(NAME, with_attempt(delivered(), Failed, None, ""));
        for result in [Succeeded, Cancelled, OutcomeUnknown] {
            accepts(NAME, with_attempt(delivered(), result, None, ""));
            refuses(NAME, with_attempt(delivered(), result, None, "why"));
        }
    }

    #[test]
    fn error_names_the_status_or_the_timeout() {
        use AttemptResult::{Failed, TimedOut};
        accepts(NAME, with_attempt(delivered(), Failed, Some(503), "receiver answered 503 Service Unavailable"));
        refuses(NAME, with_attempt(delivered(), Failed, Some(503), "receiver answered 500"));
        accepts(NAME, with_attempt(delivered(), TimedOut, None, "no answer within 5s; that was the last"));
        refuses(NAME, with_attempt(delivered(), Failed, None, "no answer within 5s; that was the last"));
        refuses(NAME, with_attempt(delivered(), TimedOut, None, "no answer within 3s"));
        refuses(NAME, with_attempt(delivered(), TimedOut, None, "it was too slow"));
    }

    #[test]
    fn error_mentions_a_reset_connection() {
        let reset = || delivered().event(Event::Reset { delivery: 1 });
        let failed = |script, error| with_attempt(script, AttemptResult::Failed, None, error);
        accepts(NAME, failed(reset(), "client error: connection closed"));
        refuses(NAME, failed(reset(), "xyzzy"));
        refuses(NAME, failed(reset(), "no answer within 5s"));
        accepts(NAME, failed(delivered(), "xyzzy"));
        let slow = Fault::Delay { min: Millis(1), max: Millis(400) };
        let late = with_attempt(reset().begin(0, slow), AttemptResult::TimedOut, None, "no answer within 5s");
        accepts(NAME, late);
    }

    #[test]
    fn explanation_must_fit_the_queue_settings() {
        let explained = |settings: QueueSettings, why| {
            let script = Script::new().work(WorkEvent::QueueConfigured { queue: "mail".into(), settings });
            script.work(WorkEvent::Explained { run: run(3), queue: "mail".into(), why })
        };
        let paused = QueueSettings { paused: true, rate: "1/s".parse().ok(), ..QueueSettings::default() };
        let rate_limited = QueueSettings { paused: false, ..paused };
        let concurrency_limited = QueueSettings { concurrency: Some(1), ..QueueSettings::default() };
        for (settings, right, wrong) in [
            (paused, vec![Why::QueuePaused, Why::Finished], vec![Why::InLine, Why::NoWorkers, Why::RateReached]),
            (rate_limited, vec![Why::RateReached, Why::InLine], vec![Why::QueuePaused, Why::ConcurrencyReached]),
            (concurrency_limited, vec![Why::ConcurrencyReached, Why::Running], vec![Why::RateReached, Why::EarlierRun]),
        ] {
            right.into_iter().for_each(|why| accepts(NAME, explained(settings, why)));
            wrong.into_iter().for_each(|why| refuses(NAME, explained(settings, why)));
        }
        let unknown_queue = WorkEvent::Explained { run: run(3), queue: "mail".into(), why: Why::QueuePaused };
        not_applicable(NAME, Script::new().work(unknown_queue));
    }

    #[test]
    fn final_state_is_checked_too() {
        let end = ended(&fired(5, 10), 6, RunState::Failed);
        let with = |error: &str| delivered().final_view(&end, |view| view.attempts[0].error = error.into());
        accepts(NAME, with("it failed"));
        refuses(NAME, with(""));
    }
}
