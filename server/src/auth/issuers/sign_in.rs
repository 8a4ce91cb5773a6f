//! Single sign-on: OpenID Connect's authorization code flow, with PKCE (RFC 7636).
//!
//! It ends with an ID token, which is checked like any other JWT, once UserInfo has added the claims that it lacks. The
//! node stores nothing: the browser holds a [`PendingSignIn`] and a [`Renewal`], so any node can take the next step, and
//! neither is trusted.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_model::api::{FinishSignIn, SignInProvider, StartSignIn};
use campanile_model::{Code, Timestamp, limits, text};
use campanile_seam::Clock;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::provider::{Metadata, ProviderClient, form};
use super::session::Session;
use super::{IssuerConfig, Issuers, JwtIdentity, SignInConfig, caller_prefix, claims, is_protected};
use crate::auth::token_format::new_secret;
use crate::egress::Egress;
use crate::error::{ServiceError, ServiceResult};
use crate::secrets::vault::Vault;

/// How much of a provider's error is quoted.
const QUOTED_BYTES: usize = 300;

/// A sign-in for which the browser is at the provider.
#[derive(Serialize, Deserialize)]
pub struct PendingSignIn {
    provider: String,
    pub state: String,
    nonce: String,
    verifier: String,
    pub return_to: String,
    until: Timestamp,
}

/// What gets the next ID token.
#[derive(Serialize, Deserialize)]
pub struct Renewal {
    pub provider: String,
    pub token: String,
}

/// What follows from the tokens that a provider has issued.
pub struct SignedIn {
    /// A sealed session, or else the ID token. Even after an error here, the previous refresh token may be used up.
    pub session: ServiceResult<String>,
    /// `None` if the provider has sent no new refresh token.
    pub renewal: Option<Renewal>,
}

pub struct SingleSignOn {
    issuers: Issuers,
    client: ProviderClient,
    vault: Vault,
    /// Anyone can make the node call a provider.
    requests: Semaphore,
}

/// A provider that has just answered.
struct Provider<'a> {
    name: &'a str,
    issuer: IssuerConfig,
    settings: SignInConfig,
    metadata: Metadata,
    _permit: SemaphorePermit<'a>,
}

fn refused(why: impl Into<String>) -> ServiceError {
    ServiceError::new(Code::Unauthenticated, why.into())
}

fn invalid(why: &str) -> ServiceError {
    refused(format!("the identity provider's ID token is not accepted: {why}"))
}

fn unreachable(provider: &str, why: &str) -> ServiceError {
    tracing::warn!(issuer = provider, why, "cannot use the identity provider");
    ServiceError::new(Code::NotReady, format!("the identity provider {provider:?} cannot be used: {why}"))
}

fn describe(error: &str, description: Option<&str>) -> String {
    text::shorten(description.map_or_else(|| error.to_owned(), |more| format!("{error} ({more})")), QUOTED_BYTES)
}

/// Tells a refusal of the person, which ends a session, from an outage, which does not. `error` is the answer's code. Its
/// description is left out: it may echo the client's secret to anyone who asks.
fn failure(provider: &str, endpoint: &str, status: StatusCode, error: Option<&str>) -> ServiceError {
    let answer = error.map_or_else(|| status.to_string(), |error| describe(error, None));
    let why = format!("its {endpoint} endpoint answered {answer}");
    let is_outage = matches!(status.as_u16(), 300..=399 | 408 | 429 | 500..)
        || matches!(error, Some("invalid_client" | "server_error" | "temporarily_unavailable"));
    if is_outage {
        unreachable(provider, &why)
    } else if error == Some("invalid_grant") {
        refused("the identity provider says that the sign-in has expired or was used before; sign in again")
    } else {
        refused(format!("the identity provider refused: {why}; sign in again"))
    }
}

impl SingleSignOn {
    pub fn new(issuers: Issuers, egress: Egress, vault: Vault) -> Self {
        let requests = Semaphore::new(limits::PROVIDER_REQUESTS);
        Self { issuers, client: ProviderClient::new(egress), vault, requests }
    }

