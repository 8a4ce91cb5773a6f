//! Operations on a namespace's secrets, and key rotation. Definitions refer to secrets by name; a value is never read
//! back.

mod missing_keys;

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::api::{SecretBody, SecretView};
use campanile_model::{Code, Command, Secret, Timestamp, limits};
use campanile_seam::sometimes;
use campanile_store::{StoreError, StoreResult};
use http::uri::Authority;

use super::auth::check_access_name;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};

/// Definitions scanned in one step.
const SCAN_BATCH: usize = 1000;
/// Pause after each step. Every new leader scans all definitions, and the scan is not urgent.
const SCAN_PAUSE: Duration = Duration::from_millis(20);
/// No more definitions are added to the warning about unopenable secrets once it has this many entries.
const MAX_LISTED: usize = 20;
/// How often to check whether the active key has changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to retry secrets that no key opened. The key may be back, or the secrets replaced.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// A key rotation that could not finish, because some secrets did not open.
struct StalledRotation {
    /// The key to rotate to, and the leader's term.
    target: (String, u64),
    names: String,
    /// When to retry, unless the vault's generation changes first.
    retry_at: Instant,
    key_generation: u64,
}

/// Validates the hosts that a secret may be sent to, and converts them to lower case.
fn normalize_hosts(hosts: Vec<String>) -> ServiceResult<Vec<String>> {
    if hosts.len() > limits::SECRET_HOSTS {
        let message = format!("there are {} hosts, the limit is {}", hosts.len(), limits::SECRET_HOSTS);
        return Err(ServiceError::field(Code::LimitExceeded, "hosts", message));
    }
    let read = |host: String| {
        let name = host.strip_prefix("*.").unwrap_or(&host);
        let is_valid =
            |parsed: Authority| !parsed.host().is_empty() && (parsed.host() == name || parsed.port_u16().is_some());
        if name.len() > limits::NAME_BYTES || name.contains(['*', '@', ',']) || !name.parse().is_ok_and(is_valid) {
            let message = format!("{host:?} is not a host such as api.example, api.example:8443 or *.corp.example");
            return Err(ServiceError::field(Code::InvalidField, "hosts", message));
        }
        Ok(host.to_ascii_lowercase())
    };
    hosts.into_iter().map(read).collect()
}

