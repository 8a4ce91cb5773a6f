//! Authentication and authorization.
//!
//! With authentication on, every request must carry a token or a client certificate, which this module maps to a
//! [`Principal`]. Tokens and roles are replicated; the bootstrap tokens come from each node's own file
//! ([`FileTokens`]). The leader authorizes each command again, by the actor that the command carries, so a node that
//! has not yet applied a revocation cannot get a write into the log.
//!
//! This module knows nothing about routes, and stores only the hashes of secrets.

mod audit;
mod auth_failures;
mod authorize;
mod denials;
mod file_tokens;
mod issuers;
mod jwt;
mod principal;
mod token_format;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use campanile_model::{AccessToken, Actor, Code, Grant, Rejection, Rights, SecretHash, Timestamp, built_in_role};
use campanile_raft::Replica;
use campanile_seam::Clock;
use campanile_seam::tls::PeerCertificate;
use campanile_store::{StoreError, View};
use tokio::sync::Semaphore;

use crate::egress::Egress;
use crate::error::{ServiceError, ServiceResult};
use crate::secrets::vault::Vault;
use auth_failures::AuthFailures;
pub use authorize::check_runs;
pub use denials::Denial;
use denials::{Denials, UNKNOWN_CALLER};
pub use file_tokens::{FileToken, FileTokens};
use issuers::JwtIdentity;
pub use issuers::{Issuer, IssuerConfig, Issuers, PendingSignIn, Renewal, SignInConfig, SignedIn, SingleSignOn};
pub use principal::{Principal, check_no_escalation};
pub use token_format::{check_no_token, hide as hide_tokens, new_token, read as read_token};

/// How many requests with an unknown token may wait for a read barrier at once. Without a leader the wait takes
/// seconds, during which their connections cannot be evicted.
const MAX_UNKNOWN_TOKEN_WAITERS: usize = 1000;

/// A node's authentication and authorization. Clones share state. The default has authentication off, and allows
/// everything.
#[derive(Clone, Default)]
pub struct Auth(Option<Arc<AuthState>>);

struct AuthState {
    file: FileTokens,
    issuers: Issuers,
    /// Opens sealed sessions.
    vault: Vault,
    failures: AuthFailures,
    unknown_token_slots: Semaphore,
    denials: Denials,
    /// Names of the tokens used since the last usage flush.
    used: Mutex<BTreeSet<String>>,
}

/// The credentials and source address of a request.
#[derive(Clone, Copy, Default)]
pub struct Credentials<'r> {
    pub token: Option<&'r str>,
    pub certificate: Option<&'r PeerCertificate>,
    pub from: Option<IpAddr>,
}

/// An authenticated caller, before its grants are resolved to permissions.
struct Identity {
    actor: Actor,
    grants: Vec<Grant>,
    expires_at: Option<Timestamp>,
}

impl Auth {
    /// Turns authentication on if `file` is given.
    pub fn new(file: Option<FileTokens>, issuers: Issuers, vault: Vault) -> Self {
        Self(file.map(|file| {
            let failures = AuthFailures::default();
            let denials = Denials::default();
            let unknown_token_slots = Semaphore::new(MAX_UNKNOWN_TOKEN_WAITERS);
            let used = Mutex::default();
            Arc::new(AuthState { file, issuers, vault, failures, unknown_token_slots, denials, used })
        }))
    }

    /// Returns a token from this node's `--tokens` file.
    pub fn file_token(&self, name: &str) -> Option<FileToken> {
        self.0.as_ref()?.file.get(name)
    }

    /// Explains why a JWT or a session gives its caller no grants, if it gives none.
    pub fn hint(&self, token: &str, now: Timestamp) -> Option<String> {
        let state = self.0.as_ref()?;
        state.issuers.identify(token, &state.vault, now).ok()?.hint
    }

    /// Returns the issuers whose keys have never been loaded.
    pub fn issuers_without_keys(&self) -> Vec<String> {
        self.0.as_ref().map(|state| state.issuers.without_keys()).unwrap_or_default()
    }

    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Fetches the keys of a JWT's issuer if the token's key is unknown. Call this before [`Self::identify`]. A
    /// throttled address does not wait for the fetch.
    pub async fn fetch_missing_key(&self, token: &str, from: Option<IpAddr>, now: Instant) {
        if let Some(state) = &self.0 {
            state.issuers.fetch_missing_key(token, !state.failures.is_throttled(from, now)).await;
        }
    }

