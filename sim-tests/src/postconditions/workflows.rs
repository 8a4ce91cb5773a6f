//! What holds of a workflow run between any two entries: its counts and flags agree with the rows of its steps, and
//! those with the runs that they started. The log does not report these rows, so this reads them from the store.

use std::collections::BTreeSet;

use campanile_model::{
    CompiledStep, Phase, Run, RunId, RunState, StepKey, StepRow, StepStage, StepState, WorkState, WorkflowRun,
};
use campanile_store::{StoreResult, View};

/// A step, an item or an undo.
struct Piece {
    key: StepKey,
    row: StepRow,
    step: CompiledStep,
}

/// Returns the conditions that a workflow run violates. A run that is gone, or is being removed, has none.
pub fn violations(view: &View, id: RunId) -> StoreResult<Vec<String>> {
    let (Some(run), Some(workflow)) = (view.run(id)?, view.workflow_run(id)?) else { return Ok(Vec::new()) };
    // An erasure takes the texts that several conditions are about.
    if workflow.phase > Phase::Done || run.is_erased() {
        return Ok(Vec::new());
    }
    let pieces = pieces(view, &workflow)?;
    let mut conditions = of_any_run(&run, &workflow, &pieces);
    if workflow.phase == Phase::Done {
        conditions.extend(of_ended_run(view, &run, &workflow, &pieces)?);
    }
    let mut found = describe(conditions, || format!("{workflow:?}"));
    for piece in &pieces {
        let subject = || format!("{:?} of run {id}: {:?}", piece.key, piece.row);
        found.extend(describe(of_piece(view, &workflow, piece)?, subject));
    }
    Ok(found)
}

