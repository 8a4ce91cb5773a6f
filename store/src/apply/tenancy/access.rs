//! Applies commands on tokens, roles and secrets, and writes the audit log.
//!
//! This module never authorizes: the receiving node and the leader have both checked the caller's permissions. An audit
//! row is written in the same batch as its change, and no command edits an existing row.

use std::collections::BTreeSet;

use campanile_model::{
    AccessToken, Actor, AuditRow, Authenticated, Code, Command, EventAction, NamespaceChange, Replacement, Reply,
    Right, Role, Rule, Secret, SecretHash, Stored, TaskChange, TaskId, TaskReply, TaskState, Timestamp, built_in_role,
    limits,
};
use campanile_seam::sometimes;

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::engine::Read;
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, AccessCounts, Subspace};

/// The actor name of the nodes themselves. Their commands are not audited: they continue work that was audited when a
/// caller started it.
const CLUSTER: &str = "cluster";

/// Returns whether the command changed something or was rejected. No-ops are not audited, or a client that puts all its
/// tasks every minute would flood the log. Nor is finishing a namespace's deletion, which was audited when it began.
fn is_worth_auditing(command: &Command, reply: &Reply) -> bool {
    match reply {
        Reply::Task(reply) => reply.change != TaskChange::Unchanged,
        Reply::Namespace(change) => {
            *change != NamespaceChange::Unchanged && !matches!(command, Command::FinishNamespace { .. })
        }
        Reply::Stored(change) => *change != campanile_model::Stored::Unchanged,
        Reply::Lines { done: 0 } => !matches!(command, Command::PutCalendar { .. }),
        _ => true,
    }
}

/// Truncates a name to `max_bytes`. A rejected command may carry a name of any length.
fn truncate(name: &str, max_bytes: usize) -> String {
    name[..name.floor_char_boundary(max_bytes)].to_owned()
}

