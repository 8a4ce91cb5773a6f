//! Seals (encrypts) secrets before they enter the log, and opens (decrypts) them just before use.
//!
//! A node's disk, a snapshot or a backup reveals no secret without the keys, which each node reads from a file. The
//! cipher is AES-256-GCM-SIV (RFC 8452) with a fixed nonce, so equal secrets have equal ciphertexts and an unchanged
//! definition is recognized. A ciphertext reveals only that equality and the secret's length.
//!
//! An opened secret must never be stored, logged or returned in a response.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use aes_gcm_siv::aead::{Aead, KeyInit};
use aes_gcm_siv::{Aes256GcmSiv, Nonce};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::secrets::{has_only_references, is_secret_header, is_secret_variable, names, parts, reference};
use campanile_model::text::percent_encode;
use campanile_model::{
    BrokerSpec, Command, DEFAULT_NAMESPACE, HttpTarget, Level, NodeInfo, OAuth2, SEALED_PREFIX, Secret, TaskSpec,
    Timestamp, split_sealed,
};
use campanile_raft::Replica;
use campanile_seam::planted;
use campanile_store::View;
use serde::{Deserialize, Serialize};

use super::redact::{REDACTED, host_and_port};
use crate::policy::placeholders::Values;

/// Limits on the number and length of the missing key ids recorded. Earlier builds accepted texts that only look
/// sealed.
const MAX_MISSING: usize = 20;
const ID_BYTES: usize = 64;
/// A word of at least this length may be a password.
const MIN_PASSWORD_BYTES: usize = 8;

/// Returns whether a text looks sealed.
pub fn is_sealed(text: &str) -> bool {
    text.starts_with(SEALED_PREFIX)
}

/// The contents of a key file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultKeys {
    /// The id of the key that seals new secrets.
    pub active: String,
    /// All keys that can open secrets, by id: 32 bytes each, in base64.
    pub keys: BTreeMap<String, String>,
}

#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    #[error("key {0:?} is not 32 bytes in base64")]
    BadKey(String),
    #[error("the active key {0:?} is not among the keys")]
    NoActive(String),
}

/// Seals and opens secrets. Clones share state. The keys are replaced when their file changes.
#[derive(Clone, Default)]
pub struct Vault {
    ciphers: Arc<RwLock<Option<Ciphers>>>,
    /// Ids of keys that were needed but not found.
    missing: Arc<Mutex<BTreeSet<String>>>,
}

struct Ciphers {
    /// Incremented each time the keys are replaced.
    generation: u64,
    active: String,
    by_id: BTreeMap<String, Aes256GcmSiv>,
    source: VaultKeys,
}

impl Vault {
    /// Creates a vault with these keys. The default vault has none, and leaves secrets unsealed.
    pub fn new(keys: VaultKeys) -> Result<Self, VaultError> {
        let vault = Self::default();
        vault.replace(keys)?;
        Ok(vault)
    }

    /// Replaces the keys. Returns whether they changed.
    pub fn replace(&self, keys: VaultKeys) -> Result<bool, VaultError> {
        if self.ciphers().as_ref().is_some_and(|current| current.source == keys) {
            return Ok(false);
        }
        let cipher = |(id, key): (&String, &String)| {
            let key = STANDARD.decode(key).ok().and_then(|key| Aes256GcmSiv::new_from_slice(&key).ok());
            Ok((id.clone(), key.ok_or_else(|| VaultError::BadKey(id.clone()))?))
        };
        let by_id: BTreeMap<_, _> = keys.keys.iter().map(cipher).collect::<Result<_, VaultError>>()?;
        if !by_id.contains_key(&keys.active) {
            return Err(VaultError::NoActive(keys.active));
        }
        let generation = self.generation() + 1;
        // The next scan finds out whether the new keys of these ids are the right ones.
        self.missing_ids().retain(|id| !by_id.contains_key(id));
        let ciphers = Ciphers { generation, active: keys.active.clone(), by_id, source: keys };
        *self.ciphers.write().unwrap_or_else(PoisonError::into_inner) = Some(ciphers);
        Ok(true)
    }

    fn ciphers(&self) -> RwLockReadGuard<'_, Option<Ciphers>> {
        self.ciphers.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn has_keys(&self) -> bool {
        self.active().is_some()
    }

