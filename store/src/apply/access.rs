//! Tokens and roles, and the audit: who has done what, and what was refused to whom.
//!
//! Whether somebody may do a thing was decided before it came here (by the node that was asked, and again by the leader). Here it
//! is done, and written down in the same batch: there is no change without its row, and no command that changes a row.

use campanile_model::{
    AccessToken, Acting, Actor, AuditRow, Code, Command, Level, NamespaceChange, PutTask, Replacement, Reply, Right,
    Role, Secret, SecretHash, TaskChange, TaskId, TaskReply, TaskState, Timestamp, known_role, limits,
};
use campanile_seam::sometimes;

use super::context::{Answer, Apply, reject};
use crate::engine::Read;
use crate::error::{StoreError, StoreResult};
use crate::keys::{self, Beside};
use crate::tables::{self, AccessCounts};

/// Of the nodes themselves: what they go on with was written down when somebody began it.
const CLUSTER: &str = "cluster";

/// Whether something was changed, or refused. A client that puts all its tasks again every minute would else fill the audit with nothing; and a
/// namespace that goes was written down when somebody began to delete it.
fn is_news(command: &Command, reply: &Reply) -> bool {
    match reply {
        Reply::Task(reply) => reply.change != TaskChange::Unchanged,
        Reply::Namespace(change) => {
            *change != NamespaceChange::Unchanged && !matches!(command, Command::FinishNamespace { .. })
        }
        _ => true,
    }
}

/// A name as far as one may be long. What was refused may have asked for any.
fn cut(name: &str, most: usize) -> String {
    name[..name.floor_char_boundary(most)].to_owned()
}

