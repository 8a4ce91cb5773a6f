//! Operations on tokens, roles and the audit log.

use campanile_model::api::{AuditView, CreateToken, RoleBody, RoleView, Session, TokenCreated, TokenView, Whoami};
use campanile_model::{
    AccessToken, Actor, AuditRow, Code, Command, Grant, Millis, ROLES, Right, Rights, Role, TaskName, Timestamp,
    built_in_role, limits,
};
use campanile_raft::Lane;
use campanile_store::{AuditQuery, View};

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::auth::{Credentials, FileToken, check_no_escalation, new_token, read_token};
use crate::definition::check_queue_name;

impl Service {
    /// Creates a token. Its secret appears only in the response. The token cannot have permissions that the caller
    /// lacks.
    pub async fn create_token(&self, by: &Principal, create: CreateToken) -> ServiceResult<TokenCreated> {
        self.authorize(&op::CREATE_TOKEN, by, None).await?;
        let CreateToken { name, grants, expires_in } = create;
        check_access_name("name", &name)?;
        check_grants(&grants)?;
        if expires_in == Some(Millis(0)) {
            return Err(ServiceError::field(Code::InvalidField, "expires_in", "expires_in must be greater than zero"));
        }
        // A role may have been created a moment ago.
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        let given = Rights::of(&grants, |role| view.role(role))?;
        check_queues(&given)?;
        check_no_escalation(by.rights(), &given, "token").map_err(|rejection| rejection.with_field("grants"))?;
        let (secret, hash) = new_token(&name);
        let maker = &by.actor().name;
        let token = maker.strip_prefix("token:").map(|name| view.token(name)).transpose()?.flatten();
        // Attribute a chain of tokens to the caller at its root.
        let created_by = token.as_ref().and_then(AccessToken::maker).unwrap_or(maker).to_owned();
        let created_at = self.clock.now();
        let expires_at = expires_in.map(|span| created_at.saturating_add(span).min(Timestamp::LAST));
        check_lifetime(&view, by, &grants, &given, expires_at)?;
        let mut makers = Vec::new();
        if let Some(parent) = token {
            makers = if parent.makers.is_empty() { vec![parent.created_by] } else { parent.makers };
            makers.push(maker.clone());
            makers.drain(..makers.len().saturating_sub(limits::TOKEN_MAKERS));
        }
        let token = AccessToken { hash, grants, created_at, created_by, expires_at, used_at: None, makers };
        self.write(by, Command::CreateToken { name: name.clone(), token: Box::new(token.clone()) }).await?;
        Ok(TokenCreated { secret, token: TokenView::new(name, token) })
    }

    pub async fn list_tokens(&self, by: &Principal, consistency: Consistency) -> ServiceResult<Vec<TokenView>> {
        self.authorize(&op::LIST_TOKENS, by, None).await?;
        self.barrier(consistency).await?;
        Ok(self.view().tokens()?.into_iter().map(|(name, row)| TokenView::new(name, row)).collect())
    }

    pub async fn get_token(&self, by: &Principal, name: &str, consistency: Consistency) -> ServiceResult<TokenView> {
        self.authorize(&op::GET_TOKEN, by, None).await?;
        self.barrier(consistency).await?;
        match self.view().token(name)? {
            Some(row) => Ok(TokenView::new(name.to_owned(), row)),
            None => Err(ServiceError::new(Code::TokenNotFound, format!("there is no token {name:?}"))),
        }
    }

    /// Revokes a token. Once this returns, no write with that token can be committed. `name` may also be the token's
    /// full text, for someone who has found a leaked token.
    pub async fn revoke_token(&self, by: &Principal, name: String) -> ServiceResult<()> {
        self.authorize(&op::REVOKE_TOKEN, by, None).await?;
        let name = match read_token(&name) {
            None => name,
            Some((token_name, hash)) => {
                self.barrier(Consistency::Linearizable).await?;
                if self.view().token(token_name)?.is_none_or(|stored| stored.hash != hash) {
                    let message = format!(
                        "no token {token_name:?} has this secret: it has been revoked, or is defined in the \
                             --tokens file"
                    );
                    return Err(ServiceError::new(Code::TokenNotFound, message));
                }
                token_name.to_owned()
            }
        };
        self.write(by, Command::RevokeToken { name }).await.map(drop)
    }