    /// Returns a number that changes whenever the keys do.
    pub fn generation(&self) -> u64 {
        let ciphers = self.ciphers();
        ciphers.as_ref().map_or(0, |ciphers| ciphers.generation)
    }

    /// Returns the id of the key that seals new secrets.
    pub fn active(&self) -> Option<String> {
        let ciphers = self.ciphers();
        ciphers.as_ref().map(|ciphers| ciphers.active.clone())
    }

    /// Returns a cipher for each key, the active one first. Their keys are derived for `purpose` alone, so they open
    /// nothing that was sealed as a secret, or for another purpose.
    pub(crate) fn derive_ciphers(&self, purpose: &str) -> Vec<Aes256GcmSiv> {
        let ciphers = self.ciphers();
        let Some(Ciphers { active, source, .. }) = ciphers.as_ref() else { return Vec::new() };
        let derive = |id: &String| {
            let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &STANDARD.decode(source.keys.get(id)?).ok()?);
            Aes256GcmSiv::new_from_slice(ring::hmac::sign(&key, purpose.as_bytes()).as_ref()).ok()
        };
        std::iter::once(active).chain(source.keys.keys().filter(|id| *id != active)).filter_map(derive).collect()
    }

    /// Seals a text with the active key, or returns it unchanged if there are no keys.
    ///
    /// A text that already looks sealed is sealed again. Otherwise someone with a backup could have its ciphertexts
    /// opened by submitting them as their own secrets.
    pub fn seal(&self, text: &str) -> String {
        let ciphers = self.ciphers();
        let Some(Ciphers { active, by_id, .. }) = ciphers.as_ref().filter(|_| !planted!(SecretUnencrypted)) else {
            return text.to_owned();
        };
        // Encryption fails only for texts of many gigabytes.
        let sealed = by_id[active].encrypt(&Nonce::default(), text.as_bytes()).unwrap_or_default();
        format!("{SEALED_PREFIX}{active}:{}", STANDARD.encode(sealed))
    }

    /// Opens a sealed text. Returns an unsealed text unchanged.
    pub fn open(&self, text: &str) -> Result<String, String> {
        let Some((id, sealed)) = split_sealed(text) else {
            return Ok(text.to_owned());
        };
        let ciphers = self.ciphers();
        let cipher = ciphers.as_ref().and_then(|ciphers| ciphers.by_id.get(id));
        let cipher = cipher.ok_or_else(|| {
            record_missing(&mut self.missing_ids(), id);
            format!("a secret is sealed with key {id:?}, which this node does not have")
        })?;
        let opened = STANDARD.decode(sealed).ok().and_then(|sealed| cipher.decrypt(&Nonce::default(), &*sealed).ok());
        let opened = opened.and_then(|opened| String::from_utf8(opened).ok());
        opened.ok_or_else(|| {
            format!("a secret does not open with key {id:?}: the secret is damaged, or the key is wrong")
        })
    }

    /// Adds the id of the key that sealed `text` to `missing`, if this vault lacks that key, or has another of that id.
    pub fn find_missing(&self, text: &str, missing: &mut BTreeSet<String>) {
        if let Some((id, _)) = split_sealed(text)
            && !missing.contains(id)
            && (!self.has_key(id) || self.open(text).is_err())
        {
            record_missing(missing, id);
        }
    }

    fn has_key(&self, id: &str) -> bool {
        let ciphers = self.ciphers();
        ciphers.as_ref().is_some_and(|ciphers| ciphers.by_id.contains_key(id))
    }

    /// Returns the ids of the missing keys: those found by the last scan, and those needed since.
    pub fn missing(&self) -> BTreeSet<String> {
        self.missing_ids().clone()
    }

    /// Replaces the missing key ids with the result of a full scan.
    pub fn know_missing(&self, ids: BTreeSet<String>) {
        *self.missing_ids() = ids;
    }

    fn missing_ids(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the vault has keys, and the text is not sealed with the active one.
    pub fn is_outdated(&self, text: &str) -> bool {
        let ciphers = self.ciphers();
        ciphers.as_ref().is_some_and(|ciphers| !text.starts_with(&format!("{SEALED_PREFIX}{}:", ciphers.active)))
    }

    /// Returns the text sealed with the active key. A text that already is comes back unchanged.
    pub fn reseal(&self, text: &str) -> Result<String, String> {
        if self.is_outdated(text) { self.open(text).map(|open| self.seal(&open)) } else { Ok(text.to_owned()) }
    }

    /// Reseals a secret's current and previous values with the active key. Leaves a value that does not open unchanged.
    pub fn renew_secret(&self, secret: &mut Secret) {
        let before = secret.before.as_mut().map(|(value, _)| value);
        for text in [Some(&mut secret.value), before].into_iter().flatten() {
            *text = self.reseal(text).unwrap_or_else(|_| std::mem::take(text));
        }
    }

    /// Reseals the secrets of a definition, including unsealed ones, with the active key. Returns pairs of old and new
    /// text.
    pub fn renew(&self, spec: &mut TaskSpec, level: Level) -> Vec<(String, String)> {
        let mut renewed = Vec::new();
        for text in literal_secrets(spec, level).filter(|text| self.is_outdated(text)) {
            if let Ok(new) = self.reseal(text) {
                renewed.push((std::mem::replace(text, new.clone()), new));
            }
        }
        renewed
    }

    /// Returns why a secret of the definition cannot be resealed with the active key, if there is such a secret.
    pub fn lost(&self, spec: &mut TaskSpec) -> Option<String> {
        literal_secrets(spec, Level::NEWEST).find_map(|text| self.open(text).err())
    }

    /// Seals the secrets in a command's definition. Every node of a cluster at `level` knows to open them.
    pub fn seal_command(&self, command: &mut Command, level: Level) {
        let Command::PutTask(put) = command else { return };
        // The definition of a rollback is sealed already.
        literal_secrets(&mut put.spec, level).filter(|text| !is_sealed(text)).for_each(|text| *text = self.seal(text));
    }
}

