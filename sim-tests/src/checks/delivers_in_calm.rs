//! Checks that a calm cluster sends webhooks, and commits their responses, without delay. A component that misses a
//! wake-up and catches up at its next poll loses nothing, so only a latency check finds it.
//!
//! In the final phase, the checker limits both each attempt's latency and the median; a single attempt may meet a
//! longer queue. Outside that phase it checks only arrivals, with a looser limit, and only after a long calm. With
//! small connection limits an attempt may wait for a connection, so arrivals are not checked.

use campanile_model::RunState;

use super::allowances;
use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::plan::Fault;
use crate::verdict::Finding;

const NAME: &str = "delivers_in_calm";
/// Before the final phase, an attempt may take the lateness bound divided by this: 1.5 s at the normal time scale.
const BOUND_DIVISOR: u64 = 10;
/// The fewest samples for which the median is checked.
const MIN_SAMPLES: usize = 20;

pub fn check(facts: &Facts) -> Finding {
    let final_phase = facts.final_phase.unwrap_or(u64::MAX);
    let mut report = Report::new(NAME);
    let mut arrivals = Vec::new();
    let mut commits = Vec::new();
    let max_latency = facts.allow(allowances::ANY_DELIVERY);
    let has_connections = facts.connection_wait() == 0;
    let answers_always = !facts.history.events.iter().any(|timed| is_flaky_receiver(&timed.event));
    for (id, run) in &facts.runs {
        for (position, row) in run.rows.iter().enumerate() {
            if row.value.state != RunState::Running || row.value.is_unowned() {
                continue;
            }
            let in_final_phase = row.t >= final_phase;
            let is_checked = has_connections && (in_final_phase || answers_always && is_quiet(facts, row.t));
            // An attempt that never arrives may have no receiver; other checkers cover it.
            if let Some(first) = run.delivery(row.value.token).filter(|_| is_checked) {
                let took = first.t.saturating_sub(row.t);
                let limit = if in_final_phase { max_latency } else { facts.lateness_bound() / BOUND_DIVISOR };
                report.check(took <= limit, row.t, || {
                    format!("attempt {} of run {id} took {} ms to arrive", row.value.attempt, took / 1000)
                });
                arrivals.extend(in_final_phase.then_some(took));
            }
            if !in_final_phase {
                continue;
            }
            // A redirected attempt arrives more than once.
            let last = run.deliveries.iter().rev().find(|delivered| delivered.event.token == row.value.token);
            if let Some((answered, _)) = last.and_then(|last| last.answer) {
                let next = run.rows.get(position + 1).map_or(facts.history.end(), |next| next.t);
                let took = next.saturating_sub(answered);
                report.check(took <= max_latency, answered, || {
                    format!(
                        "the response to attempt {} of run {id} was committed only after {} ms",
                        row.value.attempt,
                        took / 1000
                    )
                });
                commits.push(took);
            }
        }
    }
    for (mut took, limit, what) in [
        (arrivals, facts.allow(allowances::MEDIAN_ARRIVAL), "attempts arrived"),
        (commits, facts.allow(allowances::MEDIAN_OUTCOME), "responses were committed"),
    ] {
        if took.len() >= MIN_SAMPLES {
            took.sort_unstable();
            let median = took[took.len() / 2];
            report.check(median <= limit, final_phase, || {
                format!(
                    "half of the {what} after {} ms or more; the median should be at most {} ms",
                    median / 1000,
                    limit / 1000
                )
            });
        }
    }
    report.finish_if_any("attempts in a calm cluster")
}

/// Returns whether the event makes a receiver flaky. Such a receiver may hold connections at any time, so no period
/// before the final phase is quiet.
fn is_flaky_receiver(event: &Event) -> bool {
    matches!(event, Event::FaultBegins { planned, .. } if matches!(planned.fault, Fault::ReceiverFlaky { .. }))
}

