//! How a run ended is said by the worker that has it, and recorded once; and in the end all work is done. None is missed
//! that a worker had begun, and none has failed that was claimed and never begun. Of webhooks just those are dead letters
//! that failed for good, for as long as they are to stay; and who is called when a run has ended has long to answer. (P5)

use campanile_model::RunState;
use campanile_model::api::WorkResult;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use super::tenures::{Ending, Tenure, Tenures};
use crate::history::{Late, Served, Taken};
use crate::verdict::Finding;

/// Who does not answer for a day is called once an hour at least.
const IN_A_DAY: u32 = 24;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_done");
    let tenures = Tenures::new(facts);
    for (run, token, tenure) in tenures.all() {
        let next = tenures.runs[&run].range(token..).nth(1).map(|(_, next)| next.first().t);
        let accepted = || tenure.endings.iter().filter(|ending| ending.is_accepted());
        for ending in accepted() {
            let said_before =
                |before: &Ending| before.asked < ending.asked && before.said == ending.said && before.may_count();
            let is_stale = next.is_some_and(|next| ending.asked > next);
            let is_repeated = tenure.endings.iter().any(said_before);
            report.hold(!is_stale || is_repeated, ending.t, || {
                format!("run {run} was another worker's when what token {token} said of it was accepted")
            });
            let is_last = ending.said != WorkResult::Succeed || next.is_none();
            report
                .hold(is_last, ending.t, || format!("run {run} has succeeded by token {token}, and was claimed again"));
        }
        let mut said = accepted().filter(|ending| !ending.gives_back()).map(|ending| ending.said);
        let first = said.next();
        report.hold(said.all(|other| Some(other) == first), tenure.first().t, || {
            format!("run {run} has succeeded and failed by the one token {token}")
        });
    }
    given_back_again(facts, &tenures, &mut report);
    for late in &tenures.late {
        let is_next = |next: &&Served| next.token > late.token && next.from < late.asked;
        let is_anothers = tenures.served.get(&late.run).is_some_and(|served| served.iter().any(is_next));
        report.hold(!late.accepted || !is_anothers, late.asked, || {
            let Late { run, token, .. } = late;
            format!("run {run} was another worker's when one that had lost it said by token {token} that it had failed")
        });
    }
    match tenures.closed {
        Some(closed) => in_the_end(facts, &tenures, closed, &mut report),
        // Else nobody could say that there was nothing to find.
        None => {
            let has_converged = facts.healed.is_some_and(|healed| facts.converged >= Some(healed));
            if has_converged && !tenures.ordered.is_empty() {
                report.violated(facts.history.end(), "nobody told what became of the runs that were ordered");
            }
        }
    }
    report.finish_if_any("workers")
}

/// Who says again that it gives a run back is answered as the first time: while the run is there, and until another one
/// gives it back.
fn given_back_again(facts: &Facts, tenures: &Tenures, report: &mut Report) {
    // What has ended may go soon, and nodes give back what an answer has no room for.
    let small = [Bound::LedgerLines, Bound::FinishedKept, Bound::DeletedKept, Bound::PageBytes];
    if small.iter().any(|bound| facts.history.header.bounds.contains_key(bound.name())) {
        return;
    }
    for (run, token, tenure) in tenures.all() {
        let is_release = |ending: &&Ending| ending.gives_back();
        for again in tenure.endings.iter().filter(is_release) {
            let is_lost = matches!(again.told, Taken::Refused { code } if code == "lease_lost");
            let mut before = tenure.endings.iter().filter(is_release);
            let was_taken = before.any(|before| before.is_accepted() && before.t <= again.asked);
            let next = tenures.runs[&run].range(token..).skip(1).flat_map(|(_, next)| &next.endings);
            let is_others = next.filter(is_release).any(|next| next.may_count() && next.asked < again.t);
            report.hold(!is_lost || !was_taken || is_others, again.t, || {
                format!("run {run} was given back by token {token}, and who said so again was told that it was lost")
            });
        }
    }
}

