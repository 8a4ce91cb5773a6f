//! Authenticates callers by signed tokens (JWT, RFC 7519) from external identity providers, using the providers' public
//! keys (RFC 7517).
//!
//! A token gives the caller's name and groups. Each node's `--issuers` file maps groups to grants, so the leader can
//! authorize a command again from the name and groups alone. A JWT cannot be revoked: it is valid until it expires.

mod claims;
mod jwks;
mod provider;
mod session;
mod sign_in;
mod sign_in_config;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

use campanile_model::{Actor, Grant, Millis, Timestamp};
use http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::watch;

use super::jwt::{self, Keys};
use claims::Allowed;
use jwks::FetchRounds;
pub use sign_in::{PendingSignIn, Renewal, SignedIn, SingleSignOn};
pub use sign_in_config::SignInConfig;

/// Allowed clock skew between an issuer and this node.
const LEEWAY: Millis = Millis::from_secs(60);
/// The minimum time between two warnings about unverified names.
const WARNING_INTERVAL: Millis = Millis::from_secs(60);
/// Maximum length of a caller's name.
const NAME_BYTES: usize = 256;
/// Prefix of these callers' names in the audit log.
const JWT_PREFIX: &str = "jwt:";

/// An issuer, as the file of `--issuers` describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct IssuerConfig {
    /// The `iss` claim of the issuer's tokens.
    pub issuer: String,
    /// The value that a token must have in its `audience_claim`.
    pub audience: String,
    /// The claim that holds the audience. Some issuers use `client_id` instead of `aud`.
    #[serde(default = "default_audience_claim")]
    pub audience_claim: String,
    /// Claims that a token must have, each with its allowed values. In a value, `*` stands for any text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub require: BTreeMap<String, Allowed>,
    /// The URL or file path of the issuer's JWK set.
    pub keys: String,
    /// The claim that names the caller.
    #[serde(default = "default_name")]
    pub name: String,
    /// The claim that lists the caller's groups. It may be a path, such as `realm_access.roles`.
    #[serde(default = "default_groups")]
    pub groups: String,
    /// The grants of each group. The group `*` matches every caller.
    pub grants: BTreeMap<String, Vec<Grant>>,
    /// Lets an address decide access although the token marks it as unverified (`email_verified: false`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trust_unverified_email: bool,
    /// Lets people sign in to the console at this issuer. The `audience` is then the client's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<SignInConfig>,
}

/// An [`IssuerConfig`] without its optional checks. The fields have the same meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    pub issuer: String,
    pub audience: String,
    pub keys: String,
    #[serde(default = "default_name")]
    pub name: String,
    #[serde(default = "default_groups")]
    pub groups: String,
    pub grants: BTreeMap<String, Vec<Grant>>,
}

impl Issuer {
    /// See [`IssuerConfig::is_asked`].
    pub fn is_asked(&self) -> bool {
        IssuerConfig::from(self.clone()).is_asked()
    }

    /// See [`IssuerConfig::check`].
    pub fn check(&self) -> Result<(), String> {
        IssuerConfig::from(self.clone()).check()
    }
}

impl From<Issuer> for IssuerConfig {
    fn from(Issuer { issuer, audience, keys, name, groups, grants }: Issuer) -> Self {
        let audience_claim = default_audience_claim();
        let require = BTreeMap::new();
        Self {
            issuer,
            audience,
            audience_claim,
            require,
            keys,
            name,
            groups,
            grants,
            trust_unverified_email: false,
            sign_in: None,
        }
    }
}

fn default_audience_claim() -> String {
    "aud".into()
}

fn default_name() -> String {
    "sub".into()
}

fn default_groups() -> String {
    "groups".into()
}

impl IssuerConfig {
    /// Returns whether `keys` is a URL, which the node fetches itself.
    pub fn is_asked(&self) -> bool {
        self.keys.starts_with("https://") || self.keys.starts_with("http://")
    }

    /// Rejects a plain HTTP key URL, except on loopback: an attacker on the network path could substitute keys and sign
    /// any token. Also checks `sign_in`.
    pub fn check(&self) -> Result<(), String> {
        self.sign_in.iter().try_for_each(|sign_in| sign_in.check(self))?;
        if !self.keys.starts_with("http://") || is_protected(&self.keys) {
            return Ok(());
        }
        let uri: Uri = self.keys.parse().map_err(|_| format!("{:?} is not a valid URL", self.keys))?;
        let host = uri.host().unwrap_or_default();
        Err(format!(
            "keys are fetched from {host} over http, where they can be tampered with: use an https URL or a file"
        ))
    }
}