/// Records the id of a missing key, unless the set is full or the id is implausible. Metrics show ids unescaped, and a
/// text that only looks sealed can contain anything.
fn record_missing(missing: &mut BTreeSet<String>, id: &str) {
    let is_id = id.len() <= ID_BYTES && !id.contains(|letter: char| letter.is_control() || "\"\\".contains(letter));
    if is_id && missing.len() < MAX_MISSING {
        missing.insert(id.to_owned());
    }
}

/// Returns a definition's literal secrets: neither [`REDACTED`] nor references to named secrets.
fn literal_secrets(spec: &mut TaskSpec, level: Level) -> impl Iterator<Item = &mut String> {
    let secrets = spec.secrets_mut(level).into_iter().map(|(_, text)| text);
    secrets.filter(|text| *text != REDACTED && !has_only_references(text))
}

/// Why a header or a variable cannot be filled in.
#[derive(Debug, thiserror::Error)]
pub enum FillError {
    /// A secret or its key is missing, and may still be added.
    #[error("{0}")]
    Secret(String),
    /// A value of the run is missing or not allowed, so every attempt would fail.
    #[error("{0}")]
    Value(String),
}

/// Resolves a definition's secrets: opens sealed texts and fills in placeholders. Cheap to clone.
#[derive(Clone)]
pub struct Secrets {
    vault: Vault,
    replica: Replica,
}

impl Secrets {
    pub fn new(vault: Vault, replica: Replica) -> Self {
        Self { vault, replica }
    }

    /// Returns whether this node lacks a key, and another node that is up does not.
    pub fn are_open_only_to_others(&self) -> campanile_store::StoreResult<bool> {
        if self.vault.missing_ids().is_empty() {
            return Ok(false);
        }
        let view = self.replica.store().view();
        for node in view.nodes()?.iter().filter(|node| node.up && node.id != self.replica.node_id()) {
            if view.named("", &node.id.to_string())?.is_some_and(|info: NodeInfo| !info.lacks_keys) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns a webhook's headers with their secrets resolved, and with a run's `values` filled in.
    pub fn fill_in_headers<'t>(
        &self,
        namespace: &str,
        http: &'t HttpTarget,
        values: Option<&Values>,
    ) -> Result<Cow<'t, BTreeMap<String, String>>, FillError> {
        let is_secret = |name: &str| is_secret_header(name, Level::NEWEST);
        let fill = |name: &str, text: &str| values.map_or(Ok(text.to_owned()), |values| values.header(name, text));
        self.fill_in(namespace, Some(&http.url), &http.headers, is_secret, fill)
    }

