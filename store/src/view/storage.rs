//! Counts bytes: those that a command would write beyond its own size, and those that tasks have stored.

use campanile_model::{Command, RunSource, WorkflowAction};

use super::View;
use crate::StoreResult;
use crate::schema::{self, RunBlob};

impl View {
    /// Returns the size of the stored payload that a retry would copy to its new run, and zero for other commands.
    pub fn copied_bytes(&self, command: &Command) -> StoreResult<usize> {
        let retried = match command.inner() {
            Command::RetryRun(retry) => retry.run,
            Command::StartRun(start) => match start.what {
                RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => run,
                RunSource::Task(_) => return Ok(0),
            },
            Command::Workflow(command) if matches!(command.action, WorkflowAction::Retry(_)) => command.run,
            _ => return Ok(0),
        };
        Ok(self.read().get(schema::RUNS, &schema::run_blob_key(retried, RunBlob::Payload))?.map_or(0, |row| row.len()))
    }
}
