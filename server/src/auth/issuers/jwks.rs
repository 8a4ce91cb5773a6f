//! Fetches the issuers' key sets (JWKS): periodically, and on demand when a token names an unknown key.
//!
//! Anyone can send tokens with made-up key ids, so fetches are rate-limited and the number of waiting callers is
//! bounded. This module never accepts or rejects a token.

use std::time::Duration;

use campanile_seam::{self as seam, Clock};
use futures::future::join_all;
use serde_json::Value;

use super::provider::ProviderClient;
use super::{Issuers, jwt};
use crate::egress::Egress;

/// Time between rounds of fetches: normally, and after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between rounds, even when keys are missing.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// How long a caller waits for its token's key, and how many callers may wait at once. The wait covers a fruitless
/// round in progress and the next round. Clients time out an attempt after ten seconds.
const MAX_WAIT: Duration = Duration::from_secs(8);
const MAX_WAITERS: usize = 2000;

/// Progress of the rounds in which all issuers' keys are fetched.
#[derive(Default)]
pub struct FetchRounds {
    started: u64,
    finished: u64,
    /// How many times a fetched key set has differed from the previous one.
    key_changes: u64,
    /// The next round should start without waiting for its interval.
    pub is_requested: bool,
}

impl FetchRounds {
    /// Returns whether the first round has finished.
    pub fn has_finished_once(&self) -> bool {
        self.finished > 0
    }
}

impl Issuers {
    /// Requests a fetch if the token's key is unknown, because the issuer may have rotated its keys. With `may_wait`,
    /// waits for the result. The caller must still verify the token.
    pub(in crate::auth) async fn fetch_missing_key(&self, token: &str, may_wait: bool) {
        if !self.lacks_key(token) {
            return;
        }
        let mut rounds = self.0.fetches.subscribe();
        let may_wait = may_wait && self.0.fetches.receiver_count() <= MAX_WAITERS;
        let started = rounds.borrow().started;
        let found = async {
            let mut seen_changes = None;
            loop {
                let (finished, key_changes) = {
                    let rounds = rounds.borrow_and_update();
                    (rounds.finished, rounds.key_changes)
                };
                // A round that was already in progress may have missed this key, so wait for a later one. Parse the
                // token again only when keys have changed: thousands of callers may be waiting with long tokens.
                if finished > started
                    || (seen_changes.replace(key_changes) != Some(key_changes) && !self.lacks_key(token))
                {
                    return;
                }
                self.0.fetches.send_if_modified(|rounds| {
                    let is_new = rounds.started == rounds.finished && !rounds.is_requested;
                    rounds.is_requested |= is_new;
                    is_new
                });
                if !may_wait || rounds.changed().await.is_err() {
                    return;
                }
            }
        };
        // After a timeout, verification reports the unknown key.
        let _ = seam::timeout(MAX_WAIT, found).await;
    }

    /// Returns whether the token's issuer has a key URL, and its key is all that is missing to verify the token.
    fn lacks_key(&self, token: &str) -> bool {
        let Ok(unverified) = jwt::unverified_claims(token) else { return false };
        let token_issuer = unverified.get("iss").and_then(Value::as_str);
        let entries = self.entries();
        let of_issuer: Vec<_> =
            entries.values().filter(|entry| token_issuer == Some(entry.issuer.issuer.as_str())).collect();
        of_issuer.iter().any(|entry| entry.issuer.is_asked())
            && of_issuer.iter().all(|entry| entry.keys.lacks_key_for(token))
    }

