//! The reply to a completion for an attempt that has already ended. The worker may be retrying because it lost the
//! first reply. `apply` and `view` share this code, so that both reply alike.

use campanile_model::{AttemptResult, CompleteItem, CompleteReply, Completion, Run, RunState};
use campanile_seam::sometimes;

use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};
use campanile_model::api::RetryAsked;

/// Returns the reply to a completion for an attempt that the worker no longer holds.
pub(crate) fn reply(read: &dyn Read, run: &Run, item: &CompleteItem) -> StoreResult<CompleteReply> {
    sometimes!(CompletionRefused);
    let record = run.attempts.iter().find(|record| record.token == item.token);
    let was_released = run.work.as_ref().is_some_and(|work| work.released == Some(item.token));
    let reported = match item.result {
        Completion::Succeeded { .. } => AttemptResult::Succeeded,
        Completion::Failed { retry: RetryAsked::Unreadable, .. } if was_released => {
            return Ok(CompleteReply::Taken(RunState::Pending));
        }
        Completion::Failed { .. } => AttemptResult::Failed,
        Completion::Released | Completion::Declined | Completion::Postponed(_) | Completion::Unhandled => {
            // A released attempt has a record only if the run ended with it: the run had been cancelled, or may start
            // only once.
            let state = if record.is_some() { run.state } else { RunState::Pending };
            return Ok(if was_released { CompleteReply::Taken(state) } else { CompleteReply::Lost });
        }
    };
    let Some(record) = record else { return Ok(CompleteReply::Lost) };
    // Reply with the state that the attempt led to. If the run has continued since, that state was `Retrying`.
    let is_last = run.state.is_finished() && run.finished_at == Some(record.ended_at);
    let state = if is_last { run.state } else { RunState::Retrying };
    Ok(match record.result {
        // Workers report only these two results. The others are decided by the cluster.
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

/// Returns whether a completion's output differs from the stored one.
fn output_differs(read: &dyn Read, item: &CompleteItem) -> StoreResult<bool> {
    let Completion::Succeeded { output } = &item.result else { return Ok(false) };
    let stored = schema::run_blob(read, item.run, RunBlob::Output)?;
    Ok(match (output, &stored) {
        (Some(reported), Some(stored)) => !reported.is_equivalent(stored),
        _ => *output != stored,
    })
}
