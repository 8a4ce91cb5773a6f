//! What a durable function knows of its journal during one claim. This module does no I/O.
//!
//! The rules have their numbers from `docs/reference/functions.md`. Each `JobError` here ends the attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use campanile_model::api::{ClaimedJournal, RunStepsResult, StepReport, StepView};
use campanile_model::{Code, Json, StepState, limits};
use serde::de::DeserializeOwned;

use super::step::{AskedStep, StepFailed};
use crate::worker::job_error::JobError;

const OVERLOADED_DELAY: Duration = Duration::from_secs(1);
const CHUNKS: &str = "Split the items into chunks, and give each step or call one";
const REFERENCES: &str = "Store large results elsewhere, and return references to them";

#[derive(Default)]
pub(super) struct Journal {
    /// `announce` and `attempts_left` follow the latest answer.
    pub claimed: ClaimedJournal,
    changed: Vec<String>,
    rows: BTreeMap<String, StepView>,
    reached: BTreeSet<String>,
    /// The stored steps that the code has yet to reach (rule 5).
    unreached: BTreeSet<String>,
    /// The failures that the code has seen, and that are not stored as handled (rule 3).
    pub unhandled: Vec<StepReport>,
    /// All that the code has got.
    pub raised: Vec<StepFailed>,
    /// Names the operation that has begun and not ended.
    pub current: Option<String>,
    pub is_loaded: bool,
    is_full: bool,
    is_cancelled: bool,
}

/// Fails the run, and not the step.
pub(super) fn misuse(step: &str, problem: impl Display) -> JobError {
    JobError::new(format!("step {step:?}: {problem}")).never()
}

pub(super) fn park() -> JobError {
    JobError::release(Duration::ZERO)
}

/// Returns whether a name in `changed` stands for a step. A `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    between.and_then(|text| middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1))).is_some()
}

fn is_final(row: &StepView) -> bool {
    row.state == StepState::Succeeded || row.handled
}

fn is_approval(row: &StepView) -> bool {
    row.state == StepState::Succeeded && row.kind.as_deref() == Some("wait")
}

fn why(row: &StepView) -> String {
    row.why.as_deref().filter(|why| !why.is_empty()).unwrap_or(row.state.as_str()).to_owned()
}

impl Journal {
    pub fn new(claimed: ClaimedJournal, changed: Vec<String>) -> Self {
        Self { claimed, changed, ..Self::default() }
    }

    /// Takes in the cluster's answer. Returns where the next page begins.
    pub fn on_answer(&mut self, answer: RunStepsResult) -> Result<Option<u32>, JobError> {
        if let Some(code) = answer.code {
            let error = JobError::new(answer.detail.unwrap_or_default());
            return Err(if code == Code::LeaseLost.as_str() || answer.cancelled {
                park()
            } else if code == Code::Overloaded.as_str() {
                JobError::release(OVERLOADED_DELAY)
            } else if code == Code::SignalRefused.as_str() {
                JobError::unreadable(error.message)
            } else if code == Code::TaskNotFound.as_str() {
                error
            } else {
                error.never()
            });
        }
        // A row that is `waiting` is an early signal.
        for row in answer.steps.into_iter().filter(|row| row.state != StepState::Waiting) {
            if !self.is_loaded && (is_final(&row) || row.outcome_unknown) {
                self.unreached.insert(row.step.clone());
            }
            self.rows.insert(row.step.clone(), row);
        }
        self.claimed.announce = answer.announce;
        self.claimed.attempts_left = answer.attempts_left;
        self.is_full |= answer.full;
        self.is_cancelled |= answer.cancelled;
        Ok(answer.next)
    }

    /// Notes that a body has failed for good, which is stored only if the function goes on.
    pub fn on_failure(&mut self, report: StepReport, why: String) {
        let mut row = StepView::new(report.step.clone(), StepState::Failed);
        row.key = Some(report.key);
        row.why = Some(why);
        self.rows.insert(report.step, row);
    }

    pub fn is_stored(&self, name: &str) -> bool {
        self.rows.get(name).is_some_and(is_final)
    }