    /// Revokes the tokens that a caller made, directly or through other tokens, including those made meanwhile.
    pub async fn revoke_tokens_made_by(&self, by: &Principal, maker: &str) -> ServiceResult<Vec<TokenView>> {
        self.authorize(&op::REVOKE_TOKENS_MADE_BY, by, None).await?;
        if !maker.contains(':') {
            let message = format!(
                "{maker:?} is not a caller name from the audit log, such as token:ci, file:admin or jwt:corp:anna"
            );
            return Err(ServiceError::field(Code::InvalidField, "made_by", message));
        }
        let mut revoked: Vec<TokenView> = Vec::new();
        loop {
            self.barrier(Consistency::Linearizable).await?;
            // A token created at an older feature level records only one creator.
            let has_revoked_maker = |token: &AccessToken| {
                let name = token.created_by.strip_prefix("token:");
                revoked.iter().any(|parent| name == Some(&parent.name) && parent.created_at <= token.created_at)
            };
            let found = self
                .view()
                .tokens()?
                .into_iter()
                .filter(|(_, token)| token.descends_from(maker) || has_revoked_maker(token));
            let (own, others): (Vec<_>, Vec<_>) =
                found.partition(|(name, _)| by.actor().name.strip_prefix("token:") == Some(name));
            // The caller's own token goes last.
            let is_last = others.is_empty();
            for (name, token) in if is_last { own } else { others } {
                match self.write(by, Command::RevokeToken { name: name.clone() }).await {
                    Err(error) if error.0.code != Code::TokenNotFound => return Err(error),
                    _ => revoked.push(TokenView::new(name, token)),
                }
            }
            if is_last {
                return Ok(revoked);
            }
        }
    }

    /// Gives a token from the `--tokens` file a new secret. The log retires the old secret, so no file has to change.
    pub async fn replace_file_token(&self, by: &Principal, name: String) -> ServiceResult<TokenCreated> {
        self.authorize(&op::REPLACE_FILE_TOKEN, by, None).await?;
        let Some(FileToken { hash: Some(retired), grants, .. }) = self.auth.file_token(&name) else {
            return Err(ServiceError::new(
                Code::TokenNotFound,
                format!("the --tokens file has no token {name:?} with a secret"),
            ));
        };
        self.check_not_limited(by).await?;
        let (secret, current) = new_token(&name);
        self.write(
            by,
            Command::ReplaceFileToken { name: name.clone(), retired: retired.into(), current: current.into() },
        )
        .await?;
        let created_at = self.clock.now();
        let created_by = by.to_string();
        Ok(TokenCreated {
            secret,
            token: TokenView { name, grants, created_at, created_by, expires_at: None, used_at: None },
        })
    }

    /// Rejects a caller whose tokens must expire with it: changing a role or a file token would lift that limit.
    async fn check_not_limited(&self, by: &Principal) -> ServiceResult<()> {
        self.barrier(Consistency::Linearizable).await?;
        match limiting_role(&self.view(), by.grants())? {
            Some(role) => Err(ServiceError::new(
                Code::Forbidden,
                format!("this is not allowed, because role {role:?} has tokens_expire_with_maker"),
            )),
            None => Ok(()),
        }
    }

    /// Lists the built-in roles, followed by the custom ones.
    pub async fn list_roles(&self, by: &Principal, consistency: Consistency) -> ServiceResult<Vec<RoleView>> {
        self.authorize(&op::LIST_ROLES, by, None).await?;
        self.barrier(consistency).await?;
        let built_in =
            ROLES.map(|(name, rights)| (name.to_owned(), Role { rights: rights.to_vec(), ..Role::default() }));
        Ok(built_in.into_iter().chain(self.view().roles()?).map(|(name, role)| RoleView::new(name, role)).collect())
    }

    pub async fn put_role(&self, by: &Principal, name: String, put: RoleBody) -> ServiceResult<RoleView> {
        self.authorize(&op::PUT_ROLE, by, None).await?;
        check_access_name("name", &name)?;
        check_not_built_in(&name)?;
        let mut rights = [put.rights, put.more_rights].concat();
        rights.sort_unstable();
        rights.dedup();
        // The caller needs each permission without restriction: `work`, for example, on all queues.
        let missing = rights.iter().find(|right| !by.rights().cover(&Rights::everywhere(vec![**right])));
        if let Some(right) = missing {
            let message = format!("a role cannot have permissions that its creator lacks, such as {right}");
            return Err(ServiceError::field(Code::Forbidden, "rights", message));
        }
        self.check_not_limited(by).await?;
        let was_limited = self.view().role(&name)?.is_some_and(|role| role.tokens_expire_with_maker);
        let role = Role { rights, tokens_expire_with_maker: put.tokens_expire_with_maker.unwrap_or(was_limited) };
        self.write(by, Command::PutRole { name: name.clone(), role: role.clone() }).await?;
        Ok(RoleView::new(name, role))
    }