fn in_the_end(facts: &Facts, tenures: &Tenures, closed: u64, report: &mut Report) {
    // Where few ledger lines are kept, runs go with the others.
    let are_kept = !facts.history.header.bounds.contains_key(Bound::LedgerLines.name());
    // A finished task goes with its runs after a while, which may be short.
    let kept = facts.history.header.bounds.get(Bound::FinishedKept.name()).map_or(u64::MAX, |ms| ms * 1000);
    let stays = |at: u64| closed.saturating_sub(at).saturating_add(facts.clock_error()) < kept;
    for (run, _) in tenures.ordered.iter().filter(|(_, at)| are_kept && stays(**at)) {
        let is_in_parts = tenures.joined.iter().any(|joined| joined.run == *run);
        let is_there = is_in_parts || tenures.left.contains_key(run) || tenures.made.contains_key(run);
        report.hold(is_there, closed, || format!("run {run} was ordered and is nowhere"));
    }
    for (run, state, is_dead) in &tenures.sent {
        let has_failed = matches!(state, RunState::Failed | RunState::TimedOut);
        report.hold(has_failed == *is_dead, closed, || {
            let is = if *is_dead { "a" } else { "no" };
            format!("run {run}, a webhook, is {} and {is} dead letter", state.as_str())
        });
    }
    for (task, is_dead) in &tenures.dared {
        report.hold(*is_dead, closed, || format!("what task {task} sent once failed for good, and is no dead letter"));
    }
    for (run, state, attempt) in &tenures.called {
        let is_given_up = matches!(state, RunState::Failed | RunState::TimedOut);
        report.hold(!is_given_up || *attempt >= IN_A_DAY, closed, || {
            format!("run {run}, a call that has a day to be answered, was given up at attempt {attempt}")
        });
    }
    for (run, state) in &tenures.left {
        report
            .hold(state.is_finished(), closed, || format!("run {run} is {} when all others have left", state.as_str()));
        let endings =
            tenures.runs.get(run).into_iter().flat_map(|by_token| by_token.values()).flat_map(|it| &it.endings);
        let succeeded: Vec<&Ending> = endings.filter(|ending| ending.said == WorkResult::Succeed).collect();
        let is_begun = tenures.runs.get(run).is_some_and(|it| it.values().any(Tenure::is_begun));
        let is_missed = *state == RunState::Missed && is_begun;
        report.hold(!is_missed, closed, || format!("run {run} is missed, and a worker had begun it"));
        let has_failed = matches!(state, RunState::Failed | RunState::TimedOut);
        // Who is to do a part alone may have gone, and the part has failed.
        let is_idle = |it: &Tenure| it.beats.is_empty() && it.endings.is_empty() && it.first().it.part_of.is_none();
        let is_unbegun = has_failed && tenures.runs.get(run).is_some_and(|it| it.values().all(is_idle));
        report.hold(!is_unbegun, closed, || format!("run {run} is {}, and no worker had begun it", state.as_str()));
        // Its order was not answered, and was given again when its idempotency key had ended: nobody knew what to revoke.
        let is_replaced = !tenures.ordered.contains_key(run) && tenures.gave_way.get(run).is_some_and(|to| to > run);
        let is_right = match state {
            RunState::Succeeded => succeeded.iter().any(|ending| ending.may_count()),
            RunState::Cancelled if !tenures.revoked.contains_key(run) && !is_replaced => false,
            _ => !succeeded.iter().any(|ending| ending.is_accepted()),
        };
        report
            .hold(is_right, closed, || format!("run {run} is {}, and its workers were told otherwise", state.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::WorkResult::{Decline, Fail, Release, Succeed};
    use campanile_model::{RunState, TaskId, Token};
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use super::IN_A_DAY;
    use crate::history::{Heard, Late, Served, Taken, Work};

    const NAME: &str = "work_done";

    fn lost() -> Taken {
        Taken::Refused { code: "lease_lost".into() }
    }

    fn claimed() -> Script {
        Script::new().work(Work::Ordered { run: run(9) }).at(1000).claimed("x", 9, 20, 1, 1000)
    }

    #[test]
    fn who_has_lost_a_run_is_not_heard() {
        let next = || claimed().at(3000).claimed("y", 9, 21, 1, 3000).at(3500);
        accepts(NAME, next().completed(9, 20, 3100, Succeed, lost()).completed(9, 21, 3200, Succeed, Taken::Accepted));
        refuses(NAME, next().completed(9, 20, 3100, Succeed, Taken::Accepted));
        refuses(NAME, next().completed(9, 20, 3100, Fail, Taken::Accepted));
        refuses(NAME, next().completed(9, 20, 3100, Release, Taken::Accepted));
        let said = |told| claimed().completed(9, 20, 1000, Fail, told).at(3000).claimed("y", 9, 21, 2, 3000).at(3500);
        accepts(NAME, said(Taken::Unknown).completed(9, 20, 3100, Fail, Taken::Accepted));
        refuses(NAME, said(lost()).completed(9, 20, 3100, Fail, Taken::Accepted));
    }

    #[test]
    fn who_gives_a_run_back_may_say_so_again() {
        let back = || claimed().completed(9, 20, 1000, Release, Taken::Accepted).at(3000).claimed("y", 9, 21, 1, 3000);
        let again = |script: Script, told| script.at(4000).completed(9, 20, 3900, Release, told);
        accepts(NAME, again(back(), Taken::Accepted));
        refuses(NAME, again(back(), lost()));
        // In the moment in which it was answered.
        refuses(
            NAME,
            claimed().completed(9, 20, 1000, Release, Taken::Accepted).completed(9, 20, 1000, Release, lost()),
        );
        accepts(NAME, again(back().small(Bound::LedgerLines, 4), lost()));
        accepts(NAME, again(back().at(3500).completed(9, 21, 3400, Release, Taken::Unknown), lost()));
        accepts(NAME, back().at(4000).completed(9, 20, 3900, Fail, lost()));
    }

    #[test]
    fn a_process_that_has_lost_a_run_is_not_heard() {
        let served = Served { worker: "y".into(), run: run(9), token: Token(21), from: 5000, to: 6000 };
        let said = |token, asked, accepted| {
            let late = Late { run: run(9), token: Token(token), asked, accepted };
            Script::new().work(Work::Served(served.clone())).work(Work::CameLate(late))
        };
        accepts(NAME, said(20, 5001, false));
        refuses(NAME, said(20, 5001, true));
        accepts(NAME, said(20, 5000, true));
        accepts(NAME, said(21, 7000, true));
    }

    #[test]
    fn an_end_is_recorded_once() {
        let done = || claimed().completed(9, 20, 1000, Succeed, Taken::Accepted).at(1500);
        accepts(NAME, done().completed(9, 20, 1400, Succeed, Taken::Accepted));
        accepts(NAME, done().completed(9, 20, 1400, Fail, Taken::Refused { code: "run_finished".into() }));
        refuses(NAME, done().completed(9, 20, 1400, Fail, Taken::Accepted));
        refuses(NAME, done().claimed("y", 9, 21, 2, 1500));
    }

    #[test]
    fn webhooks_that_failed_for_good_are_dead_letters() {
        let sent = |state, is_dead| Script::new().work(Work::Sent { run: run(9), state, is_dead }).work(Work::Closed);
        accepts(NAME, sent(RunState::Failed, true));
        refuses(NAME, sent(RunState::Failed, false));
        accepts(NAME, sent(RunState::Succeeded, false));
        refuses(NAME, sent(RunState::Succeeded, true));
        let dared = |is_dead| Script::new().work(Work::Dared { task: TaskId(9), is_dead }).work(Work::Closed);
        accepts(NAME, dared(true));
        refuses(NAME, dared(false));
    }

    #[test]
    fn who_is_called_has_long_to_answer() {
        let called =
            |state, attempt| Script::new().work(Work::Called { run: run(9), state, attempt }).work(Work::Closed);
        accepts(NAME, called(RunState::Retrying, 4));
        accepts(NAME, called(RunState::Cancelled, 4));
        refuses(NAME, called(RunState::Failed, IN_A_DAY - 1));
        refuses(NAME, called(RunState::TimedOut, 4));
        // Real machines may be watched for longer than that.
        accepts(NAME, called(RunState::Failed, IN_A_DAY));
    }

    #[test]
    fn in_the_end_all_is_done() {
        let left = |script: Script, state| {
            let (is_followed, caused_by, ended) = (false, None, None);
            script.work(Work::Left { run: run(9), state, is_followed, caused_by, ended }).work(Work::Closed)
        };
        let done = |told| claimed().completed(9, 20, 1000, Succeed, told);
        accepts(NAME, left(done(Taken::Accepted), RunState::Succeeded));
        refuses(NAME, left(done(Taken::Accepted), RunState::Failed));
        accepts(NAME, left(done(Taken::Unknown), RunState::Failed));
        accepts(NAME, left(done(Taken::Unknown), RunState::Succeeded));
        refuses(NAME, left(done(lost()), RunState::Succeeded));
        refuses(NAME, left(claimed(), RunState::Running));
        refuses(NAME, left(claimed(), RunState::Cancelled));
        refuses(NAME, left(claimed(), RunState::Failed));
        accepts(NAME, left(claimed().beaten(9, 20, 1000, Heard::Unknown), RunState::Failed));
        let given_back = |script: Script| script.completed(9, 20, 1000, Release, Taken::Accepted);
        accepts(NAME, left(given_back(claimed()), RunState::Missed));
        let begun = || claimed().beaten(9, 20, 1000, Heard::Renewed { lasts_ms: 1000 });
        accepts(NAME, left(begun().completed(9, 20, 1000, Decline, Taken::Accepted), RunState::Missed));
        refuses(NAME, left(given_back(begun()), RunState::Missed));
        accepts(NAME, left(claimed().work(Work::Revoked { run: run(9) }), RunState::Cancelled));
        let replaced = |script: Script, by| script.work(Work::GaveWay { run: run(9), to: run(by) });
        accepts(NAME, left(replaced(Script::new(), 10), RunState::Cancelled));
        refuses(NAME, left(replaced(Script::new(), 8), RunState::Cancelled));
        refuses(NAME, left(replaced(claimed(), 10), RunState::Cancelled));
        refuses(NAME, left(Script::new(), RunState::Cancelled));
        refuses(NAME, claimed().work(Work::Closed));
        accepts(NAME, claimed().healed());
        refuses(NAME, claimed().healed().converged());
        not_applicable(NAME, Script::new().healed().converged());
        accepts(NAME, claimed().small(Bound::LedgerLines, 4).work(Work::Closed));
    }
}