/// Returns whether the cluster is calm around `t`, and receivers have been healthy for the longest timeout. Until then,
/// hung requests may hold all connections.
fn is_quiet(facts: &Facts, t: u64) -> bool {
    let since = t.saturating_sub(facts.lateness_bound() + facts.longest_timeout());
    let until = t + facts.lateness_bound() / BOUND_DIVISOR;
    facts.is_calm(t) && !facts.receiver_faults.overlaps(since, until)
}

#[cfg(test)]
mod tests {
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use super::*;

    /// Fires `count` runs, one a second. Each arrives after `arrives` ms, and its response is committed `written` ms
    /// later.
    fn runs(count: u64, arrives: u64, written: u64) -> Script {
        let final_phase = Script::new().at(5_000).event(Event::FinalPhase);
        (0..count).fold(final_phase, |script, nth| {
            let run = fired(10 + 2 * nth, 10 + nth as i64);
            let at = (10 + nth) * 1000;
            let script = script.at(at).row(&run).at(at + arrives).deliver(nth, &run).answer(nth, 200);
            script.at(at + arrives + written).row(&ended(&run, 11 + 2 * nth, RunState::Succeeded))
        })
    }

    #[test]
    fn each_attempt_arrives_and_commits_quickly() {
        accepts(NAME, runs(1, 500, 500));
        refuses(NAME, runs(1, 501, 0));
        refuses(NAME, runs(1, 0, 501));
        accepts(NAME, runs(1, 560, 560).slow());
        refuses(NAME, runs(1, 561, 0).slow());
        refuses(NAME, runs(1, 0, 561).slow());
        // The outcome is never committed.
        let answered =
            Script::new().event(Event::FinalPhase).row(&fired(5, 10)).deliver(1, &fired(5, 10)).answer(1, 200);
        refuses(NAME, answered.at(501).converged());
    }

    #[test]
    fn median_latency_is_limited() {
        accepts(NAME, runs(20, 15, 30));
        refuses(NAME, runs(20, 16, 0));
        refuses(NAME, runs(20, 0, 31));
        accepts(NAME, runs(20, 25, 60).slow());
        refuses(NAME, runs(20, 26, 0).slow());
        refuses(NAME, runs(20, 0, 61).slow());
        accepts(NAME, runs(19, 16, 31));
    }

    #[test]
    fn attempts_may_wait_when_connections_are_few() {
        let few = |script: Script| script.with_bound(Bound::ConnectionsPerHost, 2).invoke(90, put());
        let with_task = |script: Script| few(script).task(3, 1, 0).wrote(90, campanile_model::api::Change::Created, 1);
        accepts(NAME, with_task(runs(1, 900, 0)));
        refuses(NAME, with_task(runs(1, 900, 501)));
    }

    #[test]
    fn limit_is_looser_outside_the_final_phase() {
        let run = fired(5, 60);
        let arrives = |script: Script, ms: u64| script.at(60_000).row(&run).at(60_000 + ms).deliver(1, &run).at(90_000);
        accepts(NAME, arrives(Script::new(), 200).converged());
        refuses(NAME, arrives(Script::new(), 201).converged());
        refuses(NAME, arrives(Script::new(), 201).event(Event::FinalPhase));
        let with_fault =
            |at, fault| Script::new().invoke(90, put()).task(3, 1, 0).at(at).begin(0, fault).at(at + 500).end(0);
        let with_task = |script: Script| script.wrote(90, campanile_model::api::Change::Created, 1);
        for (at, fault) in [(58_000, Fault::PowerCutAll), (30_000, Fault::ReceiverHangs)] {
            not_applicable(NAME, with_task(arrives(with_fault(at, fault), 900)));
        }
        not_applicable(NAME, arrives(with_fault(100, Fault::ReceiverFlaky { per_mille: 9 }), 900));
    }

    #[test]
    fn not_applicable_without_a_delivery() {
        not_applicable(NAME, Script::new().row(&fired(5, 10)).at(9_000).converged());
        not_applicable(NAME, Script::new().row(&fired(5, 10)).at(9_000).event(Event::FinalPhase));
    }
}
