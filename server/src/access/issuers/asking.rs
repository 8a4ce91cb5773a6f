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
use crate::dispatcher::{Connector, Egress, innermost};

/// Between two looks at the issuers' keys, and after one that has failed.
const LOOK_EVERY: Duration = Duration::from_secs(300);
const LOOK_AGAIN: Duration = Duration::from_secs(10);
/// Between any two looks, whatever keys are missing.
const PAUSE: Duration = Duration::from_secs(2);
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// How long a caller waits for the key of his token, and how many callers wait at once. It is time enough for a look
/// that is under way and comes to nothing, and for the next one. Clients give an attempt ten seconds.
const WAIT_MAX: Duration = Duration::from_secs(8);
const WAITING_MAX: usize = 2000;
/// Bytes of a set of keys.
const KEYS_BYTES: usize = 256 << 10;

/// Looks at the issuers' keys, counted.
#[derive(Default)]
pub struct Looks {
    begun: u64,
    ended: u64,
    /// Sets of keys that were others than before.
    learned: u64,
    /// The next one is not to wait for its time.
    pub is_wanted: bool,
}

impl Looks {
    /// Whether a first look is over.
    pub fn has_ended(&self) -> bool {
        self.ended > 0
    }
}

impl Issuers {
    /// If the key of a token is not known, its issuer is asked at once: it may have a new one. A caller who may wait
    /// does so until the issuer has answered. The token is still to be judged.
    pub(in crate::access) async fn look_for_key(&self, token: &str, may_wait: bool) {
        if !self.lacks_key(token) {
            return;
        }
        let mut looks = self.0.looks.subscribe();
        let may_wait = may_wait && self.0.looks.receiver_count() <= WAITING_MAX;
        let begun = looks.borrow().begun;
        let found = async {
            let mut known = None;
            loop {
                let (ended, learned) = {
                    let looks = looks.borrow_and_update();
                    (looks.ended, looks.learned)
                };
                // One that was under way may have come too early for this key. Thousands may wait, with long tokens:
                // those are read again only when there are other keys.
                if ended > begun || (known.replace(learned) != Some(learned) && !self.lacks_key(token)) {
                    return;
                }
                self.0.looks.send_if_modified(|looks| {
                    let is_new = looks.begun == looks.ended && !looks.is_wanted;
                    looks.is_wanted |= is_new;
                    is_new
                });
                if !may_wait || looks.changed().await.is_err() {
                    return;
                }
            }
        };
        // Who gives up is told that the key is not known.
        let _ = seam::timeout(WAIT_MAX, found).await;
    }

    /// Whether a token may be right, but for a key that nobody has heard of.
    fn lacks_key(&self, token: &str) -> bool {
        let Ok(said) = jwt::said(token) else { return false };
        let said = said.get("iss").and_then(Value::as_str);
        let known = self.known();
        let of_issuer: Vec<_> = known.values().filter(|known| said == Some(known.issuer.issuer.as_str())).collect();
        of_issuer.iter().any(|known| known.issuer.is_asked()) && of_issuer.iter().all(|known| known.keys.lacks(token))
    }

    /// Asks for all keys, whenever it is time or one is missing. Never ends.
    pub(in crate::access) async fn ask(&self, clock: &Clock, egress: Egress) -> ! {
        let client = Client::builder(seam::Executor).build::<_, Body>(Connector::anywhere(egress));
        let mut looks = self.0.looks.subscribe();
        loop {
            self.0.looks.send_modify(|looks| {
                looks.begun += 1;
                looks.is_wanted = false;
            });
            let asked: Vec<(String, String)> = {
                let known = self.known();
                let asked = known.iter().filter(|(_, known)| known.issuer.is_asked());
                asked.map(|(name, known)| (name.clone(), known.issuer.keys.clone())).collect()
            };
            // All at once: one that does not answer keeps nobody from another's keys.
            let read = join_all(asked.iter().map(|(name, url)| self.look_at(&client, name, url))).await;
            self.0.looks.send_modify(|looks| looks.ended = looks.begun);
            clock.sleep(PAUSE).await;
            let next = if read.contains(&false) { LOOK_AGAIN } else { LOOK_EVERY };
            let wanted = async { looks.wait_for(|looks| looks.is_wanted).await.is_ok() };
            let _ = seam::timeout(next, wanted).await;
        }
    }

    /// Whether one issuer's keys could be read.
    async fn look_at(&self, client: &Client<Connector, Body>, name: &str, url: &str) -> bool {
        let read = match seam::timeout(ANSWERS_WITHIN, get(client, url)).await {
            Some(text) => text.and_then(|text| self.learn(name, url, &text)),
            None => Err("it does not answer".into()),
        };
        match read {
            Ok(true) => {
                tracing::info!(issuer = name, "its keys were read");
                // Who waits for one of them need not wait for other issuers.
                self.0.looks.send_modify(|looks| looks.learned += 1);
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
    let answer = client.request(request).await.map_err(|error| innermost(&error))?;
    if answer.status() != StatusCode::OK {
        return Err(format!("it answers {}", answer.status()));
    }
    let text = Limited::new(answer.into_body(), KEYS_BYTES).collect().await.map_err(|error| error.to_string())?;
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
    async fn the_first_token_with_a_new_key_is_taken_and_its_issuer_is_asked_once() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let keys = format!("http://{}/keys", listener.local_addr().unwrap());
        let [(old, first), (new, second)] = ["k1", "k2"].map(es256);
        let (shown, asked) = (Arc::new(Mutex::new(first)), Arc::new(AtomicUsize::new(0)));
        let (shows, counts) = (shown.clone(), asked.clone());
        seam::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let set = shows.lock().unwrap().clone();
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
        let asking = issuers.clone();
        seam::spawn(async move { asking.ask(&Clock::system(), Egress::default()).await });
        let is_taken = |token: &str| issuers.read(token, NOW).is_ok();

        let [old, new] = [token(&old, "k1", json!({})), token(&new, "k2", json!({}))];
        issuers.look_for_key(&old, true).await;
        assert!(is_taken(&old), "the first look is waited for");
        *shown.lock().unwrap() = second;
        assert!(issuers.look_for_key(&new, false).now_or_never().is_some(), "who may not wait does not");
        assert!(!is_taken(&new));
        join_all((0..1000).map(|_| issuers.look_for_key(&new, true))).await;
        assert!(is_taken(&new) && !is_taken(&old));
        assert_eq!(asked.load(Ordering::Relaxed), 2, "a thousand are one question");

        shown.lock().unwrap().clear();
        let made_up = token(&es256("k3").0, "k3", json!({}));
        issuers.look_for_key(&made_up, true).await;
        assert!(is_taken(&new) && !is_taken(&made_up), "what was known holds");
        assert_eq!(asked.load(Ordering::Relaxed), 2);
    }
}