    pub fn providers(&self) -> Vec<SignInProvider> {
        let describe = |name: &String, settings: &SignInConfig| {
            let mut provider = SignInProvider::default();
            provider.name = name.clone();
            provider.caller_prefix = caller_prefix(name);
            provider.sign_out_url.clone_from(&settings.sign_out_url);
            provider
        };
        let entries = self.issuers.entries();
        entries.iter().filter_map(|(name, entry)| Some(describe(name, entry.issuer.sign_in.as_ref()?))).collect()
    }

    async fn provider<'a>(&'a self, name: &'a str) -> ServiceResult<Provider<'a>> {
        let issuer = self.issuers.entries().get(name).map(|entry| entry.issuer.clone());
        let Some((settings, issuer)) = issuer.and_then(|issuer| Some((issuer.sign_in.clone()?, issuer))) else {
            return Err(refused(format!("this node's --issuers file has no issuer {name:?} with sign_in")));
        };
        let busy = |_| ServiceError::new(Code::Overloaded, "too many sign-ins are in progress; try again shortly");
        let _permit = self.requests.try_acquire().map_err(busy)?;
        let metadata = self.client.discover(&issuer.issuer).await.map_err(|why| unreachable(name, &why))?;
        Ok(Provider { name, issuer, settings, metadata, _permit })
    }

