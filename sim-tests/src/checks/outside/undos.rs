//! Counts the effects of steps against their undos, over a workflow run and its retries.
//!
//! - A step's effect is not made again while it stands, and is not undone twice.
//! - When a job's run has failed or is cancelled, no effect stands that has an undo, unless the run shows a failed
//!   undo or `finally` step.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{RunId, RunState};

use super::Account;
use crate::checks::report::Report;
use crate::history::{DefinitionEvent, Owner};
use crate::scenario::jobs::{step_label, steps_of};
use crate::verdict::Finding;

pub const NAME: &str = "undos";

/// The steps and items that lead from a top-level run to a piece of work.
type Path = Vec<(String, Option<u32>)>;

#[derive(Default)]
struct Chain {
    /// The effects that stand, each with whether a step on its path has an undo.
    standing: BTreeMap<Path, bool>,
    undone: BTreeSet<Path>,
}

/// The run of a step.
struct Work {
    /// The first run of the chain.
    chain: RunId,
    path: Path,
    is_undo: bool,
    has_undo: bool,
    /// The step is meant to run several times.
    may_repeat: bool,
}

pub fn check(account: &Account) -> Finding {
    let mut report = Report::new(NAME);
    follow(account, &mut report);
    report.finish_if_any("a workflow")
}

impl Account<'_> {
    /// Returns the steps whose effects stand after each job's run that did not succeed.
    pub fn left_done(&self) -> BTreeMap<RunId, BTreeSet<String>> {
        follow(self, &mut Report::new(NAME))
    }

    /// Returns whether a run is a retry's run for the same step of the same job as an earlier one that did not succeed.
    pub fn sends_again(&self, run: RunId, earlier: RunId) -> bool {
        let place = |run| {
            let steps = self.with_ancestors(run).filter_map(|run| run.started.cause.step());
            let top = self.with_ancestors(run).last().map(|top| self.first_of_chain(top.started.run));
            (top, Vec::from_iter(steps.map(|step| (&step.step, step.item, step.undo))))
        };
        let state = self.runs.get(&earlier).and_then(|earlier| earlier.state());
        let is_same = self.first_of_chain(run) == self.first_of_chain(earlier) || place(run) == place(earlier);
        is_same && state.is_some_and(|state| state != RunState::Succeeded)
    }

    fn first_of_chain(&self, run: RunId) -> RunId {
        std::iter::successors(Some(run), |run| self.runs.get(run)?.started.retry_of).last().unwrap_or(run)
    }

    /// Returns what a run does for its workflow, if it is an effect or an undo.
    fn work(&self, id: RunId) -> Option<Work> {
        let run =
            self.runs.get(&id).filter(|_| self.task_of(id).is_some_and(|it| it.created.owner == Owner::Definitions))?;
        let is_undo = run.started.cause.step()?.undo;
        let is_child_workflow = run.is_listed() && self.task_of(id)?.created.spec.target.workflow().is_some();
        if is_child_workflow && !is_undo {
            return None;
        }
        let mut work = Work { chain: id, path: Vec::new(), is_undo, has_undo: false, may_repeat: false };
        for ancestor in self.with_ancestors(id) {
            work.chain = self.first_of_chain(ancestor.started.run);
            let Some(context) = ancestor.started.cause.step() else { break };
            let spec = &self.task_of(context.run)?.created.spec;
            let (_, step) = steps_of(spec).find(|(name, _)| *name == context.step)?;
            let is_finally = spec.target.workflow()?.finally.iter().any(|(name, _)| *name == context.step);
            // The steps of a task that is an undo, and `finally` steps, leave nothing to undo.
            if is_finally || ancestor.started.run != id && context.undo && step.undo.is_some() {
                return None;
            }
            // Other runs may share a deduplicated result, and then it must stand.
            let is_shared = self.task_of(ancestor.started.run)?.created.spec.dedup.is_some() && step.task.is_some();
            work.has_undo = (work.has_undo || step.undo.is_some()) && !is_shared;
            work.may_repeat |= step.repeat.is_some() || step.repeatable;
            work.path.insert(0, (step_label(&context.task, &context.step), context.item));
        }
        Some(work)
    }
}

fn follow(account: &Account, report: &mut Report) -> BTreeMap<RunId, BTreeSet<String>> {
    let mut chains = BTreeMap::<RunId, Chain>::new();
    let mut left = BTreeMap::new();
    for &(t, event) in &account.events {
        match *event {
            DefinitionEvent::Ended { run, state: RunState::Succeeded, .. } => {
                let Some(work) = account.work(run) else { continue };
                let chain = chains.entry(work.chain).or_default();
                let path = work.path;
                if work.is_undo {
                    chain.standing.retain(|other, _| !covers(&path, other));
                    report
                        .check(chain.undone.insert(path), t, || format!("{} is a second undo", account.describe(run)));
                } else {
                    chain.undone.retain(|undone| !covers(undone, &path));
                    let is_new = chain.standing.insert(path, work.has_undo).is_none();
                    report.check(is_new || work.may_repeat, t, || {
                        format!("{} repeats work that is done, and was not undone", account.describe(run))
                    });
                }
            }
            DefinitionEvent::Read { run, failed_undos, has_failed_finally: false, .. } => {
                if account.runs.get(&run).is_none_or(|run| run.state() == Some(RunState::Succeeded)) {
                    continue;
                }
                for (path, has_undo) in &chains.entry(account.first_of_chain(run)).or_default().standing {
                    let Some((label, _)) = path.last() else { continue };
                    left.entry(run).or_insert_with(BTreeSet::new).insert(label.clone());
                    report.check(!has_undo || failed_undos > 0, t, || {
                        format!("{} did not succeed, but step {label:?} was not undone", account.describe(run))
                    });
                }
            }
            _ => {}
        }
    }
    left
}

/// Returns whether an undo takes back an effect. Without an item, it takes back all items.
fn covers(undo: &Path, effect: &Path) -> bool {
    let mut pairs = undo.iter().zip(effect);
    undo.len() <= effect.len() && pairs.all(|(undo, done)| undo.0 == done.0 && (undo.1.is_none() || undo.1 == done.1))
}
