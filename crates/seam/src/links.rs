//! Network behaviour that madsim does not model: connecting across a partition hangs instead of failing, a close does
//! not cross a partition, a port may be closed, a call may arrive twice, and a name lookup may be slow or fail.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use madsim::task::NodeId;
use rand::RngExt;
use tokio::net::TcpStream;

/// How often a blocked connection checks whether the partition has healed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    static CUT: RefCell<BTreeSet<(IpAddr, IpAddr)>> = const { RefCell::new(BTreeSet::new()) };
    static MACHINES: RefCell<BTreeMap<NodeId, IpAddr>> = const { RefCell::new(BTreeMap::new()) };
    static CLOSED: RefCell<BTreeSet<SocketAddr>> = const { RefCell::new(BTreeSet::new()) };
    static REPLAY_PER_MILLE: Cell<u32> = const { Cell::new(0) };
    static NAMES: RefCell<BTreeMap<String, IpAddr>> = const { RefCell::new(BTreeMap::new()) };
    static LOOKUP_DELAY: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static LOOKUPS_FAIL: Cell<bool> = const { Cell::new(false) };
    static WATCHER: RefCell<Option<Watcher>> = const { RefCell::new(None) };
}

/// Receives every peer call that is sent: its address, its kind, and whether a partition blocks it.
type Watcher = Box<dyn FnMut(&str, &'static str, bool)>;

/// Registers the callback for peer calls.
pub fn watch(watcher: impl FnMut(&str, &'static str, bool) + 'static) {
    WATCHER.set(Some(Box::new(watcher)));
}

/// Reports a peer call to the watcher.
pub fn record_call(address: &str, kind: &'static str) {
    let cut = socket_address(address).and_then(endpoints).is_some_and(|(local, remote)| is_cut(local, remote));
    WATCHER.with_borrow_mut(|watcher| {
        watcher.as_mut().map(|watcher| crate::sim::uncounted(|| watcher(address, kind, cut)))
    });
}

/// Returns the IP addresses of this machine and of `address`.
fn endpoints(address: SocketAddr) -> Option<(IpAddr, IpAddr)> {
    let machine = madsim::plugin::node();
    let local = MACHINES.with_borrow(|machines| machines.get(&machine).copied())?;
    Some((local, address.ip()))
}

/// Gives an address a host name.
pub fn set_name(host: String, address: IpAddr) {
    NAMES.with_borrow_mut(|names| names.insert(host, address));
}

pub fn set_lookup_delay(delay: Duration) {
    LOOKUP_DELAY.set(delay);
}

pub fn set_lookups_fail(fail: bool) {
    LOOKUPS_FAIL.set(fail);
}

/// Returns what `host:port` stands for, without asking the name server.
pub fn socket_address(address: &str) -> Option<SocketAddr> {
    address.parse().ok().or_else(|| {
        let (host, port) = address.rsplit_once(':')?;
        Some(SocketAddr::new(NAMES.with_borrow(|names| names.get(host).copied())?, port.parse().ok()?))
    })
}

/// Asks the simulated name server for `host:port`.
pub(crate) async fn lookup(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let Some(found) = socket_address(address) else { return Err(io::Error::other("the name is not known")) };
    tokio::time::sleep(LOOKUP_DELAY.get()).await;
    if LOOKUPS_FAIL.get() { Err(io::Error::other("the name server has failed")) } else { Ok(vec![found]) }
}

/// Registers a machine's address, which identifies the connections that it opens.
pub fn set_address(machine: NodeId, address: IpAddr) {
    MACHINES.with_borrow_mut(|machines| machines.insert(machine, address));
}

pub fn set_cut(from: IpAddr, to: IpAddr, cut: bool) {
    CUT.with_borrow_mut(|links| if cut { links.insert((from, to)) } else { links.remove(&(from, to)) });
}

/// Closes a listening port to all machines, or reopens it. Closing breaks its existing connections.
pub fn set_closed(port: SocketAddr, closed: bool) {
    CLOSED.with_borrow_mut(|ports| if closed { ports.insert(port) } else { ports.remove(&port) });
}

pub fn is_closed(port: Option<SocketAddr>) -> bool {
    CLOSED.with_borrow(|ports| !ports.is_empty() && port.is_some_and(|port| ports.contains(&port)))
}

fn is_cut(first: IpAddr, second: IpAddr) -> bool {
    CUT.with_borrow(|links| links.contains(&(first, second)) || links.contains(&(second, first)))
}

/// Sets how many of a thousand peer calls are delivered twice.
pub fn set_replay(per_mille: u32) {
    REPLAY_PER_MILLE.set(per_mille);
}

/// Decides whether a call is delivered twice. Returns the delay of the duplicate.
pub fn replay() -> Option<Duration> {
    let per_mille = REPLAY_PER_MILLE.get();
    let mut rng = crate::rng();
    let twice = per_mille > 0 && rng.random_range(0..1000) < per_mille;
    twice.then(|| Duration::from_millis(rng.random_range(1..5000)))
}

/// Waits for one round trip, and until messages pass in both directions between this machine and `address`.
pub async fn wait_until_reachable(address: SocketAddr) {
    let Some((local, remote)) = endpoints(address) else { return };
    if let Some(round_trip) = crate::delay::round_trip(local, remote) {
        tokio::time::sleep(round_trip).await;
    }
    while is_cut(local, remote) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The simulated state of one connection. Delays end-of-stream during a partition, and fails once a port is closed.
#[derive(Debug)]
pub struct LinkState {
    endpoints: (SocketAddr, SocketAddr),
    /// Whether a port of the connection has been closed since it was opened.
    broken: bool,
    wait: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl LinkState {
    pub fn new(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self { endpoints: (stream.local_addr()?, stream.peer_addr()?), broken: false, wait: None })
    }

    /// Fails once the port at either end has been closed, even if it reopens.
    pub fn check(&mut self) -> io::Result<()> {
        self.broken |= is_closed(Some(self.endpoints.0)) || is_closed(Some(self.endpoints.1));
        if self.broken { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }

    pub fn poll_reachable(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while is_cut(self.endpoints.0.ip(), self.endpoints.1.ip()) {
            let wait = self.wait.get_or_insert_with(|| Box::pin(tokio::time::sleep(POLL_INTERVAL)));
            ready!(wait.as_mut().poll(cx));
            self.wait = None;
        }
        Poll::Ready(())
    }
}