    /// Returns what the browser keeps, and the provider's address to which it goes.
    pub async fn start(&self, request: StartSignIn, now: Timestamp) -> ServiceResult<(PendingSignIn, String)> {
        if request.return_to.len() > limits::RETURN_URL_BYTES {
            let message = format!("the address is longer than {} bytes", limits::RETURN_URL_BYTES);
            return Err(ServiceError::field(Code::LimitExceeded, "return_to", message));
        }
        let provider = self.provider(&request.provider).await?;
        let [state, nonce, verifier] = [(); 3].map(|()| new_secret());
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));
        let own = [
            ("response_type", "code"),
            ("client_id", &provider.issuer.audience),
            ("redirect_uri", provider.redirect_uri(&request.return_to)?),
            ("scope", provider.settings.scope()),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let more = provider.settings.params.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let query = form(own.into_iter().chain(more.filter(|(name, _)| *name != "scope")));
        let endpoint = &provider.metadata.authorization_endpoint;
        let url = format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' });
        let provider = request.provider.clone();
        let until = now.saturating_add(limits::SIGN_IN_WITHIN);
        Ok((PendingSignIn { provider, state, nonce, verifier, return_to: request.return_to.clone(), until }, url))
    }

    /// Exchanges the provider's code for tokens. `pending` is what the browser has kept under the answer's state.
    pub async fn finish(
        &self,
        pending: Option<&PendingSignIn>,
        answer: &FinishSignIn,
        clock: &Clock,
    ) -> ServiceResult<SignedIn> {
        let Some(pending) = pending.filter(|pending| pending.state == answer.state && clock.now() < pending.until)
        else {
            let within = limits::SIGN_IN_WITHIN;
            return Err(refused(format!(
                "this browser has not begun this sign-in within the last {within}; sign in again"
            )));
        };
        if let Some(error) = &answer.error {
            let why = describe(error, answer.error_description.as_deref());
            return Err(refused(format!("the identity provider did not sign you in: {why}")));
        }
        let provider = self.provider(&pending.provider).await?;
        // RFC 9207: a code of one provider must never be sent to another.
        let needs_issuer = provider.metadata.authorization_response_iss_parameter_supported;
        if answer.iss.as_ref().map_or(needs_issuer, |issuer| *issuer != provider.issuer.issuer) {
            return Err(refused("the answer is not from the identity provider at which this sign-in began"));
        }
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", answer.code.as_deref().unwrap_or_default()),
            ("redirect_uri", provider.redirect_uri(&pending.return_to)?),
            ("code_verifier", &pending.verifier),
        ];
        self.exchange(&provider, &grant, Some(&pending.nonce), clock).await
    }

    pub async fn renew(&self, renewal: &Renewal, clock: &Clock) -> ServiceResult<SignedIn> {
        let provider = self.provider(&renewal.provider).await?;
        let grant = [("grant_type", "refresh_token"), ("refresh_token", renewal.token.as_str())];
        self.exchange(&provider, &grant, None, clock).await
    }

    /// Tells the provider that a refresh token is no longer needed (RFC 7009), if it can. A failure is only logged.
    pub async fn revoke(&self, renewal: &Renewal) {
        let Ok(provider) = self.provider(&renewal.provider).await else { return };
        let Some(url) = &provider.metadata.revocation_endpoint else { return };
        let fields = [("token", renewal.token.as_str()), ("token_type_hint", "refresh_token")];
        let status =
            self.client.post(&provider.metadata, url, provider.credentials(), &fields).await.map(|(status, _)| status);
        if !status.as_ref().is_ok_and(|status| status.is_success()) {
            tracing::warn!(issuer = provider.name, ?status, "cannot revoke a refresh token");
        }
    }

    async fn exchange(
        &self,
        provider: &Provider<'_>,
        grant: &[(&str, &str)],
        nonce: Option<&str>,
        clock: &Clock,
    ) -> ServiceResult<SignedIn> {
        let url = provider.metadata.token_endpoint.as_str();
        let answer = self.client.post(&provider.metadata, url, provider.credentials(), grant).await;
        let (status, answer) = answer.map_err(|why| unreachable(provider.name, &why))?;
        let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
        if !status.is_success() || (answer["id_token"].is_null() && answer["error"].is_string()) {
            return Err(failure(provider.name, "token", status, answer["error"].as_str()));
        }
        let session = self.session(provider, &answer, nonce, clock).await;
        let renewal = |token: &str| Renewal { provider: provider.name.to_owned(), token: token.to_owned() };
        Ok(SignedIn { session, renewal: answer["refresh_token"].as_str().map(renewal) })
    }

    /// Makes the value of the session's cookie from the answer of the token endpoint.
    async fn session(
        &self,
        provider: &Provider<'_>,
        tokens: &Value,
        nonce: Option<&str>,
        clock: &Clock,
    ) -> ServiceResult<String> {
        let id_token = tokens["id_token"].as_str().ok_or_else(|| refused("the identity provider sent no ID token"))?;
        self.issuers.fetch_missing_key(id_token, true).await;
        let mut claims = self.id_token_claims(provider, id_token, nonce)?;
        let used = provider.issuer.used_claims();
        let mut user_info_error = None;
        if used.iter().any(|name| claims::is_missing(&claims, name)) {
            let info = self.user_info(provider, tokens, claims.get("sub")).await;
            match info {
                Ok(info) => claims::add_user_info(&mut claims, info, &used),
                Err(error) => user_info_error = Some(error),
            }
        }
        let identity = match (provider.admit(&claims, clock.now()), user_info_error) {
            (admitted, None) => admitted?,
            // Some providers omit an empty list of groups, and serve UserInfo only to some clients.
            (Ok(identity), Some(error)) => {
                let caller = identity.actor.name.as_str();
                let why = error.0.message.as_str();
                tracing::warn!(caller, why, "this caller's groups are unknown, so only the grants for everyone apply");
                identity
            }
            (Err(refusal), Some(error)) if error.0.code == Code::Unauthenticated => {
                return Err(refused(format!("{}; {}", refusal.0.message, error.0.message)));
            }
            (Err(_), Some(outage)) => return Err(outage),
        };
        if provider.issuer.distrusts(&claims, &provider.issuer.name) {
            self.issuers.warn_of_unverified_name(&identity.actor.name, &claims, clock.now());
        }
        self.cookie_value(&Session::new(provider.name, &provider.issuer, &claims, identity), id_token)
    }

    fn cookie_value(&self, session: &Session, id_token: &str) -> ServiceResult<String> {
        let sealed = if self.vault.has_keys() { session.seal(&self.vault) } else { None };
        let value = sealed.unwrap_or_else(|| id_token.to_owned());
        if value.len() <= limits::SESSION_TOKEN_BYTES {
            return Ok(value);
        }
        let size = format!("has {} bytes, and a cookie holds {}", value.len(), limits::SESSION_TOKEN_BYTES);
        let message = if self.vault.has_keys() {
            format!("the session {size}; in --issuers, give grants to fewer groups, or require fewer claims")
        } else {
            format!("the identity provider's ID token {size}; a longer one needs --secret-keys on all nodes")
        };
        Err(ServiceError::new(Code::LimitExceeded, message))
    }

    /// Returns the claims of a JWT that the provider has signed.
    fn signed_claims(&self, provider: &Provider<'_>, token: &str) -> Result<Map<String, Value>, String> {
        let entries = self.issuers.entries();
        let entry = entries.get(provider.name).ok_or("its issuer was removed")?;
        entry.keys.verify(token).map_err(|why| why.to_string())
    }

    /// Returns the claims of an ID token that belongs to this sign-in.
    fn id_token_claims(
        &self,
        provider: &Provider<'_>,
        token: &str,
        nonce: Option<&str>,
    ) -> ServiceResult<Map<String, Value>> {
        let issuer = &provider.issuer;
        let claims = self.signed_claims(provider, token).map_err(|why| invalid(&why))?;
        let claim = |name| claims.get(name).and_then(Value::as_str);
        if claim("iss") != Some(&issuer.issuer) || claim("azp").is_some_and(|client| client != issuer.audience) {
            return Err(invalid("it is from another issuer, or for another client"));
        }
        if nonce.is_some_and(|nonce| claim("nonce") != Some(nonce)) {
            return Err(invalid("it belongs to another sign-in"));
        }
        Ok(claims)
    }

    /// Asks for the claims of the person with this `sub` (OpenID Connect Core, section 5.3). Only a sealed session can
    /// keep them.
    async fn user_info(
        &self,
        provider: &Provider<'_>,
        tokens: &Value,
        sub: Option<&Value>,
    ) -> ServiceResult<Map<String, Value>> {
        let url = provider.metadata.userinfo_endpoint.as_deref().filter(|url| is_protected(url));
        let (Some(url), Some(token)) = (url, tokens["access_token"].as_str()) else {
            return Err(refused("the identity provider offers no UserInfo over https"));
        };
        if !self.vault.has_keys() {
            return Err(refused("claims from UserInfo need --secret-keys on all nodes"));
        }
        let answer = self.client.get_with_token(url, token).await;
        let (status, text) = answer.map_err(|why| unreachable(provider.name, &format!("{url}: {why}")))?;
        if !status.is_success() {
            return Err(failure(provider.name, "UserInfo", status, None));
        }
        let info = serde_json::from_str::<Map<String, Value>>(&text)
            .or_else(|_| self.signed_claims(provider, text.trim()))
            .map_err(|_| unreachable(provider.name, "its UserInfo is neither a JSON object nor a valid JWT"))?;
        if sub.is_none() || info.get("sub") != sub {
            return Err(refused("the identity provider's UserInfo does not have the ID token's `sub`"));
        }
        Ok(info)
    }
}

