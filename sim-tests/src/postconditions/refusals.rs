//! A command that is refused has written nothing. What it says of a run or a worker is so: else it may be refused for ever, and
//! those who ask go away without a word.

use campanile_model::{Code, Command, RunId, RunState, Started, TaskStatus};

use super::{Step, Written};

pub(super) fn judge(step: &Step, code: Code) {
    let Written { tasks, gone, specs, runs, ended, workers, .. } = step.written;
    let rows = tasks.len() + gone.len() + specs.len() + runs.len() + ended.len() + workers.len();
    step.hold(rows == 0, || format!("it is refused, and has written {rows} rows"));
    step.hold(has_cause(step, code), || format!("it is refused with {code:?} without a cause: {:?}", step.command));
}

/// As far as these rows tell.
fn has_cause(step: &Step, code: Code) -> bool {
    if let (Command::OrderWorker { worker, .. }, Code::WorkerNotFound) = (step.command, code) {
        return !step.before.workers.contains_key(worker);
    }
    let Some((namespace, run)) = about(step.command) else { return true };
    let live = step.before.runs.get(&run).filter(|run| !run.state.is_finished());
    match (code, step.command) {
        (Code::RunFinished, _) => live.is_none(),
        (Code::RunNotFound, _) => {
            let task = live.and_then(|run| step.task(run.task));
            task.is_none_or(|task| task.namespace != namespace || task.status == TaskStatus::Deleted)
        }
        (Code::RunLive, Command::RetryNow { .. }) => live.is_some_and(|run| run.state != RunState::Retrying),
        (Code::RunLive, Command::PrioritizeRun { .. }) => {
            live.is_some_and(|run| run.state == RunState::Running && run.work.is_none())
        }
        (Code::RunLive, _) => live.is_some(),
        _ => true,
    }
}

/// The run that a command names, and in which namespace.
fn about(command: &Command) -> Option<(&str, RunId)> {
    match command {
        Command::CancelRun { namespace, run }
        | Command::StopRun { namespace, run, .. }
        | Command::PrioritizeRun { namespace, run, .. }
        | Command::RetryNow { namespace, run } => Some((namespace, *run)),
        Command::RetryRun(retry) => Some((&retry.namespace, retry.run)),
        Command::StartRun(start) => match start.what {
            Started::Again(run) | Started::Letter(run) => Some((&start.namespace, run)),
            Started::Task(_) => None,
        },
        _ => None,
    }
}