    /// Returns a command's variables with their secrets resolved, and with a run's `values` filled in.
    pub fn fill_in_variables<'t>(
        &self,
        namespace: &str,
        variables: &'t BTreeMap<String, String>,
        values: Option<&Values>,
    ) -> Result<Cow<'t, BTreeMap<String, String>>, FillError> {
        let fill = |name: &str, text: &str| values.map_or(Ok(text.to_owned()), |values| values.variable(name, text));
        self.fill_in(namespace, None, variables, is_secret_variable, fill)
    }

    /// Opens the texts whose names satisfy `is_secret`, and fills in the `{{ secrets.NAME }}` placeholders of all
    /// texts. Their other parts pass through `fill_values`, so a value can neither name a secret nor be named by one.
    fn fill_in<'t>(
        &self,
        namespace: &str,
        url: Option<&str>,
        texts: &'t BTreeMap<String, String>,
        is_secret: fn(&str) -> bool,
        fill_values: impl Fn(&str, &str) -> Result<String, String>,
    ) -> Result<Cow<'t, BTreeMap<String, String>>, FillError> {
        if !texts.values().any(|text| text.contains("{{") || is_sealed(text)) {
            return Ok(Cow::Borrowed(texts));
        }
        let view = self.replica.store().view();
        let fill = |name: &str, text: &str| -> Result<String, FillError> {
            let text =
                if is_secret(name) { self.vault.open(text).map_err(FillError::Secret)? } else { text.to_owned() };
            let filled = parts(&text).into_iter().map(|(part, secret)| match secret {
                Some(_) => self.fill(&view, namespace, url, part).map_err(FillError::Secret),
                None => fill_values(name, part).map_err(FillError::Value),
            });
            filled.collect()
        };
        let filled = texts.iter().map(|(name, text)| Ok((name.clone(), fill(name, text)?)));
        filled.collect::<Result<_, FillError>>().map(Cow::Owned)
    }

    /// Returns a webhook's client secret. A named secret must allow the receiver's host too, which gets the token.
    pub fn client_secret(&self, namespace: &str, url: &str, oauth2: &OAuth2) -> Result<String, String> {
        let view = self.replica.store().view();
        let text = self.vault.open(&oauth2.client_secret)?;
        self.fill(&view, namespace, Some(url), &text)?;
        self.fill(&view, namespace, Some(&oauth2.token_url), &text)
    }

    /// Returns the strings to redact from output: the existing secrets that `texts` refer to, and the literal parts of
    /// values that are themselves secret.
    pub fn values_to_redact(
        &self,
        namespace: &str,
        texts: &BTreeMap<String, String>,
        is_secret: fn(&str) -> bool,
    ) -> Vec<String> {
        let view = self.replica.store().view();
        let mut values = Vec::new();
        for (name, text) in texts {
            let is_secret = is_secret(name);
            let opened = if is_secret { self.vault.open(text).unwrap_or_default() } else { text.clone() };
            let is_literal = is_secret && !has_only_references(&opened);
            for (part, name) in parts(&opened) {
                match name {
                    Some(name) => {
                        values.extend(
                            find_secret(&view, namespace, name).and_then(|secret| self.vault.open(&secret.value)),
                        );
                    }
                    None if is_literal && !is_common_word(part.trim()) => values.push(part.to_owned()),
                    None => {}
                }
            }
        }
        values
    }

    /// Fills in a URL's secret placeholders, percent-encoding the values. In the path, a `/` stays as it is.
    pub fn fill_in_url(&self, namespace: &str, url: &str) -> Result<String, String> {
        let bare: String = parts(url).into_iter().filter(|(_, name)| name.is_none()).map(|(part, _)| part).collect();
        let mut filled = String::new();
        for (part, name) in parts(url) {
            let Some(name) = name else {
                filled.push_str(part);
                continue;
            };
            let encoded = percent_encode(&self.value_for(namespace, name, &bare)?);
            let is_in_path =
                filled.split_once("://").is_some_and(|(_, rest)| rest.contains('/') && !rest.contains('?'));
            filled.push_str(&if is_in_path { encoded.replace("%2F", "/") } else { encoded });
        }
        Ok(filled)
    }

    /// Returns the strings to redact from a response for the secrets in its request's URL, also as they were sent.
    pub fn values_in_url(&self, namespace: &str, url: &str) -> Vec<String> {
        let values = names(url).filter_map(|name| self.value_for(namespace, name, url).ok());
        values.flat_map(|value| [percent_encode(&value), percent_encode(&value).replace("%2F", "/"), value]).collect()
    }

    /// Returns the URL of an alert's receiver. It may be one secret as a whole.
    pub fn fill_in_receiver(&self, namespace: &str, url: &str) -> Result<String, String> {
        let Some(name) = reference(url) else { return self.fill_in_url(namespace, url) };
        let url =
            self.vault.open(&find_secret(&self.replica.store().view(), namespace, name)?.value)?.trim().to_owned();
        if !["http://", "https://"].iter().any(|scheme| url.starts_with(scheme)) || host_and_port(&url).is_none() {
            return Err(format!("secret {name:?} is not an http or https URL"));
        }
        self.value_for(namespace, name, &url).map(|_| url)
    }

    /// Returns the value of a secret that is sent to `url`.
    pub fn value_for(&self, namespace: &str, name: &str, url: &str) -> Result<String, String> {
        self.vault.open(&find_secret_for(&self.replica.store().view(), namespace, name, Some(url))?.value)
    }

    fn fill(&self, view: &View, namespace: &str, url: Option<&str>, text: &str) -> Result<String, String> {
        let filled = parts(text).into_iter().map(|(part, name)| match name {
            Some(name) => self.vault.open(&find_secret_for(view, namespace, name, url)?.value),
            None => Ok(part.to_owned()),
        });
        filled.collect()
    }

    /// Returns the secrets that sign a webhook: the current one, and the previous one while it is kept. The receiver
    /// may know either.
    pub fn signing_secrets(&self, namespace: &str, http: &HttpTarget, now: Timestamp) -> Result<Vec<String>, String> {
        let Some(text) = &http.signing_secret else { return Ok(Vec::new()) };
        let Some(name) = reference(text) else { return Ok(vec![self.vault.open(text)?]) };
        self.open_both(find_secret_for(&self.replica.store().view(), namespace, name, Some(&http.url))?, now)
    }

    /// Returns the values of a secret that may have signed an incoming webhook.
    pub fn verifying_secrets(&self, namespace: &str, name: &str, now: Timestamp) -> Result<Vec<String>, String> {
        self.open_both(find_secret(&self.replica.store().view(), namespace, name)?, now)
    }

    /// Returns a broker's definition with the values of its secrets in place of their names.
    pub fn fill_in_broker(&self, mut broker: BrokerSpec) -> Result<BrokerSpec, String> {
        let view = self.replica.store().view();
        let hosts = broker.address()?.hosts;
        let namespace = broker.secrets_from.clone().unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
        for (_, text) in broker.secrets_mut() {
            let name = reference(text).unwrap_or_default();
            let secret = find_secret(&view, &namespace, name)?;
            if let Some((host, port)) = hosts.iter().find(|(host, port)| !secret.may_go_to(Some((host, *port)))) {
                return Err(format!(
                    "secret {name:?} may only go to {}, not to {host}:{port}",
                    secret.hosts.join(", ")
                ));
            }
            *text = self.vault.open(&secret.value)?;
        }
        Ok(broker)
    }

    /// Returns a secret's value, and its previous one while that is kept.
    fn open_both(&self, Secret { value, before, .. }: Secret, now: Timestamp) -> Result<Vec<String>, String> {
        // A previous secret whose key is missing is skipped, and does not block delivery.
        let before = before.filter(|(_, until)| *until > now).and_then(|(value, _)| self.vault.open(&value).ok());
        Ok([self.vault.open(&value)?].into_iter().chain(before).collect())
    }
}

