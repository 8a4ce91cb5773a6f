//! Postconditions of erasure: only the named runs are erased, they keep their state and none of their data, and nothing
//! is started from them.

use campanile_model::{Command, Json, Run};
use campanile_store::RunBlob;

use super::Step;

const ERASED_BLOBS: [RunBlob; 5] =
    [RunBlob::Output, RunBlob::Checkpoint, RunBlob::Progress, RunBlob::Stack, RunBlob::OutputTail];

pub(super) fn check(step: &Step) {
    for run in &step.written.ended {
        let Some(before) = step.old_rows().ended_run(run.id) else { continue };
        if run.is_erased() || before.is_erased() {
            check_erased(step, &before, run);
        }
    }
    for run in step.new_runs() {
        let retried = run.retry_of.and_then(|id| step.old_rows().ended_run(id));
        step.require_of_run(run, [("an erased run is not retried", retried.is_none_or(|it| !it.is_erased()))]);
    }
}

fn check_erased(step: &Step, before: &Run, run: &Run) {
    let rows = step.new_rows();
    let is_named = matches!(step.command, Command::EraseRuns { namespace, erase, .. }
        if erase.contains(&run.id) && step.task(run.task).is_some_and(|task| task.namespace == *namespace));
    let has_no_payload =
        rows.run_blob(run.id, RunBlob::Payload).is_none() || rows.has_run_blob(run.id, RunBlob::Payload, &Json::null());
    let mut errors = run.attempts.iter().map(|attempt| &attempt.error).chain(&run.details.error);
    step.require_of_run(
        run,
        [
            ("only a named run of the namespace is erased", before.is_erased() || is_named),
            ("an erased run stays erased, and keeps its state", run.is_erased() && run.state == before.state),
            ("an erased run has no payload", has_no_payload),
            ("an erased run has no other data", ERASED_BLOBS.iter().all(|kind| rows.run_blob(run.id, *kind).is_none())),
            ("an erased run has no error text", errors.all(String::is_empty)),
        ],
    );
}
