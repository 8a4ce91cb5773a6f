//! The table of open API connections, and their eviction.
//!
//! When all connection slots are in use, the connection that has been idle longest is closed. When the response budget
//! is exhausted, the stalled connection that holds most of it is aborted. So neither many idle connections nor a few
//! that do not read can lock an operator out. A connection that never sends a request, or stops reading a response, is
//! aborted after a timeout in any case.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_seam::clock;
use tokio::sync::Notify;

/// A connection that has read nothing for this long may be aborted to free the response budget.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The minimum time between two scans for such a connection.
const STALL_SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// How many times all connections are scanned within the shorter timeout.
const SCANS_PER_TIMEOUT: u32 = 8;

/// The timeouts after which a connection is aborted.
pub struct Timeouts {
    /// The time allowed for the first request. Until then the protocol is unknown, so neither the HTTP/1 nor the HTTP/2
    /// timeouts apply.
    pub first_request: Duration,
    /// The time allowed without reading any part of a response. An HTTP/2 client can keep its flow-control window
    /// closed, and then there is no socket write that could time out.
    pub stalled: Duration,
}

/// The table of open connections. Clones share the table.
#[derive(Clone)]
pub struct Connections {
    epoch: Instant,
    table: Arc<Mutex<Table>>,
}

impl Default for Connections {
    fn default() -> Self {
        Self { epoch: clock::instant(), table: Arc::default() }
    }
}

#[derive(Default)]
struct Table {
    last_id: u64,
    connections: BTreeMap<u64, Arc<Activity>>,
    per_address: BTreeMap<IpAddr, usize>,
    /// When the last scan for a stalled connection ran.
    scanned_at: Option<Instant>,
}

/// The activity counters and eviction signals of one connection.
pub struct Activity {
    /// Requests whose response is not completely sent.
    in_flight: AtomicU64,
    /// In-flight requests whose response is being sent.
    sending: AtomicU64,
    /// The units of the response budget that those responses hold.
    budget_units: AtomicU64,
    /// Whether the connection has ever sent a request.
    has_requested: AtomicBool,
    /// When a request last arrived or a response last made progress, in milliseconds since `epoch`.
    active_at: AtomicU64,
    epoch: Instant,
    evict: Notify,
    abort: Notify,
}

impl Activity {
    pub fn new(epoch: Instant) -> Arc<Self> {
        let [in_flight, sending, budget_units, active_at] = [0; 4].map(AtomicU64::new);
        let [evict, abort] = [(); 2].map(|()| Notify::new());
        let has_requested = AtomicBool::new(false);
        let activity = Self { in_flight, sending, budget_units, has_requested, active_at, epoch, evict, abort };
        activity.touch();
        Arc::new(activity)
    }

