//! A naive interpreter of workflows. For each step of a finished run, it derives the state and the output from the
//! definition, the final states of the step's needs, and the committed result of the step's own run.
//!
//! A cancel, a rejection and `fail_fast` race with the steps. In a run that was stopped, a step may therefore also be
//! cancelled or blocked. Whatever did start must still have been allowed to.

use std::collections::BTreeSet;

use campanile_model::StepState::{self, Blocked, Cancelled, Failed, Skipped, Succeeded};
use campanile_model::api::{RunView, StepView};
use campanile_model::{Join, Repeat, RunId, RunState, Step, StepCounts};
use serde_json::{Value, json};

use super::expression::{self, Evaluated, NoValue};
use super::log::{Log, RunFacts, WorkflowFacts, tolerated_failures};
use super::value;
use crate::checks::report::Report;
use crate::history::RunRequest;
use crate::scenario::workflows::label;

/// The first rule that a step or a run breaks.
type Verdict = Result<(), String>;

fn require(holds: bool, problem: &str) -> Verdict {
    if holds { Ok(()) } else { Err(problem.to_owned()) }
}

/// Checks that the counts that the API shows, if any, are those of the listed steps or items.
fn check_counts<'v>(shown: Option<StepCounts>, views: impl Iterator<Item = &'v StepView>) -> Verdict {
    let states: Vec<StepState> = views.map(|view| view.state).collect();
    let mut counts = StepCounts::waiting(states.len() as u32);
    states.into_iter().for_each(|state| counts.shift(1, StepState::Waiting, state));
    require(shown.is_none_or(|shown| shown == counts), &format!("it counts {shown:?} instead of {counts:?}"))
}

/// Checks a workflow run, if a client has read it.
pub(super) fn check(log: &Log, id: RunId, report: &mut Report) {
    let Some(run) = Finished::new(log, id).filter(|run| !run.facts.only_undoes) else { return };
    let mut note = |what: &str, view: Option<&StepView>, verdict: Verdict| {
        let state = view.map_or(run.view.state.as_str(), |view| view.state.as_str());
        let why = view.and_then(|view| view.why.as_ref()).map_or_else(String::new, |why| format!(" ({why})"));
        report.check(verdict.is_ok(), run.t, || {
            format!("{what} of run {id} is {state}{why}, but {}", verdict.clone().unwrap_err())
        });
    };
    for (name, step) in run.facts.definition.all_steps() {
        let Some(view) = run.step(name) else { return note(name, None, Err("the step is not listed".into())) };
        note(name, Some(view), run.check_step(step, view));
        note(&label(name, None, true), view.undo.as_deref().or(Some(view)), run.check_undo(step, view));
    }
    note("the state", None, run.check_result());
}

/// A finished workflow run.
struct Finished<'l> {
    log: &'l Log<'l>,
    facts: &'l WorkflowFacts<'l>,
    /// When it was read.
    t: u64,
    view: &'l RunView,
    /// Its steps and their items.
    views: &'l [StepView],
    /// The variables of its expressions. They may read only steps that have ended, so the final values apply.
    scope: Value,
}

impl<'l> Finished<'l> {
    fn new(log: &'l Log<'l>, id: RunId) -> Option<Self> {
        let facts = log.workflows.get(&id)?;
        let (t, view, views) = facts.read?;
        let variable = |view: &StepView| json!({"state": view.state.as_str(), "output": value(view.output.as_ref())});
        let steps = views.iter().filter(|view| view.item.is_none()).map(|view| (view.step.clone(), variable(view)));
        let scope = json!({"payload": value(view.payload.as_ref()), "steps": steps.collect::<Value>()});
        Some(Self { log, facts, t, view, views, scope })
    }