/// Returns whether a URL is HTTPS, or HTTP on loopback.
fn is_protected(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_loopback)
}

/// Returns what the names of an issuer's callers start with. It escapes `:`, so that a caller of one issuer can never be
/// mistaken for a caller of another.
fn caller_prefix(issuer: &str) -> String {
    format!("{JWT_PREFIX}{}:", issuer.replace('%', "%25").replace(':', "%3A"))
}

/// The configured issuers, by the name used in the audit log. Clones share state. The set is replaced when its file
/// changes.
#[derive(Clone, Default)]
pub struct Issuers(Arc<Inner>);

#[derive(Default)]
struct Inner {
    entries: RwLock<BTreeMap<String, IssuerEntry>>,
    fetches: watch::Sender<FetchRounds>,
    /// When an unverified name was last logged.
    warned_at: Mutex<Option<Timestamp>>,
}

struct IssuerEntry {
    issuer: IssuerConfig,
    /// Empty until the first successful load. An unreachable issuer keeps its previous keys.
    keys: Keys,
}

/// The identity that a verified token proves.
pub struct JwtIdentity {
    pub actor: Actor,
    /// When the token stops being accepted, including the allowed clock skew.
    pub expires_at: Timestamp,
    /// Why the caller has no grants, if it has none.
    pub hint: Option<String>,
}

impl Issuers {
    /// Like [`Self::configure`], for issuers without optional checks.
    pub fn replace(&self, issuers: BTreeMap<String, Issuer>) -> bool {
        self.configure(issuers.into_iter().map(|(name, issuer)| (name, issuer.into())).collect())
    }

    /// Replaces all issuers. Returns whether anything changed.
    pub fn configure(&self, issuers: BTreeMap<String, IssuerConfig>) -> bool {
        let mut entries = self.0.entries.write().unwrap_or_else(PoisonError::into_inner);
        if entries.len() == issuers.len()
            && issuers.iter().all(|(name, new)| entries.get(name).is_some_and(|old| old.issuer == *new))
        {
            return false;
        }
        let mut before = std::mem::take(&mut *entries);
        let with_keys = |(name, issuer): (String, IssuerConfig)| {
            let keys = before.remove(&name).filter(|old| old.issuer.keys == issuer.keys).map(|old| old.keys);
            (name, IssuerEntry { issuer, keys: keys.unwrap_or_default() })
        };
        *entries = issuers.into_iter().map(with_keys).collect();
        drop(entries);
        self.0.fetches.send_modify(|fetches| fetches.is_requested = true);
        true
    }

    /// Stores the JWK set `text` as the keys of issuer `name`. Returns whether the keys changed.
    ///
    /// Does nothing if the issuer's keys no longer come from `source`: the issuer may have been reconfigured during the
    /// fetch.
    pub fn learn(&self, name: &str, source: &str, text: &str) -> Result<bool, String> {
        let keys = Keys::parse(text)?;
        let mut entries = self.0.entries.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = |entry: &&mut IssuerEntry| entry.issuer.keys == source && entry.keys != keys;
        let Some(entry) = entries.get_mut(name).filter(is_new) else { return Ok(false) };
        entry.keys = keys;
        Ok(true)
    }

    /// Verifies a token and returns its identity. Does not check expiry.
    pub(super) fn verify(&self, token: &str, now: Timestamp) -> Result<JwtIdentity, String> {
        // The unverified `iss` claim only selects the keys to verify with.
        let unverified = jwt::unverified_claims(token).map_err(|invalid| invalid.to_string())?;
        let token_issuer = unverified.get("iss").and_then(Value::as_str);
        let entries = self.entries();
        let mut errors = Vec::new();
        // One issuer may be configured several times, with different audiences.
        for (name, IssuerEntry { issuer, keys }) in
            entries.iter().filter(|(_, entry)| token_issuer == Some(&entry.issuer.issuer))
        {
            let claims = keys.verify(token).map_err(|invalid| invalid.to_string());
            match claims.and_then(|claims| issuer.identity(name, &claims, now)) {
                Ok(identity) => {
                    if issuer.distrusts(&unverified, &issuer.name) {
                        self.warn_of_unverified_name(&identity.actor.name, &unverified, now);
                    }
                    return Ok(identity);
                }
                Err(why) => errors.push(why),
            }
        }
        if errors.is_empty() {
            Err("the token's issuer is not configured in --issuers".into())
        } else {
            Err(errors.join("; "))
        }
    }

