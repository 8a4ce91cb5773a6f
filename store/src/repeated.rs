//! What a worker says of an attempt that is over: it may have said so before, and not have heard the answer. The log and those who read
//! the state answer it alike.

use campanile_model::{AttemptResult, CompleteLine, Completing, Completion, Run, RunState};
use campanile_seam::sometimes;

use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::Left;
use crate::tables;

/// What a completion means for an attempt that the worker does not have.
pub(crate) fn told_before(read: &dyn Read, run: &Run, line: &CompleteLine) -> StoreResult<Completing> {
    sometimes!(CompletionRefused);
    let record = run.attempts.iter().find(|record| record.token == line.token);
    let said = match line.result {
        Completion::Succeeded { .. } => AttemptResult::Succeeded,
        Completion::Failed { .. } => AttemptResult::Failed,
        Completion::Released | Completion::Declined => {
            let is_known = run.work.as_ref().is_some_and(|work| work.released == Some(line.token));
            // Such an attempt has a record only if its run ended with it: it had been cancelled, or may be begun once only.
            let state = if record.is_some() { run.state } else { RunState::Pending };
            return Ok(if is_known { Completing::Taken(state) } else { Completing::Lost });
        }
    };
    let Some(record) = record else { return Ok(Completing::Lost) };
    // What it came to then. A run that has gone on since was to be tried again.
    let is_last = run.state.is_finished() && run.finished_at == Some(record.ended_at);
    let state = if is_last { run.state } else { RunState::Retrying };
    Ok(match record.result {
        // Whatever else there is, the log has said it and not the worker.
        AttemptResult::Succeeded | AttemptResult::Failed if record.result != said => Completing::Otherwise(run.state),
        AttemptResult::Succeeded | AttemptResult::Failed if differs(read, line)? => Completing::Otherwise(state),
        AttemptResult::Succeeded | AttemptResult::Failed => Completing::Taken(state),
        AttemptResult::OutcomeUnknown | AttemptResult::Cancelled | AttemptResult::TimedOut => Completing::Lost,
    })
}

/// Whether a completion has another output than the one that was taken in.
fn differs(read: &dyn Read, line: &CompleteLine) -> StoreResult<bool> {
    let Completion::Succeeded { output } = &line.result else { return Ok(false) };
    let taken = tables::left(read, line.run, Left::Output)?;
    Ok(match (output, &taken) {
        (Some(said), Some(taken)) => !said.means(taken),
        _ => *output != taken,
    })
}
