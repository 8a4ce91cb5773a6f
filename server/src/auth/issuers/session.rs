//! Sealed sessions: the part of a person's claims that decides access, encrypted for a cookie.
//!
//! A session holds no permissions. The issuer's current `require` and grants are applied at each request.

use std::collections::BTreeSet;

use aes_gcm_siv::Nonce;
use aes_gcm_siv::aead::Aead;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_model::{Actor, Timestamp};
use campanile_seam as seam;
use rand::Rng;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::{IssuerConfig, Issuers, JwtIdentity, claims};
use crate::secrets::vault::Vault;

/// Starts a sealed session, and names the version of its format. No JWT starts with it.
const PREFIX: &str = "s1.";
const KEY_PURPOSE: &str = "campanile session cookie 1";
const NONCE_BYTES: usize = 12;

/// Stands for a text from the `--issuers` file, so that hundreds of groups fit in a cookie.
type Fingerprint = [u8; 8];

#[derive(bincode::Encode, bincode::Decode)]
pub(super) struct Session {
    /// The issuer's name in the `--issuers` file.
    provider: String,
    settings: Fingerprint,
    caller: String,
    /// The claims for `require`, as a JSON object. None of them is distrusted.
    required: String,
    /// The caller's groups that had grants.
    groups: Vec<Fingerprint>,
    expires_at: Timestamp,
}

fn fingerprint(text: &str) -> Fingerprint {
    let hash: [u8; 32] = Sha256::digest(text.as_bytes()).into();
    std::array::from_fn(|index| hash[index])
}

/// Covers the settings that cannot be applied again without the ID token.
fn settings_fingerprint(config: &IssuerConfig) -> Fingerprint {
    let settings = json!([config.issuer, config.audience, config.name, config.groups, config.trust_unverified_email]);
    fingerprint(&settings.to_string())
}

impl Session {
    /// `identity` is what `issuer` has made of the claims `all`.
    pub fn new(provider: &str, issuer: &IssuerConfig, all: &Map<String, Value>, identity: JwtIdentity) -> Self {
        let mut required = Map::new();
        for name in issuer.require.keys().chain([&issuer.name]).filter(|name| !issuer.distrusts(all, name)) {
            let mut value = claims::find(all, name).cloned().unwrap_or_default();
            if let (Value::Array(items), Some(allowed)) = (&mut value, issuer.require.get(name)) {
                // A list may be long, and one allowed item is enough.
                items.retain(|item| allowed.admits(&Map::from_iter([(name.clone(), json!([item]))]), name));
                items.truncate(1);
            }
            required.insert(name.clone(), value);
        }
        Self {
            provider: provider.to_owned(),
            settings: settings_fingerprint(issuer),
            caller: identity.actor.name,
            required: Value::Object(required).to_string(),
            groups: identity.actor.groups.iter().map(String::as_str).map(fingerprint).collect(),
            expires_at: identity.expires_at,
        }
    }

    /// Returns `None` if the vault has no keys.
    pub fn seal(&self, vault: &Vault) -> Option<String> {
        let mut nonce = [0_u8; NONCE_BYTES];
        seam::secure_rng().fill_bytes(&mut nonce);
        let plain = bincode::encode_to_vec(self, bincode::config::standard()).ok()?;
        let sealed = vault.derive_ciphers(KEY_PURPOSE).first()?.encrypt(&Nonce::from(nonce), plain.as_slice()).ok()?;
        Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode([nonce.as_slice(), sealed.as_slice()].concat())))
    }

    fn open(text: &str, vault: &Vault) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_BYTES>()?;
        let ciphers = vault.derive_ciphers(KEY_PURPOSE);
        let plain = ciphers.iter().find_map(|cipher| cipher.decrypt(&Nonce::from(*nonce), sealed).ok())?;
        let (session, _): (Self, usize) = bincode::decode_from_slice(&plain, bincode::config::standard()).ok()?;
        Some(session)
    }
}

