//! Decides what a retry does with one piece of work. Every way of repeating work asks [`plan`], and so does a dry run.

use super::compiled::{ActionKind, CompiledStep, NumberedStep};
use super::record::WorkState;
use super::state::WorkflowRun;
use super::step::StepRow;
use crate::{EventKey, RunId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkKind {
    #[default]
    Call,
    /// A sleep, an event step or a poll, which has no effect of its own.
    Wait,
    Approval,
    /// A child workflow, which judges its own steps.
    Child,
}

/// How the input that the work would get now compares with the recorded one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InputChange {
    #[default]
    Same,
    Changed,
    /// The work has left the plan: its step is skipped, or its item is not in the list.
    Dropped,
}

/// The facts about one piece of work, and what the request says of it.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkFacts {
    pub kind: WorkKind,
    pub state: WorkState,
    /// The state of its undo, if one is owed.
    pub undo: Option<WorkState>,
    pub input: InputChange,
    /// It has no `with`, or its input was not recorded.
    pub holds_for_any_input: bool,
    /// It depends on all that stands before it, and some of that is newer.
    pub is_outdated: bool,
    /// It [runs again](WorkflowRun::renews), because a step before it was undone.
    pub is_renewed: bool,
    pub is_repeatable: bool,
    /// It is `at_most_once`, and nobody has asked to send it again.
    pub waits_for_person: bool,
    /// `from` names it or an ancestor.
    pub is_repeated: bool,
    /// `keep` names it.
    pub is_accepted: bool,
    /// For work that leaves the plan: it has had an effect, and other work may take its place.
    pub is_replaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plan {
    Keep,
    /// Keep the result, although it was made from another input.
    KeepStale,
    /// Run it under a new id.
    Run,
    /// Run it under the id that it has.
    Resend,
    UndoFirst,
    Stop(StopReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopReason {
    InputChanged,
    DoubtChanged,
    DoubtDropped,
    AtMostOnce,
    /// Work in doubt would go to a task that cannot send it under its id.
    DoubtMoved,
    ChildReplaced,
    PassesApproval,
    MadeDropped,
    /// An optional step is in doubt, and a later step was made because it had failed.
    DoubtReplaced,
    /// The same, and this run of its child workflow owes an undo.
    UndoReplaced(RunId),
    /// Work in doubt would go to another host.
    DoubtRedirected,
}

/// Returns what a retry does with a piece of work. For work that has left the plan, [`Plan::Keep`] means nothing.
pub fn plan(work: WorkFacts) -> Plan {
    use InputChange::{Changed, Dropped, Same};

    let is_child = work.kind == WorkKind::Child;
    let has_new_request = (work.is_repeated || work.input == Changed) && !work.is_accepted;
    let is_outdated = work.is_outdated || work.is_renewed;
    let runs_again = has_new_request || (is_outdated && !work.is_accepted) || work.kind == WorkKind::Approval;
    let needs_undo = work.input == Dropped || if is_child { has_new_request } else { runs_again };
    match (work.state, work.input) {
        (WorkState::InDoubt, Dropped) => Plan::Stop(StopReason::DoubtDropped),
        _ if work.undo.is_some_and(|undo| undo == WorkState::InDoubt || needs_undo) => Plan::UndoFirst,
        (_, Dropped) if work.is_replaced && !work.is_accepted && !work.is_repeated => {
            Plan::Stop(StopReason::MadeDropped)
        }
        (_, Dropped) => Plan::Keep,
        (WorkState::Made, Same) if is_child && !work.is_repeated && !is_outdated => Plan::Keep,
        _ if is_child => Plan::Run,
        (WorkState::InDoubt, Changed) => Plan::Stop(StopReason::DoubtChanged),
        (WorkState::InDoubt, Same) if work.waits_for_person => Plan::Stop(StopReason::AtMostOnce),
        // A receiver that failed after its effect would drop the old id as a repeat.
        (WorkState::NotMade, Same) if work.is_renewed => Plan::Run,
        (WorkState::InDoubt | WorkState::NotMade, Same) => Plan::Resend,
        (WorkState::NotMade | WorkState::Refused | WorkState::Undone, _) => Plan::Run,
        (WorkState::Made, Same) if !runs_again => Plan::Keep,
        (WorkState::Made, Changed) if !runs_again => Plan::KeepStale,
        (WorkState::Made, _) if work.is_repeated || work.is_repeatable || work.kind != WorkKind::Call => Plan::Run,
        (WorkState::Made, _) if work.holds_for_any_input => Plan::KeepStale,
        (WorkState::Made, _) => Plan::Stop(StopReason::InputChanged),
    }
}

impl StopReason {
    /// Says what is wrong and what to do. `name` is how `from` and `keep` name the step, and is empty for a plain run.
    pub fn describe(self, name: &str) -> String {
        let settle = "check its receiver, and settle it";
        let (resend, undo) = if name.is_empty() {
            ("force", "")
        } else {
            ("resend", "; an undo with `resend` takes back work that has an undo")
        };
        match self {
            Self::InputChanged => format!(
                "its result was made from another input; name {name:?} in `from` to repeat it, or in `keep` to accept it"
            ),
            Self::DoubtChanged => {
                format!("it is in doubt, and its input would change; {settle}, or retry with the same input{undo}")
            }
            Self::DoubtDropped => {
                format!("it has work in doubt that this retry would leave out; {settle}, or retry as it was{undo}")
            }
            Self::DoubtMoved => format!("it is in doubt, and its task has been replaced or is of another kind now; {settle}"),
            Self::ChildReplaced => format!("its child workflow or function has results, and another task has taken its place; name {name:?} in `from` to do all of its work again"),
            Self::PassesApproval => "it has an approval, and would be skipped while a result from another input is used; name the stale step in `from`, or retry with the earlier payload".to_owned(),
            Self::AtMostOnce => {
                format!("it is in doubt, and is at_most_once; {settle}, or send it again with `{resend}`")
            }
            Self::MadeDropped => format!(
                "it has made work that this retry would leave out, while other work may take its place; retry as it \
                 was, or name {name:?} in `keep` to go on and leave its effect as it is"
            ),
            Self::DoubtReplaced => format!("it is in doubt, and a later step was made because it had failed; {settle}"),
            Self::UndoReplaced(child) => format!(
                "it has made work that is not undone, and a later step was made because it had failed; finish the undo \
                 with `campanile workflow retry {child} --undo`"
            ),
            Self::DoubtRedirected => format!(
                "it is in doubt, and would go to another host, which may not know its id; {settle}, or send it there with \
                 `{resend}`"
            ),
        }
    }

    /// Returns what follows the description of a doubt: how to settle it. `work` is the run, and its step if it has one.
    pub fn advice(self, work: &str) -> String {
        match self {
            Self::InputChanged
            | Self::ChildReplaced
            | Self::PassesApproval
            | Self::MadeDropped
            | Self::UndoReplaced(_) => String::new(),
            _ => format!(
                ". To settle it, use `campanile run settle {work} --not-made` or `--made`. Work that is refused with a \
                 permanent error or a 4xx status, such as a declined card, is never in doubt"
            ),
        }
    }
}

impl WorkFacts {
    /// Describes a step or an item that would now get the input with this hash. `None` means that it leaves the plan.
    pub fn of(run: &WorkflowRun, step: NumberedStep<'_>, row: &StepRow, input: Option<EventKey>) -> Self {
        let StepRow { record, work, history, .. } = row;
        let options = &run.recovery.options;
        let kind = match step.action.kind {
            ActionKind::Signal(_) => WorkKind::Approval,
            ActionKind::Task(_) if record.holds_latest && !(record.is_shared && record.stands) => WorkKind::Child,
            _ if step.does_work() && step.action.repeat.is_none() => WorkKind::Call,
            _ => WorkKind::Wait,
        };
        let is_older = work.since < history.newest_before.max(run.recovery.newest_before);
        let is_changed = match work.input {
            Some(recorded) => input != Some(recorded),
            None if step.action.with.is_some() => record.stands && is_older,
            None => record.stands && record.made_by.is_some() && step.does_work(),
        };
        let is_dependent = step.is_repeatable || (kind == WorkKind::Child && history.is_dependent);
        Self {
            kind,
            state: match work.state {
                _ if record.stands => WorkState::Made,
                // An earlier round, or a result that was given up.
                WorkState::Made => WorkState::Undone,
                state => state,
            },
            undo: (record.stands && record.is_own() && step.undo.is_some()).then_some(history.undo.state),
            input: match input {
                None => InputChange::Dropped,
                Some(_) if is_changed => InputChange::Changed,
                Some(_) => InputChange::Same,
            },
            holds_for_any_input: step.action.with.is_none() || work.input.is_none(),
            is_outdated: (is_dependent && is_older) || options.repeats_within(step.number),
            is_renewed: run.renews(&step, row, history.newest_before),
            is_repeatable: step.is_repeatable,
            waits_for_person: false,
            is_repeated: history.is_repeated,
            is_replaced: false,
            is_accepted: options.keep.contains(step.number)
                || (kind != WorkKind::Child && input.is_some() && history.accepted == input),
        }
    }
}

impl CompiledStep {
    /// Returns whether the step may get another input for the same payload. `old` is its definition in the retried run.
    pub fn expected_input(&self, old: &Self, are_needs_kept: bool) -> InputChange {
        let expressions = |step: &Self| (step.action.with.clone(), step.condition.clone(), step.for_each.clone());
        let follows_change = !are_needs_kept && (self.is_repeatable || self.may_read_steps());
        if follows_change || expressions(self) != expressions(old) { InputChange::Changed } else { InputChange::Same }
    }
}

impl WorkflowRun {
    /// Returns the run whose `run` variables a step or an item sees: the one that made what it may keep or continue.
    pub fn input_run(&self, step: NumberedStep<'_>, row: &StepRow) -> RunId {
        let work = WorkFacts::of(self, step, row, Some(row.work.input.unwrap_or_default()));
        let goes_on = match work.kind {
            WorkKind::Child => !work.is_repeated,
            _ => matches!(plan(work), Plan::Keep | Plan::KeepStale),
        };
        row.work.run.filter(|_| goes_on || row.work.is_in_doubt()).unwrap_or(self.id)
    }
}

impl StepRow {
    /// Returns the arguments with which `campanile run settle` names this work of a run.
    pub fn settle_arguments(&self, run: RunId, step: &str) -> String {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        let step = if step.chars().all(is_plain) { step.to_owned() } else { format!("'{step}'") };
        format!("{run} {step}{}", self.history.item.map(|item| format!(" --item {item}")).unwrap_or_default())
    }
}