    fn touch(&self) {
        let millis = clock::instant().saturating_duration_since(self.epoch).as_millis();
        self.active_at.store(u64::try_from(millis).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Records a new request, which is in flight until the returned guard is dropped.
    pub fn begin_request(self: &Arc<Self>) -> InFlightRequest {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.has_requested.store(true, Ordering::Relaxed);
        self.touch();
        InFlightRequest { activity: self.clone(), sending: false, budget_units: 0 }
    }

    pub fn is_sending(&self) -> bool {
        self.sending.load(Ordering::Relaxed) > 0
    }

    /// Waits until the connection must be aborted: it timed out, or it is stalled and holds response budget that others
    /// need.
    pub async fn aborted(&self) {
        self.abort.notified().await;
    }

    /// Waits until the connection must close to free its slot. The signal is ignored if a request has arrived since.
    pub async fn evicted(&self) {
        loop {
            self.evict.notified().await;
            if self.in_flight.load(Ordering::Relaxed) == 0 {
                return;
            }
        }
    }
}

/// Tracks a request until its response is sent or the client abandons it.
pub struct InFlightRequest {
    activity: Arc<Activity>,
    sending: bool,
    budget_units: u64,
}

impl InFlightRequest {
    /// Records that the response is ready, or that a chunk of it was sent.
    pub fn mark_sending(&mut self) {
        if !self.sending {
            self.activity.sending.fetch_add(1, Ordering::Relaxed);
            self.sending = true;
        }
        self.activity.touch();
    }

    /// Records that the response holds `units` of the budget until this guard is dropped.
    pub fn hold_budget(&mut self, units: u64) {
        self.activity.budget_units.fetch_add(units, Ordering::Relaxed);
        self.budget_units += units;
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        self.activity.budget_units.fetch_sub(self.budget_units, Ordering::Relaxed);
        self.activity.sending.fetch_sub(u64::from(self.sending), Ordering::Relaxed);
        self.activity.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.activity.touch();
    }
}

/// A connection's entry in the table. Dropping it removes the entry.
pub struct ConnectionEntry {
    connections: Connections,
    id: u64,
    address: IpAddr,
    pub activity: Arc<Activity>,
}

impl Connections {
    /// Registers a connection, unless its address already has `max_per_address` connections. Loopback addresses are
    /// exempt.
    pub fn admit(&self, address: IpAddr, max_per_address: usize) -> Option<ConnectionEntry> {
        let mut table = self.lock();
        let count = table.per_address.entry(address).or_default();
        if *count >= max_per_address && !address.is_loopback() {
            return None;
        }
        *count += 1;
        table.last_id += 1;
        let id = table.last_id;
        let activity = Activity::new(self.epoch);
        table.connections.insert(id, activity.clone());
        Some(ConnectionEntry { connections: self.clone(), id, address, activity })
    }

    /// Evicts the connection that has been idle longest. Does nothing if every connection has a request in flight.
    pub fn evict_idle(&self) {
        let table = self.lock();
        let idle = table.connections.values().filter(|activity| activity.in_flight.load(Ordering::Relaxed) == 0);
        if let Some(longest) = idle.min_by_key(|activity| activity.active_at.load(Ordering::Relaxed)) {
            longest.evict.notify_one();
        }
    }

    /// Aborts the stalled connection that holds most of the response budget, if there is one.
    pub fn abort_largest_stalled(&self, now: Instant) {
        let mut table = self.lock();
        if table.scanned_at.is_some_and(|at| now.saturating_duration_since(at) < STALL_SCAN_INTERVAL) {
            return;
        }
        table.scanned_at = Some(now);
        let cutoff = now.saturating_duration_since(self.epoch).saturating_sub(STALLED_AFTER).as_millis();
        let is_stalled = |activity: &&Arc<Activity>| u128::from(activity.active_at.load(Ordering::Relaxed)) < cutoff;
        let budget_units = |activity: &Arc<Activity>| activity.budget_units.load(Ordering::Relaxed);
        let stalled = table.connections.values().filter(is_stalled).filter(|activity| budget_units(activity) > 0);
        if let Some(largest) = stalled.max_by_key(|activity| budget_units(activity)) {
            largest.abort.notify_one();
        }
    }

    /// Aborts timed-out connections periodically, and never returns. One timer per connection would wake the node too
    /// often when thousands are open.
    pub async fn enforce_timeouts(&self, timeouts: &Timeouts) {
        loop {
            clock::sleep(timeouts.first_request.min(timeouts.stalled) / SCANS_PER_TIMEOUT).await;
            self.abort_timed_out(clock::instant(), timeouts);
        }
    }

    fn abort_timed_out(&self, now: Instant, timeouts: &Timeouts) {
        let since = now.saturating_duration_since(self.epoch);
        let [silent, stalled] =
            [timeouts.first_request, timeouts.stalled].map(|span| since.saturating_sub(span).as_millis());
        for activity in self.lock().connections.values() {
            let active_at = u128::from(activity.active_at.load(Ordering::Relaxed));
            let is_silent = !activity.has_requested.load(Ordering::Relaxed) && active_at < silent;
            if is_silent || (activity.is_sending() && active_at < stalled) {
                activity.abort.notify_one();
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        let mut table = self.connections.lock();
        table.connections.remove(&self.id);
        match table.per_address.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(table.per_address.remove(&self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn loopback() -> IpAddr {
        IpAddr::from([127, 0, 0, 1])
    }

    #[test]
    fn connections_are_limited_per_address() {
        let connections = Connections::default();
        let [busy, other] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let first = connections.admit(busy, 1);
        assert!(first.is_some() && connections.admit(busy, 1).is_none() && connections.admit(other, 1).is_some());
        let local = [connections.admit(loopback(), 1), connections.admit(loopback(), 1)];
        assert!(local.iter().all(Option::is_some));
        drop((first, local));
        assert!(connections.admit(busy, 1).is_some() && connections.lock().per_address.is_empty());
    }

    #[test]
    fn the_stalled_connection_with_most_budget_is_aborted() {
        let connections = Connections::default();
        let [little, most, moving] = [0; 3].map(|_| connections.admit(loopback(), 1).unwrap());
        let _requests = [(&little, 1), (&most, 5), (&moving, 9)].map(|(connection, units)| {
            let mut request = connection.activity.begin_request();
            request.hold_budget(units);
            request
        });
        let is_aborted = |connection: &ConnectionEntry| connection.activity.aborted().now_or_never().is_some();
        let soon = clock::instant() + STALLED_AFTER * 2;
        moving.activity.active_at.store(u64::MAX, Ordering::Relaxed);
        connections.abort_largest_stalled(soon);
        assert_eq!([&little, &most, &moving].map(is_aborted), [false, true, false]);
    }

    #[test]
    fn silent_and_stalled_connections_time_out() {
        let connections = Connections::default();
        let second = Duration::from_secs(1);
        let [silent, waiting, stalled, idle] = [0; 4].map(|_| connections.admit(loopback(), 1).unwrap());
        let _pending = waiting.activity.begin_request();
        let mut responding = stalled.activity.begin_request();
        responding.mark_sending();
        drop(idle.activity.begin_request());
        let aborted_after = |after: Duration, timeouts: Timeouts| {
            connections.abort_timed_out(connections.epoch + after, &timeouts);
            [&silent, &waiting, &stalled, &idle]
                .map(|connection| connection.activity.aborted().now_or_never().is_some())
        };
        let timeouts =
            |silent: u32, stalled: u32| Timeouts { first_request: second * silent, stalled: second * stalled };
        assert_eq!(aborted_after(second * 5, timeouts(9, 9)), [false; 4], "no timeout has passed");
        assert_eq!(aborted_after(second * 5, timeouts(2, 9)), [true, false, false, false]);
        assert_eq!(
            aborted_after(second * 5, timeouts(9, 2)),
            [false, false, true, false],
            "a connection that waits for its response stays open"
        );
    }

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        let connections = Connections::default();
        let [busy, old, new] = [0; 3].map(|_| connections.admit(loopback(), 1).unwrap());
        for (connection, active_at) in [(&busy, 1), (&old, 2), (&new, 3)] {
            connection.activity.active_at.store(active_at, Ordering::Relaxed);
        }
        let request = busy.activity.begin_request();
        busy.activity.active_at.store(1, Ordering::Relaxed);
        let is_evicted = |connection: &ConnectionEntry| connection.activity.evicted().now_or_never().is_some();
        connections.evict_idle();
        assert_eq!([&busy, &old, &new].map(is_evicted), [false, true, false]);
        drop((old, new));
        connections.evict_idle();
        assert!(!is_evicted(&busy), "a connection with a request in flight stays open");
        drop(request);
        connections.evict_idle();
        let new_request = busy.activity.begin_request();
        assert!(!is_evicted(&busy), "a request that arrives after the signal cancels the eviction");
        drop(new_request);
        connections.evict_idle();
        assert!(is_evicted(&busy));
    }
}
