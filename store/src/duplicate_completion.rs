//! What a worker says of an attempt that is over: it may have said so before, and not have heard the answer. The log and those who read
//! the state answer it alike.

use campanile_model::{AttemptResult, CompleteItem, CompleteReply, Completion, Run, RunState};
use campanile_seam::sometimes;

use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::RunBlob;
use crate::tables;

/// What a completion means for an attempt that the worker does not have.
pub(crate) fn reply(read: &dyn Read, run: &Run, item: &CompleteItem) -> StoreResult<CompleteReply> {
    sometimes!(CompletionRefused);
    let record = run.attempts.iter().find(|record| record.token == item.token);
    let reported = match item.result {
        Completion::Succeeded { .. } => AttemptResult::Succeeded,
        Completion::Failed { .. } => AttemptResult::Failed,
        Completion::Released | Completion::Declined => {
            let was_released = run.work.as_ref().is_some_and(|work| work.released == Some(item.token));
            // Such an attempt has a record only if its run ended with it: it had been cancelled, or may be begun once only.
            let state = if record.is_some() { run.state } else { RunState::Pending };
            return Ok(if was_released { CompleteReply::Taken(state) } else { CompleteReply::Lost });
        }
    };
    let Some(record) = record else { return Ok(CompleteReply::Lost) };
    // What it came to then. A run that has gone on since was to be tried again.
    let is_last = run.state.is_finished() && run.finished_at == Some(record.ended_at);
    let state = if is_last { run.state } else { RunState::Retrying };
    Ok(match record.result {
        // Whatever else there is, the log has said it and not the worker.
        AttemptResult::Succeeded | AttemptResult::Failed if record.result != reported => {
            CompleteReply::Otherwise(run.state)
        }
        AttemptResult::Succeeded | AttemptResult::Failed if output_differs(read, item)? => {
            CompleteReply::Otherwise(state)
        }
        AttemptResult::Succeeded | AttemptResult::Failed => CompleteReply::Taken(state),
        AttemptResult::OutcomeUnknown | AttemptResult::Cancelled | AttemptResult::TimedOut => CompleteReply::Lost,
    })
}

/// Whether a completion has another output than the one that was taken in.
fn output_differs(read: &dyn Read, item: &CompleteItem) -> StoreResult<bool> {
    let Completion::Succeeded { output } = &item.result else { return Ok(false) };
    let stored = tables::run_blob(read, item.run, RunBlob::Output)?;
    Ok(match (output, &stored) {
        (Some(reported), Some(stored)) => !reported.is_equivalent(stored),
        _ => *output != stored,
    })
}