    /// Resolves the caller's permissions again, after a read barrier. Returns the caller unchanged if it has only
    /// built-in roles, or if the barrier fails.
    pub async fn refresh_roles(&self, by: Principal, replica: &Replica) -> ServiceResult<Principal> {
        let is_custom = |grant: &Grant| built_in_role(&grant.role).is_none();
        if !by.grants().iter().any(is_custom) || replica.read_barrier().await.is_err() {
            return Ok(by);
        }
        let rights = rights(&replica.store().view(), by.grants())?;
        Ok(Principal::new(by.actor().clone(), rights, by.grants().to_vec(), by.expires_at()))
    }

    /// Authenticates a request. An error carries the name to audit it under: the caller's if the credentials have only
    /// expired, and [`UNKNOWN_CALLER`] otherwise.
    pub async fn identify(
        &self,
        replica: &Replica,
        credentials: Credentials<'_>,
        now: Timestamp,
        instant: Instant,
    ) -> Result<Principal, (String, ServiceError)> {
        let Some(state) = &self.0 else { return Ok(Principal::anonymous()) };
        let unknown_caller = |error: ServiceError| (UNKNOWN_CALLER.to_owned(), error);
        let (view, identity) = state.authenticate(replica, credentials, now, instant).await.map_err(unknown_caller)?;
        if let Some(at) = identity.expires_at.filter(|at| *at <= now) {
            let kind = if credentials.token.is_some() { "token" } else { "certificate" };
            let error = ServiceError::new(Code::Unauthenticated, format!("the {kind} expired at {at}"));
            return Err((identity.actor.name, error));
        }
        if let Some(name) = identity.actor.name.strip_prefix(TOKEN_PREFIX) {
            state.used().insert(name.to_owned());
        }
        let rights = rights(&view, &identity.grants).map_err(|error| unknown_caller(error.into()))?;
        let actor = Actor { from: credentials.from.map(|from| from.to_string()), ..identity.actor };
        Ok(Principal::new(actor, rights, identity.grants, identity.expires_at))
    }

    /// Keeps the issuers' keys up to date. Never returns.
    pub async fn run_key_fetcher(self, clock: Clock, egress: Egress) -> Result<(), StoreError> {
        match self.0 {
            Some(state) => state.issuers.run_fetcher(&clock, egress).await,
            None => std::future::pending().await,
        }
    }
}

/// Prefixes of actor names: for replicated tokens, and for tokens from the `--tokens` file.
const TOKEN_PREFIX: &str = "token:";
const FILE_PREFIX: &str = "file:";

