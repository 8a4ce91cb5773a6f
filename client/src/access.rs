//! Calls on tokens, roles and the audit.

use campanile_model::Timestamp;
use campanile_model::api::{
    AuditPage, CreateToken, Page, PutRole, PutSecret, RoleBody, RoleView, SecretBody, SecretView, TokenCreated,
    TokenView, Whoami,
};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

/// Which rows of the audit; all, where nothing is said.
#[derive(Clone, Debug, Default)]
pub struct AuditQuery {
    /// Who, such as `token:ci`.
    pub by: Option<String>,
    pub namespace: Option<String>,
    /// The task, run, queue or token that something was done to.
    pub to: Option<String>,
    pub after: Option<Timestamp>,
    pub before: Option<Timestamp>,
    pub refused_only: bool,
    pub limit: Option<usize>,
    pub page_token: Option<String>,
}

impl Client {
    /// Who the cluster takes this client for, and what it may do.
    pub async fn whoami(&self) -> Result<Whoami> {
        self.send(Call::get("/v1/whoami".into())).await?.json()
    }

    /// Makes a token. Its secret is in the answer, and is never told again: if the answer is lost, so is the token.
    pub async fn create_token(&self, create: &CreateToken) -> Result<TokenCreated> {
        self.send(Call::new(Method::POST, "/v1/tokens".into(), Idempotency::NonIdempotent).json(create)?).await?.json()
    }

    /// All tokens, by name.
    pub async fn list_tokens(&self) -> Result<Vec<TokenView>> {
        let page: Page<TokenView> = self.send(Call::get("/v1/tokens".into())).await?.json()?;
        Ok(page.items)
    }

    pub async fn get_token(&self, name: &str) -> Result<TokenView> {
        self.send(Call::get(PathBuilder::new("/v1/tokens").segment(name).finish())).await?.json()
    }

    pub async fn revoke_token(&self, name: &str) -> Result<()> {
        let target = PathBuilder::new("/v1/tokens").segment(name).finish();
        // A second time finds it gone, and says so.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Revokes the tokens that a caller made, such as `token:ci`, and the tokens that those made. Returns them.
    pub async fn revoke_tokens_made_by(&self, creator: &str) -> Result<Vec<TokenView>> {
        let target = PathBuilder::new("/v1/tokens").query("made_by", Some(creator)).finish();
        let page: Page<TokenView> =
            self.send(Call::new(Method::DELETE, target, Idempotency::Idempotent)).await?.json()?;
        Ok(page.items)
    }

    /// Gives a token of the nodes' files a new secret, and retires the old secret on every node. The new secret is only in
    /// the answer.
    pub async fn replace_file_token(&self, name: &str) -> Result<TokenCreated> {
        let target = PathBuilder::new("/v1/tokens").segment(name).literal("/replace").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent)).await?.json()
    }

    /// All roles: those of every cluster, and those that somebody has made.
    pub async fn list_roles(&self) -> Result<Vec<RoleView>> {
        let page: Page<RoleView> = self.send(Call::get("/v1/roles".into())).await?.json()?;
        Ok(page.items)
    }

    pub async fn put_role(&self, name: &str, put: &PutRole) -> Result<RoleView> {
        self.put_role_with(name, &put.clone().into()).await
    }

    /// Like [`Client::put_role`], with all settings of a role.
    pub async fn put_role_with(&self, name: &str, put: &RoleBody) -> Result<RoleView> {
        let target = PathBuilder::new("/v1/roles").segment(name).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(put)?).await?.json()
    }

    pub async fn delete_role(&self, name: &str) -> Result<()> {
        let target = PathBuilder::new("/v1/roles").segment(name).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Who has done what, the newest first.
    pub async fn list_audit(&self, query: &AuditQuery) -> Result<AuditPage> {
        let target = PathBuilder::new("/v1/audit")
            .query("by", query.by.as_ref())
            .query("namespace", query.namespace.as_ref())
            .query("to", query.to.as_ref())
            .query("after", query.after)
            .query("before", query.before)
            .query("refused", query.refused_only.then_some(true))
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// The names of the namespace's secrets.
    pub async fn list_secrets(&self) -> Result<Vec<SecretView>> {
        let page: Page<SecretView> =
            self.send(Call::get(self.namespace_path().literal("/secrets").finish())).await?.json()?;
        Ok(page.items)
    }

    /// Gives a secret a value. Tasks name it as `{{ secrets.NAME }}`.
    pub async fn put_secret(&self, name: &str, put: &PutSecret) -> Result<SecretView> {
        self.put_secret_with(name, &put.clone().into()).await
    }

    /// Like [`Client::put_secret`], with all settings of a secret.
    pub async fn put_secret_with(&self, name: &str, put: &SecretBody) -> Result<SecretView> {
        let target = self.namespace_path().literal("/secrets").segment(name).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(put)?).await?.json()
    }

    pub async fn delete_secret(&self, name: &str) -> Result<()> {
        let target = self.namespace_path().literal("/secrets").segment(name).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }
}
