//! Operations on namespaces. Each has its own tasks, names and idempotency keys.

use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::api::{NamespaceState, NamespaceView, Namespaces, PutNamespace};
use campanile_model::secrets::reference;
use campanile_model::{
    AlertRule, Code, Command, DeleteTask, HookSpec, Millis, Namespace, NamespaceChange, NetworkRules, Plugin,
    QueueSettings, Quota, Reply, RunId, SourceRow, TaskName, limits,
};
use campanile_seam::knob;
use campanile_store::{RunKind, RunScope, StoreError, TaskQuery, View};

use futures::{StreamExt, TryStreamExt, future, stream};

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::egress::{Proxies, parse_network};
use crate::error::unexpected_reply;

/// Tasks, runs or keys removed in one step of a deletion.
const DELETE_BATCH: usize = 100;
/// Concurrent writes of a deletion, and the pause after the cluster reports overload.
const DELETE_CONCURRENCY: usize = 16;
pub(super) const OVERLOAD_BACKOFF: Duration = Duration::from_millis(100);
/// How often the leader checks for unfinished deletions.
const DELETION_POLL_INTERVAL: Millis = Millis::from_secs(2);

impl Service {
    /// Lists the namespaces that the caller may read.
    pub async fn list_namespaces(&self, by: &Principal, consistency: Consistency) -> ServiceResult<Namespaces> {
        self.authorize(&op::LIST_NAMESPACES, by, None).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        let namespaces = view.namespaces()?.into_iter().filter(|(name, _)| by.may_read(name));
        Ok(Namespaces {
            items: namespaces.map(|(name, row)| namespace_view(&view, name, &row)).collect::<Result<_, _>>()?,
        })
    }

