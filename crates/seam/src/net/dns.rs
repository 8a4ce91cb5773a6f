//! Host name resolution through the system resolver.
//!
//! A lookup occupies a thread until the name server answers, even if the caller gives up earlier. All callers therefore
//! share one lookup per host. Hosts whose last lookup was slow get a limited number of threads, so that other hosts can
//! still be resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::clock;
use crate::tasks::spawn;

/// A lookup that takes this long marks its host as slow. Working name servers answer sooner.
const SLOW_AFTER: Duration = Duration::from_secs(4);
/// Maximum concurrent lookups of slow hosts. tokio has 512 threads for all lookups.
const MAX_SLOW_LOOKUPS: usize = 128;
/// Maximum number of slow hosts remembered.
const MAX_SLOW_HOSTS: usize = 10_000;

/// The result of a lookup, in a form that can be cloned.
type LookupResult = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

struct State {
    in_flight: BTreeMap<String, watch::Receiver<Option<LookupResult>>>,
    /// Hosts whose last lookup took at least [`SLOW_AFTER`].
    slow: BTreeSet<String>,
    slow_in_flight: usize,
}

pub(super) struct Resolver(Mutex<State>);

/// Hosts named by users and hosts in the node's configuration have separate resolvers, so that slow user hosts do not
/// block configured ones. They still can, until the system's lookups time out, if more new hosts than there are threads
/// turn out slow at the same time.
pub(super) static USER_HOSTS: Resolver = Resolver::new();
pub(super) static CONFIGURED_HOSTS: Resolver = Resolver::new();

/// Resolves `host:port` to socket addresses.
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

    /// Waits for the host's lookup in flight, or starts one.
    async fn resolve<F>(&'static self, host: &str, query: impl Fn(String) -> F) -> io::Result<Vec<SocketAddr>>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        // Try twice: the first lookup may run on the threads of another node in this process, and end with them.
        for _ in 0..2 {
            let mut receiver = self.join(host, &query)?;
            let result = receiver.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
            if let Some(result) = result {
                return result.map_err(|(kind, reason)| io::Error::new(kind, reason));
            }
        }
        Err(io::Error::other(format!("the DNS lookup of {host} was cancelled")))
    }

    /// Subscribes to the host's lookup in flight, or starts one. The lookup continues even if all callers give up.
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
                let reason = format!(
                    "DNS lookups of {host} and of many other hosts have been timing out; check the name servers"
                );
                return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
            state.slow_in_flight += usize::from(is_slow);
            state.in_flight.insert(host.to_owned(), receiver.clone());
            LookupGuard { resolver: self, host: host.to_owned(), is_slow, started_at: clock::instant() }
        };
        let querying = query(host.to_owned());
        spawn(async move {
            let result = querying.await.map_err(|error| (error.kind(), error.to_string()));
            // Later callers start a new lookup.
            drop(guard);
            sender.send_replace(Some(result));
        });
        Ok(receiver)
    }
}

/// Marks a lookup as in flight. When the lookup or its runtime ends, dropping the guard allows the next lookup of the
/// host and records whether this one was slow.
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
        // The caller has given up, but the lookup continues.
        assert!(timeout(briefly, HOSTS.resolve("a", must_not_query)).await.is_none());
        assert_eq!(HOSTS.resolve("b", fails).await.unwrap_err().to_string(), "nobody knows b");
        ANSWERED.notify_one();
        assert_eq!(HOSTS.resolve("a", must_not_query).await.unwrap(), [loopback]);
        assert!(HOSTS.resolve("a", fails).await.is_err(), "results are not cached");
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
