//! Client methods for tokens, roles, secrets and the audit log.

use campanile_model::Timestamp;
use campanile_model::api::{
    AuditPage, CreateToken, Page, RoleBody, RoleView, SecretBody, SecretView, TokenCreated, TokenView, Whoami,
};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

/// Filters for [`Client::list_audit`]. The default matches every entry.
#[derive(Clone, Debug, Default)]
pub struct AuditQuery {
    /// Only entries of this principal, such as `token:ci`.
    pub by: Option<String>,
    /// Only entries in this namespace.
    pub namespace: Option<String>,
    /// Only entries about this resource: a task, run, queue or token.
    pub to: Option<String>,
    /// The start of the time range.
    pub after: Option<Timestamp>,
    /// The end of the time range.
    pub before: Option<Timestamp>,
    /// Only requests that were denied.
    pub refused_only: bool,
    /// The maximum number of entries in a page.
    pub limit: Option<usize>,
    /// The `next_page_token` of the previous page.
    pub page_token: Option<String>,
}

impl Client {
    /// Returns the principal that this client is authenticated as, and its permissions.
    pub async fn whoami(&self) -> Result<Whoami> {
        self.send(Call::get("/v1/whoami".into())).await?.json()
    }

    /// Creates a token. Only this response contains the secret: if the response is lost, the token is unusable.
    pub async fn create_token(&self, create: &CreateToken) -> Result<TokenCreated> {
        self.send(Call::new(Method::POST, "/v1/tokens".into(), Idempotency::NonIdempotent).json(create)?).await?.json()
    }

    /// Lists all tokens, sorted by name.
    pub async fn list_tokens(&self) -> Result<Vec<TokenView>> {
        let page: Page<TokenView> = self.send(Call::get("/v1/tokens".into())).await?.json()?;
        Ok(page.items)
    }

    /// Returns a token, without its secret.
    pub async fn get_token(&self, name: &str) -> Result<TokenView> {
        self.send(Call::get(PathBuilder::new("/v1/tokens").segment(name).finish())).await?.json()
    }

    /// Revokes a token. The call is not retried if its response is lost.
    pub async fn revoke_token(&self, name: &str) -> Result<()> {
        let target = PathBuilder::new("/v1/tokens").segment(name).finish();
        // A retry would fail because the token is already gone.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Revokes the tokens that a principal (such as `token:ci`) created, and the tokens that those created in turn.
    /// Returns the revoked tokens.
    pub async fn revoke_tokens_made_by(&self, creator: &str) -> Result<Vec<TokenView>> {
        let target = PathBuilder::new("/v1/tokens").query("made_by", Some(creator)).finish();
        let page: Page<TokenView> =
            self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await?.json()?;
        Ok(page.items)
    }

    /// Gives a new secret to a token that is defined in the nodes' files, and retires the old secret on every node.
    /// Only this response contains the new secret.
    pub async fn replace_file_token(&self, name: &str) -> Result<TokenCreated> {
        let target = PathBuilder::new("/v1/tokens").segment(name).literal("/replace").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent)).await?.json()
    }

    /// Lists all roles, built-in and custom.
    pub async fn list_roles(&self) -> Result<Vec<RoleView>> {
        let page: Page<RoleView> = self.send(Call::get("/v1/roles".into())).await?.json()?;
        Ok(page.items)
    }

    /// Creates or replaces a custom role.
    pub async fn put_role(&self, name: &str, put: &RoleBody) -> Result<RoleView> {
        let target = PathBuilder::new("/v1/roles").segment(name).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(put)?).await?.json()
    }

    /// Deletes a custom role. The call is not retried if its response is lost.
    pub async fn delete_role(&self, name: &str) -> Result<()> {
        let target = PathBuilder::new("/v1/roles").segment(name).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Returns one page of the audit log, newest entry first.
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

    /// Lists the namespace's secrets, without their values.
    pub async fn list_secrets(&self) -> Result<Vec<SecretView>> {
        let page: Page<SecretView> =
            self.send(Call::get(self.namespace_path().literal("/secrets").finish())).await?.json()?;
        Ok(page.items)
    }

    /// Sets the value of a secret. Tasks refer to it as `{{ secrets.NAME }}`.
    pub async fn put_secret(&self, name: &str, put: &SecretBody) -> Result<SecretView> {
        let target = self.namespace_path().literal("/secrets").segment(name).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(put)?).await?.json()
    }

    /// Deletes a secret. The call is not retried if its response is lost.
    pub async fn delete_secret(&self, name: &str) -> Result<()> {
        let target = self.namespace_path().literal("/secrets").segment(name).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }
}
