//! How attempts end, and what comes after them: outcomes that nodes report, and what the leader does about retries and leases.

use campanile_model::{
    AttemptAction, AttemptLine, AttemptResult, Command, Lease, NodeId, Outcome, OutcomeLine, Reply, Run, RunState,
    read_node_worker,
};

use super::{Step, cancelled_by};

pub(super) fn judge(step: &Step) {
    match (step.command, step.reply) {
        (Command::Outcomes { lines }, Reply::Outcomes { accepted }) => {
            for (place, line, before) in step.alone(lines, |line| line.run) {
                reported(step, line, before, accepted.get(place) == Some(&true));
            }
        }
        (Command::Attempts { lines }, Reply::Lines { done }) => {
            step.hold(*done as usize <= lines.len(), || format!("{done} of {} lines took effect", lines.len()));
            // A timer of a line may ring too early, or for who has left it: then that is all.
            let has_changed = !step.written.runs.is_empty() || !step.written.ended.is_empty();
            let is_in_line = |line: &AttemptLine| step.before.runs.get(&line.run).is_some_and(Run::is_in_line);
            let is_counted = if *done > 0 { has_changed } else { !has_changed || lines.iter().any(is_in_line) };
            step.hold_all([("it answers that lines took effect just if some did", is_counted)]);
            // Parts end in the train of their whole, and a follower may take another run's place.
            let has_trains =
                lines.iter().any(|line| matches!(line.action, AttemptAction::Parts | AttemptAction::Follow));
            for (_, line, before) in step.alone(lines, |line| line.run) {
                let Some((before, run)) = before.zip(step.run(line.run)) else { continue };
                if !(has_trains && run.state == RunState::Cancelled) {
                    decided(step, line, before, run);
                }
            }
        }
        _ => {}
    }
}

fn reported(step: &Step, line: &OutcomeLine, before: Option<&Run>, is_accepted: bool) {
    let is_fenced = |run: &Run| step.before.nodes.get(&run.owner).is_some_and(|node| run.token < node.fence);
    let is_current = |run: &&Run| run.state == RunState::Running && run.token == line.token;
    let current = before.filter(is_current).filter(|run| run.owner != NodeId::default() && !is_fenced(run));
    step.hold(is_accepted == current.is_some(), || format!("accepted: {is_accepted}, of {line:?} for {before:?}"));
    if let Some(before) = current {
        ended(step, before, line.result, (line.status, &line.error));
    }
}

/// The attempt that a run was at has ended so, with this status and error.
pub(super) fn ended(step: &Step, before: &Run, outcome: Outcome, said: (Option<i32>, &str)) {
    let Some(run) = step.first(before.id) else {
        return step.hold(false, || format!("nothing has come of {outcome:?} for run {}", before.id));
    };
    let (result, state) = match outcome {
        Outcome::Succeeded => (AttemptResult::Succeeded, RunState::Succeeded),
        Outcome::Retry { timed_out: false, .. } => (AttemptResult::Failed, RunState::Retrying),
        Outcome::Retry { timed_out: true, .. } => (AttemptResult::TimedOut, RunState::Retrying),
        Outcome::Failed | Outcome::Gone => (AttemptResult::Failed, RunState::Failed),
        Outcome::TimedOut => (AttemptResult::TimedOut, RunState::TimedOut),
        Outcome::Missed => (AttemptResult::Failed, RunState::Missed),
    };
    // Who was asked to stop may succeed all the same.
    let state =
        if cancelled_by(before).is_some() && state != RunState::Succeeded { RunState::Cancelled } else { state };
    let retry_at = match outcome {
        Outcome::Retry { after, .. } if state == RunState::Retrying => Some(step.time.saturating_add(after)),
        _ => None,
    };
    let record = run.attempts.last().map(|last| (last.result, (last.status, last.error.as_str())));
    step.hold_of(
        run,
        [
            ("it is what its attempt's end makes of it", (run.state, run.retry_at) == (state, retry_at)),
            ("its attempt is on record as it has ended", record == Some((result, said))),
        ],
    );
}

fn decided(step: &Step, line: &AttemptLine, before: &Run, run: &Run) {
    let is_meant = line.expected == before.token;
    if let Some(lease) = before.lease() {
        return match is_meant && lease.until <= step.time {
            true => lease_is_over(step, line.action, (before, lease), run),
            false => step.hold_of(run, [("a lease holds until it has ended", run == before)]),
        };
    }
    if let AttemptAction::TimeOut { retry_after } = line.action {
        let node = before.work.as_ref().and_then(|work| read_node_worker(work.route.worker.as_deref()?));
        let is_lost = node.is_some_and(|node| step.before.nodes.get(&node).is_none_or(|node| !node.up));
        let state = if retry_after.is_some() { RunState::Retrying } else { RunState::Failed };
        let is_so = match is_meant && is_lost && before.is_in_queue() {
            true => (run.state, run.attempt) == (state, before.attempt + 1),
            false => run.attempts == before.attempts,
        };
        return step.hold_of(run, [("to have waited for a lost node is an attempt", is_so)]);
    }
    if let Some(at) = before.retry_at.filter(|_| before.state == RunState::Retrying) {
        let has_gone_on = run.state != RunState::Retrying;
        match line.action {
            AttemptAction::Retry => {
                step.hold_of(run, [("it is retried when it is due", has_gone_on == (is_meant && at <= step.time))]);
            }
            AttemptAction::Expire => step.hold_of(run, [("it is given up", run.state.is_finished() == is_meant)]),
            _ => {}
        }
    }
}

fn lease_is_over(step: &Step, action: AttemptAction, (before, lease): (&Run, &Lease), run: &Run) {
    let result = run.attempts.last().filter(|last| last.token == before.token).map(|last| last.result);
    let is_unknown = result == Some(AttemptResult::OutcomeUnknown);
    let condition = match action {
        AttemptAction::TimeOut { retry_after } => {
            let outcome = retry_after.map_or(Outcome::TimedOut, |after| Outcome::Retry { after, timed_out: true });
            let is_last = before.ends_by().is_some_and(|deadline| deadline <= lease.times_out);
            let why = run.attempts.last().map_or("", |last| &last.error);
            ended(step, before, outcome, (None, why));
            ("it says which time was up", why.contains(if is_last { "deadline" } else { "timeout" }))
        }
        AttemptAction::Return | AttemptAction::Repeat | AttemptAction::GiveUp if cancelled_by(before).is_some() => {
            ("a cancel holds against what was decided before it", run.state == RunState::Cancelled)
        }
        AttemptAction::Return if lease.confirmed => {
            ("what was begun does not go back as if it were not", run == before)
        }
        AttemptAction::Return => {
            // From its second return on, it waits before it can be claimed again.
            let is_back = run.is_in_queue() || (run.returns() > 1 && !run.state.is_finished() && run.lease().is_none());
            ("it goes back", is_back && run.attempt + 1 == before.attempt)
        }
        AttemptAction::Extend => ("its lease is renewed", run.lease().is_some_and(|it| it.renewed_at == step.time)),
        AttemptAction::Repeat => ("it waits for its next attempt", is_unknown && run.state == RunState::Pending),
        AttemptAction::GiveUp => ("it has failed", is_unknown && run.state == RunState::Failed),
        AttemptAction::Cancel => ("it is cancelled", run.state == RunState::Cancelled),
        AttemptAction::Retry | AttemptAction::Expire | AttemptAction::Follow | AttemptAction::Parts => return,
    };
    step.hold_of(run, [condition]);
}
