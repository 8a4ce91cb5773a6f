//! Checks the job workload from outside: jobs in against jobs out.
//!
//! - Every acknowledged job was done, was cancelled at the client's request, is listed as a dead letter, or is among
//!   those that the dead letters' own bounds have counted as gone (P19).
//! - No job succeeds in two runs, although its submission and the retries by filter are repeated.
//! - The SDK's worker starts no attempt twice, and none without a free slot, although it claims ahead.
//! - The jobs of a line run one after the other, through their retries. Those without a delay run in the order of
//!   their acceptance.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{RunId, Token};

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, JobEvent};
use crate::verdict::Finding;

/// For each claim of a line, in log order: its run, whether the job had a delay, and when a worker got it.
type Claims = BTreeMap<Token, (RunId, bool, u64)>;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("jobs");
    let mut accepted = BTreeMap::new();
    let mut settled = BTreeSet::new();
    let mut succeeded = BTreeMap::new();
    let mut lines: BTreeMap<&str, Claims> = BTreeMap::new();
    let mut started = BTreeSet::new();
    for timed in &facts.history.events {
        let Event::Job(event) = &timed.event else { continue };
        match event {
            JobEvent::Accepted { job, run } => _ = accepted.insert(*job, *run),
            JobEvent::CancelRequested { job } | JobEvent::Done { job } => _ = settled.insert(*job),
            JobEvent::Claimed { job, run, token } => {
                if let Some(line) = &job.line {
                    lines.entry(line).or_default().insert(*token, (*run, job.is_delayed, timed.t));
                }
            }
            JobEvent::Started { run, token, has_slot } => {
                report.check(started.insert(*token), timed.t, || format!("run {run} started twice under {token}"));
                report.check(*has_slot, timed.t, || format!("run {run} started without a free slot"));
            }
            // A one-time task has no key: a repeated request may create it again after it was removed.
            JobEvent::Succeeded { job, .. } if accepted.get(job).is_none_or(Option::is_none) => {}
            JobEvent::Succeeded { job, run } => {
                let first = *succeeded.entry(*job).or_insert(*run);
                report.check(first == *run, timed.t, || format!("job {job} succeeded as run {first} and as run {run}"));
            }
            JobEvent::Drained { failed, evicted, expired } => {
                settled.extend(failed);
                let gone: Vec<_> = accepted.iter().filter(|(job, _)| !settled.contains(*job)).collect();
                report.count_checks(accepted.len() as u64);
                report.check(gone.len() as u64 <= evicted + expired, timed.t, || {
                    format!(
                        "jobs {gone:?} are gone, but only {evicted} were counted as evicted and {expired} as expired"
                    )
                });
            }
        }
    }
    lines.iter().for_each(|(line, claims)| check_order(line, claims, &mut report));
    report.finish_if_any("the job workload")
}

fn check_order(line: &str, claims: &Claims, report: &mut Report) {
    let mut begun = BTreeSet::new();
    let mut current = None;
    let mut last_undelayed = None;
    for &(run, is_delayed, t) in claims.values() {
        if current.replace(run) == Some(run) {
            continue;
        }
        report.check(begun.insert(run), t, || format!("another run of line {line} came between attempts of run {run}"));
        if !is_delayed && let Some(last) = last_undelayed.replace(run) {
            report.check(last <= run, t, || format!("run {last} of line {line} overtook run {run}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::history::Job;

    const NAME: &str = "jobs";

    fn script(events: impl IntoIterator<Item = JobEvent>) -> Script {
        events.into_iter().map(Event::Job).fold(Script::new(), Script::event)
    }

    fn accepted(job: u64) -> JobEvent {
        JobEvent::Accepted { job, run: Some(run(job)) }
    }

    #[test]
    fn every_job_is_done_cancelled_listed_or_counted() {
        let ended = |failed: &[u64], evicted| {
            let drained = JobEvent::Drained { failed: failed.to_vec(), evicted, expired: 0 };
            let ends = [JobEvent::Done { job: 1 }, JobEvent::CancelRequested { job: 2 }, drained];
            script((1..=4).map(accepted).chain(ends))
        };
        accepts(NAME, ended(&[3, 4], 0));
        accepts(NAME, ended(&[4], 1));
        refuses(NAME, ended(&[4], 0));
        refuses(NAME, ended(&[1, 2], 1));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn a_job_succeeds_in_one_run() {
        let succeeded = |index| JobEvent::Succeeded { job: 1, run: run(index) };
        accepts(NAME, script([accepted(1), succeeded(1), succeeded(1)]));
        refuses(NAME, script([accepted(1), succeeded(1), succeeded(2)]));
    }

    #[test]
    fn an_attempt_starts_once_and_in_a_slot() {
        let started = |token, has_slot| JobEvent::Started { run: run(1), token: Token(token), has_slot };
        accepts(NAME, script([started(1, true), started(2, true)]));
        refuses(NAME, script([started(1, true), started(1, true)]));
        refuses(NAME, script([started(1, false)]));
    }

    #[test]
    fn a_line_keeps_its_order_through_retries() {
        let claims = |runs: &[(u64, bool)]| {
            script(runs.iter().zip(1..).map(|(&(index, is_delayed), token)| {
                let job = Job { line: Some("a".into()), is_delayed, ..Job::default() };
                JobEvent::Claimed { job, run: run(index), token: Token(token) }
            }))
        };
        accepts(NAME, claims(&[(2, false), (2, false), (1, true), (3, false)]));
        refuses(NAME, claims(&[(1, true), (2, false), (1, true)]));
        refuses(NAME, claims(&[(2, false), (1, false)]));
    }
}
