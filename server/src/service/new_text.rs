//! Refuses what a write would add to a stored definition: text with two readings, and a secret for a new host. What the
//! stored version already has is never refused.

use std::collections::BTreeSet;

use campanile_model::{AlertRule, AlertSpec, CRONTAB_LABEL, Level, Right, TaskName, TaskSpec};

use super::{Consistency, Principal, Service, ServiceResult};
use crate::definition::{Definition, ambiguities};
use crate::secrets::redact::host_and_port;

/// Named secrets, each with a URL that gets it.
type Sent<'a> = BTreeSet<(&'a str, &'a str)>;

fn may_write_secrets(by: &Principal, namespace: &str) -> bool {
    by.check(Right::Operate, Some(namespace)).is_ok()
}

/// Returns whether [`Service::check_new_text`] reads the task's stored version, and so needs a barrier first.
pub(super) fn needs_stored_version(by: &Principal, namespace: &str, definition: &Definition) -> bool {
    !definition.ambiguities.is_empty()
        || (!may_write_secrets(by, namespace) && !definition.spec().sent_secrets().is_empty())
}

impl Service {
    pub(super) fn check_new_text(&self, by: &Principal, task: &TaskName, definition: &Definition) -> ServiceResult<()> {
        if !needs_stored_version(by, &task.namespace, definition) {
            return Ok(());
        }
        let mut stored = self.opened_definition(task)?;
        // An imported line has no ambiguities, but its text stays acceptable without the label.
        stored.iter_mut().for_each(|spec| _ = spec.labels.remove(CRONTAB_LABEL));
        let known = stored.as_mut().map(ambiguities).unwrap_or_default();
        if let Some(new) = definition.ambiguities.iter().find(|new| known.iter().all(|old| old.text != new.text)) {
            return Err(new.rejection.clone().into());
        }
        let before = stored.as_ref().map(TaskSpec::sent_secrets).unwrap_or_default();
        self.check_secret_hosts(by, &task.namespace, &definition.spec().sent_secrets(), &before)
    }

    /// Like [`Self::check_new_text`], for an alert rule.
    pub(super) async fn check_new_receivers(
        &self,
        by: &Principal,
        namespace: &str,
        name: &str,
        spec: &AlertSpec,
    ) -> ServiceResult<()> {
        if may_write_secrets(by, namespace) {
            return Ok(());
        }
        self.barrier(Consistency::Linearizable).await?;
        let stored = self.view().named::<AlertRule>(namespace, name)?;
        let before = stored.as_ref().map(|rule| rule.spec.sent_secrets()).unwrap_or_default();
        self.check_secret_hosts(by, namespace, &spec.sent_secrets(), &before)
    }

    /// Returns a task's current definition, with the sealed values that this node can open.
    fn opened_definition(&self, task: &TaskName) -> ServiceResult<Option<TaskSpec>> {
        let view = self.view();
        let current = if task.name.is_empty() { None } else { view.find_task(task)? };
        let Some(current) = current else { return Ok(None) };
        let mut spec = view.spec(current.id, current.version)?;
        for (_, text) in spec.iter_mut().flat_map(|spec| spec.secrets_mut(Level::NEWEST)) {
            *text = self.vault.open(text).unwrap_or_default();
        }
        Ok(spec)
    }

    /// A caller who chooses the host that gets a secret can read it, unless the secret lists its hosts.
    fn check_secret_hosts(&self, by: &Principal, namespace: &str, sent: &Sent, before: &Sent) -> ServiceResult<()> {
        let Err(mut refused) = by.check(Right::Operate, Some(namespace)) else { return Ok(()) };
        let known: BTreeSet<_> = before.iter().map(|(name, url)| (*name, host_and_port(url))).collect();
        let view = self.view();
        for (name, url) in sent {
            // A URL that is one secret as a whole has a host that the caller has not chosen.
            let Some((host, port)) = host_and_port(url) else { continue };
            let is_new = !known.contains(&(*name, Some((host.clone(), port))));
            if is_new && view.secret(namespace, name)?.is_some_and(|secret| secret.hosts.is_empty()) {
                refused.0.message += &format!(
                    "; this would send secret {name:?} to the new host {host}:{port}, which needs that permission unless \
                     the secret lists its hosts, as after `campanile secret set {name} --host {host}`"
                );
                return Err(refused);
            }
        }
        Ok(())
    }
}