    fn step(&self, name: &str) -> Option<&'l StepView> {
        self.views.iter().find(|view| view.step == name && view.item.is_none())
    }

    fn items(&self, name: &str) -> Vec<&'l StepView> {
        self.views.iter().filter(|view| view.step == name && view.item.is_some()).collect()
    }

    /// Returns the views of the `steps`, without those of `finally`.
    fn main_steps(&self) -> impl Iterator<Item = &'l StepView> {
        self.facts.definition.steps.iter().filter_map(|(name, _)| self.step(name))
    }

    fn definition(&self, name: &str) -> Option<&'l Step> {
        self.facts.definition.all_steps().find(|(other, _)| other == name).map(|(_, step)| step)
    }

    /// Returns a step's state as joins and the run count it.
    fn counted(&self, view: &StepView) -> StepState {
        let is_optional = self.definition(&view.step).is_some_and(|step| step.optional);
        if view.state != Failed || self.is_veto(view) || self.has_stopped_retry(view) {
            view.state
        } else if self.facts.race_of(&view.step).is_some() {
            Skipped
        } else if is_optional {
            Succeeded
        } else {
            Failed
        }
    }

    /// Like [`Self::counted`], but an approval that was asked for against its join opens no branch.
    fn joined(&self, view: &StepView) -> StepState {
        let Some(step) = self.definition(&view.step).filter(|step| step.signal.is_some() && view.state == Succeeded)
        else {
            return self.counted(view);
        };
        let skipped =
            step.needs.iter().filter_map(|need| self.step(need)).filter(|need| self.joined(need) == Skipped).count();
        let is_unneeded = step.join == Join::Strict || (step.join == Join::All && skipped == step.needs.len());
        if skipped > 0 && is_unneeded { Skipped } else { Succeeded }
    }

    /// Returns whether an earlier run of the chain has refused the step's signal, or is unknown.
    fn was_rejected_before(&self, step: &Step, view: &StepView) -> bool {
        let was_refused = |run: Self| {
            run.step(&view.step).is_some_and(|earlier| earlier.state == Failed) || run.was_rejected_before(step, view)
        };
        step.signal.is_some() && self.view.retry_of.is_some() && self.retried().is_none_or(was_refused)
    }

    /// Returns whether a step has failed by a rejection, its own or one in a child workflow.
    fn is_veto(&self, view: &StepView) -> bool {
        let failed = self.views.iter().filter(|part| part.step == view.step && part.state == Failed);
        let children = failed.filter_map(|part| Self::new(self.log, part.run?));
        // A rejection comes too late in a child that the step's timeout has cancelled.
        let mut children = children.filter(|child| child.view.state != RunState::Cancelled);
        view.state == Failed
            && (self.log.is_rejected(self.view.id, &view.step)
                || children.any(|child| child.views.iter().any(|step| child.is_veto(step))))
    }

    /// Returns whether a step says that it has stopped a retry, and an earlier run had begun it.
    fn has_stopped_retry(&self, view: &StepView) -> bool {
        let says_so = |part: &StepView| {
            let why = part.why.as_deref().filter(|_| part.state == Failed && part.run.is_none()).unwrap_or_default();
            [
                "its result was made from another",
                "it is in doubt",
                "it has work in doubt",
                "it has made work",
                "its earlier result no longer",
            ]
            .iter()
            .any(|text| why.starts_with(text))
        };
        let had_begun =
            |run: Self| run.view.retry_of.is_some() || run.step(&view.step).is_some_and(|it| it.started_at.is_some());
        (says_so(view) || self.items(&view.step).into_iter().any(says_so))
            && self.view.retry_of.is_some()
            && self.retried().is_none_or(had_begun)
    }

    /// Checks that a result is kept only for the input that made it, and that a retry stops only for another.
    fn check_input(&self, step: &Step, view: &StepView) -> Verdict {
        let retried = self.retried().filter(|run| run.view.retry_of.is_none());
        let earlier = retried.and_then(|run| self.log.runs.get(&run.step(&view.step)?.run?)?.data.as_ref());
        let now = step.with.as_ref().and_then(|with| expression::template(&value(Some(with)), &self.scope).ok());
        let Some(((before, _), now)) = earlier.zip(now) else { return Ok(()) };
        // A failure is kept if a later result relies on it, whatever its input was.
        if view.kept && view.state == Failed {
            return Ok(());
        }
        let blames_input = view.why.as_ref().is_some_and(|why| why.contains("input"));
        let holds = if view.kept { *before == now } else { *before != now || !blames_input };
        require(holds, &format!("its input was {before}, and is {now}"))
    }

    fn is_forced(&self) -> bool {
        let mut requests = self.log.ancestry(self.view.id).flat_map(|run| self.log.requests(run));
        self.view.state == RunState::Cancelled && requests.any(|request| *request == RunRequest::ForceCancel)
    }

    fn has_failed_fast(&self) -> bool {
        self.main_steps().any(|view| {
            self.is_veto(view)
                || self.has_stopped_retry(view)
                || (self.facts.definition.fail_fast && self.counted(view) == Failed)
        })
    }

    /// Returns whether the run may have failed after it was stopped: by its deadline, or by a cancel whose undos or
    /// `finally` steps did not succeed.
    fn may_have_failed_after_stop(&self) -> bool {
        let has_failed_cleanup =
            self.view.failed_undos > 0 || self.views.iter().any(|view| view.finally && self.counted(view) == Failed);
        let is_child = self.log.runs.get(&self.view.id).is_some_and(|run| run.step.is_some());
        let has_failed_first_undo = self.view.failed_undos > 0
            && self.view.retry_of.is_some()
            && self.main_steps().all(|view| view.kept || view.started_at.is_none());
        self.view.state == RunState::Failed
            && (self.facts.has_deadline
                || has_failed_first_undo
                || (has_failed_cleanup && (is_child || self.log.is_cancelled(self.view.id))))
    }

    /// Returns whether a step may have been stopped. Only force stops an undo or a `finally` step.
    fn may_be_stopped(&self, view: &StepView, is_undo: bool) -> bool {
        let is_stopped =
            self.view.state == RunState::Cancelled || self.has_failed_fast() || self.may_have_failed_after_stop();
        self.is_forced() || (is_stopped && !view.finally && !is_undo)
    }

    /// Returns the runs that a step and its items started, or that its undo started.
    fn runs(&self, name: &str, is_undo: bool) -> Vec<&'l RunFacts<'l>> {
        let runs = self.facts.runs.values().filter_map(|run| self.log.runs.get(run));
        runs.filter(|run| run.step.is_some_and(|step| step.step == name && step.undo == is_undo)).collect()
    }

    /// Returns whether a step or an undo ended before another began: by their times, and by their runs in the log.
    fn precedes(&self, first: &StepView, is_undo: bool, second: &StepView, is_second_undo: bool) -> bool {
        let start = self.runs(&second.step, is_second_undo).iter().map(|run| run.start).min().unwrap_or(usize::MAX);
        let begun = second.started_at.or(second.finished_at);
        first.finished_at.is_none_or(|finished| begun.is_none_or(|begun| finished <= begun))
            && self.runs(&first.step, is_undo).iter().all(|run| run.end.is_some_and(|(end, _)| end < start))
    }

    fn check_step(&self, step: &Step, view: &StepView) -> Verdict {
        let has_started = view.started_at.is_some() || !self.runs(&view.step, false).is_empty();
        let needs: Vec<&StepView> = step.needs.iter().filter_map(|need| self.step(need)).collect();
        if !has_started && matches!(view.state, Cancelled | Blocked) && self.may_be_stopped(view, false) {
            return Ok(());
        }
        if self.log.is_rejected(self.view.id, &view.step) {
            let was_stopped = view.state == Cancelled && self.may_be_stopped(view, false);
            return require(view.state == Failed || was_stopped, "it was rejected");
        }
        if self.has_stopped_retry(view) {
            return self.check_input(step, view);
        }
        if let Some((name, race)) = self.facts.race_of(&view.step) {
            let has_won = |other: &StepView| other.state == Succeeded && race.needs.contains(&other.step);
            if view.state == Skipped && (self.views.iter().any(has_won) || self.chain_may_have(&has_won)) {
                let has_succeeded = |run: &&RunFacts| matches!(run.end, Some((_, RunState::Succeeded)));
                return require(!self.runs(&view.step, false).iter().any(has_succeeded), "its run succeeded");
            }
            // A run may still succeed while it is being stopped. A sleep ends at once.
            let active_at = if step.sleep.is_some() { view.finished_at } else { view.started_at };
            let decided_at = self.step(name).filter(|race| !race.kept).and_then(|race| race.started_at);
            require(active_at.zip(decided_at).is_none_or(|(at, decided)| at <= decided), "another step was first")?;
        }
        let count = |states: &[StepState]| needs.iter().filter(|need| states.contains(&self.joined(need))).count();
        let succeeded = count(&[Succeeded]);
        let skipped = count(&[Skipped]);
        let decided = match step.join {
            // If a need has failed too, the order of their ends decides.
            Join::Count(needed) if needs.len() - skipped < needed as usize => {
                let may_block = succeeded + skipped < needs.len();
                Some(if view.state == Blocked && may_block { Blocked } else { Failed })
            }
            Join::Count(needed) => (succeeded < needed as usize).then_some(Blocked),
            Join::First => (succeeded == 0).then_some(Failed),
            Join::Always => None,
            _ if succeeded + skipped < needs.len() => Some(Blocked),
            Join::Strict if skipped > 0 => Some(Skipped),
            _ => (skipped > 0 && succeeded == 0).then_some(Skipped),
        };
        let is_asked_again = has_started && self.was_rejected_before(step, view);
        if let Some(state) = decided.filter(|state| *state != Skipped || !is_asked_again) {
            return require(view.state == state && !has_started, &format!("its join makes it {}", state.as_str()));
        }
        if view.kept {
            return self.check_kept(view).and(self.check_input(step, view));
        }
        require(
            !self.must_keep(step, view) || self.runs(&view.step, false).is_empty(),
            "the retry had to keep its result",
        )?;
        self.check_order(step, view, &needs)?;
        match step.condition.as_ref().map_or(Ok(true), |condition| expression::condition(condition, &self.scope)) {
            Ok(true) => {}
            _ if is_asked_again => {}
            Ok(false) => return require(view.state == Skipped && !has_started, "its condition is false"),
            Err(NoValue::Fails) => return require(view.state == Failed && !has_started, "its condition fails"),
            Err(NoValue::Unknown) if !has_started => return require(view.state != Succeeded, "it never started"),
            Err(NoValue::Unknown) => {}
        }
        match &step.for_each {
            Some(for_each) => {
                self.check_items(step, view, expression::template(&value(Some(&for_each.items)), &self.scope))
            }
            None => self.check_action(step, view, false, &self.scope),
        }
    }

    /// Checks that a step whose join holds began only once it did.
    fn check_order(&self, step: &Step, view: &StepView, needs: &[&StepView]) -> Verdict {
        let mut ended =
            needs.iter().filter(|need| need.finished_at.is_some() && self.precedes(need, false, view, false));
        let holds = match step.join {
            Join::Count(needed) => ended.filter(|need| self.counted(need) == Succeeded).count() >= needed as usize,
            Join::First => ended.any(|need| need.state == Succeeded),
            _ => ended.count() == needs.len(),
        };
        require(holds, "it began before its join held")?;
        let is_before = |other: &StepView| {
            self.precedes(other, false, view, false)
                && other.undo.as_deref().is_none_or(|undo| self.precedes(undo, true, view, false))
        };
        require(!view.finally || self.main_steps().all(is_before), "it began before the steps and undos had ended")
    }

    /// Returns the run that this run retries, if it was read.
    fn retried(&self) -> Option<Self> {
        Self::new(self.log, self.view.retry_of?)
    }

    /// Returns whether an earlier run of the chain has such a step or item, or has not been read.
    fn chain_may_have(&self, is_meant: &dyn Fn(&StepView) -> bool) -> bool {
        self.view.retry_of.is_some()
            && self.retried().is_none_or(|run| run.views.iter().any(is_meant) || run.chain_may_have(is_meant))
    }

    /// Returns how many runs a step or an item has started, and how many of those may only have sent work in doubt again.
    fn starts(&self, view: &StepView) -> (u32, u32) {
        let started = self.facts.starts.get(&label(&view.step, view.item, false)).copied().unwrap_or(0);
        (started, self.chain_may_have(&|earlier| earlier.step == view.step && earlier.outcome_unknown).into())
    }

    /// Returns the steps from which a client retried, if a client's retry from steps started this run.
    fn retried_from(&self) -> Option<&'l Vec<String>> {
        let mut requests = self.log.requests(self.view.id);
        requests.find_map(|request| if let RunRequest::Retry { from } = request { Some(from) } else { None })
    }

    /// Returns whether a client's retry has named the step, or one of its ancestors.
    fn is_repeated(&self, name: &String) -> bool {
        self.retried_from().is_some_and(|from| from.contains(name))
            || self.definition(name).is_some_and(|step| step.needs.iter().any(|need| self.is_repeated(need)))
    }

    fn must_keep(&self, step: &Step, view: &StepView) -> bool {
        let earlier = self.retried().and_then(|retried| retried.step(&view.step));
        let has_failed_item = |earlier: &StepView| earlier.items.is_some_and(|items| items.failed > 0);
        earlier.is_some_and(|earlier| earlier.state == Succeeded && earlier.undo.is_none() && !has_failed_item(earlier))
            && step.target.is_some()
            && step.repeat.is_none()
            && self.retried_from().is_some()
            && !self.is_repeated(&view.step)
            && !view.finally
            && view.undone_first.is_none()
    }

    /// Checks a step or an item whose result was taken from an earlier run of the chain.
    fn check_kept(&self, view: &StepView) -> Verdict {
        let has_run = match view.item {
            Some(_) => self.facts.runs.contains_key(&label(&view.step, view.item, false)),
            None => !self.runs(&view.step, false).is_empty(),
        };
        require(self.view.retry_of.is_some() && !has_run && !view.finally, "it is also marked as kept")?;
        require(!self.is_repeated(&view.step), "the retry had to run it again")?;
        let is_tolerated = view.item.is_some() && self.definition(&view.step).map(tolerated_failures) > Some(0);
        require(is_tolerated || matches!(self.counted(view), Succeeded | Skipped), "such a result is never kept")?;
        let is_source = |earlier: &StepView| {
            (&earlier.step, earlier.item.is_some(), earlier.state) == (&view.step, view.item.is_some(), view.state)
                && value(earlier.output.as_ref()) == value(view.output.as_ref())
                && earlier.undo.as_ref().is_none_or(|undo| undo.state != Succeeded)
        };
        require(self.chain_may_have(&is_source), "the retried run has no such result to keep")
    }

    fn check_items(&self, step: &Step, view: &StepView, list: Evaluated) -> Verdict {
        let items = self.items(&view.step);
        let list = match list {
            Ok(Value::Array(list)) => Some(list),
            Err(NoValue::Unknown) if view.items.is_some() => None,
            _ => return require(view.state == Failed && self.runs(&view.step, false).is_empty(), "it has no list"),
        };
        require(list.as_ref().is_none_or(|list| list.len() == items.len()), "it has not one item for each element")?;
        let started = items.iter().filter(|item| item.run.is_some() && !item.kept).count();
        require(started == self.runs(&view.step, false).len(), "it started runs that its items do not list")?;
        for (position, item) in items.iter().enumerate() {
            let mut scope = self.scope.clone();
            let mut step = step.clone();
            match &list {
                Some(list) => scope["item"] = list[position].clone(),
                // Without the list the payload is unknown, like that of any expression outside the grammar.
                None => step = step.with(json!("")),
            }
            let mut item = (*item).clone();
            item.finally = view.finally;
            let verdict =
                if item.kept { self.check_kept(&item) } else { self.check_action(&step, &item, false, &scope) };
            verdict.map_err(|problem| format!("item {position} is {} although {problem}", item.state.as_str()))?;
        }
        check_counts(view.items, items.iter().copied())?;
        let exceeds = |(state, most): &(StepState, usize)| items.iter().filter(|it| it.state == *state).count() > *most;
        let state =
            [(Failed, tolerated_failures(step)), (Cancelled, 0)].into_iter().find(exceeds).map(|(state, _)| state);
        require(view.state == state.unwrap_or(Succeeded), "the states of its items differ from that")?;
        let succeeded = items.iter().filter(|item| item.state == Succeeded);
        let outputs: Value = succeeded.map(|item| value(item.output.as_ref())).collect();
        require(state.is_some() || value(view.output.as_ref()) == outputs, "its output is not that of its items")
    }

    /// Checks the result of a step, an item or an undo that was to start.
    fn check_action(&self, step: &Step, view: &StepView, is_undo: bool, scope: &Value) -> Verdict {
        let id = self.facts.runs.get(&label(&view.step, view.item, is_undo));
        let may_be_stopped = self.may_be_stopped(view, is_undo);
        // A stop also ends a step between two rounds.
        if step.repeat.is_some() && view.state == Cancelled && may_be_stopped {
            return Ok(());
        }
        require(view.run.as_ref() == id, "it names another run than the one that it started")?;
        // An undo that a forced cancel stops before its start is blocked, if `fail_fast` has stopped the steps.
        if id.is_none() && (view.state == Cancelled || (view.state == Blocked && is_undo && self.has_failed_fast())) {
            return require(may_be_stopped, "nothing stopped it");
        }
        let with = step.with.as_ref().map(|with| expression::template(&value(Some(with)), scope));
        let payload = match with.unwrap_or_else(|| Ok(scope["payload"].clone())) {
            Err(NoValue::Fails) => return require(view.state == Failed && id.is_none(), "its `with` fails"),
            Err(NoValue::Unknown) if view.state == Failed && view.started_at.is_none() => return Ok(()),
            payload => payload.ok(),
        };
        let has_waited = |time| view.started_at.zip(view.finished_at).is_some_and(|(from, to)| to.since(from) >= time);
        let has_timed_out = view.state == Failed && step.timeout.is_some_and(has_waited);
        if let Some(sleep) = step.sleep {
            return require(view.state == Succeeded && has_waited(sleep), "it has to sleep and succeed");
        }
        if step.signal.is_some() {
            return self.check_signal(step, view, has_timed_out);
        }
        let Some(run) = id.and_then(|id| self.log.runs.get(id)) else {
            // A namespace has a limited number of rate limit keys.
            let has_key = step.rate_limit.is_some() || self.facts.definition.defaults.rate_limit.is_some();
            return require(view.state == Failed && has_key, "it started no run");
        };
        let (started, resent) = self.starts(view);
        require(step.repeat.is_some() || started <= 1 + resent, "it started twice")?;
        if let Some((received, output)) = &run.data {
            require(payload.is_none_or(|payload| payload == *received), &format!("its payload was {received}"))?;
            let has_output = view.state != Succeeded || value(view.output.as_ref()) == *output;
            require(has_output, &format!("the output of its run was {output}"))?;
        }
        match run.end.map(|(_, state)| state) {
            Some(RunState::Succeeded) if let Some(repeat) = &step.repeat => self.check_rounds(repeat, view),
            Some(RunState::Succeeded) => require(view.state == Succeeded, "its run succeeded"),
            Some(RunState::Cancelled) => {
                let child = id.and_then(|id| self.log.workflows.get(id));
                let holds = (view.state == Cancelled && may_be_stopped) || (has_timed_out && child.is_some());
                require(holds, "its run was cancelled, which needs a stop or a timeout")
            }
            Some(_) => require(view.state == Failed, "its run failed"),
            None => Err("its run has not ended".into()),
        }
    }

    /// Checks a step whose last round has succeeded. Every round of a script has the same output.
    fn check_rounds(&self, repeat: &Repeat, view: &StepView) -> Verdict {
        let mut scope = self.scope.clone();
        scope["output"] = value(view.output.as_ref());
        let holds = |text: &String| expression::condition(text, &scope);
        let (state, rounds) = match (holds(&repeat.until), repeat.fail_unless.as_ref().map_or(Ok(true), holds)) {
            (Err(NoValue::Unknown), _) | (_, Err(NoValue::Unknown)) => return Ok(()),
            (Ok(false), _) => (Failed, repeat.max),
            (Ok(true), Ok(true)) => (Succeeded, 1),
            _ => (Failed, 1),
        };
        let (started, resent) = self.starts(view);
        let is_right = view.state == state && (rounds..=rounds + resent).contains(&started);
        require(is_right, &format!("it had {started} rounds, and should be {} after {rounds}", state.as_str()))
    }

    fn check_signal(&self, step: &Step, view: &StepView, has_timed_out: bool) -> Verdict {
        let signal = self.log.requests(self.view.id).find_map(|request| match request {
            RunRequest::Signal { step, output } if *step == view.step => Some(value(output.as_ref())),
            _ => None,
        });
        let Some(output) = signal else { return require(has_timed_out, "it got no signal, and did not time out") };
        require(view.state != Succeeded || value(view.output.as_ref()) == output, "its output is not its signal")?;
        let mut scope = self.scope.clone();
        scope["output"] = output;
        let fail_unless = step.signal.as_ref().and_then(|signal| signal.fail_unless.as_ref());
        match fail_unless.map_or(Ok(true), |condition| expression::condition(condition, &scope)) {
            Ok(true) => require(view.state == Succeeded, "it got a valid signal"),
            Ok(false) | Err(NoValue::Fails) => require(view.state == Failed, "its signal fails `fail_unless`"),
            Err(NoValue::Unknown) => require(matches!(view.state, Succeeded | Failed), "it got a signal"),
        }
    }

    /// Returns the run's output, or `Fails` if its steps or its `output` fail it.
    fn output(&self) -> Evaluated {
        if self.main_steps().any(|view| matches!(self.counted(view), Failed | Cancelled)) {
            return Err(NoValue::Fails);
        }
        expression::template(&value(self.facts.definition.output.as_ref()), &self.scope)
    }

    fn check_undo(&self, step: &Step, view: &StepView) -> Verdict {
        let output = self.output();
        let is_undone = self.view.state == RunState::Cancelled || output == Err(NoValue::Fails);
        let may_be_undone =
            is_undone || (self.view.state == RunState::Failed && output.is_err()) || self.may_have_failed_after_stop();
        let results = || self.items(&view.step).into_iter().chain([view]).filter(|view| view.state == Succeeded);
        let Some(undo) = view.undo.as_deref() else {
            require(self.runs(&view.step, true).is_empty(), "it has a run that is not listed")?;
            // A result that is kept may be that of a run that succeeded.
            let has_result = step.undo.is_some() && results().any(|view| !view.kept && view.items.is_none());
            return require(!has_result || !is_undone || self.is_forced(), "the step was not undone");
        };
        // A retry also undoes the results of earlier runs, and a child workflow undoes its own.
        let is_retry = self.view.retry_of.is_some();
        require(
            may_be_undone && (results().next().is_some() || is_retry || step.task.is_some()),
            "there is nothing to undo",
        )?;
        let Some(mut action) = step.undo_step().filter(|_| step.task.is_none() || results().next().is_some()) else {
            return require(step.task.is_some(), "there is nothing to undo");
        };
        if is_retry {
            action = action.with(json!(""));
        }
        let is_last = self.main_steps().all(|other| self.precedes(other, false, undo, true));
        require(is_last, "it began before the steps had ended")?;
        let mut ancestors = BTreeSet::new();
        let mut to_visit = Vec::from_iter(&step.needs);
        while let Some(name) = to_visit.pop() {
            if ancestors.insert(name) {
                to_visit.extend(self.definition(name).into_iter().flat_map(|step| &step.needs));
            }
        }
        let mut later = ancestors.into_iter().filter_map(|name| self.step(name)?.undo.as_deref());
        require(later.all(|other| self.precedes(undo, true, other, true)), "a step that it needs was undone first")?;
        if undo.items.is_some() {
            return self.check_item_undos(action, undo);
        }
        self.check_action(&action, undo, true, &self.scope)
    }

    /// Checks an undo with `per_item`. A retry also undoes items of earlier runs, which it does not list.
    fn check_item_undos(&self, action: Step, undo: &StepView) -> Verdict {
        if self.view.retry_of.is_some() {
            return Ok(());
        }
        // The payload is unknown, like that of any expression outside the grammar.
        let action = action.with(json!(""));
        for item in self.items(&undo.step) {
            let is_undone = item.undo.as_ref().is_some_and(|own| own.state == Succeeded);
            require(undo.state != Succeeded || item.state != Succeeded || is_undone, "an item was not undone")?;
            if let Some(own) = item.undo.as_deref() {
                self.check_action(&action, own, true, &self.scope)?;
            }
        }
        Ok(())
    }

    fn check_result(&self) -> Verdict {
        let id = self.view.id;
        let state = self.view.state;
        let run = self.log.runs.get(&id).ok_or("the log has no such run")?;
        let (end, _) = run.end.filter(|(_, logged)| *logged == state).ok_or("the log has another state")?;
        let listed = self.views.iter().filter(|view| view.item.is_none()).count();
        require(listed == self.facts.definition.all_steps().count(), "it lists steps that its version lacks")?;
        let mut step_runs = self.facts.runs.values().filter_map(|run| self.log.runs.get(run));
        let ended_last = step_runs.all(|run| run.end.is_some_and(|(position, _)| position < end));
        require(ended_last || self.is_forced(), "it ended before the runs of its steps")?;
        // After a forced cancel, the steps may have ended between the two reads.
        if !self.is_forced() {
            check_counts(self.view.steps, self.main_steps())?;
        }
        if state == RunState::Cancelled {
            // The step that started a child workflow is checked for the cause of its cancel.
            return require(self.log.is_cancelled(id) || run.step.is_some(), "nothing cancelled it");
        }
        if self.may_have_failed_after_stop() {
            return Ok(());
        }
        require(!self.facts.was_interrupted || self.has_failed_fast(), "it was cancelled while its steps ran")?;
        let has_failure = |view: &StepView| view.item.is_none() && self.counted(view) == Failed;
        match self.output() {
            _ if self.views.iter().any(has_failure) => require(state == RunState::Failed, "a step failed"),
            Err(NoValue::Fails) => require(state == RunState::Failed, "a step was cancelled or its `output` fails"),
            Err(NoValue::Unknown) => {
                require(matches!(state, RunState::Succeeded | RunState::Failed), "its steps ended")
            }
            Ok(output) => {
                let holds = state == RunState::Succeeded && value(self.view.output.as_ref()) == output;
                require(holds, &format!("it has to succeed with the output {output}"))
            }
        }
    }
}