    pub async fn get_namespace(
        &self,
        by: &Principal,
        name: &str,
        consistency: Consistency,
    ) -> ServiceResult<NamespaceView> {
        self.authorize(&op::GET_NAMESPACE, by, Some(name)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        let Some(row) = view.namespace(name)? else {
            return Err(ServiceError::new(Code::NamespaceNotFound, format!("there is no namespace {name:?}")));
        };
        Ok(NamespaceView { contents: contents(&view, name, &row)?, ..namespace_view(&view, name.to_owned(), &row)? })
    }

    /// Creates or updates a namespace. Also returns whether it is new.
    pub async fn create_namespace(
        &self,
        by: &Principal,
        name: &str,
        PutNamespace { quota, networks }: PutNamespace,
    ) -> ServiceResult<(NamespaceView, bool)> {
        self.authorize(&op::CREATE_NAMESPACE, by, Some(name)).await?;
        check_name(name)?;
        networks.as_ref().map_or(Ok(()), check_networks)?;
        let min = campanile_model::Millis::from_secs(1);
        let max = campanile_model::limits::EVENT_WINDOW_MAX;
        if let Some(window) = quota.and_then(|quota| quota.event_window).filter(|window| !(min..=max).contains(window))
        {
            let message = format!("{window} is not between {min} and {max}");
            return Err(ServiceError::field(Code::LimitExceeded, "quota.event_window", message));
        }
        let change = self.change_namespace(by, Command::CreateNamespace { namespace: name.to_owned() }).await?;
        if let Some(quota) = quota {
            self.write(by, Command::SetQuota { namespace: name.to_owned(), quota }).await?;
        }
        if let Some(networks) = networks {
            self.write(by, Command::SetNetworks { namespace: name.to_owned(), networks }).await?;
        }
        let view = self.get_namespace(&Principal::cluster(), name, Consistency::Linearizable).await?;
        Ok((view, change == NamespaceChange::Created))
    }

    /// Deletes a namespace. With `force`, it stops accepting tasks, and its tasks and runs are first deleted and
    /// cancelled in batches. If this is interrupted, [`Self::finish_deletions`] resumes it.
    pub async fn delete_namespace(&self, by: &Principal, name: &str, force: bool) -> ServiceResult<()> {
        self.authorize(&op::DELETE_NAMESPACE, by, Some(name)).await?;
        if !force && name != campanile_model::DEFAULT_NAMESPACE {
            self.barrier(Consistency::Linearizable).await?;
            check_empty(&self.view(), name)?;
        }
        let delete = Command::DeleteNamespace { namespace: name.to_owned(), force, max_keys: DELETE_BATCH as u32 };
        match self.change_namespace(by, delete).await? {
            NamespaceChange::Deleted => Ok(()),
            // The caller was authorized to start the deletion. The cluster does the rest, which needs no permissions in
            // the namespace.
            _ => self.finish_deletion(name).await.map_err(deletion_in_progress),
        }
    }

    /// Continues a deletion until the namespace is gone. Leaves a new namespace of the same name alone.
    async fn finish_deletion(&self, name: &str) -> ServiceResult<()> {
        loop {
            match self.empty_namespace(name).await {
                // Back off for other writers.
                Err(ServiceError(rejection)) if rejection.code == Code::Overloaded => {
                    self.clock.sleep(OVERLOAD_BACKOFF).await
                }
                emptied => emptied?,
            }
            let finish = Command::FinishNamespace { namespace: name.to_owned(), max_keys: DELETE_BATCH as u32 };
            if self.change_namespace(&Principal::cluster(), finish).await? != NamespaceChange::Closing {
                return Ok(());
            }
        }
    }

    /// On the leader, finishes interrupted deletions: the caller may disconnect before the task or the namespace is
    /// gone. Never returns.
    pub async fn finish_deletions(self) -> Result<(), StoreError> {
        let mut leadership = self.replica.leadership();
        loop {
            self.clock.sleep(knob!(GcInterval, DELETION_POLL_INTERVAL).to_std()).await;
            if !leadership.borrow_and_update().is_leader {
                continue;
            }
            for task in self.view().deletions()? {
                if let Err(ServiceError(rejection)) = self.finish_task_deletion(task).await {
                    tracing::debug!(%task, %rejection, "cannot finish deleting a task; will retry");
                }
            }
            for (name, _) in self.view().namespaces()?.into_iter().filter(|(_, row)| row.closing) {
                if let Err(ServiceError(rejection)) = self.finish_deletion(&name).await {
                    tracing::debug!(%name, %rejection, "cannot finish deleting a namespace; will retry");
                }
            }
        }
    }

    /// Deletes one batch of the namespace's tasks with their runs. When no task remains, cancels the runs of tasks
    /// deleted earlier.
    async fn empty_namespace(&self, name: &str) -> ServiceResult<()> {
        self.barrier(Consistency::Linearizable).await?;
        let cluster = &Principal::cluster();
        let view = self.view();
        let namespace = name.to_owned();
        if view.namespace(name)?.is_none_or(|row| !row.closing) {
            return Ok(());
        }
        for task in view.tasks(&view.deletions()?)?.into_iter().flatten() {
            if task.namespace == name {
                self.finish_task_deletion(task.id).await?;
            }
        }
        let query = TaskQuery { namespace: namespace.clone(), max: DELETE_BATCH, ..TaskQuery::default() };
        let tasks = self.read(name, move |view| Ok(view.list_tasks(&query)?.items)).await?;
        let mut commands: Vec<Command> = tasks
            .iter()
            .map(|task| {
                // Delete by id: the name may refer to another task by then.
                let task = TaskName { namespace: namespace.clone(), name: task.id.to_string() };
                Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs: true, only_closes: false })
            })
            .collect();
        if commands.is_empty() && self.view().namespace(name)?.is_some_and(|row| row.counts.live_runs > 0) {
            let runs = self.remaining_runs(name.to_owned()).await?;
            let cancel = |run| Command::CancelRun { namespace: namespace.clone(), run };
            commands = runs.into_iter().map(cancel).collect();
        }
        // Propose each command separately: together they may exceed the size of an entry. The next pass handles
        // whatever changes meanwhile.
        let writes = stream::iter(commands).map(|command| self.write_all(cluster, vec![command]));
        writes.buffer_unordered(DELETE_CONCURRENCY).try_for_each(|_| future::ready(Ok(()))).await
    }

    /// Returns up to [`DELETE_BATCH`] live runs of the namespace.
    async fn remaining_runs(&self, name: String) -> ServiceResult<Vec<RunId>> {
        let namespace = name.clone();
        let runs = self.read(&namespace, move |view| {
            let mut found = Vec::new();
            for run in view.runs_in(RunScope::new(&name, &RunKind::LIVE), None)? {
                let run = run?;
                found.extend(view.task(run.task)?.filter(|task| task.namespace == name).map(|_| run.id));
                if found.len() == DELETE_BATCH {
                    break;
                }
            }
            Ok(found)
        });
        runs.await
    }

    async fn change_namespace(&self, by: &Principal, command: Command) -> ServiceResult<NamespaceChange> {
        match self.write(by, command).await? {
            Reply::Namespace(change) => Ok(change),
            other => Err(unexpected_reply(&other, "a change of a namespace")),
        }
    }
}

/// Turns a retryable error into `outcome_unknown`, because the leader finishes the deletion without another request.
fn deletion_in_progress(error: ServiceError) -> ServiceError {
    if !error.0.code.is_retryable() {
        return error;
    }
    let message = format!("the namespace accepts no new tasks and is being deleted: {}", error.0.message);
    ServiceError::new(Code::OutcomeUnknown, message)
}

fn namespace_view(view: &View, name: String, row: &Namespace) -> ServiceResult<NamespaceView> {
    let jobs = view.job_counts(&name)?;
    Ok(NamespaceView {
        name,
        state: if row.closing { NamespaceState::Deleting } else { NamespaceState::Active },
        created_at: (row.created_at.as_millis() > 0).then_some(row.created_at),
        tasks: row.counts.tasks,
        live_runs: row.counts.live_runs,
        idempotency_keys: row.counts.idempotency_keys,
        quota: Some(row.quota()).filter(|quota| *quota != Quota::default()),
        networks: row.networks.as_deref().cloned(),
        delayed_runs: jobs.delayed,
        long_idempotency_keys: jobs.long_keys,
        dead_letters: jobs.failed,
        dead_letter_bytes: jobs.failed_bytes,
        dead_letters_evicted: jobs.evicted,
        dead_letters_expired: jobs.expired,
        contents: BTreeMap::new(),
    })
}