impl Apply<'_> {
    /// Applies a command on behalf of its actor, and audits it.
    pub fn apply_authenticated(&mut self, request: &Authenticated) -> StoreResult<Reply> {
        self.is_external = request.by.name != CLUSTER;
        self.is_repeated = false;
        let needs_caller = matches!(
            request.command,
            Command::TriggerTask(_) | Command::StartRun(_) | Command::RetryRun(_) | Command::Workflow(_)
        ) || (matches!(request.command, Command::EventAction { .. })
            && self.level().has(Rule::Approvals));
        self.caller = (needs_caller && self.is_external).then(|| request.by.name.clone());
        let reply = self.command(&request.command);
        self.is_external = false;
        self.caller = None;
        let reply = reply?;
        let rejection_code = if let Reply::Rejected(rejection) = &reply { Some(rejection.code) } else { None };
        let Some(action) = request.command.audit_action() else { return Ok(reply) };
        // Workers' commands are recorded in their runs instead. A command that conflicts is prepared and proposed
        // again.
        let should_audit =
            action.right != Right::Work && request.by.name != CLUSTER && rejection_code != Some(Code::Conflict);
        let should_audit = should_audit && !self.is_repeated && is_worth_auditing(&request.command, &reply);
        if should_audit {
            let task =
                if let Reply::Task(TaskReply { id, version, .. }) = &reply { Some((id, *version)) } else { None };
            let task_id = task.map(|(id, _)| id.to_string()).unwrap_or_default();
            let resource = if action.to.is_empty() { task_id } else { truncate(&action.to, limits::NAME_BYTES) };
            self.write_audit_row(AuditRow {
                by: request.by.clone(),
                did: action.did.to_owned(),
                namespace: action.namespace.map(|name| truncate(name, limits::NAMESPACE_BYTES)),
                to: resource,
                version: task.map(|(_, version)| version),
                refused: rejection_code,
                count: 1,
            })?;
            match (&request.command, task) {
                (Command::PutTask(put), Some((id, version))) if self.level().has(Rule::SecretUseAudit) => {
                    let name = if put.task.name.is_empty() { id.to_string() } else { put.task.name.clone() };
                    let secrets = put.spec.named_secrets();
                    self.audit_secrets_used(&request.by, &put.task.namespace, &name, Some(version), secrets)?;
                }
                (Command::EventAction { namespace, action }, _)
                    if let EventAction::SetAlert { name, spec: Some(spec) } = &**action
                        && matches!(reply, Reply::Stored(Stored::Created | Stored::Updated))
                        && self.level().has(Rule::AlertSecretAudit) =>
                {
                    let name = format!("alert rule {name}");
                    self.audit_secrets_used(&request.by, namespace, &name, None, spec.named_secrets())?;
                }
                _ => {}
            }
        }
        Ok(reply)
    }

    /// Writes a row for each secret that an alert rule or a new version of a task names.
    fn audit_secrets_used(
        &mut self,
        by: &Actor,
        namespace: &str,
        user: &str,
        version: Option<u32>,
        secrets: BTreeSet<&str>,
    ) -> StoreResult<()> {
        for secret in secrets {
            self.write_audit_row(AuditRow {
                by: by.clone(),
                did: "use_secret".into(),
                namespace: Some(namespace.to_owned()),
                to: format!("{} ({user})", truncate(secret, limits::ACCESS_NAME_BYTES)),
                version,
                refused: None,
                count: 1,
            })?;
        }
        Ok(())
    }

    fn write_audit_row(&mut self, mut row: AuditRow) -> StoreResult<()> {
        self.add_task_name_to_audit(&mut row)?;
        self.add_token_creator(&mut row.by)?;
        let position = self.next_log_position();
        let key = schema::audit_key(self.time, position);
        self.access_counts_mut().rows += 1;
        let bucket = row.by.audit_bucket();
        self.overlay.put(schema::NAMES, schema::audit_index_key(bucket, &key), Vec::new());
        self.adjust_audit_count(bucket, 1);
        schema::put_audit(self.overlay, key, &row);
        Ok(())
    }

    /// Adds the task's name to a row that refers to the task by id, so that a search by name finds the row.
    fn add_task_name_to_audit(&self, row: &mut AuditRow) -> StoreResult<()> {
        let is_task_action = row.did.contains("task") || row.did == "cancel_runs";
        let Some(id) = row.to.parse::<TaskId>().ok().filter(|_| is_task_action) else {
            return Ok(());
        };
        let is_named_in_namespace =
            |task: &TaskState| row.namespace.as_ref() == Some(&task.namespace) && !task.name.is_empty();
        if let Some(task) = schema::task(&self.read(), id)?.filter(is_named_in_namespace) {
            row.to = format!("{} ({id})", task.name);
        }
        Ok(())
    }

    /// Adds the creator of the caller's token to the actor, which selects the audit bucket ([`Actor::audit_bucket`]).
    /// All revoked tokens count as having one creator, or each token that revokes itself would get its own bucket.
    fn add_token_creator(&self, by: &mut Actor) -> StoreResult<()> {
        let Some(name) = by.name.strip_prefix("token:") else { return Ok(()) };
        let creator = match schema::token(&self.read(), &token_key(name))? {
            Some(token) => token.maker().map(str::to_owned),
            None => Some("token:".to_owned()),
        };
        by.groups.extend(creator);
        Ok(())
    }

    /// Returns the counts for updating, and marks them to be written with the batch.
    fn access_counts_mut(&mut self) -> &mut AccessCounts {
        self.cached.access_changed = true;
        &mut self.cached.access
    }

    /// Adjusts a bucket's row count. The count is written once, with the batch, because every command may change it.
    fn adjust_audit_count(&mut self, bucket: u64, change: i64) {
        let rows = self.cached.audit_counts.entry(bucket).or_default();
        *rows = rows.saturating_add_signed(change);
        if *rows == 0 {
            self.cached.audit_counts.remove(&bucket);
        }
        self.cached.changed_audit_buckets.insert(bucket);
    }

    pub fn audit(&mut self, rows: &[AuditRow]) -> ApplyResult {
        rows.iter().try_for_each(|row| self.write_audit_row(row.clone()))?;
        Ok(Reply::Lines { done: rows.len() as u32 })
    }

    /// Removes audit rows that are older than `before` or exceed `max_kept`, and replies with their number. While there
    /// are too many rows, each call trims only the fullest bucket.
    pub fn trim_audit(&mut self, before: Timestamp, max_kept: u64, max_rows: u32) -> ApplyResult {
        let (fullest, max_kept) = self.fullest_audit_bucket(max_kept);
        let prefix = match fullest {
            Some(bucket) => schema::audit_bucket_key(Subspace::AuditIndex, bucket),
            None => schema::subspace_prefix(Subspace::Audit).to_vec(),
        };
        let mut to_remove = Vec::new();
        let mut trimmed_until = std::mem::take(&mut self.cached.audit_trimmed_until);
        for row in
            schema::scan_prefix(&self.read(), schema::NAMES, &prefix, Some(&trimmed_until)).take(max_rows as usize)
        {
            let (scanned, row) = row.map_err(StoreError::from)?;
            let key = scanned.clone();
            let (key, bucket) = match fullest {
                Some(bucket) => {
                    (schema::audit_key_from_index(&key).ok_or_else(|| schema::bad_key(schema::NAMES, &key))?, bucket)
                }
                None => (key, schema::decode::<AuditRow>(&row)?.by.audit_bucket()),
            };
            let is_over_limit = self.cached.access.rows - to_remove.len() as u64 > max_kept;
            if !is_over_limit && schema::parse_audit_time(&key).is_none_or(|at| at >= before) {
                break;
            }
            to_remove.push((key, bucket));
            trimmed_until = scanned;
        }
        self.cached.audit_trimmed_until = trimmed_until;
        let done = to_remove.len() as u32;
        if done > 0 {
            self.access_counts_mut().rows -= u64::from(done);
        }
        sometimes!(AuditTrimmed, done > 0);
        sometimes!(AuditCrowded, done > 0 && fullest.is_some());
        for (key, bucket) in to_remove {
            let bucket_key = schema::audit_index_key(bucket, &key);
            // Rows written before buckets existed have no index row.
            if self.read().get(schema::NAMES, &bucket_key).map_err(StoreError::from)?.is_some() {
                self.overlay.delete(schema::NAMES, bucket_key);
                self.adjust_audit_count(bucket, -1);
            }
            self.overlay.delete(schema::NAMES, key);
        }
        Ok(Reply::Lines { done })
    }

    /// Chooses the bucket to trim if there are more than `max_kept` rows, and how many rows are to remain in total.
    /// Each bucket may keep an equal part of `max_kept`, however much the others write. `None` means that the oldest
    /// rows are removed.
    fn fullest_audit_bucket(&self, max_kept: u64) -> (Option<u64>, u64) {
        let rows = self.cached.access.rows;
        if rows <= max_kept {
            return (None, max_kept);
        }
        let counts = &self.cached.audit_counts;
        // Rows written before buckets existed are the oldest. They count as one more bucket.
        let uncounted = rows - counts.values().sum::<u64>();
        let buckets = counts.len() as u64 + u64::from(uncounted > 0);
        let mut fullest = None;
        let mut most_rows = uncounted;
        for (bucket, count) in counts {
            if *count > most_rows {
                fullest = Some(*bucket);
                most_rows = *count;
            }
        }
        let excess = most_rows - max_kept / buckets;
        (fullest, max_kept.max(rows - excess))
    }

    /// Reads all tokens with their keys.
    fn tokens(&self) -> StoreResult<Vec<(Vec<u8>, AccessToken)>> {
        let read = self.read();
        let rows = schema::scan_names(&read, &schema::subspace_prefix(Subspace::Token));
        rows.map(|row| row.map_err(StoreError::from).and_then(|(key, row)| Ok((key, schema::decode(&row)?)))).collect()
    }

    pub fn create_token(&mut self, name: &str, token: &AccessToken) -> ApplyResult {
        let key = token_key(name);
        if schema::token(&self.read(), &key)?.is_some() {
            return reject(
                Code::TokenExists,
                format!("token {name:?} already exists; revoke it or choose another name"),
            );
        }
        let is_full = self.cached.access.tokens >= limits::TOKENS;
        let makes_room = is_full && self.level().has(campanile_model::Rule::ExpiredTokensMakeRoom);
        let expired = if makes_room { self.expired_tokens()? } else { Vec::new() };
        if is_full && expired.is_empty() {
            return reject(
                Code::LimitExceeded,
                format!("the limit of {} tokens is reached; revoke one first", limits::TOKENS),
            );
        }
        for grant in &token.grants {
            if built_in_role(&grant.role).is_none() && self.role(&grant.role)?.is_none() {
                return reject(Code::RoleNotFound, format!("there is no role {:?}", grant.role));
            }
            if let Some(namespace) = &grant.namespace {
                self.check_namespace(namespace)?;
            }
        }
        let token = AccessToken { created_at: self.time, ..token.clone() };
        schema::put_token(self.overlay, key, &token);
        self.access_counts_mut().tokens += 1;
        self.access_counts_mut().tokens -= expired.len() as u64;
        expired.into_iter().for_each(|key| self.overlay.delete(schema::NAMES, key));
        Ok(Reply::Done)
    }

    /// Returns the keys of the tokens that have expired.
    fn expired_tokens(&self) -> StoreResult<Vec<Vec<u8>>> {
        let mut expired = Vec::new();
        for row in schema::scan_names(&self.read(), &schema::subspace_prefix(Subspace::Token)) {
            let (key, value) = row?;
            if schema::decode::<AccessToken>(&value)?.expires_at.is_some_and(|at| at <= self.time) {
                expired.push(key);
            }
        }
        Ok(expired)
    }

    pub fn revoke_token(&mut self, name: &str) -> ApplyResult {
        let key = token_key(name);
        if schema::token(&self.read(), &key)?.is_none() {
            return reject(Code::TokenNotFound, format!("there is no token {name:?}"));
        }
        self.overlay.delete(schema::NAMES, key);
        self.access_counts_mut().tokens -= 1;
        sometimes!(TokenRevoked);
        Ok(Reply::Done)
    }

    pub fn replace_file_token(&mut self, name: &str, retired: SecretHash, current: SecretHash) -> ApplyResult {
        let mut row = schema::token_replacement(&self.read(), name)?
            .unwrap_or(Replacement { retired: Vec::new(), current: retired });
        for hash in [row.current, retired] {
            if hash != current && !row.retired.contains(&hash) {
                row.retired.push(hash);
            }
        }
        if row.retired.len() > limits::RETIRED_SECRETS {
            let message = format!(
                "this token already has {} retired secrets, which is the limit; rename it in the nodes' token files",
                limits::RETIRED_SECRETS
            );
            return reject(Code::LimitExceeded, message);
        }
        schema::put_token_replacement(self.overlay, name, &Replacement { current, ..row });
        Ok(Reply::Done)
    }

    pub fn use_tokens(&mut self, names: &[String]) -> ApplyResult {
        let mut done = 0;
        for name in names {
            let key = token_key(name);
            if let Some(token) = schema::token(&self.read(), &key)? {
                schema::put_token(self.overlay, key, &AccessToken { used_at: Some(self.time), ..token });
                done += 1;
            }
        }
        Ok(Reply::Lines { done })
    }

    pub fn put_secret(
        &mut self,
        namespace: &str,
        name: &str,
        secret: &Secret,
        expected: Option<&String>,
    ) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let key = schema::subspace_key(Subspace::Secret, namespace, name);
        let prefix = schema::subspace_key(Subspace::Secret, namespace, "");
        let existing = schema::secret(&self.read(), &key)?;
        if expected.is_some() && existing.as_ref().map(|existing| &existing.value) != expected {
            return Ok(Reply::Done);
        }
        let is_new = existing.is_none();
        if is_new && schema::scan_names(&self.read(), &prefix).count() >= limits::SECRETS {
            return reject(
                Code::LimitExceeded,
                format!("the namespace has reached its limit of {} secrets; delete one first", limits::SECRETS),
            );
        }
        schema::put_secret(self.overlay, key, secret);
        Ok(Reply::Done)
    }

    /// Replaces encrypted values in one version of a task with their re-encrypted forms. Replies with the number of
    /// values found and replaced.
    pub fn seal_task(&mut self, task: TaskId, version: u32, sealed: &[(String, String)]) -> ApplyResult {
        let Some(mut spec) = schema::spec(&self.read(), task, version)? else { return Ok(Reply::Lines { done: 0 }) };
        let mut done = 0;
        for (_, text) in spec.secrets_mut(self.cached.globals.level) {
            if let Some((_, new)) = sealed.iter().find(|(old, _)| *old == *text) {
                text.clone_from(new);
                done += 1;
            }
        }
        if done > 0 {
            // A version that only the history keeps has no compiled workflow.
            let is_current = schema::task(&self.read(), task)?.is_some_and(|task| task.version == version);
            if is_current || schema::has_version_refs(&self.read(), task, version)? {
                self.recompile_workflow((task, version), &spec)?;
            }
            schema::put_spec(self.overlay, task, version, &spec);
        }
        Ok(Reply::Lines { done })
    }

    pub fn delete_secret(&mut self, namespace: &str, name: &str) -> ApplyResult {
        self.check_namespace(namespace)?;
        let key = schema::subspace_key(Subspace::Secret, namespace, name);
        if schema::secret(&self.read(), &key)?.is_none() {
            return reject(Code::SecretNotFound, format!("there is no secret {name:?}"));
        }
        self.overlay.delete(schema::NAMES, key);
        Ok(Reply::Done)
    }

    /// Deletes the secrets of a deleted namespace.
    pub fn delete_namespace_secrets(&mut self, namespace: &str) -> StoreResult<()> {
        let prefix = schema::subspace_key(Subspace::Secret, namespace, "");
        let secret_keys: Vec<Vec<u8>> = {
            let read = self.read();
            schema::scan_names(&read, &prefix).map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?
        };
        secret_keys.into_iter().for_each(|key| self.overlay.delete(schema::NAMES, key));
        Ok(())
    }

    fn role(&self, name: &str) -> StoreResult<Option<Role>> {
        schema::role(&self.read(), &role_key(name))
    }

    pub fn put_role(&mut self, name: &str, role: &Role) -> ApplyResult {
        let prefix = schema::subspace_prefix(Subspace::Role);
        if self.role(name)?.is_none() && schema::scan_names(&self.read(), &prefix).count() >= limits::ROLES {
            return reject(
                Code::LimitExceeded,
                format!("the limit of {} roles is reached; delete one first", limits::ROLES),
            );
        }
        let key = role_key(name);
        schema::put_role(self.overlay, key, role);
        Ok(Reply::Done)
    }

    pub fn delete_role(&mut self, name: &str) -> ApplyResult {
        if self.role(name)?.is_none() {
            return reject(Code::RoleNotFound, format!("there is no role {name:?}"));
        }
        for (key, token) in self.tokens()? {
            if token.grants.iter().any(|grant| grant.role == name) {
                let token_name = schema::parse_subspace_key(&key).map_or("", |(_, name)| name);
                return reject(
                    Code::RoleInUse,
                    format!("token {token_name:?} has the role {name:?}; revoke the token first"),
                );
            }
        }
        let key = role_key(name);
        self.overlay.delete(schema::NAMES, key);
        Ok(Reply::Done)
    }

    /// Removes all grants in a deleted namespace, so that they do not apply to a later namespace of the same name.
    pub fn remove_namespace_grants(&mut self, namespace: &str) -> StoreResult<()> {
        for (key, mut token) in self.tokens()? {
            let before = token.grants.len();
            token.grants.retain(|grant| grant.namespace.as_deref() != Some(namespace));
            if token.grants.len() < before {
                schema::put_token(self.overlay, key, &token);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;

fn token_key(name: &str) -> Vec<u8> {
    schema::subspace_key(Subspace::Token, "", name)
}

fn role_key(name: &str) -> Vec<u8> {
    schema::subspace_key(Subspace::Role, "", name)
}