fn find_secret(view: &View, namespace: &str, name: &str) -> Result<Secret, String> {
    let stored = view.secret(namespace, name).map_err(|error| error.to_string())?;
    stored.ok_or_else(|| format!("there is no secret {name:?} in namespace {namespace:?}"))
}

/// Finds a secret, and checks that it may be sent to `url`, or to a command if that is `None`.
fn find_secret_for(view: &View, namespace: &str, name: &str, url: Option<&str>) -> Result<Secret, String> {
    let secret = find_secret(view, namespace, name)?;
    let destination = url.and_then(host_and_port);
    if secret.may_go_to(destination.as_ref().map(|(host, port)| (host.as_str(), *port))) {
        return Ok(secret);
    }
    let to = destination.map_or("a command".to_owned(), |(host, port)| format!("{host}:{port}"));
    Err(format!("secret {name:?} may only go to {}, not to {to}", secret.hosts.join(", ")))
}

/// Returns whether the text is a short word or number, such as `debug` or `8080`. These are too common in output to
/// redact.
pub(crate) fn is_common_word(text: &str) -> bool {
    let is_plain = |is: fn(&u8) -> bool| text.as_bytes().iter().all(is);
    text.len() < MIN_PASSWORD_BYTES && (is_plain(u8::is_ascii_alphabetic) || is_plain(u8::is_ascii_digit))
}

