//! Reports what a batch of puts would do, without writing anything.
//!
//! Each put is prepared as the leader would prepare it, and checked against the caller's permissions and the
//! namespace's quota. What only `apply` checks, such as cycles among tasks, shows when the tasks are written.

use std::collections::BTreeSet;

use campanile_model::api::TaskWritten;
use campanile_model::{
    Code, Command, Counts, Namespace, PutTask, Rejection, TaskChange, TaskReply, TaskSpec, TaskStatus,
};
use campanile_seam as seam;
use campanile_store::View;

use super::advice::successor_warnings;
use super::definitions::{Put, write_response};
use super::{Consistency, Principal, Service, ServiceResult};
use crate::leader::prepare::Preparer;

impl Service {
    pub(super) async fn dry_run(
        &self,
        by: &Principal,
        namespace: &str,
        mut puts: Vec<Result<Put, Rejection>>,
        names: &BTreeSet<String>,
    ) -> ServiceResult<Vec<Result<TaskWritten, Rejection>>> {
        self.barrier(Consistency::Linearizable).await?;
        let specs: Vec<&TaskSpec> = puts.iter().flatten().map(|put| &put.command.spec).collect();
        let unmet = self.reference_warnings(namespace, &specs, names).await;
        puts.iter_mut().flatten().zip(unmet).for_each(|(put, unmet)| put.warnings.extend(unmet));
        let preparer = Preparer::new(self.plans.clone(), self.auth.clone(), self.vault.clone(), seam::rng());
        let by = by.clone();
        let vault = self.vault.clone();
        let now = self.clock.now();
        let name = namespace.to_owned();
        let check_all = move |view: &View| {
            let mut row = view.namespace(&name)?.unwrap_or_else(|| Namespace::new(now, Counts::default()));
            let mut check = |Put { command, mut warnings, past }| -> ServiceResult<TaskWritten> {
                let mut command = Command::PutTask(Box::new(command));
                command.extra_rights().into_iter().try_for_each(|right| by.check(right, Some(&name)))?;
                vault.seal_command(&mut command, view.level());
                let Command::PutTask(mut put) = command else { unreachable!("sealing keeps the command's kind") };
                preparer.dry_run(view, now.max(view.time()), &mut put)?;
                let reply = expected_reply(view, &put)?;
                check_quota(&mut row, &put, reply.change)?;
                if reply.change != TaskChange::Unchanged {
                    warnings.extend(reply.next.into_iter().flat_map(|_| past.warnings(&reply)));
                    let successors: Vec<_> = put.spec.successors().map(|(field, name)| (field, name.clone())).collect();
                    warnings.extend(successor_warnings(view, &name, &successors)?);
                }
                if let Some(task) = view.task(reply.id)? {
                    warnings.extend(super::old_queues::warning(view, &task, &put.spec)?);
                }
                Ok(TaskWritten { warnings, ..write_response(&put.task, reply) })
            };
            Ok(puts.into_iter().map(|put| check(put?).map_err(|error| error.0)).collect())
        };
        self.read(namespace, check_all).await
    }
}

/// Returns the reply that `apply` would give to a prepared put. A new task has the id 0.
fn expected_reply(view: &View, put: &PutTask) -> ServiceResult<TaskReply> {
    let prepared = put.prepared.clone().unwrap_or_default();
    let (id, version) = prepared.expected.unwrap_or_default();
    let current = view.task(id)?;
    let change = match current {
        None => TaskChange::Created,
        Some(_) if prepared.unchanged => TaskChange::Unchanged,
        Some(_) => TaskChange::Updated,
    };
    let status = match current.map_or(put.begins, |task| task.status) {
        TaskStatus::Paused => TaskStatus::Paused,
        _ if prepared.next.is_none() && put.spec.can_finish() => TaskStatus::Finished,
        _ => TaskStatus::Active,
    };
    let version = version + u32::from(!prepared.unchanged);
    Ok(TaskReply { id, version, change, status, next: prepared.next, cancelled: 0 })
}

/// Checks a put against the namespace's quota, and counts a new task in `namespace`.
fn check_quota(namespace: &mut Namespace, put: &PutTask, change: TaskChange) -> Result<(), Rejection> {
    let name = &put.task.namespace;
    let quota = namespace.quota();
    if let Some(reason) =
        quota.payload_error(name, put.spec.payload.as_ref()).filter(|_| change != TaskChange::Unchanged)
    {
        return Err(Rejection::new(Code::QuotaExceeded, reason).with_field("payload"));
    }
    let added = Counts { tasks: u64::from(change == TaskChange::Created), ..Counts::default() };
    if let Some(reason) = quota.exceeded(name, namespace.counts, added) {
        return Err(Rejection::new(Code::QuotaExceeded, reason));
    }
    namespace.counts.tasks += added.tasks;
    Ok(())
}