impl Issuers {
    /// Returns the identity that a sealed session or a JWT proves. Does not check expiry.
    pub(in crate::auth) fn identify(&self, token: &str, vault: &Vault, now: Timestamp) -> Result<JwtIdentity, String> {
        let Some(sealed) = token.strip_prefix(PREFIX) else { return self.verify(token, now) };
        let session = Session::open(sealed, vault)
            .ok_or("the session is damaged, or its key is not in this node's --secret-keys; sign in again")?;
        let entries = self.entries();
        let issuer = entries
            .get(&session.provider)
            .map(|entry| &entry.issuer)
            .filter(|issuer| issuer.sign_in.is_some() && settings_fingerprint(issuer) == session.settings)
            .ok_or("the session's issuer has changed in --issuers; sign in again")?;
        let required: Map<String, Value> = serde_json::from_str(&session.required).unwrap_or_default();
        issuer.check_required(&required)?;
        let held: BTreeSet<Fingerprint> = session.groups.into_iter().collect();
        let groups: Vec<String> =
            issuer.grants.keys().filter(|group| held.contains(&fingerprint(group))).cloned().collect();
        let hint = (groups.is_empty() && !issuer.grants.contains_key("*"))
            .then(|| "the session's groups have lost their grants in --issuers; sign in again".to_owned());
        let actor = Actor { name: session.caller, groups, ..Actor::default() };
        Ok(JwtIdentity { actor, expires_at: session.expires_at, hint })
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::limits;

    use super::super::SignInConfig;
    use super::super::claims::Allowed;
    use super::super::tests::{NOW, issuer};
    use super::*;
    use crate::testing::vault_keys;

    fn corp() -> IssuerConfig {
        IssuerConfig { sign_in: Some(SignInConfig::default()), ..issuer("campanile").into() }
    }

    fn requiring(claim: &str, pattern: &str) -> IssuerConfig {
        IssuerConfig { require: [(claim.to_owned(), Allowed::Text(pattern.into()))].into(), ..corp() }
    }

    fn vault() -> Vault {
        Vault::new(vault_keys("a", &[("a", 1)])).unwrap()
    }

    fn seal(config: &IssuerConfig, groups: Value) -> String {
        let all = json!({"aud": "campanile", "sub": "anna", "exp": 1_800_000_600, "groups": groups,
            "org": {"unit": "sales"}});
        let all = all.as_object().unwrap();
        Session::new("corp", config, all, config.identity("corp", all, NOW).unwrap()).seal(&vault()).unwrap()
    }

    fn open(config: IssuerConfig, cookie: &str, vault: &Vault) -> Result<JwtIdentity, String> {
        let issuers = Issuers::default();
        issuers.configure([("corp".to_owned(), config)].into());
        issuers.identify(cookie, vault, NOW)
    }

    #[test]
    fn a_cookie_holds_300_groups_with_grants() {
        let groups: Vec<String> = (0..1000).map(|number| format!("team-{number:060}")).collect();
        let mut config = requiring("groups", "team-*");
        config.grants.extend(groups[..300].iter().map(|group| (group.clone(), Vec::new())));
        let cookie = seal(&config, json!(groups));
        assert!(cookie.len() <= limits::SESSION_TOKEN_BYTES, "{}", cookie.len());
        let identity = open(config, &cookie, &vault()).unwrap();
        assert_eq!(identity.actor.name, "jwt:corp:anna");
        assert_eq!(identity.actor.groups, &groups[..300]);
        assert_eq!(identity.expires_at, Timestamp::from_millis(1_800_000_660_000));
    }

    #[test]
    fn the_current_settings_apply_to_a_session() {
        let cookie = seal(&requiring("org.unit", "sales"), json!(["platform"]));
        let count_groups = |config| open(config, &cookie, &vault()).ok().map(|identity| identity.actor.groups.len());
        assert_eq!(count_groups(requiring("org.unit", "s*")), Some(1));
        assert_eq!(count_groups(requiring("sub", "anna")), Some(1));
        assert_eq!(count_groups(IssuerConfig { grants: Default::default(), ..corp() }), Some(0));
        for changed in [
            requiring("org.unit", "support"),
            requiring("country", "*"),
            IssuerConfig { issuer: "https://other.example".into(), ..corp() },
            IssuerConfig { audience: "other".into(), ..corp() },
            IssuerConfig { groups: "roles".into(), ..corp() },
            IssuerConfig { trust_unverified_email: true, ..corp() },
            IssuerConfig { sign_in: None, ..corp() },
        ] {
            assert_eq!(count_groups(changed.clone()), None, "{changed:?}");
        }
    }

    #[test]
    fn a_session_opens_only_unchanged_and_while_its_key_is_listed() {
        let cookie = seal(&corp(), json!([]));
        let rotated = Vault::new(vault_keys("b", &[("a", 1), ("b", 2)])).unwrap();
        assert!(open(corp(), &cookie, &rotated).is_ok());
        for other in [Vault::default(), Vault::new(vault_keys("a", &[("a", 2)])).unwrap()] {
            assert!(open(corp(), &cookie, &other).is_err_and(|why| why.contains("--secret-keys")));
        }
        for (index, letter) in cookie.char_indices() {
            let mut changed = cookie.clone();
            changed.replace_range(index..=index, if letter == 'A' { "B" } else { "A" });
            assert!(open(corp(), &changed, &rotated).is_err(), "{index}");
            assert!(open(corp(), &cookie[..index], &rotated).is_err(), "{index}");
        }
    }
}