#[cfg(test)]
mod tests {
    use campanile_model::secrets::is_secret_variable;
    use campanile_model::{ExecTarget, Reply, Target};

    use super::*;
    use crate::testing::{OneNode, vault_keys as keys};

    #[test]
    fn a_sealed_text_opens_only_with_its_key() {
        let vault = Vault::new(keys("a", &[("a", 1)])).unwrap();
        let sealed = vault.seal("hush");
        assert!(sealed.starts_with("sealed:a:") && !sealed.contains("hush"));
        assert_eq!(vault.seal("hush"), sealed, "sealing is deterministic");
        let copied = vault.seal(&sealed);
        assert_eq!(
            vault.open(&copied),
            Ok(sealed.clone()),
            "submitting a ciphertext as a secret does not get it opened"
        );
        assert_eq!(vault.open(&sealed).as_deref(), Ok("hush"));
        assert!(vault.replace(keys("b", &[("a", 1), ("b", 2)])).unwrap());
        assert!(vault.is_outdated(&sealed) && vault.open(&sealed).is_ok());
        assert!(!vault.is_outdated(&vault.seal("hush")));
        vault.replace(keys("b", &[("b", 2)])).unwrap();
        assert!(vault.missing().is_empty());
        assert!(vault.open(&sealed).unwrap_err().contains("\"a\", which this node does not have"));
        let mut found = BTreeSet::new();
        vault.find_missing(&sealed, &mut found);
        assert_eq!((vault.missing(), found), (["a".to_owned()].into(), ["a".to_owned()].into()));
        vault.replace(keys("b", &[("a", 3), ("b", 2)])).unwrap();
        assert!(vault.open(&sealed).unwrap_err().contains("does not open"));
        assert!(vault.missing().is_empty(), "a key with that id exists");
    }

    #[test]
    fn missing_key_ids_are_validated_and_bounded() {
        let vault = Vault::default();
        let mut found = BTreeSet::new();
        for id in ["a\"} 1\ncampanile_insecure 1", "a\\", &"a".repeat(ID_BYTES + 1)] {
            let text = format!("sealed:{id}:b");
            vault.find_missing(&text, &mut found);
            assert!(vault.open(&text).is_err() && found.is_empty() && vault.missing().is_empty(), "{id}");
        }
        for number in 0..1000 {
            vault.find_missing(&format!("sealed:{number}:b"), &mut found);
        }
        assert_eq!(found.len(), MAX_MISSING);
    }

