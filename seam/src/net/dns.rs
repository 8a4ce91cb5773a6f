//! Hosts' names, looked up by the system.
//!
//! Its resolver keeps a thread for as long as a name server does not answer, however early the caller gives up. So
//! all callers share one lookup of a name. Names that no server answers get few threads, so that other names can still
//! be looked up.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::clock;
use crate::tasks::spawn;

/// Name servers that answer do it sooner.
const SLOW_AFTER: Duration = Duration::from_secs(4);
/// So many names that were silent are looked up at one time. tokio has 512 threads for all lookups.
const MAX_SLOW_LOOKUPS: usize = 128;
/// So many are remembered.
const MAX_SLOW_HOSTS: usize = 10_000;

/// What came of a lookup.
type LookupResult = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

struct State {
    in_flight: BTreeMap<String, watch::Receiver<Option<LookupResult>>>,
    /// Those for whose names nobody answered in time when they were looked up last.
    slow: BTreeSet<String>,
    slow_in_flight: usize,
}

pub(super) struct Resolver(Mutex<State>);

/// Of hosts that anybody names, and of those that the node's configuration does: silent ones of the first must not be in
/// the way of these. They are once, for as long as the system asks, if more names than there are threads turn out silent
/// at the same time.
pub(super) static USER_HOSTS: Resolver = Resolver::new();
pub(super) static CONFIGURED_HOSTS: Resolver = Resolver::new();

/// The addresses that `host:port` stands for.
pub(super) async fn lookup(address: &str, resolver: &'static Resolver) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("{address:?} is not host:port"));
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port: u16 = port.parse().map_err(|_| invalid())?;
    let mut addresses = resolver.resolve(host, system_lookup).await?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

async fn system_lookup(host: String) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host((host, 0_u16)).await?.collect())
}

impl Resolver {
    const fn new() -> Self {
        Self(Mutex::new(State { in_flight: BTreeMap::new(), slow: BTreeSet::new(), slow_in_flight: 0 }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the lookup of this host says that is under way, or else a new one.
    async fn resolve<F>(&'static self, host: &str, query: impl Fn(String) -> F) -> io::Result<Vec<SocketAddr>>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        // The first may run on threads of another node in this process, and end with those.
        for _ in 0..2 {
            let mut receiver = self.join(host, &query)?;
            let result = receiver.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
            if let Some(result) = result {
                return result.map_err(|(kind, reason)| io::Error::new(kind, reason));
            }
        }
        Err(io::Error::other(format!("the lookup of {host} was given up")))
    }

    /// Joins those who wait for this host, or begins. It goes on when nobody waits for it any longer.
    fn join<F>(
        &'static self,
        host: &str,
        query: &impl Fn(String) -> F,
    ) -> io::Result<watch::Receiver<Option<LookupResult>>>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let (sender, receiver) = watch::channel(None);
        let guard = {
            let mut state = self.state();
            if let Some(existing) = state.in_flight.get(host) {
                return Ok(existing.clone());
            }
            let is_slow = state.slow.contains(host);
            if is_slow && state.slow_in_flight >= MAX_SLOW_LOOKUPS {
                let reason = format!("no name server has answered for {host} lately, nor for many other hosts");
                return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
            state.slow_in_flight += usize::from(is_slow);
            state.in_flight.insert(host.to_owned(), receiver.clone());
            LookupGuard { resolver: self, host: host.to_owned(), is_slow, started_at: clock::instant() }
        };
        let querying = query(host.to_owned());
        spawn(async move {
            let result = querying.await.map_err(|error| (error.kind(), error.to_string()));
            // Who comes from here on asks anew.
            drop(guard);
            sender.send_replace(Some(result));
        });
        Ok(receiver)
    }
}

/// A lookup. It makes room for the next one of its host when it ends, or the threads that it runs on.
struct LookupGuard {
    resolver: &'static Resolver,
    host: String,
    is_slow: bool,
    started_at: Instant,
}

impl Drop for LookupGuard {
    fn drop(&mut self) {
        let mut state = self.resolver.state();
        state.in_flight.remove(&self.host);
        state.slow_in_flight -= usize::from(self.is_slow);
        if clock::instant().duration_since(self.started_at) < SLOW_AFTER {
            state.slow.remove(&self.host);
        } else if state.slow.len() < MAX_SLOW_HOSTS {
            state.slow.insert(std::mem::take(&mut self.host));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::Notify;

    use super::*;
    use crate::timeout;

    async fn must_not_query(host: String) -> io::Result<Vec<SocketAddr>> {
        panic!("{host} is being looked up already")
    }

    async fn fails(host: String) -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::other(format!("nobody knows {host}")))
    }

    #[tokio::test]
    async fn callers_share_one_lookup_per_host() {
        static HOSTS: Resolver = Resolver::new();
        static ANSWERED: Notify = Notify::const_new();
        let loopback: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let slow = move |_: String| async move {
            ANSWERED.notified().await;
            Ok::<_, io::Error>(vec![loopback])
        };
        let briefly = Duration::from_millis(5);
        assert!(timeout(briefly, HOSTS.resolve("a", slow)).await.is_none());
        // The caller has given up, and the resolver has not.
        assert!(timeout(briefly, HOSTS.resolve("a", must_not_query)).await.is_none());
        assert_eq!(HOSTS.resolve("b", fails).await.unwrap_err().to_string(), "nobody knows b");
        ANSWERED.notify_one();
        assert_eq!(HOSTS.resolve("a", must_not_query).await.unwrap(), [loopback]);
        assert!(HOSTS.resolve("a", fails).await.is_err(), "what was found is not kept");
        assert!(HOSTS.state().in_flight.is_empty());
    }

    #[tokio::test]
    async fn slow_hosts_leave_threads_for_other_hosts() {
        static HOSTS: Resolver = Resolver::new();
        async fn hangs(_: String) -> io::Result<Vec<SocketAddr>> {
            std::future::pending().await
        }
        let names: Vec<String> = (0..=MAX_SLOW_LOOKUPS).map(|number| format!("h{number}")).collect();
        HOSTS.state().slow.extend(names.iter().cloned());
        let refused = names.iter().filter(|name| HOSTS.resolve(name, hangs).now_or_never().is_some()).count();
        assert_eq!((refused, HOSTS.state().slow_in_flight), (1, MAX_SLOW_LOOKUPS));
        assert_eq!(HOSTS.resolve("other", fails).await.unwrap_err().to_string(), "nobody knows other");
    }

    #[tokio::test]
    async fn lookup_passes_addresses_through_and_keeps_the_port() {
        let resolve = |address| lookup(address, &CONFIGURED_HOSTS);
        assert_eq!(resolve("[::1]:80").await.unwrap(), ["[::1]:80".parse().unwrap()]);
        let addresses = resolve("localhost:81").await.unwrap();
        assert!(
            addresses.iter().all(|addresses| addresses.ip().is_loopback() && addresses.port() == 81),
            "{addresses:?}"
        );
        assert!(resolve("localhost").await.is_err() && resolve("localhost:port").await.is_err());
    }
}
