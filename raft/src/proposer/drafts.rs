//! Prepares proposals, and combines them into entries. This reads the state, and may take long.

use std::ops::Range;

use campanile_model::{Code, Command, Entry, Level, Rejection, Timestamp, limits};
use campanile_store::View;

use super::lanes::{Job, Lane, ProposeResponse};
use super::{Prepare, Prepared};
use crate::types::Content;

/// The maximum weight of an entry: the ids that it may allocate (of 65,536 possible), each with its rows. Heavier
/// batches are split, so that applying one entry never blocks later ones for seconds.
const ENTRY_WEIGHT: usize = 60_000;

/// An entry that is ready for the log.
pub struct ReadyEntry {
    pub content: Content,
    pub commands: usize,
    /// Each job, with the range of the entry's replies that belongs to it.
    pub jobs: Vec<(Job, Range<usize>)>,
}

impl ReadyEntry {
    /// Returns the lanes that the jobs came from. Jobs of one lane are adjacent.
    pub fn lanes(&self) -> Vec<Lane> {
        let mut lanes: Vec<Lane> = self.jobs.iter().map(|(job, _)| job.lane).collect();
        lanes.dedup();
        lanes
    }
}

/// An entry under construction.
#[derive(Default)]
pub struct Draft {
    commands: Vec<Command>,
    weight: usize,
    copied_bytes: usize,
    jobs: Vec<(Job, Range<usize>)>,
}

impl Draft {
    /// Returns an entry for which no job waits.
    pub fn of(commands: Vec<Command>) -> Self {
        Self { commands, ..Self::default() }
    }

    fn add(&mut self, job: Job, prepared: Prepared) {
        let offset = self.commands.len();
        let replies = prepared.replies.start + offset..prepared.replies.end + offset;
        self.commands.extend(prepared.commands);
        self.jobs.push((job, replies));
    }

    /// Returns `None` if the draft is empty.
    pub fn encode(self, time: Timestamp, level: Level) -> Option<ReadyEntry> {
        let commands = self.commands.len();
        let entry = Entry { time, commands: self.commands };
        (commands > 0).then(|| ReadyEntry { content: Content::new(&entry, level), commands, jobs: self.jobs })
    }
}

/// Returns the entries of these jobs, usually one. Responds to the jobs that have nothing to append.
pub fn prepare_entries(prepare: &dyn Prepare, view: &View, time: Timestamp, jobs: Vec<Job>) -> Vec<ReadyEntry> {
    let mut entries = Vec::new();
    let mut draft = Draft::default();
    for mut job in jobs {
        let mut prepared = match prepare.prepare(view, time, job.pending()) {
            Ok(prepared) => prepared,
            Err(rejection) => {
                job.refuse(ProposeResponse::Rejected(rejection));
                continue;
            }
        };
        job.reject_commands(std::mem::take(&mut prepared.rejected));
        let expected = job.pending_len();
        if expected == 0 {
            job.respond_with_replies();
            continue;
        }
        if prepared.replies.len() != expected || prepared.replies.end > prepared.commands.len() {
            let message = format!("preparation names {} replies for {expected} commands", prepared.replies.len());
            job.refuse(ProposeResponse::Rejected(Rejection::new(Code::Internal, message)));
            continue;
        }
        let weight: usize = prepared.commands.iter().map(Command::weight).sum();
        if weight > ENTRY_WEIGHT {
            let message = format!("one proposal affects {weight} ids and runs; the limit is {ENTRY_WEIGHT}");
            job.refuse(ProposeResponse::Rejected(Rejection::new(Code::LimitExceeded, message)));
            continue;
        }
        // A failed read stops the node.
        let copied_bytes: usize = prepared.commands.iter().flat_map(|command| view.copied_bytes(command)).sum();
        if draft.weight + weight > ENTRY_WEIGHT || draft.copied_bytes + copied_bytes > limits::COPIED_BYTES {
            entries.extend(std::mem::take(&mut draft).encode(time, view.level()));
        }
        draft.weight += weight;
        draft.copied_bytes += copied_bytes;
        draft.add(job, prepared);
    }
    entries.extend(draft.encode(time, view.level()));
    entries
}

#[cfg(test)]
mod tests {
    use campanile_model::{DeleteTask, TaskName};

    use super::*;

    #[test]
    fn deletes_that_cancel_runs_are_split_across_entries() {
        let delete = |cancel_runs| {
            let task = TaskName { namespace: "default".into(), name: "a".into() };
            Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs, only_closes: false })
        };
        let entry = |cancel_runs| Lane::Api.entry_commands() * delete(cancel_runs).weight();
        assert!(entry(false) <= ENTRY_WEIGHT);
        assert!(
            entry(true) > ENTRY_WEIGHT,
            "otherwise one entry could cancel ten thousand runs for each of its commands"
        );
    }
}