    #[test]
    fn a_definition_is_resealed_with_the_active_key() {
        let vault = Vault::new(keys("a", &[("a", 1)])).unwrap();
        let http = |text: &str| HttpTarget { signing_secret: Some(text.to_owned()), ..HttpTarget::new("http://a/") };
        let mut spec = TaskSpec::plain(Vec::new(), Target::Http(http(&vault.seal("hush"))));
        spec.callback = Some(http("{{ secrets.hook }}"));
        let mut exec = ExecTarget::new(vec!["/bin/true".into()]);
        exec.env = [("KEY", vault.seal("hush")), ("OTHER", "{{ secrets.other }}".into())]
            .map(|(name, text)| (name.to_owned(), text))
            .into();
        let mut command = TaskSpec::plain(Vec::new(), Target::Exec(exec));
        assert!(
            vault.renew(&mut spec, Level::NEWEST).is_empty() && vault.renew(&mut command, Level::NEWEST).is_empty()
        );
        vault.replace(keys("b", &[("a", 1), ("b", 2)])).unwrap();
        let before = spec.receivers()[0].unwrap().signing_secret.clone().unwrap();
        let renewed = [(before, vault.seal("hush"))];
        assert_eq!(vault.renew(&mut spec, Level::NEWEST), renewed);
        assert_eq!(vault.renew(&mut command, Level::NEWEST), renewed);
        assert_eq!(spec.callback, Some(http("{{ secrets.hook }}")));
        assert_eq!(vault.lost(&mut spec), None);
        vault.replace(keys("c", &[("c", 3)])).unwrap();
        assert!(vault.renew(&mut spec, Level::NEWEST).is_empty(), "it does not open");
        assert!(vault.lost(&mut spec).is_some_and(|why| why.contains("\"b\", which this node does not have")));
    }

    #[test]
    fn a_secret_is_resealed_with_the_active_key() {
        let vault = Vault::new(keys("a", &[("a", 1)])).unwrap();
        let until = Timestamp::from_millis(9);
        let mut secret = Secret {
            hosts: Vec::new(),
            value: vault.seal("new"),
            before: Some((vault.seal("old"), until)),
            changed_at: until,
        };
        vault.replace(keys("b", &[("a", 1), ("b", 2)])).unwrap();
        vault.renew_secret(&mut secret);
        assert_eq!(
            (secret.value.clone(), secret.before.clone()),
            (vault.seal("new"), Some((vault.seal("old"), until)))
        );
        let sealed = secret.clone();
        vault.replace(keys("c", &[("c", 3)])).unwrap();
        vault.renew_secret(&mut secret);
        assert_eq!(secret, sealed, "it does not open");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_password_beside_a_placeholder_is_sealed() {
        let node = OneNode::start().await;
        let vault = Vault::new(keys("a", &[("a", 1)])).unwrap();
        let secret =
            Box::new(Secret { hosts: Vec::new(), value: vault.seal("db"), before: None, changed_at: Timestamp::MIN });
        let namespace = "default".into();
        let name = "host".into();
        let put = Command::PutSecret { namespace, name, secret, instead_of: None };
        assert_eq!(node.write(put).await, Reply::Done);
        let mut exec = ExecTarget::new(vec!["/bin/true".into()]);
        exec.env.insert("DB".into(), "pg://app:hush@{{ secrets.host }}/".into());
        let mut spec = TaskSpec::plain(Vec::new(), Target::Exec(exec));
        assert_eq!(vault.renew(&mut spec, Level::NEWEST).len(), 1);
        let Target::Exec(exec) = &spec.target else { unreachable!("it is a command") };
        assert!(is_sealed(&exec.env["DB"]));
        let secrets = Secrets::new(vault, node.replica.clone());
        assert_eq!(secrets.fill_in_variables("default", &exec.env, None).unwrap()["DB"], "pg://app:hush@db/");
        let hidden = |env: &BTreeMap<String, String>| secrets.values_to_redact("default", env, is_secret_variable);
        assert_eq!(hidden(&exec.env), ["pg://app:hush@", "db", "/"]);
        let plain = [("A", "debug"), ("B", "8080"), ("C", "Bearer {{ secrets.host }}"), ("PATH", "/usr/bin")];
        let own = [("D", "hunter2"), ("E", "production")];
        let env = plain.into_iter().chain(own).map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        assert_eq!(hidden(&env), ["db", "hunter2", "production"]);
        node.stop().await;
    }

    #[test]
    fn without_keys_secrets_stay_unsealed() {
        let vault = Vault::default();
        assert_eq!((vault.seal("hush").as_str(), vault.open("hush").as_deref()), ("hush", Ok("hush")));
        assert!(!vault.has_keys());
    }

    #[test]
    fn invalid_keys_are_named_in_the_error() {
        let short = VaultKeys { active: "a".into(), keys: [("a".to_owned(), "AAAA".to_owned())].into() };
        assert!(Vault::new(short).err().unwrap().to_string().contains("\"a\" is not 32 bytes"));
        assert!(Vault::new(keys("c", &[("a", 1)])).err().unwrap().to_string().contains("\"c\" is not among"));
    }
}
