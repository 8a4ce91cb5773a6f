//! The audit log: the actor behind a command, the action that the command stands for, and the stored row.

use bincode::{Decode, Encode};

use super::access::Right;
use super::codec::Versioned;
use crate::{Code, Command, EventAction, RunSource, Target, WorkflowAction};

/// The caller behind a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Actor {
    /// For example `token:ci`; `file:admin` for a token in the nodes' files; `jwt:corp:anna` for a token from an
    /// issuer; `cluster` for the nodes themselves.
    pub name: String,
    /// The address that the request came from.
    pub from: Option<String>,
    /// The reason that the caller gave, if any.
    pub reason: Option<String>,
    /// The request id that the caller gave, if any.
    pub request: Option<String>,
    /// For a token from an issuer: the caller's groups that affect permissions. For a cluster token: a value that
    /// distinguishes it from later tokens of the same name and, in audit rows, its creator.
    pub groups: Vec<String>,
}

/// The number of audit buckets shared by all callers of one issuer, or by all tokens of one creator.
const BUCKETS_PER_SOURCE: u64 = 64;

impl Actor {
    /// Returns the audit quota bucket that this actor's rows count against.
    ///
    /// Each actor normally has its own. An issuer or a token creator can produce any number of names, so all of those
    /// share a few buckets.
    pub fn audit_bucket(&self) -> u64 {
        // This hash must never change: every node has to compute the same bucket.
        let hash = |text: &str| xxhash_rust::xxh3::xxh3_64(text.as_bytes());
        let source = match self.name.strip_prefix("jwt:").and_then(|name| name.split_once(':')) {
            Some((issuer, _)) => Some(issuer),
            // Only the creator's name has a colon; the value that distinguishes tokens of the same name has none.
            None => self.groups.iter().map(String::as_str).find(|group| group.contains(':')),
        };
        match source {
            Some(source) => {
                hash(source) / BUCKETS_PER_SOURCE * BUCKETS_PER_SOURCE + hash(&self.name) % BUCKETS_PER_SOURCE
            }
            None => hash(&self.name),
        }
    }
}

/// A command with its actor, so that the leader can check the actor's permissions again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Authenticated {
    pub by: Actor,
    pub command: Command,
}

/// Describes a client's command: the permission that it requires and what the audit log records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditAction<'c> {
    /// The action's name, such as `put_task`.
    pub did: &'static str,
    pub right: Right,
    pub namespace: Option<&'c str>,
    /// The task, run, queue or other resource that the command acts on.
    pub to: String,
}