impl Service {
    pub async fn list_secrets(
        &self,
        by: &Principal,
        namespace: &str,
        consistency: Consistency,
    ) -> ServiceResult<Vec<SecretView>> {
        self.authorize(&op::LIST_SECRETS, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        Ok(view.secrets(namespace)?.into_iter().map(|(name, row)| SecretView::new(name, &row)).collect())
    }

    /// Sets a secret's value. With `keep_old`, the previous value also signs webhooks for that long.
    pub async fn put_secret(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        put: SecretBody,
    ) -> ServiceResult<SecretView> {
        self.authorize(&op::PUT_SECRET, by, Some(&namespace)).await?;
        check_access_name("name", &name)?;
        let SecretBody { value, keep_old, hosts, .. } = put;
        let hosts = hosts.map(normalize_hosts).transpose()?;
        if value.is_empty() || value.len() > limits::SECRET_BYTES {
            let message = format!("it has {} bytes, and 1 to {} are allowed", value.len(), limits::SECRET_BYTES);
            return Err(ServiceError::field(Code::LimitExceeded, "value", message));
        }
        if !self.vault.has_keys() {
            let message = "this node has no keys to encrypt secrets with; use `serve --secret-keys`, or `dev --secure`";
            return Err(ServiceError::new(Code::SecretsUnavailable, message));
        }
        let changed_at = self.clock.now();
        self.barrier(Consistency::Linearizable).await?;
        let mut stored = self.view().secret(&namespace, &name)?;
        // Reseal the stored value first: ciphertexts are only comparable under the same key.
        stored.iter_mut().for_each(|stored| self.vault.renew_secret(stored));
        let value = self.vault.seal(&value);
        let hosts = hosts.or_else(|| Some(stored.as_ref()?.hosts.clone())).unwrap_or_default();
        let before = match (stored, keep_old) {
            (Some(stored), Some(span)) if stored.value != value && self.vault.open(&stored.value).is_ok() => {
                Some((stored.value, changed_at.saturating_add(span).min(Timestamp::LAST)))
            }
            // Putting the same value again changes nothing.
            (Some(stored), _) if stored.value == value => stored.before,
            _ => None,
        };
        let secret = Secret { value, before, changed_at, hosts };
        let view = SecretView::new(name.clone(), &secret);
        self.write(by, Command::PutSecret { namespace, name, secret: Box::new(secret), instead_of: None }).await?;
        Ok(view)
    }

    /// On the leader, reseals all secrets, one at a time, after the active key changes. Never returns.
    pub async fn run_key_rotation(self) -> Result<(), StoreError> {
        let mut last = None;
        let mut stalled = None::<StalledRotation>;
        loop {
            self.clock.sleep(POLL_INTERVAL).await;
            let leadership = *self.replica.leadership().borrow();
            // Check again in every term, because the previous leader may have used the old key.
            let active = self.vault.active();
            let target = active.map(|active| (active, leadership.term));
            // Wait one more poll after a change, so that writes in flight under the old key are applied before the
            // scan.
            let is_stable = std::mem::replace(&mut last, target.clone()) == target;
            let Some(target) = target.filter(|target| is_stable && self.rotated_to().as_ref() != Some(target)) else {
                continue;
            };
            if !leadership.ready {
                continue;
            }
            let now = self.clock.instant();
            let key_generation = self.vault.generation();
            let previous = stalled.take().filter(|previous| previous.target == target);
            if previous
                .as_ref()
                .is_some_and(|previous| now < previous.retry_at && previous.key_generation == key_generation)
            {
                stalled = previous;
                continue;
            }
            let view = self.view();
            let mut is_complete = true;
            let mut failures = Vec::new();
            for namespace in view.namespaces()?.into_keys() {
                for (name, secret) in view.secrets(&namespace)? {
                    match self.reseal_secret(&namespace, name.clone(), secret).await {
                        Ok(is_sealed) => is_complete &= is_sealed,
                        Err(why) => failures.push(format!("{namespace}/{name}: {why}")),
                    }
                }
            }
            is_complete &= self.reseal_tasks(leadership.term, &mut failures).await?;
            if is_complete && failures.is_empty() {
                tracing::info!(key = target.0, "all secrets are sealed with this key; other keys can be removed");
                *self.rotated_to() = Some(target);
                self.vault.know_missing(BTreeSet::new());
            } else if is_complete {
                // Another node may have the missing key, so do not report that any key can be removed.
                let key = &target.0;
                let names = failures.join("; ");
                if previous.is_none_or(|previous| previous.names != names) {
                    tracing::warn!(key, lost = names, "these secrets cannot be sealed with this key; all others are");
                }
                stalled = Some(StalledRotation { target, names, retry_at: now + RETRY_INTERVAL, key_generation });
            }
        }
    }

    fn rotated_to(&self) -> MutexGuard<'_, Option<(String, u64)>> {
        self.rotated_to.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the active key, if this node is the leader and has verified in this term that all secrets are sealed
    /// with it.
    pub fn sealed_with(&self) -> Option<String> {
        let leadership = *self.replica.leadership().borrow();
        let sealed = self.rotated_to().clone().filter(|(_, term)| leadership.ready && leadership.term == *term);
        sealed.map(|(key, _)| key).filter(|key| self.vault.active().as_ref() == Some(key))
    }

    /// Reseals the secrets inside definitions, a page at a time, because there may be millions. Runs even without an
    /// old key, since this node may be the one that lacks it.
    ///
    /// Returns true only if the pass found nothing to reseal: during a pass, the log may copy an old ciphertext into a
    /// new task.
    async fn reseal_tasks(&self, term: u64, failures: &mut Vec<String>) -> StoreResult<bool> {
        let mut after = None;
        let mut is_complete = true;
        while self.replica.leadership().borrow().term == term {
            let (page, last) = self.read_in_background(move |view| view.all_specs(after, SCAN_BATCH)).await?;
            for ((task, version), mut spec) in page {
                let sealed = self.vault.renew(&mut spec, self.level());
                if !sealed.is_empty() {
                    sometimes!(TaskResealed);
                    let seal = Command::SealTask { task, version, sealed };
                    is_complete = false;
                    // The next pass retries a failed write.
                    let _ = self.write(&Principal::cluster(), seal).await;
                }
                if let Some(why) = self.vault.lost(&mut spec).filter(|_| failures.len() < MAX_LISTED) {
                    failures.push(format!("task {task}, version {version}: {why}"));
                }
            }
            if last.is_none() {
                return Ok(is_complete);
            }
            after = last;
            self.clock.sleep(SCAN_PAUSE).await;
        }
        Ok(false)
    }

    /// Reseals one secret. Returns whether it was already up to date, or why it cannot be opened. Drops a previous
    /// value that does not open.
    async fn reseal_secret(&self, namespace: &str, name: String, secret: Secret) -> Result<bool, String> {
        // The active key may have the id of the secret's key, and yet be another.
        self.vault.open(&secret.value)?;
        let value = self.vault.reseal(&secret.value)?;
        let before = secret.before.as_ref().and_then(|(value, until)| Some((self.vault.reseal(value).ok()?, *until)));
        let new = Secret { value, before, ..secret.clone() };
        if new == secret {
            return Ok(true);
        }
        let namespace = namespace.to_owned();
        let instead_of = Some(secret.value);
        let put = Command::PutSecret { namespace, name, secret: Box::new(new), instead_of };
        let _ = self.write(&Principal::cluster(), put).await;
        Ok(false)
    }

    pub async fn delete_secret(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_SECRET, by, Some(&namespace)).await?;
        self.write(by, Command::DeleteSecret { namespace, name }).await.map(drop)
    }
}

#[cfg(test)]
mod tests {

    use campanile_model::{HttpTarget, Target, TaskSpec};

    use super::*;

    use crate::secrets::vault::Vault;
    use crate::testing::{OneNode, vault_keys};

    #[tokio::test(flavor = "multi_thread")]
    async fn rotation_is_complete_when_a_pass_reseals_nothing() {
        let node = OneNode::start().await;
        let vault = Vault::new(vault_keys("a", &[("a", 1)])).unwrap();
        let http = HttpTarget { signing_secret: Some(vault.seal("hush")), ..HttpTarget::new("http://127.0.0.1:9/") };
        node.put("a", TaskSpec::plain(Vec::new(), Target::Http(http))).await;
        vault.replace(vault_keys("b", &[("a", 1), ("b", 2)])).unwrap();
        let service = Service::new(crate::service::Deps { vault, ..crate::service::Deps::for_test(&node) });
        let term = node.replica.leadership().borrow().term;
        let mut failures = Vec::new();
        for is_complete in [false, true] {
            assert_eq!(service.reseal_tasks(term, &mut failures).await.unwrap(), is_complete);
        }
        assert_eq!(failures, [""; 0]);
        // A storage error must be returned, not retried forever.
        let result = service.read_in_background(|_| Err::<(), _>(StoreError::Corrupt("on purpose".to_owned()))).await;
        assert!(matches!(result, Err(StoreError::Corrupt(_))));
        node.stop().await;
    }
}
