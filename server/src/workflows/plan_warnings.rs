//! The warnings of a retry's plan: made work that stays, although it may no longer hold.

use campanile_model::api::Warning;
use campanile_model::{StepKey, StepState, WorkflowRun};
use campanile_store::{StoreResult, View};

use super::stale::reads;

/// The most steps that a warning names.
const MAX_NAMED: usize = 20;

/// What the planner has met. Steps are named as in `from`.
#[derive(Default)]
pub(super) struct Notes {
    /// Steps that keep a result from another input.
    pub stale: Vec<String>,
    /// Those of them that `keep` does not name.
    pub unaccepted: Vec<String>,
    /// Steps that would keep a result from before an undo, and that `keep` does not name.
    pub outlived: Vec<String>,
    /// Steps with made work that leaves the plan without stopping it.
    pub left_out: Vec<String>,
    /// Steps that keep a result which a `finally` step has read.
    pub read_by_finally: Vec<String>,
}

impl Notes {
    /// Returns why the request must say what becomes of some results, if it must.
    pub fn refusal(&self) -> Option<String> {
        let (names, problem) = if !self.unaccepted.is_empty() {
            (&self.unaccepted, "were made from another input")
        } else if !self.outlived.is_empty() {
            (&self.outlived, "may be from before an earlier step was undone")
        } else {
            return None;
        };
        Some(format!(
            "the results of these steps {problem}: {}; name them in `from` to repeat them, or in `keep` to accept them",
            list(names.clone())
        ))
    }

    pub fn warnings(self, view: &View, source: &WorkflowRun, version: u32) -> StoreResult<Vec<Warning>> {
        let dropped = view.chains().dropped_steps(source, version)?.into_iter().map(|(name, _)| name).collect();
        let lists = [
            ("results_dropped", "the results of these steps are dropped, and will never be undone", dropped),
            ("results_dropped", "work that these steps have made may be left out, and is not undone", self.left_out),
            (
                "finally_repeated",
                "these `finally` steps may have had their effect, and run again under new ids",
                finally_in_doubt(view, source)?,
            ),
            (
                "finally_read_result",
                "a `finally` step has read the kept results of these steps; if it removed what they made, name them in \
                 `from`",
                self.read_by_finally,
            ),
        ];
        let lists = lists.into_iter().filter(|(.., names)| !names.is_empty());
        let mut warnings: Vec<_> =
            lists.map(|(code, text, names)| Warning::new(code, format!("{text}: {}", list(names)))).collect();
        if let Some(task) = view.task(source.context.task)?.filter(|task| task.version > version) {
            let message = format!(
                "the retry uses version {version} of the workflow, and version {} exists; `latest` uses that",
                task.version
            );
            warnings.push(Warning::new("newer_version", message));
        }
        Ok(warnings)
    }
}

/// Joins the names of steps, and counts those beyond a limit.
pub fn list(mut names: Vec<String>) -> String {
    names.dedup();
    match names.len().checked_sub(MAX_NAMED) {
        Some(more @ 1..) => format!("{} and {more} more", names[..MAX_NAMED].join(", ")),
        _ => names.join(", "),
    }
}

/// Returns the names of the `finally` steps whose answer was lost. Each retry runs them as new work, like those that
/// succeeded: under the old id, a receiver would drop the `unlock` that follows the retry's `lock`.
fn finally_in_doubt(view: &View, run: &WorkflowRun) -> StoreResult<Vec<String>> {
    let mut names = Vec::new();
    for number in run.graph.steps..run.graph.all_steps {
        if view.step_row(run.id, StepKey::whole(number))?.is_unknown {
            names.push(view.compiled_step(run, number)?.name);
        }
    }
    Ok(names)
}

/// Returns the names of the steps that a `finally` step has read which may have had its effect.
pub(super) fn read_by_finally(view: &View, run: &WorkflowRun) -> StoreResult<Vec<String>> {
    let mut names = Vec::new();
    for number in run.graph.steps..run.graph.all_steps {
        let row = view.step_row(run.id, StepKey::whole(number))?;
        if row.is_unknown || row.stage.state() == StepState::Succeeded {
            for step in reads(view, run, number)? {
                let step = view.compiled_step(run, step)?;
                names.extend(step.does_work().then_some(step.name));
            }
        }
    }
    Ok(names)
}