impl Apply<'_> {
    /// Does what somebody wants, and writes that down.
    pub fn acting(&mut self, acting: &Acting) -> StoreResult<Reply> {
        // To builds before this level a token is enough, a client that repeats a request does it again, and all is written down as it came.
        let knows = self.cached.globals.level >= Level::ROOM;
        (self.is_callers, self.is_repeated) = (knows && acting.by.name != CLUSTER, false);
        let reply = self.command(&acting.command);
        self.is_callers = false;
        let reply = reply?;
        let refused = if let Reply::Rejected(rejection) = &reply { Some(rejection.code) } else { None };
        let Some(deed) = acting.command.deed() else { return Ok(reply) };
        // What workers say stands in their runs; and what conflicted is prepared again.
        let is_told = deed.right != Right::Work && acting.by.name != CLUSTER && refused != Some(Code::Conflict);
        let is_told = is_told && (!knows || (!self.is_repeated && is_news(&acting.command, &reply)));
        if is_told {
            let task =
                if let Reply::Task(TaskReply { id, version, .. }) = &reply { Some((id, *version)) } else { None };
            let made = task.map(|(id, _)| id.to_string()).unwrap_or_default();
            let most = |bytes| if knows { bytes } else { usize::MAX };
            let to = if deed.to.is_empty() { made } else { cut(&deed.to, most(limits::NAME_BYTES)) };
            self.write_down(AuditRow {
                by: acting.by.clone(),
                did: deed.did.to_owned(),
                namespace: deed.namespace.map(|name| cut(name, most(limits::NAMESPACE_BYTES))),
                to,
                version: task.map(|(_, version)| version),
                refused,
                count: 1,
            })?;
            if let (Command::PutTask(put), Some((id, version))) = (&acting.command, task) {
                self.audit_secrets_used(&acting.by, put, (*id, version))?;
            }
        }
        Ok(reply)
    }

    /// Writes a row for each secret that a new version of a task names.
    fn audit_secrets_used(&mut self, by: &Actor, put: &PutTask, (id, version): (TaskId, u32)) -> StoreResult<()> {
        if self.cached.globals.level < Level::V16 {
            return Ok(());
        }
        let task = if put.task.name.is_empty() { id.to_string() } else { put.task.name.clone() };
        for secret in put.spec.named_secrets() {
            self.write_down(AuditRow {
                by: by.clone(),
                did: "use_secret".into(),
                namespace: Some(put.task.namespace.clone()),
                to: format!("{} ({task})", cut(secret, limits::ACCESS_NAME_BYTES)),
                version: Some(version),
                refused: None,
                count: 1,
            })?;
        }
        Ok(())
    }

    fn write_down(&mut self, mut row: AuditRow) -> StoreResult<()> {
        if self.cached.globals.level >= Level::ACCOUNTS {
            self.name_task(&mut row)?;
            self.name_maker(&mut row.by)?;
        }
        let place = self.next_place();
        let key = keys::audit(self.partition, self.time, place);
        self.access_counts().rows += 1;
        if self.cached.globals.level >= Level::ROOM {
            let share = row.by.share();
            self.overlay.put(keys::NAMES, keys::audit_of(share, &key), Vec::new());
            self.count_audit(share, 1);
        }
        tables::put_audit(self.overlay, key, &row);
        Ok(())
    }

    /// A task that was called by its id is looked for by its name, too.
    fn name_task(&self, row: &mut AuditRow) -> StoreResult<()> {
        let is_of_task = row.did.contains("task") || row.did == "cancel_runs";
        let Some(id) = row.to.parse::<TaskId>().ok().filter(|_| is_of_task) else {
            return Ok(());
        };
        let is_it = |task: &TaskState| row.namespace.as_ref() == Some(&task.namespace) && !task.name.is_empty();
        if let Some(task) = tables::task(&self.read(), id)?.filter(is_it) {
            row.to = format!("{} ({id})", task.name);
        }
        Ok(())
    }

    /// Says who has made a caller's token: see [`Actor::share`]. Of one that is gone nobody knows it. All of those count as made by one,
    /// or else who makes tokens that revoke themselves had a room for each.
    fn name_maker(&self, by: &mut Actor) -> StoreResult<()> {
        let Some(name) = by.name.strip_prefix("token:") else { return Ok(()) };
        let maker = match tables::token(&self.read(), &self.token_key(name))? {
            Some(token) => token.maker().map(str::to_owned),
            None => Some("token:".to_owned()),
        };
        by.groups.extend(maker);
        Ok(())
    }

    /// To be changed. They are written with the batch.
    fn access_counts(&mut self) -> &mut AccessCounts {
        self.cached.access_changed = true;
        &mut self.cached.access
    }

    /// The row that says so is written with the batch: there may be one change for each of its commands.
    fn count_audit(&mut self, share: u64, change: i64) {
        let rows = self.cached.audit.entry(share).or_default();
        *rows = rows.saturating_add_signed(change);
        if *rows == 0 {
            self.cached.audit.remove(&share);
        }
        self.cached.changed_audit.insert(share);
    }

    pub fn audit(&mut self, rows: &[AuditRow]) -> Answer {
        rows.iter().try_for_each(|row| self.write_down(row.clone()))?;
        Ok(Reply::Lines { done: rows.len() as u32 })
    }

    /// Replies the number of rows removed. Where there are too many, those of one go at a time: of him who has the most.
    pub fn trim_audit(&mut self, before: Timestamp, kept: u64, max_rows: u32) -> Answer {
        let (of, kept) = self.fullest_share(kept);
        let prefix = match of {
            Some(share) => keys::audit_share(self.partition, Beside::AuditOf, share),
            None => keys::beside(self.partition, Beside::Audit).to_vec(),
        };
        let mut goes = Vec::new();
        for row in tables::beside(&self.read(), &prefix).take(max_rows as usize) {
            let (key, row) = row.map_err(StoreError::from)?;
            let (key, share) = match of {
                Some(share) => (keys::read_audit_of(&key).ok_or_else(|| tables::bad_key(keys::NAMES, &key))?, share),
                None => (key, tables::decode::<AuditRow>(&row)?.by.share()),
            };
            let is_beyond = self.cached.access.rows - goes.len() as u64 > kept;
            if !is_beyond && keys::read_audit(&key).is_none_or(|at| at >= before) {
                break;
            }
            goes.push((key, share));
        }
        let done = goes.len() as u32;
        if done > 0 {
            self.access_counts().rows -= u64::from(done);
        }
        sometimes!(AuditTrimmed, done > 0);
        sometimes!(AuditCrowded, done > 0 && of.is_some());
        for (key, share) in goes {
            let of_share = keys::audit_of(share, &key);
            // Of what was written before anybody counted, there is no such row.
            if self.read().get(keys::NAMES, &of_share).map_err(StoreError::from)?.is_some() {
                self.overlay.delete(keys::NAMES, of_share);
                self.count_audit(share, -1);
            }
            self.overlay.delete(keys::NAMES, key);
        }
        Ok(Reply::Lines { done })
    }

    /// Whose rows are to go where there are more than `kept`, and how many rows stay. An equal share of them is everybody's, however
    /// much the others write. Without anybody, the oldest go.
    fn fullest_share(&self, kept: u64) -> (Option<u64>, u64) {
        let rows = self.cached.access.rows;
        if rows <= kept || self.cached.globals.level < Level::ROOM {
            return (None, kept);
        }
        let counts = &self.cached.audit;
        // Those that were written before anybody counted are the oldest. They are taken for one more's.
        let uncounted = rows - counts.values().sum::<u64>();
        let shares = counts.len() as u64 + u64::from(uncounted > 0);
        let (mut of, mut most) = (None, uncounted);
        for (share, count) in counts {
            if *count > most {
                (of, most) = (Some(*share), *count);
            }
        }
        let goes = most - kept / shares;
        (of, kept.max(rows - goes))
    }

    /// All of them, by their keys.
    fn tokens(&self) -> StoreResult<Vec<(Vec<u8>, AccessToken)>> {
        let read = self.read();
        let rows = tables::beside(&read, &keys::beside(self.partition, Beside::Token));
        rows.map(|row| row.map_err(StoreError::from).and_then(|(key, row)| Ok((key, tables::decode(&row)?)))).collect()
    }

    fn token_key(&self, name: &str) -> Vec<u8> {
        keys::beside_named(self.partition, Beside::Token, "", name)
    }

    pub fn create_token(&mut self, name: &str, token: &AccessToken) -> Answer {
        let key = self.token_key(name);
        if tables::token(&self.read(), &key)?.is_some() {
            return reject(Code::TokenExists, format!("there is a token {name:?} already"));
        }
        if self.cached.access.tokens >= limits::TOKENS {
            return reject(Code::LimitExceeded, format!("there are {} tokens already", limits::TOKENS));
        }
        for grant in &token.grants {
            if known_role(&grant.role).is_none() && self.role(&grant.role)?.is_none() {
                return reject(Code::RoleNotFound, format!("there is no role {:?}", grant.role));
            }
            if let Some(namespace) = &grant.namespace {
                self.check_namespace(namespace)?;
            }
        }
        let token = AccessToken { created_at: self.time, ..token.clone() };
        tables::put_token(self.overlay, key, &token);
        self.access_counts().tokens += 1;
        Ok(Reply::Done)
    }

    pub fn revoke_token(&mut self, name: &str) -> Answer {
        let key = self.token_key(name);
        if tables::token(&self.read(), &key)?.is_none() {
            return reject(Code::TokenNotFound, format!("there is no token {name:?}"));
        }
        self.overlay.delete(keys::NAMES, key);
        self.access_counts().tokens -= 1;
        sometimes!(TokenRevoked);
        Ok(Reply::Done)
    }

    pub fn replace_file_token(&mut self, name: &str, retired: SecretHash, current: SecretHash) -> Answer {
        let key = keys::beside_named(self.partition, Beside::Replacement, "", name);
        let mut row =
            tables::replacement(&self.read(), &key)?.unwrap_or(Replacement { retired: Vec::new(), current: retired });
        for hash in [row.current, retired] {
            if hash != current && !row.retired.contains(&hash) {
                row.retired.push(hash);
            }
        }
        if row.retired.len() > limits::RETIRED_SECRETS {
            let message = format!(
                "{} secrets of this token are retired already; give it another name in the nodes' files",
                limits::RETIRED_SECRETS
            );
            return reject(Code::LimitExceeded, message);
        }
        tables::put_replacement(self.overlay, key, &Replacement { current, ..row });
        Ok(Reply::Done)
    }

    pub fn use_tokens(&mut self, names: &[String]) -> Answer {
        let mut done = 0;
        for name in names {
            let key = self.token_key(name);
            if let Some(token) = tables::token(&self.read(), &key)? {
                tables::put_token(self.overlay, key, &AccessToken { used_at: Some(self.time), ..token });
                done += 1;
            }
        }
        Ok(Reply::Lines { done })
    }

    pub fn put_secret(
        &mut self,
        (namespace, name): (&str, &str),
        secret: &Secret,
        instead_of: Option<&String>,
    ) -> Answer {
        self.check_open(namespace)?;
        let key = keys::beside_named(self.partition, Beside::Secret, namespace, name);
        let of_namespace = keys::beside_named(self.partition, Beside::Secret, namespace, "");
        let known = tables::secret(&self.read(), &key)?;
        if instead_of.is_some() && known.as_ref().map(|known| &known.value) != instead_of {
            return Ok(Reply::Done);
        }
        let is_new = known.is_none();
        if is_new && tables::beside(&self.read(), &of_namespace).count() >= limits::SECRETS {
            return reject(Code::LimitExceeded, format!("there are {} secrets already", limits::SECRETS));
        }
        tables::put_secret(self.overlay, key, secret);
        Ok(Reply::Done)
    }

    /// Replies the number of texts that were there, and are sealed anew.
    pub fn seal_task(&mut self, (task, version): (TaskId, u32), sealed: &[(String, String)]) -> Answer {
        let Some(mut spec) = tables::spec(&self.read(), task, version)? else { return Ok(Reply::Lines { done: 0 }) };
        let mut done = 0;
        for (_, text) in spec.secrets_mut(self.cached.globals.level) {
            if let Some((_, new)) = sealed.iter().find(|(old, _)| *old == *text) {
                text.clone_from(new);
                done += 1;
            }
        }
        if done > 0 {
            tables::put_spec(self.overlay, task, version, &spec);
        }
        Ok(Reply::Lines { done })
    }

    pub fn delete_secret(&mut self, namespace: &str, name: &str) -> Answer {
        self.check_namespace(namespace)?;
        let key = keys::beside_named(self.partition, Beside::Secret, namespace, name);
        if tables::secret(&self.read(), &key)?.is_none() {
            return reject(Code::SecretNotFound, format!("there is no secret {name:?}"));
        }
        self.overlay.delete(keys::NAMES, key);
        Ok(Reply::Done)
    }

    /// A namespace has gone, and its secrets with it.
    pub fn forget_secrets(&mut self, namespace: &str) -> StoreResult<()> {
        let of_namespace = keys::beside_named(self.partition, Beside::Secret, namespace, "");
        let found: Vec<Vec<u8>> = {
            let read = self.read();
            tables::beside(&read, &of_namespace).map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?
        };
        found.into_iter().for_each(|key| self.overlay.delete(keys::NAMES, key));
        Ok(())
    }

    fn role_key(&self, name: &str) -> Vec<u8> {
        keys::beside_named(self.partition, Beside::Role, "", name)
    }

    fn role(&self, name: &str) -> StoreResult<Option<Role>> {
        tables::role(&self.read(), &self.role_key(name))
    }

    pub fn put_role(&mut self, name: &str, role: &Role) -> Answer {
        let of_all = keys::beside(self.partition, Beside::Role);
        if self.role(name)?.is_none() && tables::beside(&self.read(), &of_all).count() >= limits::ROLES {
            return reject(Code::LimitExceeded, format!("there are {} roles already", limits::ROLES));
        }
        let key = self.role_key(name);
        tables::put_role(self.overlay, key, role);
        Ok(Reply::Done)
    }

    pub fn delete_role(&mut self, name: &str) -> Answer {
        if self.role(name)?.is_none() {
            return reject(Code::RoleNotFound, format!("there is no role {name:?}"));
        }
        for (key, token) in self.tokens()? {
            if token.grants.iter().any(|grant| grant.role == name) {
                let of = keys::read_beside(&key).map_or("", |(_, name)| name);
                return reject(Code::RoleInUse, format!("token {of:?} has the role {name:?}"));
            }
        }
        let key = self.role_key(name);
        self.overlay.delete(keys::NAMES, key);
        Ok(Reply::Done)
    }

    /// A namespace has gone. Who had a role there has none in one that is created under its name later.
    pub fn forget_grants(&mut self, namespace: &str) -> StoreResult<()> {
        for (key, mut token) in self.tokens()? {
            let before = token.grants.len();
            token.grants.retain(|grant| grant.namespace.as_deref() != Some(namespace));
            if token.grants.len() < before {
                tables::put_token(self.overlay, key, &token);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