impl AuthState {
    fn used(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the identity for the credentials, and returns it with the view that it was read from. Does not check
    /// expiry.
    async fn authenticate(
        &self,
        replica: &Replica,
        Credentials { token, certificate, from }: Credentials<'_>,
        now: Timestamp,
        instant: Instant,
    ) -> ServiceResult<(View, Identity)> {
        let mut view = replica.store().view();
        let unauthenticated = |why: &str| Err(ServiceError::new(Code::Unauthenticated, why));
        let identity = if let Some(token) = token {
            let mut identity = self.identity_by_token(&view, token, now)?;
            if identity.is_err() && self.catch_up_for_token(replica, token, from, instant).await? {
                view = replica.store().view();
                identity = self.identity_by_token(&view, token, now)?;
            }
            identity
        } else if let Some(identity) = certificate.and_then(|certificate| self.identity_by_certificate(certificate)) {
            Ok(identity)
        } else {
            let why = "authentication is required: send a token, as in Authorization: Bearer cmp_…";
            return match certificate.map(PeerCertificate::names).filter(|names| !names.is_empty()) {
                Some(names) => {
                    unauthenticated(&format!("no entry in the --tokens file matches the certificate for {names}"))
                }
                None => unauthenticated(why),
            };
        };
        match identity {
            Ok(identity) => Ok((view, identity)),
            Err(_) if self.failures.record(from, instant) => Err(ServiceError::new(
                Code::TooManyAttempts,
                "too many invalid tokens from this address; try again later",
            )),
            Err(why) => unauthenticated(&why),
        }
    }

    /// Waits for a read barrier, because an unknown token may have been created a moment ago. Returns whether it did.
    ///
    /// Skips the wait for a malformed token, for a throttled address, and when too many requests are already waiting.
    /// Concurrent callers share one request to the leader.
    async fn catch_up_for_token(
        &self,
        replica: &Replica,
        token: &str,
        from: Option<IpAddr>,
        now: Instant,
    ) -> ServiceResult<bool> {
        if token_format::read(token).is_none() || self.failures.is_throttled(from, now) {
            return Ok(false);
        }
        let Ok(_permit) = self.unknown_token_slots.try_acquire() else { return Ok(false) };
        let Err(error) = replica.read_barrier().await else { return Ok(true) };
        // The token may be valid, but count it as a failure: otherwise made-up tokens could keep waiting here for as
        // long as there is no leader.
        self.failures.record(from, now);
        Err(ServiceError::new(
            Code::NoLeader,
            format!("this node does not know the token, and cannot reach the leader to check it: {error}"),
        ))
    }

    /// Returns the identity for a token, or the reason why the token is invalid.
    fn identity_by_token(
        &self,
        view: &View,
        token: &str,
        now: Timestamp,
    ) -> Result<Result<Identity, String>, StoreError> {
        let Some((name, hash)) = token_format::read(token) else {
            let issued = self.issuers.identify(token, &self.vault, now);
            return Ok(issued.map(|JwtIdentity { actor, expires_at, hint: _ }| {
                let grants = self.issuers.grants(&actor).unwrap_or_default();
                Identity { actor, grants, expires_at: Some(expires_at) }
            }));
        };
        // A constant-time comparison is not needed: an attacker cannot choose the hash of a guess.
        if let Some(stored) = self.file_token(view, name)?.filter(|stored| stored.hash == Some(hash)) {
            return Ok(Ok(file_identity(name, stored)));
        }
        let stored = view.token(name)?.filter(|stored| stored.hash == hash);
        Ok(stored
            .map(|stored| replicated_identity(name, stored))
            .ok_or_else(|| "the token is unknown or has been revoked".into()))
    }

    /// Returns a token from this node's file. If the log has retired the file's secret, the token has the replacement's
    /// hash.
    fn file_token(&self, view: &View, name: &str) -> Result<Option<FileToken>, StoreError> {
        let Some(mut token) = self.file.get(name) else { return Ok(None) };
        if let Some(hash) = &mut token.hash
            && let Some(replacement) = view.token_replacement(name)?.filter(|row| row.retired.contains(hash))
        {
            *hash = replacement.current;
        }
        Ok(Some(token))
    }

    /// Returns the identity for a client certificate that matches an entry of the file.
    fn identity_by_certificate(&self, certificate: &PeerCertificate) -> Option<Identity> {
        let (name, stored) =
            self.file.find(|stored| stored.certificate.as_ref().is_some_and(|name| certificate.has_name(name)))?;
        Some(Identity {
            expires_at: certificate.expires_at(),
            ..file_identity(&name, FileToken { hash: None, ..stored })
        })
    }

    /// Returns the current permissions of a command's actor. Fails if its token has been revoked or has expired.
    fn rights(&self, view: &View, now: Timestamp, by: &Actor) -> Result<Rights, Rejection> {
        match self.identity_by_actor(view, by).map_err(storage_error)? {
            _ if by.name == principal::CLUSTER => Ok(Rights::All),
            Some(identity) if identity.expires_at.is_none_or(|at| at > now) => {
                rights(view, &identity.grants).map_err(storage_error)
            }
            _ => Err(revoked(by)),
        }
    }

    /// Returns the identity for a command's actor, if it still exists.
    fn identity_by_actor(&self, view: &View, by: &Actor) -> Result<Option<Identity>, StoreError> {
        // Nodes of older builds send no fingerprint of the secret in `groups`.
        let has_same_secret = |identity: &Identity| by.groups.is_empty() || identity.actor.groups == by.groups;
        if let Some(name) = by.name.strip_prefix(FILE_PREFIX) {
            return Ok(self.file_token(view, name)?.map(|stored| file_identity(name, stored)).filter(has_same_secret));
        }
        if let Some(grants) = self.issuers.grants(by) {
            return Ok(Some(Identity { actor: by.clone(), grants, expires_at: None }));
        }
        let Some(name) = by.name.strip_prefix(TOKEN_PREFIX) else { return Ok(None) };
        let stored = view.token(name)?.map(|stored| replicated_identity(name, stored));
        Ok(stored.filter(has_same_secret))
    }
}

fn file_identity(name: &str, token: FileToken) -> Identity {
    let groups = token.hash.as_ref().map(fingerprint).unwrap_or_default();
    let by = Actor { name: format!("{FILE_PREFIX}{name}"), groups, ..Actor::default() };
    Identity { actor: by, grants: token.grants, expires_at: None }
}

fn replicated_identity(name: &str, token: AccessToken) -> Identity {
    let by = Actor { name: format!("{TOKEN_PREFIX}{name}"), groups: fingerprint(&token.hash), ..Actor::default() };
    Identity { actor: by, grants: token.grants, expires_at: token.expires_at }
}

/// Returns a fingerprint that distinguishes a token from earlier and later ones of the same name. See
/// [`Actor::groups`].
fn fingerprint(hash: &SecretHash) -> Vec<String> {
    vec![hex::encode(&hash[..8])]
}

fn revoked(by: &Actor) -> Rejection {
    Rejection::new(Code::Unauthenticated, format!("{} has been revoked or has expired", by.name))
}

fn rights(view: &View, grants: &[Grant]) -> Result<Rights, StoreError> {
    Rights::of(grants, |role| view.role(role))
}

fn storage_error(error: StoreError) -> Rejection {
    tracing::error!(%error, "cannot read tokens or roles for authorization");
    Rejection::new(Code::Internal, "reading state failed; see the leader's log")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::OneNode;
    use campanile_model::Command;
    use campanile_seam as seam;

    #[tokio::test(flavor = "multi_thread")]
    async fn waiters_with_unknown_tokens_are_bounded_without_a_leader() {
        let node = OneNode::start().await;
        let replica = node.replica.clone();
        node.stop().await;
        let auth = Auth::new(Some(FileTokens::default()), Issuers::default(), Vault::default());
        let (token, _) = new_token("ci");
        let error_code = async || {
            let credentials = Credentials { token: Some(&token), ..Credentials::default() };
            let result = auth.identify(&replica, credentials, Timestamp::MIN, seam::clock::instant()).await;
            result.err().map(|(_, refusal)| refusal.0.code)
        };
        assert_eq!(error_code().await, Some(Code::NoLeader));
        let state = auth.0.as_ref().unwrap();
        let _others = state.unknown_token_slots.try_acquire_many(MAX_UNKNOWN_TOKEN_WAITERS as u32).unwrap();
        assert_eq!(error_code().await, Some(Code::Unauthenticated), "the request fails without waiting");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_expired_token_is_rejected_under_its_name() {
        let node = OneNode::start().await;
        let (secret, hash) = new_token("ci");
        let token = AccessToken {
            makers: Vec::new(),
            hash,
            grants: Vec::new(),
            created_at: Timestamp::MIN,
            created_by: "cluster".into(),
            expires_at: Some(Timestamp::from_millis(7)),
            used_at: None,
        };
        node.write(Command::CreateToken { name: "ci".into(), token: Box::new(token) }).await;
        let auth = Auth::new(Some(FileTokens::default()), Issuers::default(), Vault::default());
        let identify_at = async |millis: i64| {
            let credentials = Credentials { token: Some(&secret), ..Credentials::default() };
            let now = (Timestamp::from_millis(millis), seam::clock::instant());
            let result = auth.identify(&node.replica, credentials, now.0, now.1).await;
            result.map(|by| by.to_string()).map_err(|(name, refusal)| (name, refusal.0.code))
        };
        assert_eq!(identify_at(6).await, Ok("token:ci".to_owned()));
        assert_eq!(identify_at(7).await, Err(("token:ci".to_owned(), Code::Unauthenticated)));
        node.stop().await;
    }
}
