//! Looks up the endpoints' names. A slow or failed lookup must never cost a worker its leases, so the last good
//! addresses stand in for it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

/// How long a connection waits for a lookup, if an earlier one has succeeded.
const LOOKUP_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
struct Answer {
    /// The last good addresses.
    addresses: Vec<SocketAddr>,
    error: String,
}

/// The latest answer for each `host:port`. Its channel is open while a lookup runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver(Arc<Mutex<BTreeMap<String, watch::Receiver<Answer>>>>);

impl Resolver {
    pub async fn resolve(&self, name: String) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        self.resolve_with(name.clone(), async move { Ok(tokio::net::lookup_host(name).await?.collect()) }).await
    }

    async fn resolve_with(
        &self,
        name: String,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut answer = self.start(name, lookup);
        if answer.borrow().addresses.is_empty() {
            let _ = answer.changed().await;
        } else {
            let _ = tokio::time::timeout(LOOKUP_WAIT, answer.changed()).await;
        }
        let Answer { addresses, error } = answer.borrow().clone();
        if addresses.is_empty() { Err(io::Error::other(error)) } else { Ok(addresses) }
    }

    /// Starts the lookup, unless one is running for this name.
    fn start(
        &self,
        name: String,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> watch::Receiver<Answer> {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = match names.get(&name) {
            Some(running) if running.has_changed().is_ok() => return running.clone(),
            earlier => earlier.map(|answer| answer.borrow().clone()),
        };
        let (sender, answer) = watch::channel(earlier.unwrap_or_default());
        tokio::spawn(async move {
            let result = lookup.await;
            sender.send_modify(|answer| match result {
                Ok(addresses) => answer.addresses = addresses,
                Err(error) => answer.error = error.to_string(),
            });
        });
        names.insert(name, answer.clone());
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn the_last_good_address_stands_in_for_a_failed_or_slow_lookup() {
        let resolver = Resolver::default();
        let [old, new] = [1, 2].map(|port| vec![SocketAddr::from(([127, 0, 0, 1], port))]);
        let answered = |result| resolver.resolve_with("a:1".into(), ready(result));
        assert_eq!(answered(Err(io::Error::other("no name"))).await.unwrap_err().to_string(), "no name");
        assert_eq!(answered(Ok(old.clone())).await.unwrap(), old);
        assert_eq!(answered(Err(io::Error::other("no name"))).await.unwrap(), old);
        assert_eq!(answered(Ok(new.clone())).await.unwrap(), new);
        assert_eq!(resolver.resolve_with("a:1".into(), pending()).await.unwrap(), new);
    }
}