    /// Begins an operation, and gives its steps their keys. Returns those that are new.
    pub fn begin<'a>(&mut self, mut steps: Vec<AskedStep<'a>>) -> Result<Vec<AskedStep<'a>>, JobError> {
        let name = steps.first().map_or("all", |step| step.report.step.as_str());
        if let Some(other) = self.current.replace(name.to_owned()) {
            let advice = "Await each step, nest none, and run several with `all`";
            return Err(misuse(name, format!("step {other:?} has not ended. {advice}")));
        }
        for step in &mut steps {
            step.report.key = self.reach(step)?;
        }
        steps.retain(|step| !self.is_stored(&step.report.step));
        if let Some(step) = steps.iter().find(|step| !self.is_changed(&step.report.step)) {
            self.check_reached(format_args!("asked for step {:?}", step.report.step))?;
        }
        Ok(steps)
    }

    fn is_changed(&self, name: &str) -> bool {
        self.changed.iter().any(|pattern| matches(pattern, name))
    }

    /// Returns whether stored steps are still ahead. One that was removed on purpose never comes.
    pub fn has_steps_to_replay(&self) -> bool {
        self.unreached.iter().any(|name| !self.is_changed(name))
    }

    /// Fails unless the journal has room for all these steps.
    pub fn check_room(&self, steps: &[AskedStep<'_>]) -> Result<(), JobError> {
        let added = steps.iter().filter(|step| !self.rows.contains_key(&step.report.step)).count();
        let stored = self.rows.len();
        let max = limits::JOURNAL_ROWS as usize;
        if added <= 1 || stored + added <= max {
            return Ok(());
        }
        let problem = format!("`all` has {added} new steps and {stored} are stored, but the limit is {max}. {CHUNKS}");
        Err(misuse(&steps[0].report.step, problem))
    }

    /// Returns the step's key (rule 6).
    fn reach(&mut self, step: &AskedStep<'_>) -> Result<String, JobError> {
        let name = &step.report.step;
        let key = step.key(&self.claimed.seed).map_err(|problem| misuse(name, problem))?;
        if !self.reached.insert(name.clone()) {
            return Err(misuse(name, "the name is used twice"));
        }
        if !self.unreached.remove(name) || self.rows[name].key.as_ref() == Some(&key) {
            return Ok(key);
        }
        let row = &self.rows[name];
        let kind = row.kind.as_deref().unwrap_or_default();
        let is_unaccepted = |wait: &&String| is_approval(&self.rows[*wait]) && !self.is_changed(wait);
        let problem = if kind != step.kind {
            format!("is stored as a {kind}, and is a {} now", step.kind)
        } else if is_approval(row) {
            "has another prompt or other data now, for which its signal does not hold. Restore the code".to_owned()
        } else if let Some(wait) = self.unreached.iter().find(is_unaccepted) {
            format!(
                "has another input now, for which the signal of step {wait:?} may not hold. \
                 Restore the code, or name both steps in `changed` if it does"
            )
        } else if !self.is_changed(name) {
            "has another input now. Restore the code, or name the step in `changed`".to_owned()
        } else {
            return Ok(row.key.clone().filter(|_| step.body.is_some()).unwrap_or(key));
        };
        Err(JobError::unreadable(format!("step {name:?} {problem}")))
    }

    /// Rule 5.
    fn check_reached(&self, action: impl Display) -> Result<(), JobError> {
        let Some(name) = self.unreached.iter().find(|name| !self.is_changed(name)) else { return Ok(()) };
        let advice = "Restore the code. `changed` is only for a step that was inserted or removed on purpose: \
                      going on after a refund would ship an order unpaid, and a renamed step would run again";
        Err(JobError::unreadable(format!("the code {action} without reaching the stored step {name:?}. {advice}")))
    }

    pub fn check_may_start(&self, name: &str) -> Result<(), JobError> {
        if self.is_cancelled {
            return Err(park());
        }
        if self.is_full && !self.rows.contains_key(name) {
            let problem = if self.rows.len() >= limits::JOURNAL_ROWS as usize {
                format!("the journal is full: it has reached its limit of {} steps. {CHUNKS}", limits::JOURNAL_ROWS)
            } else {
                format!(
                    "the journal is full: it has reached its limit of {} MiB. {REFERENCES}",
                    limits::JOURNAL_BYTES >> 20
                )
            };
            return Err(misuse(name, problem));
        }
        Ok(())
    }

    pub fn check_may_succeed(&self) -> Result<(), JobError> {
        match &self.current {
            Some(name) => Err(misuse(name, "the function returned before it had ended. Await each step")),
            None => self.check_reached("returned"),
        }
    }

    /// Ends the operation that has these steps. Returns what the code gets.
    pub fn end<T: DeserializeOwned>(&mut self, names: &[String]) -> Result<Result<Vec<T>, StepFailed>, JobError> {
        self.current = None;
        let missing = |name: &str| JobError::new(format!("step {name:?} is missing from the cluster's answer"));
        let rows = names.iter().map(|name| self.rows.get(name).ok_or_else(|| missing(name)));
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        if let Some(row) = rows.iter().find(|row| row.outcome_unknown && row.state.has_ended() && !is_final(row)) {
            let problem = format!("run {} may have had its effect ({})", row.run.unwrap_or_default(), why(row));
            return Err(misuse(&row.step, format!("it is in doubt: {problem}. Retry, or settle the step")));
        }
        if rows.iter().any(|row| !row.state.has_ended()) {
            return Err(park());
        }
        for row in rows.iter().filter(|row| !is_final(row)) {
            let mut report = StepReport::new(&row.step, row.key.clone().unwrap_or_default());
            report.error = Some(why(row));
            self.unhandled.push(report);
        }
        if let Some(row) = rows.iter().find(|row| row.state != StepState::Succeeded) {
            let failure = StepFailed { step: row.step.clone(), why: why(row), timed_out: row.timed_out };
            self.raised.push(failure.clone());
            return Ok(Err(failure));
        }
        rows.into_iter().map(output).collect::<Result<_, _>>().map(Ok)
    }
}

fn output<T: DeserializeOwned>(row: &StepView) -> Result<T, JobError> {
    // Code that asks for `()` does not read the result, so it takes any, such as that of an approval.
    if size_of::<T>() == 0
        && let Ok(nothing) = serde_json::from_str("null")
    {
        return Ok(nothing);
    }
    serde_json::from_str(row.output.as_ref().map_or("null", Json::as_str)).map_err(|error| {
        JobError::unreadable(format!("step {:?} has a stored result that cannot be read: {error}", row.step))
    })
}
