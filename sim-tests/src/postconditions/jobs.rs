//! Postconditions of delayed jobs. A job has no run until it is due or cancelled, and then gets exactly one.

use campanile_model::{Command, Reply, RunState, Timestamp, limits};
use campanile_store::schema::{self, IDEM};

use super::stored::PARTITION;
use super::{Step, Tracker, Writes, keys};

pub(super) fn check(step: &Step) {
    if let Command::StartRun(start) = step.command {
        let asked = start.options.as_ref().and_then(|options| options.due).map(|due| due.resolve(step.time));
        let granted = if let Reply::Delayed(_, due_at) = step.reply { Some(*due_at) } else { None };
        // A job that is due now may have to wait behind one that is overdue.
        let is_behind = granted == Some(step.time)
            && asked.is_none_or(|due_at| due_at == step.time)
            && step.before.delayed.values().any(|due_at| *due_at <= step.time);
        step.require_all([
            ("the job is delayed as asked", granted == asked.filter(|due_at| *due_at > step.time) || is_behind),
            ("a delayed job changes no run", granted.is_none() || step.written.runs.is_empty()),
        ]);
    }
    for run in step.new_runs() {
        let due_at = step.before.delayed.get(&run.id);
        let is_cancelled = step.run(run.id).is_some_and(|run| run.state == RunState::Cancelled);
        step.require_of_run(
            run,
            [
                ("exactly the run of a delayed job says so", due_at.is_some() == run.details.submitted_at.is_some()),
                ("the run has the job's due time", due_at.is_none_or(|at| *at == run.due_at)),
                ("the job starts no earlier than it is due", due_at.is_none_or(|at| *at <= step.time) || is_cancelled),
            ],
        );
    }
}

impl Tracker {
    pub(super) fn track_jobs(&mut self, time: Timestamp, command: &Command, reply: &Reply, written: &Writes) {
        match (command, reply) {
            // A repeated request writes nothing.
            (_, Reply::Delayed(job, due_at)) if !written.tasks.is_empty() => _ = self.delayed.insert(job.run, *due_at),
            (Command::RescheduleRun { run, due, .. }, Reply::Run(_)) => {
                _ = self.delayed.insert(*run, due.resolve(time))
            }
            _ => {}
        }
        written.runs.keys().for_each(|run| _ = self.delayed.remove(run));
        written.stored.with_prefix(IDEM, &[]).for_each(|(key, _)| _ = self.long_keys.remove(key));
        let is_long = keys::ttl_of(command).is_some_and(|ttl| ttl > limits::IDEMPOTENCY_TTL);
        if let Some((namespace, idempotency)) = keys::idempotency_of(command).filter(|_| is_long) {
            self.long_keys.insert(schema::namespaced_key(PARTITION, namespace, &idempotency.key));
        }
    }
}