    /// Fetches all key sets, periodically and on request. Never returns.
    pub(in crate::auth) async fn run_fetcher(&self, clock: &Clock, egress: Egress) -> ! {
        let client = ProviderClient::new(egress);
        let mut rounds = self.0.fetches.subscribe();
        loop {
            self.0.fetches.send_modify(|rounds| {
                rounds.started += 1;
                rounds.is_requested = false;
            });
            let sources: Vec<(String, String)> = {
                let entries = self.entries();
                let sources = entries.iter().filter(|(_, entry)| entry.issuer.is_asked());
                sources.map(|(name, entry)| (name.clone(), entry.issuer.keys.clone())).collect()
            };
            // Fetch concurrently, so that an unresponsive issuer does not delay the others.
            let succeeded = join_all(sources.iter().map(|(name, url)| self.fetch_keys(&client, name, url))).await;
            self.0.fetches.send_modify(|rounds| rounds.finished = rounds.started);
            clock.sleep(MIN_INTERVAL).await;
            let next = if succeeded.contains(&false) { RETRY_INTERVAL } else { REFRESH_INTERVAL };
            let requested = async { rounds.wait_for(|rounds| rounds.is_requested).await.is_ok() };
            let _ = seam::timeout(next, requested).await;
        }
    }

    /// Fetches and stores one issuer's keys. Returns whether that succeeded.
    async fn fetch_keys(&self, client: &ProviderClient, name: &str, url: &str) -> bool {
        match client.get(url).await.and_then(|text| self.learn(name, url, &text)) {
            Ok(true) => {
                tracing::info!(issuer = name, "loaded the issuer's keys");
                // Wake the callers waiting for these keys now, before the other issuers respond.
                self.0.fetches.send_modify(|rounds| rounds.key_changes += 1);
                true
            }
            Ok(false) => true,
            Err(why) => {
                tracing::warn!(issuer = name, url, why, "cannot fetch the issuer's keys; keeping those loaded earlier");
                false
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    use futures::FutureExt;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::Issuer;
    use super::super::tests::{NOW, es256, issuer, token};
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn tokens_with_a_new_key_share_one_fetch_and_are_accepted() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let keys = format!("http://{}/keys", listener.local_addr().unwrap());
        let [(old, first), (new, second)] = ["k1", "k2"].map(es256);
        let key_set = Arc::new(Mutex::new(first));
        let fetch_count = Arc::new(AtomicUsize::new(0));
        let served_set = key_set.clone();
        let counts = fetch_count.clone();
        seam::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let set = served_set.lock().unwrap().clone();
                // An empty set simulates an issuer that is down.
                if set.is_empty() {
                    continue;
                }
                counts.fetch_add(1, Ordering::Relaxed);
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", set.len());
                let mut request = [0; 1024];
                let length = stream.read(&mut request).await.unwrap();
                assert!(String::from_utf8_lossy(&request[..length]).contains("user-agent: campanile/"));
                stream.write_all((head + &set).as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
            }
        });
        let issuers = Issuers::default();
        issuers.replace([("corp".to_owned(), Issuer { keys, ..issuer("campanile") })].into());
        let fetcher = issuers.clone();
        seam::spawn(async move { fetcher.run_fetcher(&Clock::system(), Egress::default()).await });
        let is_accepted = |token: &str| issuers.verify(token, NOW).is_ok();

        let [old, new] = [token(&old, "k1", json!({})), token(&new, "k2", json!({}))];
        issuers.fetch_missing_key(&old, true).await;
        assert!(is_accepted(&old), "the caller waits for the first fetch");
        *key_set.lock().unwrap() = second;
        assert!(
            issuers.fetch_missing_key(&new, false).now_or_never().is_some(),
            "without may_wait the call returns at once"
        );
        assert!(!is_accepted(&new));
        join_all((0..1000).map(|_| issuers.fetch_missing_key(&new, true))).await;
        assert!(is_accepted(&new) && !is_accepted(&old));
        assert_eq!(fetch_count.load(Ordering::Relaxed), 2, "a thousand callers share one fetch");

        key_set.lock().unwrap().clear();
        let made_up = token(&es256("k3").0, "k3", json!({}));
        issuers.fetch_missing_key(&made_up, true).await;
        assert!(is_accepted(&new) && !is_accepted(&made_up), "the keys loaded earlier stay valid");
        assert_eq!(fetch_count.load(Ordering::Relaxed), 2);
    }
}
