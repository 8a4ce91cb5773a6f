//! What madsim's network does not model: a connection that is opened across a cut hangs instead of being refused, the end
//! of one does not cross a cut, a port may be closed, and a call may arrive twice.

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

/// How often a held connection looks whether it may go on.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    static CUT: RefCell<BTreeSet<(IpAddr, IpAddr)>> = const { RefCell::new(BTreeSet::new()) };
    static MACHINES: RefCell<BTreeMap<NodeId, IpAddr>> = const { RefCell::new(BTreeMap::new()) };
    static CLOSED: RefCell<BTreeSet<SocketAddr>> = const { RefCell::new(BTreeSet::new()) };
    static REPLAY_PER_MILLE: Cell<u32> = const { Cell::new(0) };
    static WATCHER: RefCell<Option<Watcher>> = const { RefCell::new(None) };
}

/// Hears of every peer call that is sent: to which address, what it is, and whether a cut is in the way.
type Watcher = Box<dyn FnMut(&str, &'static str, bool)>;

/// Whom to tell of peer calls.
pub fn watch(watcher: impl FnMut(&str, &'static str, bool) + 'static) {
    WATCHER.set(Some(Box::new(watcher)));
}

/// A peer call is sent.
pub fn record_call(address: &str, kind: &'static str) {
    let cut = endpoints(address).is_some_and(|(local, remote)| is_cut(local, remote));
    WATCHER.with_borrow_mut(|watcher| watcher.as_mut().map(|watcher| watcher(address, kind, cut)));
}

/// The addresses of this machine and of another.
fn endpoints(address: &str) -> Option<(IpAddr, IpAddr)> {
    let machine = madsim::plugin::node();
    let local = MACHINES.with_borrow(|machines| machines.get(&machine).copied())?;
    let remote = address.parse::<SocketAddr>().ok()?.ip();
    Some((local, remote))
}

/// The address of a machine, so that connections from it can be told.
pub fn set_address(machine: NodeId, address: IpAddr) {
    MACHINES.with_borrow_mut(|machines| machines.insert(machine, address));
}

pub fn set_cut(from: IpAddr, to: IpAddr, cut: bool) {
    CUT.with_borrow_mut(|links| if cut { links.insert((from, to)) } else { links.remove(&(from, to)) });
}

/// Closes a listening port for everybody, or opens it again. Who was connected there is not any more.
pub fn set_closed(port: SocketAddr, closed: bool) {
    CLOSED.with_borrow_mut(|ports| if closed { ports.insert(port) } else { ports.remove(&port) });
}

pub fn is_closed(port: Option<SocketAddr>) -> bool {
    CLOSED.with_borrow(|ports| !ports.is_empty() && port.is_some_and(|port| ports.contains(&port)))
}

fn is_cut(first: IpAddr, second: IpAddr) -> bool {
    CUT.with_borrow(|links| links.contains(&(first, second)) || links.contains(&(second, first)))
}

/// Of a thousand peer calls so many arrive twice.
pub fn set_replay(per_mille: u32) {
    REPLAY_PER_MILLE.set(per_mille);
}

/// Whether this call is one that arrives twice, and how long after the first time.
pub fn replay() -> Option<Duration> {
    let per_mille = REPLAY_PER_MILLE.get();
    let mut rng = crate::rng();
    let twice = per_mille > 0 && rng.random_range(0..1000) < per_mille;
    twice.then(|| Duration::from_millis(rng.random_range(1..5000)))
}

/// Waits until messages pass between this machine and another, both ways.
pub async fn wait_until_reachable(address: &str) {
    let Some((local, remote)) = endpoints(address) else { return };
    while is_cut(local, remote) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A connection that may have to wait before it notices its end.
#[derive(Debug)]
pub struct LinkState {
    endpoints: (SocketAddr, SocketAddr),
    /// It was connected to a port that has been closed since.
    broken: bool,
    wait: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl LinkState {
    pub fn new(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self { endpoints: (stream.local_addr()?, stream.peer_addr()?), broken: false, wait: None })
    }

    /// Fails once the port at either end is closed, and from then on.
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