/// Counts what the deletion of a namespace would destroy, by kind.
fn contents(view: &View, name: &str, row: &Namespace) -> ServiceResult<BTreeMap<String, u64>> {
    let jobs = view.job_counts(name)?;
    let queues = view.queues(name)?.into_values().filter(|queue| queue.settings != QueueSettings::default());
    let grants = view.tokens()?.into_iter().flat_map(|(_, token)| token.grants);
    let counts = [
        ("tasks", row.counts.tasks),
        ("live_runs", row.counts.live_runs),
        ("delayed_runs", jobs.delayed),
        ("dead_letters", jobs.failed),
        ("secrets", view.secrets(name)?.len() as u64),
        ("calendars", view.count_calendars(name)?),
        ("alert_rules", view.all_named::<AlertRule>(Some(name))?.len() as u64),
        ("hooks", view.all_named::<HookSpec>(Some(name))?.len() as u64),
        ("sources", view.all_named::<SourceRow>(Some(name))?.len() as u64),
        ("plugins", view.all_named::<Plugin>(Some(name))?.len() as u64),
        ("queue_settings", queues.count() as u64),
        ("token_grants", grants.filter(|grant| grant.namespace.as_deref() == Some(name)).count() as u64),
    ];
    Ok(counts.into_iter().filter(|(_, count)| *count > 0).map(|(kind, count)| (kind.to_owned(), count)).collect())
}

/// Rejects the deletion of a namespace that has contents, unless that deletion has already begun.
fn check_empty(view: &View, name: &str) -> ServiceResult<()> {
    let Some(row) = view.namespace(name)?.filter(|row| !row.closing) else { return Ok(()) };
    let counts = contents(view, name, &row)?.into_iter();
    let counts: Vec<_> = counts.map(|(kind, count)| format!("{}: {count}", kind.replace('_', " "))).collect();
    if counts.is_empty() {
        return Ok(());
    }
    let message = format!("namespace {name:?} is not empty ({}); use force to delete all that", counts.join(", "));
    Err(ServiceError::new(Code::NamespaceNotEmpty, message))
}

/// Validates a namespace's network rules and proxy.
fn check_networks(rules: &NetworkRules) -> ServiceResult<()> {
    for (field, nets) in [("networks.allow", &rules.allow), ("networks.deny", &rules.deny)] {
        if nets.len() > limits::NETWORKS {
            let message = format!("there are {} networks, the limit is {}", nets.len(), limits::NETWORKS);
            return Err(ServiceError::field(Code::LimitExceeded, field, message));
        }
        if let Some((index, net)) = nets.iter().enumerate().find(|(_, net)| parse_network(net).is_none()) {
            let message = format!("{net:?} is not a network such as 10.0.0.0/8");
            return Err(ServiceError::field(Code::InvalidField, format!("{field}[{index}]"), message));
        }
    }
    let proxy = rules.proxy.as_deref().map_or(Ok(()), check_proxy);
    proxy.map_err(|why| ServiceError::field(Code::InvalidField, "networks.proxy", why))
}

/// Validates a proxy URL. A password must be a secret placeholder, because anyone who can read the namespace or a
/// node's disk sees the URL.
fn check_proxy(url: &str) -> Result<(), String> {
    let user = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    let password = user.and_then(|(user, _)| user.split_once(':')).map(|(_, password)| password);
    let Some(password) = password else { return Proxies::all(url).map(drop) };
    if reference(password).is_none() {
        let example = "http://user:{{ secrets.proxy }}@proxy.example:3128";
        return Err(format!(
            "the password would be visible to others: store it in a secret of the namespace, as in {example}"
        ));
    }
    Proxies::all(&url.replacen(password, "secret", 1)).map(drop)
}

/// Validates a namespace name. It must be safe in a path, a header and a log line.
fn check_name(name: &str) -> ServiceResult<()> {
    if name.len() > limits::NAMESPACE_BYTES {
        let message = format!("the name has {} bytes, the limit is {}", name.len(), limits::NAMESPACE_BYTES);
        return Err(ServiceError::field(Code::LimitExceeded, "namespace", message));
    }
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !name.chars().all(allowed) || !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        let message =
            format!("{name:?} is not a valid namespace name: use a-z, 0-9 and - and start with a letter or digit");
        return Err(ServiceError::field(Code::InvalidField, "namespace", message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_password_must_be_a_secret_placeholder() {
        for fine in [
            "http://proxy.example:3128",
            "http://user@proxy.example:3128",
            "http://user:{{ secrets.proxy }}@proxy.example:3128",
        ] {
            assert_eq!(check_proxy(fine), Ok(()), "{fine}");
        }
        let why = check_proxy("http://user:hush@proxy.example:3128").unwrap_err();
        assert!(why.contains("secret") && !why.contains("hush"), "{why}");
        for wrong in
            ["http://user:{{ secrets.proxy }}@", "proxy.example", "http://user:x{{ secrets.proxy }}@proxy.example"]
        {
            assert!(check_proxy(wrong).is_err(), "{wrong}");
        }
    }
}
