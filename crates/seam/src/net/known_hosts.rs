//! Connects to a node's peers by name. Their last good addresses stand in while a lookup is slow or fails, so that a
//! failover never waits for a name server.
//!
//! Webhooks must not use this: an old address may have a new owner, and only a peer proves who it is.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

use super::{Stream, connect_to, resolve_configured};
use crate::tasks::spawn;

/// The last good answer for each `host:port`. Clones share them.
#[derive(Clone, Default)]
pub struct KnownHosts(Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>);

impl KnownHosts {
    /// Returns the last good answer. It is empty if there is none, or if `name` is an address itself.
    pub fn get(&self, name: &str) -> Vec<SocketAddr> {
        self.answers().get(name).cloned().unwrap_or_default()
    }

    /// Keeps an answer, unless it only has the same addresses in another order.
    pub fn set(&self, name: &str, found: &[SocketAddr]) {
        if !found.is_empty() && !is_same(&self.get(name), found) {
            self.answers().insert(name.to_owned(), found.to_vec());
        }
    }

    fn answers(&self) -> MutexGuard<'_, BTreeMap<String, Vec<SocketAddr>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks up `host:port`. The answer is kept even if it comes after the caller has given up.
    pub async fn look_up(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (sender, answer) = oneshot::channel();
        let hosts = self.clone();
        let name = name.to_owned();
        spawn(async move {
            let found = resolve_configured(&name).await.inspect(|found| hosts.set(&name, found));
            drop(sender.send(found));
        });
        answer.await.map_err(io::Error::other)?
    }

    /// Connects to `host:port`, within `deadline` from when an address is known. It begins with the last good answer, and
    /// starts over if a new lookup has another.
    pub async fn connect(&self, name: &str, deadline: Duration) -> io::Result<Stream> {
        let known = self.get(name);
        if known.is_empty() {
            return connect_to(name, &self.look_up(name).await?, deadline).await;
        }
        let changed = async { self.look_up(name).await.ok().filter(|found| !is_same(found, &known)) };
        tokio::select! {
            biased;
            Some(found) = changed => connect_to(name, &found, deadline).await,
            result = connect_to(name, &known, deadline) => result,
        }
    }
}

fn is_same(first: &[SocketAddr], second: &[SocketAddr]) -> bool {
    first.len() == second.len() && first.iter().all(|address| second.contains(address))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::Listener;

    const DEADLINE: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn the_last_good_answer_stands_in_for_a_failed_lookup() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let hosts = KnownHosts::default();
        // The lookup of this name fails without asking a name server.
        let name = "no-port";
        assert!(hosts.connect(name, DEADLINE).await.is_err());
        hosts.set(name, &[listener.local_addr().unwrap()]);
        hosts.connect(name, DEADLINE).await.unwrap();
    }

    #[tokio::test]
    async fn a_changed_address_is_followed() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let name = format!("localhost:{}", address.port());
        let hosts = KnownHosts::default();
        hosts.set(&name, &[SocketAddr::from(([127, 0, 0, 2], address.port()))]);
        let reconnecting = async {
            while hosts.connect(&name, DEADLINE).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        crate::timeout(DEADLINE, reconnecting).await.expect("a connection reaches the new address");
        assert!(hosts.get(&name).contains(&address));
    }
}