impl Provider<'_> {
    /// Checks a person's claims, and that they give a role.
    fn admit(&self, claims: &Map<String, Value>, now: Timestamp) -> ServiceResult<JwtIdentity> {
        let identity = self.issuer.identity(self.name, claims, now).map_err(|why| invalid(&why))?;
        if identity.expires_at <= now {
            return Err(invalid(&format!("it expired at {}; check the clocks", identity.expires_at)));
        }
        if let Some(hint) = &identity.hint {
            return Err(refused(format!("{} has no role here: {hint}", identity.actor.name)));
        }
        Ok(identity)
    }

    fn credentials(&self) -> (&str, Option<&str>) {
        (&self.issuer.audience, self.settings.client_secret.as_deref())
    }

    /// Returns the console's address in `return_to`. Refuses any other address.
    fn redirect_uri<'u>(&self, return_to: &'u str) -> ServiceResult<&'u str> {
        let url = return_to.split('#').next().unwrap_or_default();
        if self.settings.console_urls.iter().any(|listed| listed == url) {
            return Ok(url);
        }
        let message = format!(
            "a sign-in cannot return to {url:?}; open the console at an address from the console_urls of issuer {:?}, or add this one",
            self.name
        );
        Err(ServiceError::field(Code::Forbidden, "return_to", message))
    }
}
