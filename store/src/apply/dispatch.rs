//! Routes each command to its handler.

use campanile_model::{Command, Reply};

use super::context::{Apply, ApplyError};
use crate::error::StoreResult;

impl<'a> Apply<'a> {
    /// Dispatches a command to its handler. A rejection becomes a reply; only storage errors are returned as errors.
    pub fn command(&mut self, command: &Command) -> StoreResult<Reply> {
        let result = match command {
            Command::PutTask(put) => self.put_task(put),
            Command::PauseTask(pause) => self.pause_task(pause),
            Command::ResumeTask(resume) => self.resume_task(resume, false),
            Command::ResumeSkipping(resume) => self.resume_task(resume, true),
            Command::DeleteTask(delete) => self.delete_task(delete),
            Command::TriggerTask(trigger) => self.trigger_task(trigger),
            Command::CancelRun { namespace, run } => self.cancel_run(namespace, *run),
            Command::Fire { lines: items } => self.fire(items),
            Command::Outcomes { lines: items } => self.handle_outcomes(items),
            Command::Attempts { lines: items } => self.handle_attempts(items),
            Command::NodeUp { node, incarnation, shards } => self.node_up(*node, *incarnation, shards),
            Command::NodeLost { node, shards } => self.node_lost(*node, shards),
            Command::MoveShards { shards } => self.handle_move_shards(shards),
            Command::NodeRemoved { node } => self.node_removed(*node),
            Command::TrimTimers { before } => self.trim_timers(*before),
            Command::TrimLedger { task, before, max_lines } => self.trim_ledger(*task, *before, *max_lines),
            Command::ExpireTask { task, max_lines } => self.expire_task(*task, *max_lines),
            Command::ExpireKeys { before, max_keys } => self.expire_keys(*before, *max_keys),
            Command::PostponeTimer { task, version, wake_at } => self.postpone_timer(*task, *version, *wake_at),
            Command::RaiseLevel { to } => self.raise_level(*to),
            Command::CreateNamespace { namespace } => self.create_namespace(namespace),
            Command::FinishNamespace { namespace, max_keys } => self.finish_namespace(namespace, *max_keys),
            Command::DeleteNamespace { namespace, force, max_keys } => {
                self.delete_namespace(namespace, *force, *max_keys)
            }
            Command::PutQueue { namespace, queue, settings } => self.put_queue(namespace, queue, *settings),
            Command::DeleteQueue { namespace, queue } => self.delete_queue(namespace, queue),
            Command::Claim(claim) => self.handle_claim(claim),
            Command::StoreSteps(store) => self.store_steps(store),
            Command::Beat(beat) => self.handle_beat(beat),
            Command::Complete(complete) => self.handle_complete(complete),
            Command::RetryRun(retry) => self.retry_run(retry),
            Command::ForgetDead { namespace, runs } => self.forget_dead(namespace, runs),
            Command::HearWorkers { workers } => self.hear_workers(workers),
            Command::ForgetWorkers { workers } => self.forget_workers(workers),
            Command::ForgetWorker { worker } => self.forget_worker(worker),
            Command::ReportMachine { worker, report } => self.report_machine(worker, report),
            Command::OrderWorker { worker, spares_backups, order } => {
                self.order_worker(worker, *order, *spares_backups)
            }
            Command::StartRun(start) => self.handle_start_run(start),
            Command::StopRun { namespace, run, within } => self.handle_stop_run(namespace, *run, *within),
            Command::PrioritizeRun { namespace, run, priority } => self.prioritize_run(namespace, *run, *priority),
            Command::RetryNow { namespace, run } => self.retry_now(namespace, *run),
            Command::Workflow(command) => self.handle_workflow_command(command),
            Command::Evaluations { items } => self.handle_evaluations(items),
            Command::PutCalendar { namespace, name, calendar } => self.put_calendar(namespace, name, calendar),
            Command::DeleteCalendar { namespace, name } => self.delete_calendar(namespace, name),
            Command::RearmTasks { namespace, calendar, revision, items, after } => {
                self.rearm_tasks(namespace, calendar, *revision, items, *after)
            }
            Command::StartBackfill(start) => self.start_backfill(start),
            Command::CancelBackfill { task, id } => self.cancel_backfill(task, *id),
            Command::AdvanceBackfill { task } => self.advance_backfill(*task),
            Command::IndexRuns { max_runs } => self.index_runs(*max_runs),
            Command::ContinueDeletion { task } => self.continue_deletion(*task),
            Command::EraseRuns { namespace, cancel, erase } => self.erase_runs(namespace, cancel, erase),
            Command::AddQueueToSet { namespace, queue, set } => self.add_queue_to_set(namespace, queue, set),
            Command::EventAction { namespace, action } => self.handle_event_action(namespace, action),
            Command::EventStep { namespace, step } => self.handle_event_step(namespace, step),
            Command::SetBroker { name, broker } => self.set_broker(name, broker.as_deref()),
            Command::ResumeCluster => self.resume_cluster(),
            Command::ClusterStep(step) => self.handle_cluster_step(step),
            Command::CompactLedger { task, entries, before } => self.compact_ledger(*task, entries, *before),
            Command::StartDelayed { timers } => self.start_delayed(timers),
            Command::MoveRun { namespace, run } => self.move_run(namespace, *run),
            Command::RescheduleRun { namespace, run, due } => self.reschedule_run(namespace, *run, *due),
            Command::Group { .. } => Ok(Reply::Done),
            Command::By(request) => return self.apply_authenticated(request),
            Command::CreateToken { name, token } => self.create_token(name, token),
            Command::ReplaceFileToken { name, retired, current } => self.replace_file_token(name, **retired, **current),
            Command::RevokeToken { name } => self.revoke_token(name),
            Command::UseTokens { names } => self.use_tokens(names),
            Command::PutSecret { namespace, name, secret, instead_of } => {
                self.put_secret(namespace, name, secret, instead_of.as_ref())
            }
            Command::DeleteSecret { namespace, name } => self.delete_secret(namespace, name),
            Command::SetQuota { namespace, quota } => self.set_quota(namespace, *quota),
            Command::SetNetworks { namespace, networks } => self.set_networks(namespace, networks),
            Command::SealTask { task, version, sealed } => self.seal_task(*task, *version, sealed),
            Command::PutRole { name, role } => self.put_role(name, role),
            Command::DeleteRole { name } => self.delete_role(name),
            Command::Audit { rows } => self.audit(rows),
            Command::TrimAudit { before, kept, max_rows } => self.trim_audit(*before, *kept, *max_rows),
        };
        let reply = match result {
            Ok(reply) => reply,
            Err(ApplyError::Rejected(rejection)) => Reply::Rejected(rejection),
            Err(ApplyError::Failed(error)) => return Err(error),
        };
        self.advance_freed_lines()?;
        Ok(reply)
    }
}