impl Command {
    /// Describes the command for authorization and audit. Returns `None` for commands that only the cluster issues.
    pub fn audit_action(&self) -> Option<AuditAction<'_>> {
        use Right::{Access, Namespaces, Operate, Plugins, Run, Work, Write};
        let (did, right, namespace, to) = match self {
            Self::PutTask(put) => ("put_task", Write, &put.task.namespace, put.task.name.clone()),
            Self::PauseTask(pause) => ("pause_task", Write, &pause.task.namespace, pause.task.name.clone()),
            Self::ResumeTask(resume) | Self::ResumeSkipping(resume) => {
                ("resume_task", Write, &resume.task.namespace, resume.task.name.clone())
            }
            Self::DeleteTask(delete) => ("delete_task", Write, &delete.task.namespace, delete.task.name.clone()),
            Self::TriggerTask(trigger) => ("trigger_task", Run, &trigger.task.namespace, trigger.task.name.clone()),
            Self::StartRun(start) => match &start.what {
                RunSource::Task(name) => ("trigger_task", Run, &start.namespace, name.clone()),
                RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => {
                    ("retry_run", Run, &start.namespace, run.to_string())
                }
            },
            Self::RetryRun(retry) => ("retry_run", Run, &retry.namespace, retry.run.to_string()),
            Self::CancelRun { namespace, run } | Self::StopRun { namespace, run, .. } => {
                ("cancel_run", Run, namespace, run.to_string())
            }
            Self::PrioritizeRun { namespace, run, .. } => ("prioritize_run", Run, namespace, run.to_string()),
            Self::RescheduleRun { namespace, run, .. } => ("reschedule_run", Run, namespace, run.to_string()),
            Self::MoveRun { namespace, run } => ("move_run", Write, namespace, run.to_string()),
            Self::RetryNow { namespace, run } => ("retry_run_now", Run, namespace, run.to_string()),
            Self::Workflow(command) => {
                let namespace = &command.namespace;
                let run = command.run;
                match &command.action {
                    WorkflowAction::Pause => ("pause_run", Run, namespace, run.to_string()),
                    WorkflowAction::Resume => ("resume_run", Run, namespace, run.to_string()),
                    WorkflowAction::ForceCancel => ("cancel_run", Run, namespace, run.to_string()),
                    WorkflowAction::Signal { step, .. }
                    | WorkflowAction::SignalWithComment { step, .. }
                    | WorkflowAction::SignalWithKey { step, .. } => {
                        ("signal_step", Run, namespace, format!("{run}/{step}"))
                    }
                    WorkflowAction::Reject { step, .. } => ("reject_step", Run, namespace, format!("{run}/{step}")),
                    WorkflowAction::FailStep { step, .. } => ("reject_step", Write, namespace, format!("{run}/{step}")),
                    WorkflowAction::Settle(settle) => {
                        let step = settle.step.as_ref().map(|step| format!("/{step}")).unwrap_or_default();
                        let item = settle.item.map(|item| format!("[{item}]")).unwrap_or_default();
                        let undo = if settle.undo { " undo" } else { "" };
                        let not = if settle.made { "" } else { "not " };
                        ("settle_run", Write, namespace, format!("{run}{step}{item}{undo} as {not}made"))
                    }
                    WorkflowAction::Retry(_) => ("retry_run", Run, namespace, run.to_string()),
                }
            }
            Self::PutCalendar { namespace, name, .. } => ("put_calendar", Write, namespace, name.clone()),
            Self::DeleteCalendar { namespace, name } => ("delete_calendar", Write, namespace, name.clone()),
            Self::StartBackfill(start) => ("backfill_task", Run, &start.task.namespace, start.task.name.clone()),
            Self::CancelBackfill { task, .. } => ("cancel_backfill", Run, &task.namespace, task.name.clone()),
            Self::AddQueueToSet { namespace, queue, .. } => ("add_queue_to_set", Operate, namespace, queue.clone()),
            Self::EventAction { namespace, action } => match &**action {
                EventAction::Send(events) => match &events[..] {
                    [event] => ("send_events", Run, namespace, event.kind.clone()),
                    events => ("send_events", Run, namespace, format!("{} events", events.len())),
                },
                EventAction::SetHook { name, hook: Some(_) } => ("put_hook", Operate, namespace, name.clone()),
                EventAction::SetHook { name, hook: None } => ("delete_hook", Operate, namespace, name.clone()),
                EventAction::SetSource { name, source: Some(_) } => ("put_source", Write, namespace, name.clone()),
                EventAction::SetSource { name, source: None } => ("delete_source", Write, namespace, name.clone()),
                EventAction::SetAlert { name, spec: Some(_) } => ("put_alert", Write, namespace, name.clone()),
                EventAction::SetAlert { name, spec: None } => ("delete_alert", Write, namespace, name.clone()),
                EventAction::SilenceAlert { name, span: Some(_) } => ("silence_alert", Write, namespace, name.clone()),
                EventAction::SilenceAlert { name, span: None } => ("unsilence_alert", Write, namespace, name.clone()),
                EventAction::InstallPlugin { name, version, .. } => {
                    ("put_plugin", Plugins, namespace, format!("{name}@{}", version.name))
                }
                EventAction::Receive { hook, .. } => ("receive_hook", Run, namespace, hook.clone()),
                EventAction::SeekSource { name, .. } => ("seek_source", Write, namespace, name.clone()),
                EventAction::SettleRejected { source, messages } => match messages.first() {
                    Some((_, Some(_))) => ("replay_rejected", Write, namespace, source.clone()),
                    _ => ("purge_rejected", Write, namespace, source.clone()),
                },
                EventAction::CancelMatches { task, .. } => ("cancel_matches", Run, namespace, task.clone()),
                EventAction::ReplayMatches { task, .. } => ("replay_matches", Run, namespace, task.clone()),
                EventAction::DeletePluginVersion { name, version } => {
                    ("delete_plugin", Plugins, namespace, format!("{name}@{version}"))
                }
                EventAction::DeletePlugin { name } => ("delete_plugin", Plugins, namespace, name.clone()),
            },
            Self::ResumeCluster => return Some(AuditAction::cluster_wide("resume_cluster", Right::Cluster, "")),
            Self::SetBroker { name, broker } => {
                let did = if broker.is_some() { "put_broker" } else { "delete_broker" };
                return Some(AuditAction::cluster_wide(did, Right::Cluster, name));
            }
            Self::PutQueue { namespace, queue, .. } => ("put_queue", Operate, namespace, queue.clone()),
            Self::DeleteQueue { namespace, queue } => ("delete_queue", Operate, namespace, queue.clone()),
            Self::ForgetDead { namespace, runs } => {
                ("purge_dead_letters", Operate, namespace, format!("{} runs", runs.len()))
            }
            Self::EraseRuns { namespace, cancel, erase } => {
                ("erase_runs", Operate, namespace, format!("{} runs", cancel.len() + erase.len()))
            }
            Self::OrderWorker { worker, .. } => ("order_worker", Operate, &worker.namespace, worker.name.clone()),
            Self::ForgetWorker { worker } => ("forget_worker", Operate, &worker.namespace, worker.name.clone()),
            Self::ReportMachine { worker, .. } => ("report_machine", Work, &worker.namespace, worker.name.clone()),
            Self::Claim(claim) => ("claim", Work, &claim.worker.namespace, claim.worker.name.clone()),
            Self::StoreSteps(store) => ("store_steps", Work, &store.worker.namespace, store.worker.name.clone()),
            Self::Beat(beat) => ("beat", Work, &beat.worker.namespace, beat.worker.name.clone()),
            Self::Complete(complete) => ("complete", Work, &complete.worker.namespace, complete.worker.name.clone()),
            Self::CreateNamespace { namespace } => ("create_namespace", Namespaces, namespace, String::new()),
            Self::DeleteNamespace { namespace, .. } | Self::FinishNamespace { namespace, .. } => {
                ("delete_namespace", Namespaces, namespace, String::new())
            }
            Self::PutSecret { namespace, name, .. } => ("put_secret", Operate, namespace, name.clone()),
            Self::DeleteSecret { namespace, name } => ("delete_secret", Operate, namespace, name.clone()),
            Self::SetQuota { namespace, .. } => ("set_quota", Namespaces, namespace, String::new()),
            Self::SetNetworks { namespace, .. } => ("set_networks", Namespaces, namespace, String::new()),
            Self::CreateToken { name, .. } => return Some(AuditAction::cluster_wide("create_token", Access, name)),
            Self::RevokeToken { name } => return Some(AuditAction::cluster_wide("revoke_token", Access, name)),
            Self::ReplaceFileToken { name, .. } => {
                return Some(AuditAction::cluster_wide("replace_token", Access, name));
            }
            Self::PutRole { name, .. } => return Some(AuditAction::cluster_wide("put_role", Access, name)),
            Self::DeleteRole { name } => return Some(AuditAction::cluster_wide("delete_role", Access, name)),
            Self::By(authenticated) => return authenticated.command.audit_action(),
            Self::Fire { .. }
            | Self::Outcomes { .. }
            | Self::Attempts { .. }
            | Self::NodeUp { .. }
            | Self::NodeLost { .. }
            | Self::TrimTimers { .. }
            | Self::TrimLedger { .. }
            | Self::ExpireTask { .. }
            | Self::NodeRemoved { .. }
            | Self::ExpireKeys { .. }
            | Self::MoveShards { .. }
            | Self::RaiseLevel { .. }
            | Self::PostponeTimer { .. }
            | Self::HearWorkers { .. }
            | Self::ForgetWorkers { .. }
            | Self::UseTokens { .. }
            | Self::Audit { .. }
            | Self::TrimAudit { .. }
            | Self::Evaluations { .. }
            | Self::RearmTasks { .. }
            | Self::AdvanceBackfill { .. }
            | Self::IndexRuns { .. }
            | Self::ContinueDeletion { .. }
            | Self::CompactLedger { .. }
            | Self::StartDelayed { .. }
            | Self::ClusterStep(_)
            | Self::EventStep { .. }
            | Self::Group { .. }
            | Self::SealTask { .. } => return None,
        };
        Some(AuditAction { did, right, namespace: Some(namespace), to })
    }

    /// Returns the permissions that a `PutTask` needs in addition to `write`.
    pub fn extra_rights(&self) -> Vec<Right> {
        match self {
            Self::PutTask(put) => put.spec.extra_rights(),
            // Problems are about all namespaces.
            Self::EventAction { action, .. }
                if let EventAction::SetAlert { spec: Some(spec), .. } = &**action
                    && matches!(spec.when, crate::AlertCondition::Problems(_)) =>
            {
                vec![Right::Cluster]
            }
            _ => Vec::new(),
        }
    }

    /// Returns the command without its [`Authenticated`] wrapper.
    pub fn inner(&self) -> &Self {
        if let Self::By(authenticated) = self { &authenticated.command } else { self }
    }
}