type Conditions = Vec<(&'static str, bool)>;

fn describe(conditions: Conditions, subject: impl Fn() -> String) -> Vec<String> {
    let violated = conditions.into_iter().filter(|(_, holds)| !holds);
    violated.map(|(condition, _)| format!("violated: {condition}; {}", subject())).collect()
}

fn pieces(view: &View, workflow: &WorkflowRun) -> StoreResult<Vec<Piece>> {
    let mut pieces = Vec::new();
    for number in 0..workflow.graph.all_steps {
        let step = view.compiled_step(workflow, number)?;
        let whole = view.step_row(workflow.id, StepKey::whole(number))?;
        let items = (0..whole.item_rows()).map(|position| whole.item_key(number, position));
        for key in items.chain([StepKey::whole(number)]).flat_map(|key| [key, key.own_undo()]) {
            let row = view.step_row(workflow.id, key)?;
            if row != StepRow::default() {
                pieces.push(Piece { key, row, step: step.clone() });
            }
        }
    }
    Ok(pieces)
}

fn of_any_run(run: &Run, workflow: &WorkflowRun, pieces: &[Piece]) -> Conditions {
    let started = pieces.iter().filter(|piece| piece.row.stage == StepStage::Started).count();
    let starters: BTreeSet<&String> = workflow.context.starters.iter().collect();
    let has_failed_undo = pieces.iter().any(|it| it.key.is_undo() && it.row.stage.state() == StepState::Failed);
    vec![
        ("the run counts the runs that its steps wait for", workflow.live_runs as usize == started),
        ("the run lists each of its starters once", starters.len() == workflow.context.starters.len()),
        ("its steps know who started the run", run.details.starters.iter().all(|name| starters.contains(name))),
        ("the run counts an undo that has failed", !has_failed_undo || workflow.failed_undos > 0),
        ("a failed undo has a reason", (workflow.failed_undos > 0) != workflow.undo_error.is_empty()),
    ]
}

fn of_ended_run(view: &View, run: &Run, workflow: &WorkflowRun, pieces: &[Piece]) -> StoreResult<Conditions> {
    let has_succeeded = run.state == RunState::Succeeded;
    let mut conditions = vec![
        (
            "the run ends with its outcome, unless it was ended from outside",
            workflow.forced || workflow.outcome == Some(run.state),
        ),
        (
            "a run has an error exactly if it has not succeeded",
            workflow.forced || workflow.error.is_empty() == has_succeeded,
        ),
        ("a success leaves no step waiting", !has_succeeded || workflow.counts.waiting == 0),
        ("the run shows its count of doubts", run.details.in_doubt == workflow.recovery.in_doubt),
        (
            "the run names steps in doubt exactly if it counts some",
            workflow.recovery.doubtful.is_empty() == (workflow.recovery.in_doubt == 0),
        ),
    ];
    // The run of another task may go on without this one, and a retry takes over what its run has left.
    let calls_tasks =
        pieces.iter().any(|piece| piece.row.record.latest.or(piece.row.run).is_some() && !piece.row.owns_run);
    if workflow.ancestors.is_empty() && run.details.retried_as.is_none() && !calls_tasks {
        let unsettled = view.chains().unsettled(workflow, usize::MAX)?;
        let in_doubt = unsettled.iter().filter(|piece| piece.in_doubt).count();
        conditions.extend([
            ("the run counts the pieces that it lists as in doubt", in_doubt == run.details.in_doubt as usize),
            ("the run says so if it lists an undo", run.details.owes_undo || !unsettled.iter().any(|piece| piece.undo)),
        ]);
    }
    Ok(conditions)
}

fn of_piece(view: &View, workflow: &WorkflowRun, Piece { key, row, step }: &Piece) -> StoreResult<Conditions> {
    let state = row.stage.state();
    let is_work = row.items.is_none() && row.carried_items == 0 && (key.is_undo() || step.does_work());
    let own_run = row.run.filter(|_| row.owns_run && !row.kept).map(|id| view.run(id)).transpose()?.flatten();
    let mut conditions = vec![
        ("what has ended has no timer", !state.has_ended() || row.until.is_none()),
        ("what has ended says when", !state.has_ended() || row.finished_at.is_some()),
        ("a failure has a reason", state != StepState::Failed || !row.detail.is_empty()),
        ("no event is taken twice", row.events.iter().collect::<BTreeSet<_>>().len() == row.events.len()),
        (
            "a step's own run has ended before the step",
            !state.has_ended() || own_run.as_ref().is_none_or(|run| run.state.is_finished()),
        ),
        (
            "work that has succeeded is made or undone, unless a person says otherwise",
            !(is_work && state == StepState::Succeeded && own_run.is_some())
                || matches!(row.work.state, WorkState::Made | WorkState::Undone),
        ),
    ];
    if *key == StepKey::whole(key.step) {
        let is_input_needed = step.action.keeps_payload() || row.work.is_in_doubt() || row.stage != StepStage::Started;
        let has_input = view.step_input(workflow.id, key.step)?.is_some();
        conditions.push(("a step that has started keeps its input only if it needs it", is_input_needed || !has_input));
    }
    if row.items.is_none() && state == StepState::Succeeded {
        let length = view.step_output(workflow.id, *key, row)?.map_or(0, |output| output.len());
        conditions.push(("a step has the output whose length it counts", length == row.output_bytes as usize));
    }
    let needs = view.step_edges(workflow, key.step)?.needs;
    let follows_all = row.winner.is_none() && row.needs.succeeded as usize == needs.len();
    if row.started_at.is_some() && *key == StepKey::whole(key.step) && !row.kept && follows_all {
        for need in needs {
            let Some(need) = view.step_number(workflow, &need)? else { continue };
            let earlier = view.step_row(workflow.id, StepKey::whole(need))?;
            let is_before = earlier.stage.state().has_ended() && earlier.finished_at < row.started_at;
            let knows_events = earlier.events.iter().all(|event| row.events.contains(event));
            conditions.push(("a step knows the events that its needs have taken", !is_before || knows_events));
        }
    }
    Ok(conditions)
}
