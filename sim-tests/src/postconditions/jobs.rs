//! Postconditions of delayed jobs. A job has no run until it is due or cancelled, and then gets exactly one.

use campanile_model::{Command, Reply, RunSource, RunState, Timestamp, limits};
use campanile_store::schema::{self, IDEM};

use super::{Step, Tracker, Writes, keys};

pub(super) fn check(step: &Step) {
    if let Command::StartRun(start) = step.command
        && !matches!(step.reply, Reply::Deduplicated(_))
    {
        // The retry of a job that was cancelled before it was due waits for that time.
        let of_original = match start.what {
            RunSource::Task(_) => None,
            RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => step.old_rows().ended_run(run),
        };
        let asked = start.options.as_ref().and_then(|options| options.due).map(|due| due.resolve(step.time));
        let asked = asked.or(of_original.map(|run| run.due_at).filter(|due_at| *due_at > step.time));
        let granted = if let Reply::Delayed(_, due_at) = step.reply { Some(*due_at) } else { None };
        // A job that is due now may have to wait behind one that is overdue.
        let is_behind = granted == Some(step.time)
            && asked.is_none_or(|due_at| due_at == step.time)
            && step.before.delayed.values().any(|due_at| *due_at <= step.time);
        let are_jobs = step.written.runs.keys().all(|run| step.before.delayed.contains_key(run));
        step.require_all([
            ("the job is delayed as asked", granted == asked.filter(|due_at| *due_at > step.time) || is_behind),
            ("a delayed job changes no run, but may replace a job", granted.is_none() || are_jobs),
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
            (_, Reply::Delayed(job, due_at)) if let Some(task) = written.tasks.last() => {
                self.delayed.insert(job.run, *due_at);
                self.task_of_job.insert(job.run, task.id);
            }
            (Command::RescheduleRun { run, due, .. }, Reply::Run(_)) => {
                _ = self.delayed.insert(*run, due.resolve(time))
            }
            _ => {}
        }
        written.runs.keys().for_each(|run| _ = self.delayed.remove(run));
        written.stored.with_prefix(IDEM, &[]).for_each(|(key, _)| _ = self.long_keys.remove(key));
        let is_long = keys::ttl_of(command).is_some_and(|ttl| ttl > limits::IDEMPOTENCY_TTL);
        if let Some((namespace, idempotency)) = keys::idempotency_of(command).filter(|_| is_long) {
            self.long_keys.insert(schema::namespaced_key(namespace, &idempotency.key));
        }
    }
}