    fn warn_of_unverified_name(&self, caller: &str, claims: &Map<String, Value>, now: Timestamp) {
        let mut warned_at = self.0.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            *warned_at = Some(now);
            let sub = claims.get("sub").and_then(Value::as_str);
            tracing::warn!(
                caller,
                sub,
                "an unverified address names this caller, so the audit log may name the wrong person: in --issuers, \
                 require `email_verified = [true, \"true\"]`, or set `name = \"sub\"`"
            );
        }
    }

    /// Returns the grants of the actor's groups, or `None` if the actor is not from a configured issuer.
    pub(super) fn grants(&self, actor: &Actor) -> Option<Vec<Grant>> {
        let (name, _) = actor.name.strip_prefix(JWT_PREFIX)?.split_once(':')?;
        let name = name.replace("%3A", ":").replace("%25", "%");
        let entries = self.entries();
        let grants = &entries.get(&name)?.issuer.grants;
        let all = actor.groups.iter().map(String::as_str).chain(["*"]).filter_map(|group| grants.get(group));
        Some(all.flatten().cloned().collect())
    }

    /// Returns the issuers that still have no keys after the first round of fetches.
    pub(super) fn without_keys(&self) -> Vec<String> {
        let has_fetched = self.0.fetches.borrow().has_finished_once();
        let entries = self.entries();
        entries
            .iter()
            .filter(|(_, entry)| has_fetched && entry.keys == Keys::default())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns every role that the issuers' grants name.
    pub(super) fn roles(&self) -> Vec<String> {
        let entries = self.entries();
        let grants = entries.values().flat_map(|entry| entry.issuer.grants.values().flatten());
        grants.map(|grant| grant.role.clone()).collect()
    }

    fn entries(&self) -> RwLockReadGuard<'_, BTreeMap<String, IssuerEntry>> {
        self.0.entries.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IssuerConfig {
    /// Returns whether a claim must not decide access, because its owner may have typed in another person's address.
    fn distrusts(&self, claims: &Map<String, Value>, claim: &str) -> bool {
        !self.trust_unverified_email && claims::is_unverified(claims, claim)
    }

    /// Returns the names of the claims that name a caller or decide its access.
    fn used_claims(&self) -> Vec<&str> {
        let groups = self.grants.keys().any(|group| group != "*").then_some(&self.groups);
        self.require.keys().chain([&self.name]).chain(groups).map(String::as_str).collect()
    }

    fn check_required(&self, claims: &Map<String, Value>) -> Result<(), String> {
        if let Some((claim, _)) = self.require.iter().find(|(claim, allowed)| !allowed.admits(claims, claim)) {
            return Err(format!("the token's claim {claim:?} does not have a value that this cluster requires"));
        }
        Ok(())
    }

    /// Checks the claims of a token whose signature is valid, and builds the caller's identity from them.
    fn identity(&self, name: &str, claims: &Map<String, Value>, now: Timestamp) -> Result<JwtIdentity, String> {
        if !claims::strings(claims, &self.audience_claim).contains(&self.audience.as_str()) {
            let claim = &self.audience_claim;
            let hint = match claims::find(claims, claim) {
                None => format!(": it has no claim {claim:?}; `audience_claim` names another claim, such as client_id"),
                Some(_) => String::new(),
            };
            return Err(format!("the token is not for {:?}{hint}", self.audience));
        }
        self.check_required(claims)?;
        let not_verified = |claim: &str| {
            format!(
                "the token's claim {claim:?} is an unverified address; verify it at the issuer, or set \
                 `trust_unverified_email` in --issuers"
            )
        };
        if let Some(claim) = self.require.keys().find(|claim| self.distrusts(claims, claim)) {
            return Err(not_verified(claim));
        }
        let instant = |claim: &str| {
            let seconds = claims
                .get(claim)
                .map(|value| value.as_f64().ok_or_else(|| format!("the token's {claim} is not a number")));
            // Clamp to the last representable timestamp.
            let at = |seconds: f64| Timestamp::from_millis((seconds * 1000.0) as i64).min(Timestamp::LAST);
            seconds.transpose().map(|seconds| seconds.map(at))
        };
        let expires = instant("exp")?.ok_or("the token has no exp")?;
        let expires_at = expires.saturating_add(LEEWAY).min(Timestamp::LAST);
        if let Some(not_before) = instant("nbf")?.filter(|not_before| not_before.saturating_sub(LEEWAY) > now) {
            return Err(format!("the token is not valid before {not_before}"));
        }
        let is_name =
            |subject: &&str| !subject.is_empty() && subject.len() <= NAME_BYTES && !subject.contains(char::is_control);
        let subject = claims::find(claims, &self.name).and_then(Value::as_str).filter(is_name).ok_or_else(|| {
            format!(
                "the token's claim {:?} must be a name of 1 to {NAME_BYTES} bytes without control characters",
                self.name
            )
        })?;
        let distrusts_groups = self.distrusts(claims, &self.groups);
        let groups = if distrusts_groups { Vec::new() } else { claims::strings(claims, &self.groups) };
        let has_grants = |group: &&str| self.grants.contains_key(*group) && *group != "*";
        let groups: Vec<String> = groups.into_iter().filter(has_grants).map(str::to_owned).collect();
        let hint =
            (groups.is_empty() && !self.grants.contains_key("*")).then(|| match claims::find(claims, &self.groups) {
                None => format!(
                    "the token has no claim {:?}; `groups` in --issuers names the claim with the caller's groups",
                    self.groups
                ),
                Some(_) if distrusts_groups => not_verified(&self.groups),
                Some(_) => format!("no value of the token's claim {:?} has grants in --issuers", self.groups),
            });
        let actor = Actor { name: caller_prefix(name) + subject, groups, ..Actor::default() };
        Ok(JwtIdentity { actor, expires_at, hint })
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    pub const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    pub fn issuer(audience: &str) -> Issuer {
        let grant = |role: &str| vec![Grant { role: role.into(), ..Grant::default() }];
        let grants = [("platform".to_owned(), grant("admin")), ("*".to_owned(), grant("viewer"))].into();
        Issuer {
            issuer: "https://login.example".into(),
            audience: audience.into(),
            keys: "keys.json".into(),
            name: default_name(),
            groups: default_groups(),
            grants,
        }
    }

    fn configure_corp(issuers: &Issuers, keys: &str) {
        assert!(issuers.replace([("corp".to_owned(), issuer("campanile"))].into()));
        assert_eq!(issuers.learn("corp", "keys.json", keys), Ok(true));
    }

    fn base64(bytes: impl AsRef<[u8]>) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Generates a key pair, and a JWK set that lists its public key under `id`.
    pub fn es256(id: &str) -> (EcdsaKeyPair, String) {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_ref(), &random).unwrap();
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let public = json!({"kty": "EC", "crv": "P-256", "kid": id, "x": base64(x), "y": base64(y)});
        let other = json!({"kty": "oct", "kid": "shared", "k": "c2VjcmV0"});
        (key, json!({"keys": [other, public]}).to_string())
    }

    fn signed(key: &EcdsaKeyPair, header: Value, claims: &Value) -> String {
        let text = format!("{}.{}", base64(header.to_string()), base64(claims.to_string()));
        let signature = key.sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", base64(signature))
    }

    pub fn token(key: &EcdsaKeyPair, id: &str, changed: Value) -> String {
        let mut claims = json!({"iss": "https://login.example", "aud": "campanile", "sub": "anna", "exp": 1_800_000_600,
            "groups": ["staff", "platform", "*"]});
        for (claim, value) in changed.as_object().unwrap() {
            claims[claim] = value.clone();
        }
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        signed(key, json!({"alg": "ES256", "kid": id}), &claims)
    }

    #[test]
    fn identity_has_the_subject_and_the_groups_with_grants() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        configure_corp(&issuers, &keys);
        let identity = issuers.verify(&token(&key, "k1", json!({})), NOW).unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(
            (identity.actor.name.as_str(), &*identity.actor.groups),
            ("jwt:corp:anna", &["platform".to_owned()][..])
        );
        let roles: Vec<_> = issuers.grants(&identity.actor).unwrap().into_iter().map(|grant| grant.role).collect();
        assert_eq!(roles, ["admin", "viewer"]);
        // A caller named like a group does not get its grants, and an unknown issuer gives none.
        for name in ["jwt:corp:platform", "jwt:other:anna", "token:corp:anna"] {
            let actor = Actor { name: name.into(), ..Actor::default() };
            let roles = issuers.grants(&actor).map(|grants| grants.len());
            assert_eq!(roles, name.starts_with("jwt:corp").then_some(1), "{name}");
        }
    }

    #[test]
    fn an_unverified_address_decides_no_access() {
        const ADDRESS: &str = "a@example.test";
        let (key, keys) = es256("k1");
        let verify = |config: &IssuerConfig, verified: &Value| {
            let issuers = Issuers::default();
            issuers.configure([("corp".to_owned(), config.clone())].into());
            issuers.learn("corp", "keys.json", &keys).unwrap();
            let claims = json!({"email": ADDRESS, "email_verified": verified, "preferred_username": ADDRESS,
                "user": {"mail": ADDRESS}});
            let groups = issuers.verify(&token(&key, "k1", claims), NOW).map(|identity| identity.actor.groups);
            (groups, issuers.0.warned_at.lock().unwrap().is_some())
        };
        let mut base = IssuerConfig::from(issuer("campanile"));
        base.grants.insert(ADDRESS.into(), base.grants["platform"].clone());
        for claim in ["email", "preferred_username", "user.mail"] {
            let by_group = IssuerConfig { groups: claim.into(), ..base.clone() };
            let require = [(claim.to_owned(), Allowed::Text("*@example.test".into()))].into();
            let by_domain = IssuerConfig { require, ..base.clone() };
            let by_name = IssuerConfig { name: claim.into(), ..base.clone() };
            for verified in [json!(false), json!("false"), json!(0)] {
                assert_eq!(verify(&by_group, &verified).0, Ok(Vec::new()), "{claim}");
                assert!(verify(&by_domain, &verified).0.unwrap_err().contains("unverified"), "{claim}");
                assert_eq!(verify(&by_name, &verified), (Ok(vec!["platform".into()]), true), "it only warns");
                let trusting = IssuerConfig { trust_unverified_email: true, ..by_group.clone() };
                assert_eq!(verify(&trusting, &verified).0, Ok(vec![ADDRESS.into()]));
            }
            for verified in [json!(true), json!("true"), Value::Null] {
                assert_eq!(verify(&by_group, &verified).0, Ok(vec![ADDRESS.into()]), "{claim}");
                assert!(verify(&by_domain, &verified).0.is_ok() && !verify(&by_name, &verified).1, "{claim}");
            }
        }
    }

    #[test]
    fn invalid_tokens_are_rejected_with_a_reason() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        configure_corp(&issuers, &keys);
        let good = token(&key, "k1", json!({}));
        let old = issuers.verify(&token(&key, "k1", json!({"exp": 1_799_999_000})), NOW);
        assert!(old.is_ok_and(|identity| identity.expires_at <= NOW), "an expired token still identifies its caller");
        let claims = json!({"iss": "https://login.example", "aud": "campanile", "sub": "anna", "exp": 1_800_000_600});
        let headed = |header: Value| signed(&key, header, &claims);
        for (token, why) in [
            (token(&key, "k1", json!({"exp": null})), "no exp"),
            (token(&key, "k1", json!({"exp": "soon"})), "exp is not a number"),
            (token(&key, "k1", json!({"nbf": 1_800_000_100})), "not valid before"),
            (token(&key, "k1", json!({"aud": "another"})), "not for"),
            (token(&key, "k1", json!({"aud": null})), "not for"),
            (token(&key, "k1", json!({"iss": "https://other.example"})), "issuer is not configured"),
            (token(&key, "k1", json!({"sub": ""})), "must be a name"),
            (token(&key, "k2", json!({})), "not among its issuer's"),
            (token(&es256("k1").0, "k1", json!({})), "signature is wrong"),
            (good[..good.len() - 4].to_owned(), "token"),
            (headed(json!({"alg": "none"})), "none"),
            (headed(json!({"alg": "HS256", "kid": "shared"})), "HS256"),
            (headed(json!({"alg": "RS256", "kid": "k1"})), "not among its issuer's"),
            (headed(json!({"alg": "ES256", "kid": "k1", "crit": ["b64"]})), "crit"),
            (headed(json!({"alg": "ES256", "kid": "k1", "crit": null})), "crit"),
            ("a.b.c".into(), "malformed"),
            (String::new(), "malformed"),
        ] {
            let refused =
                issuers.verify(&token, NOW).err().unwrap_or_else(|| panic!("{why}: the token was accepted: {token}"));
            assert!(refused.contains(why), "got {refused}, expected {why}");
        }
    }

    #[test]
    fn keys_over_plain_http_are_allowed_only_on_loopback() {
        let check = |keys: &str| Issuer { keys: keys.into(), ..issuer("campanile") }.check().is_ok();
        for fine in [
            "https://login.example/jwks",
            "keys.json",
            "http://127.0.0.1:8080/jwks",
            "http://[::1]/",
            "http://localhost/",
        ] {
            assert!(check(fine), "{fine}");
        }
        for open in ["http://login.example/jwks", "http://10.0.0.1/", "http://localhost:80@login.example/", "http://"] {
            assert!(!check(open), "{open}");
        }
    }

    #[test]
    fn expiry_allows_for_clock_skew() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        configure_corp(&issuers, &keys);
        let identity = issuers.verify(&token(&key, "k1", json!({"exp": 1_799_999_970})), NOW);
        assert!(identity.unwrap_or_else(|why| panic!("{why}")).expires_at > NOW);
    }

    #[test]
    fn an_issuer_may_have_several_audiences() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        issuers.replace(["campanile", "ops"].map(|audience| (audience.to_owned(), issuer(audience))).into());
        for name in ["campanile", "ops"] {
            issuers.learn(name, "keys.json", &keys).unwrap();
            let identity = issuers.verify(&token(&key, "k1", json!({"aud": name})), NOW);
            assert_eq!(identity.unwrap_or_else(|why| panic!("{why}")).actor.name, format!("jwt:{name}:anna"));
        }
        let refused = issuers.verify(&token(&key, "k1", json!({"aud": "another"})), NOW).err();
        assert!(refused.is_some_and(|why| why.contains("campanile") && why.contains("ops")));
    }

    #[test]
    fn a_colon_in_an_issuer_name_does_not_leak_grants() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        let eu = Issuer { issuer: "https://eu.example".into(), grants: BTreeMap::new(), ..issuer("campanile") };
        issuers.replace([("corp".to_owned(), issuer("campanile")), ("corp:eu".to_owned(), eu)].into());
        issuers.learn("corp:eu", "keys.json", &keys).unwrap();
        let identity = issuers.verify(&token(&key, "k1", json!({"iss": "https://eu.example"})), NOW);
        let actor = identity.unwrap_or_else(|why| panic!("{why}")).actor;
        assert_eq!((actor.name.as_str(), issuers.grants(&actor)), ("jwt:corp%3Aeu:anna", Some(Vec::new())));
    }

    #[test]
    fn a_huge_expiry_is_clamped() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        configure_corp(&issuers, &keys);
        let identity = issuers.verify(&token(&key, "k1", json!({"exp": 1e300})), NOW);
        assert_eq!(identity.unwrap_or_else(|why| panic!("{why}")).expires_at, Timestamp::LAST);
    }

    #[test]
    fn keys_rotate_and_an_invalid_key_set_keeps_the_old_keys() {
        let issuers = Issuers::default();
        let (old, keys) = es256("k1");
        configure_corp(&issuers, &keys);
        for bad in ["", "{}", r#"{"keys": []}"#, "<html>"] {
            assert!(issuers.learn("corp", "keys.json", bad).is_err(), "{bad}");
        }
        assert!(issuers.verify(&token(&old, "k1", json!({})), NOW).is_ok());
        let (new, keys) = es256("k2");
        for is_new in [true, false] {
            assert_eq!(issuers.learn("corp", "keys.json", &keys), Ok(is_new));
        }
        assert!(issuers.verify(&token(&new, "k2", json!({})), NOW).is_ok());
        assert!(issuers.verify(&token(&old, "k1", json!({})), NOW).is_err());
    }

    #[test]
    fn keys_from_a_replaced_source_are_ignored() {
        let issuers = Issuers::default();
        let (key, keys) = es256("k1");
        configure_corp(&issuers, &keys);
        let new = Issuer { keys: "new.json".into(), ..issuer("campanile") };
        assert!(issuers.replace([("corp".to_owned(), new)].into()));
        assert_eq!(issuers.learn("corp", "keys.json", &keys), Ok(false), "these keys come from the old source");
        assert!(issuers.verify(&token(&key, "k1", json!({})), NOW).is_err());
        assert_eq!(issuers.learn("corp", "new.json", &keys), Ok(true));
    }

    #[test]
    fn an_rs256_token_from_openssl_is_accepted() {
        let fixture: Value = serde_json::from_str(include_str!("fixtures/rs256.json")).unwrap();
        let issuers = Issuers::default();
        configure_corp(&issuers, &fixture["keys"].to_string());
        let identity = issuers.verify(fixture["token"].as_str().unwrap(), NOW).unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(identity.actor.groups, ["platform"]);
    }
}