impl crate::TaskSpec {
    /// Returns the permissions that writing the definition needs in addition to `write`.
    #[doc(hidden)]
    pub fn extra_rights(&self) -> Vec<Right> {
        let is_exec = self.targets().any(|target| matches!(target, Target::Exec(_)));
        let captures = self.targets().any(|target| matches!(target, Target::Http(http) if http.capture));
        let candidates = [
            (is_exec, Right::Exec),
            (self.reaches_denied(), Right::Reach),
            (captures, Right::Capture),
            // A backup has the data of all namespaces.
            (self.backs_up(), Right::Cluster),
        ];
        candidates.into_iter().filter_map(|(is_needed, right)| is_needed.then_some(right)).collect()
    }
}

impl AuditAction<'_> {
    fn cluster_wide(did: &'static str, right: Right, to: &str) -> Self {
        Self { did, right, namespace: None, to: to.to_owned() }
    }
}

/// An audit record of an action that was performed or denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuditRow {
    pub by: Actor,
    /// The action's name, such as `put_task`.
    pub did: String,
    pub namespace: Option<String>,
    /// The resource that was acted on.
    pub to: String,
    /// The task version that the action produced.
    pub version: Option<u32>,
    /// The error code, if the action was denied.
    pub refused: Option<Code>,
    /// How many times the action occurred in quick succession.
    pub count: u32,
}