    pub async fn delete_role(&self, by: &Principal, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_ROLE, by, None).await?;
        check_not_built_in(&name)?;
        self.check_not_limited(by).await?;
        self.write(by, Command::DeleteRole { name }).await.map(drop)
    }

    /// Lists the audit log, newest first.
    pub async fn list_audit(
        &self,
        by: &Principal,
        query: AuditQuery,
        consistency: Consistency,
    ) -> ServiceResult<Listed<AuditView>> {
        self.authorize(&op::LIST_AUDIT, by, None).await?;
        check_page_size(query.max)?;
        self.barrier(consistency).await?;
        let page = self.read("", move |view| Ok(view.list_audit(&query)?)).await?;
        Ok((page.items.into_iter().map(|(at, row)| AuditView::new(at, row)).collect(), page.next))
    }

    pub async fn whoami(&self, by: &Principal) -> ServiceResult<Whoami> {
        self.authorize(&op::WHOAMI, by, None).await?;
        Ok(Whoami { name: by.actor().name.clone(), grants: by.grants().to_vec(), expires_at: by.expires_at() })
    }

    /// Returns what the caller may do in `namespace` or, without one, in all namespaces.
    pub async fn session(&self, by: &Principal, namespace: Option<&str>) -> ServiceResult<Session> {
        self.authorize(&op::GET_SESSION, by, None).await?;
        let mut session = Session::default();
        session.name = by.actor().name.clone();
        session.node = self.node;
        session.expires_at = by.expires_at();
        session.authentication = self.auth.is_enabled();
        session.permissions = Right::ALL.iter().copied().filter(|right| by.rights().may(*right, namespace)).collect();
        Ok(session)
    }

    /// Audits a sign-in with the next flush, so that it needs no leader.
    pub fn audit_sign_in(&self, by: Actor) {
        self.auth.queue_audit_row(AuditRow { by, did: op::SIGN_IN.name.to_owned(), count: 1, ..AuditRow::default() });
    }

    /// Audits the sign-in of the person to whom an identity provider has given this session.
    pub async fn audit_single_sign_on(&self, session: &str, from: Option<String>) {
        let credentials = Credentials { token: Some(session), certificate: None, from: None };
        if let Ok(by) = self.auth.identify(&self.replica, credentials, self.clock.now(), self.clock.instant()).await {
            self.audit_sign_in(Actor { from, ..by.actor().clone() });
        }
    }

    /// Builds the audit row for an operation that the cluster carries out in several steps. Returns `None` if
    /// authentication is off, or the caller is the cluster.
    pub(super) fn audit_command(&self, by: &Principal, action: &str, task: &TaskName) -> Option<Command> {
        if !self.auth.is_enabled() || by.is_cluster() {
            return None;
        }
        let TaskName { namespace, name } = task.clone();
        let by = by.actor().clone();
        let action = action.to_owned();
        let namespace = Some(namespace);
        Some(Command::Audit {
            rows: vec![AuditRow { by, did: action, namespace, to: name, count: 1, ..AuditRow::default() }],
        })
    }

    /// Audits an action, successful or not, that has no log command of its own.
    pub(super) async fn audit(&self, by: &Principal, action: &str, resource: String, result: &ServiceResult<()>) {
        let refused = result.as_ref().err().map(|error| error.0.code);
        // Without a leader the action did not happen, and the row could not be written.
        if !self.auth.is_enabled() || refused == Some(Code::NoLeader) {
            return;
        }
        let by: Actor = by.actor().clone();
        let row = AuditRow { by, did: action.to_owned(), to: resource, refused, count: 1, ..AuditRow::default() };
        if let Err(error) = self.replica.propose(Lane::Backlog, vec![Command::Audit { rows: vec![row.clone()] }]).await
        {
            tracing::warn!(%error, action, "cannot write an audit row; will retry");
            self.auth.queue_audit_row(row);
        }
    }
}

