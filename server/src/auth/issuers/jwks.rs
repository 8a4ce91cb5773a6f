//! Asks issuers for their keys: again and again, and at once when a token comes with one that is not known.
//!
//! Anyone can make up tokens with keys that nobody has. However many come, an issuer is asked once in some seconds, and
//! no more callers wait here than there is room for. No token is judged here.

use std::time::Duration;

use axum::body::Body;
use campanile_seam::{self as seam, Clock};
use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::legacy::Client;
use serde_json::Value;

use super::{Issuers, jwt};
use crate::delivery::{Connector, Egress, root_cause};

/// Between two looks at the issuers' keys, and after one that has failed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Between any two looks, whatever keys are missing.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a caller waits for the key of his token, and how many callers wait at once. It is time enough for a look
/// that is under way and comes to nothing, and for the next one. Clients give an attempt ten seconds.
const MAX_WAIT: Duration = Duration::from_secs(8);
const MAX_WAITERS: usize = 2000;
/// Bytes of a set of keys.
const KEYS_BYTES: usize = 256 << 10;

/// Looks at the issuers' keys, counted.
#[derive(Default)]
pub struct FetchRounds {
    started: u64,
    finished: u64,
    /// Sets of keys that were others than before.
    key_changes: u64,
    /// The next one is not to wait for its time.
    pub is_requested: bool,
}

impl FetchRounds {
    /// Whether a first look is over.
    pub fn has_finished_once(&self) -> bool {
        self.finished > 0
    }
}

impl Issuers {
    /// If the key of a token is not known, its issuer is asked at once: it may have a new one. A caller who may wait
    /// does so until the issuer has answered. The token is still to be judged.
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
                // One that was under way may have come too early for this key. Thousands may wait, with long tokens:
                // those are read again only when there are other keys.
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
        // Who gives up is told that the key is not known.
        let _ = seam::timeout(MAX_WAIT, found).await;
    }

    /// Whether a token may be right, but for a key that nobody has heard of.
    fn lacks_key(&self, token: &str) -> bool {
        let Ok(unverified) = jwt::unverified_claims(token) else { return false };
        let token_issuer = unverified.get("iss").and_then(Value::as_str);
        let entries = self.entries();
        let of_issuer: Vec<_> =
            entries.values().filter(|entry| token_issuer == Some(entry.issuer.issuer.as_str())).collect();
        of_issuer.iter().any(|entry| entry.issuer.is_asked())
            && of_issuer.iter().all(|entry| entry.keys.lacks_key_for(token))
    }

    /// Asks for all keys, whenever it is time or one is missing. Never ends.
    pub(in crate::auth) async fn run_fetcher(&self, clock: &Clock, egress: Egress) -> ! {
        let client = Client::builder(seam::Executor).build::<_, Body>(Connector::unrestricted(egress));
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
            // All at once: one that does not answer keeps nobody from another's keys.
            let succeeded = join_all(sources.iter().map(|(name, url)| self.fetch_keys(&client, name, url))).await;
            self.0.fetches.send_modify(|rounds| rounds.finished = rounds.started);
            clock.sleep(MIN_INTERVAL).await;
            let next = if succeeded.contains(&false) { RETRY_INTERVAL } else { REFRESH_INTERVAL };
            let requested = async { rounds.wait_for(|rounds| rounds.is_requested).await.is_ok() };
            let _ = seam::timeout(next, requested).await;
        }
    }

    /// Whether one issuer's keys could be read.
    async fn fetch_keys(&self, client: &Client<Connector, Body>, name: &str, url: &str) -> bool {
        let changed = match seam::timeout(FETCH_TIMEOUT, get(client, url)).await {
            Some(text) => text.and_then(|text| self.learn(name, url, &text)),
            None => Err("it does not answer".into()),
        };
        match changed {
            Ok(true) => {
                tracing::info!(issuer = name, "its keys were read");
                // Who waits for one of them need not wait for other issuers.
                self.0.fetches.send_modify(|rounds| rounds.key_changes += 1);
                true
            }
            Ok(false) => true,
            Err(why) => {
                tracing::warn!(issuer = name, url, why, "its keys cannot be read; only those once read there hold");
                false
            }
        }
    }
}

async fn get(client: &Client<Connector, Body>, url: &str) -> Result<String, String> {
    let request = Request::get(url)
        .header(http::header::USER_AGENT, concat!("campanile/", env!("CARGO_PKG_VERSION")))
        .body(Body::empty())
        .map_err(|error| error.to_string())?;
    let response = client.request(request).await.map_err(|error| root_cause(&error))?;
    if response.status() != StatusCode::OK {
        return Err(format!("it answers {}", response.status()));
    }
    let text = Limited::new(response.into_body(), KEYS_BYTES).collect().await.map_err(|error| error.to_string())?;
    String::from_utf8(text.to_bytes().into()).map_err(|error| error.to_string())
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
        let (key_set, fetch_count) = (Arc::new(Mutex::new(first)), Arc::new(AtomicUsize::new(0)));
        let (served_set, counts) = (key_set.clone(), fetch_count.clone());
        seam::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let set = served_set.lock().unwrap().clone();
                // An issuer that is down answers nothing.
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
        assert!(is_accepted(&old), "the first look is waited for");
        *key_set.lock().unwrap() = second;
        assert!(issuers.fetch_missing_key(&new, false).now_or_never().is_some(), "who may not wait does not");
        assert!(!is_accepted(&new));
        join_all((0..1000).map(|_| issuers.fetch_missing_key(&new, true))).await;
        assert!(is_accepted(&new) && !is_accepted(&old));
        assert_eq!(fetch_count.load(Ordering::Relaxed), 2, "a thousand are one question");

        key_set.lock().unwrap().clear();
        let made_up = token(&es256("k3").0, "k3", json!({}));
        issuers.fetch_missing_key(&made_up, true).await;
        assert!(is_accepted(&new) && !is_accepted(&made_up), "what was known holds");
        assert_eq!(fetch_count.load(Ordering::Relaxed), 2);
    }
}