impl Versioned for AuditRow {
    const NAME: &'static str = "audit row";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExecTarget, HttpTarget, PutMode, PutTask, TaskName, TaskSpec, TaskStatus};

    use std::collections::BTreeSet;

    #[test]
    fn exec_and_denied_networks_need_extra_permissions() {
        let extra_rights = |target: Target, callback: Option<HttpTarget>| {
            let task = TaskName { namespace: "a".into(), name: "b".into() };
            let spec = TaskSpec { callback, ..TaskSpec::plain(Vec::new(), target) };
            let mode = PutMode::Create;
            let begins = TaskStatus::Active;
            let put = PutTask {
                task,
                spec,
                mode,
                begins,
                idempotency: None,
                prepared: None,
                author: None,
                rollback_of: None,
            };
            Command::PutTask(Box::new(put)).extra_rights()
        };
        let webhook = |reach_denied| HttpTarget { reach_denied, ..HttpTarget::new("http://10.0.0.1/") };
        let exec = || Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        assert!(extra_rights(Target::Http(webhook(false)), Some(webhook(false))).is_empty());
        assert_eq!(extra_rights(Target::Http(webhook(true)), None), [Right::Reach]);
        assert_eq!(extra_rights(exec(), Some(webhook(true))), [Right::Exec, Right::Reach]);
    }

    #[test]
    fn more_names_do_not_yield_more_audit_buckets() {
        let bucket = |name: String| Actor { name, ..Actor::default() }.audit_bucket();
        let buckets = |prefix: &str| (0..1000).map(|n| bucket(format!("{prefix}{n}"))).collect::<BTreeSet<_>>();
        assert_eq!((buckets("jwt:corp:anna").len(), buckets("token:ci").len()), (64, 1000));
        assert!(buckets("jwt:corp:").is_disjoint(&buckets("jwt:other:")));
        let created_token =
            |name: String| Actor { name, groups: vec!["0f".into(), "token:boss".into()], ..Actor::default() };
        let created_buckets: BTreeSet<_> =
            (0..1000).map(|n| created_token(format!("token:{n}")).audit_bucket()).collect();
        assert_eq!(created_buckets.len(), 64);
        assert_ne!(bucket("token:ci".into()), bucket("file:ci".into()));
    }
}