/// Returns the first granted role that has `tokens_expire_with_maker`.
fn limiting_role<'g>(view: &View, grants: &'g [Grant]) -> ServiceResult<Option<&'g str>> {
    for grant in grants {
        if view.role(&grant.role)?.is_some_and(|role| role.tokens_expire_with_maker) {
            return Ok(Some(&grant.role));
        }
    }
    Ok(None)
}

/// Rejects a token that would outlive its creator, or could create such a token, if one of the creator's roles forbids
/// that.
fn check_lifetime(
    view: &View,
    by: &Principal,
    grants: &[Grant],
    given: &Rights,
    expires_at: Option<Timestamp>,
) -> ServiceResult<()> {
    let Some(role) = limiting_role(view, by.grants())? else { return Ok(()) };
    if let Some(latest) = by.expires_at().filter(|latest| expires_at.is_none_or(|at| at > *latest)) {
        let message = format!("role {role:?} forbids a token that outlives its creator: it must expire by {latest}");
        return Err(ServiceError::field(Code::Forbidden, "expires_in", message));
    }
    if given.may(Right::Access, None) && limiting_role(view, grants)?.is_none() {
        let message = format!(
            "a token that can create tokens must also have a role with tokens_expire_with_maker, such as {role:?}"
        );
        return Err(ServiceError::field(Code::Forbidden, "grants", message));
    }
    Ok(())
}

/// Validates the name of a token, role or secret. It must be safe in a path, a header and a token's text.
pub(super) fn check_access_name(field: &str, name: &str) -> ServiceResult<()> {
    if name.len() > limits::ACCESS_NAME_BYTES {
        let message = format!("the name has {} bytes, the limit is {}", name.len(), limits::ACCESS_NAME_BYTES);
        return Err(ServiceError::field(Code::LimitExceeded, field, message));
    }
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
    if !name.chars().all(allowed) || !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        let message = format!("{name:?} is not a valid name: use a-z, 0-9, - and . and start with a letter or digit");
        return Err(ServiceError::field(Code::InvalidField, field, message));
    }
    Ok(())
}

/// Rejects grants that list queues although no role may claim runs: queues restrict only claims, never reads. An
/// unknown role passes, and is rejected later.
fn check_queues(given: &Rights) -> ServiceResult<()> {
    let Rights::Granted(all) = given else { return Ok(()) };
    let may_claim = all.iter().any(|grant| grant.rights.contains(&Right::Work) || grant.rights.is_empty());
    if may_claim || all.iter().all(|grant| grant.queues.is_empty()) {
        return Ok(());
    }
    let message = "queues only restrict claims, but none of these roles has the work permission";
    Err(ServiceError::field(Code::InvalidField, "grants", message))
}

fn check_not_built_in(role: &str) -> ServiceResult<()> {
    if built_in_role(role).is_none() {
        return Ok(());
    }
    let message = format!("role {role:?} is built in and cannot be changed");
    Err(ServiceError::field(Code::InvalidField, "name", message))
}

fn check_grants(grants: &[Grant]) -> ServiceResult<()> {
    if grants.is_empty() {
        return Err(ServiceError::field(Code::InvalidField, "grants", "a token needs at least one grant"));
    }
    if grants.len() > limits::GRANTS {
        let message = format!("there are {} grants, the limit is {}", grants.len(), limits::GRANTS);
        return Err(ServiceError::field(Code::LimitExceeded, "grants", message));
    }
    for (index, grant) in grants.iter().enumerate() {
        let field = format!("grants[{index}]");
        if grant.queues.len() > limits::CLAIM_QUEUES {
            let message = format!("there are {} queues, the limit is {}", grant.queues.len(), limits::CLAIM_QUEUES);
            return Err(ServiceError::field(Code::LimitExceeded, format!("{field}.queues"), message));
        }
        for queue in &grant.queues {
            check_queue_name(&format!("{field}.queues"), queue)?;
        }
        let cluster_only =
            built_in_role(&grant.role).filter(|rights| rights.iter().all(|right| right.is_cluster_wide()));
        if cluster_only.is_some() && grant.namespace.is_some() {
            let message = format!("{:?} is a cluster-wide role and has no permissions in a namespace", grant.role);
            return Err(ServiceError::field(Code::InvalidField, field, message));
        }
    }
    Ok(())
}
