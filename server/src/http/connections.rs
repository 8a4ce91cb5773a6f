//! Who is connected. When there is no place left, the client that has asked for nothing the longest gives way; when there
//! is no room for answers, the one that keeps most of it waiting. So many connections that wait, or few that do not take
//! what they asked for, of clients or of an attacker, do not keep an operator out. Who makes no request at all, or
//! takes nothing of an answer, goes after a while in any case.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_seam::clock;
use tokio::sync::Notify;

/// Who has taken nothing of its answers for so long gives way to others who wait for their room.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// How often somebody is looked for who does.
const STALL_SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Looks at all of them in the time after which one is given up.
const SCANS_PER_TIMEOUT: u32 = 8;

/// When a connection is given up.
pub struct Timeouts {
    /// It has made no request for so long since it came. Until the first one nobody knows which protocol it speaks, and
    /// no time-out of one applies.
    pub first_request: Duration,
    /// It has taken no part of an answer for so long. HTTP/2 has windows of its own: a client can leave them shut, and
    /// nothing is written that could time out.
    pub stalled: Duration,
}

/// All of them. Clones are the same.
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
    /// When somebody was looked for last whose answers wait.
    scanned_at: Option<Instant>,
}

/// What a connection does.
pub struct Activity {
    /// Requests that are not wholly answered.
    in_flight: AtomicU64,
    /// Of these, those whose answer is on its way.
    sending: AtomicU64,
    /// Room that they take, in the answers' units.
    budget_units: AtomicU64,
    /// It has made a request.
    has_requested: AtomicBool,
    /// When the last request came or the last part of an answer went, in milliseconds since `epoch`.
    active_at: AtomicU64,
    epoch: Instant,
    evict: Notify,
    abort: Notify,
}

impl Activity {
    pub fn new(epoch: Instant) -> Arc<Self> {
        let [in_flight, sending, budget_units, active_at] = [0; 4].map(AtomicU64::new);
        let ([evict, abort], has_requested) = ([(); 2].map(|()| Notify::new()), AtomicBool::new(false));
        let activity = Self { in_flight, sending, budget_units, has_requested, active_at, epoch, evict, abort };
        activity.touch();
        Arc::new(activity)
    }

    fn touch(&self) {
        let millis = clock::instant().saturating_duration_since(self.epoch).as_millis();
        self.active_at.store(u64::try_from(millis).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// A request has come.
    pub fn begin_request(self: &Arc<Self>) -> InFlightRequest {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.has_requested.store(true, Ordering::Relaxed);
        self.touch();
        InFlightRequest { activity: self.clone(), sending: false, budget_units: 0 }
    }

    pub fn is_sending(&self) -> bool {
        self.sending.load(Ordering::Relaxed) > 0
    }

    /// Waits until it is not worth its place, or others need the room of the answers that it does not take.
    pub async fn aborted(&self) {
        self.abort.notified().await;
    }

    /// Waits until it has to give way. One that has asked for something since stays.
    pub async fn evicted(&self) {
        loop {
            self.evict.notified().await;
            if self.in_flight.load(Ordering::Relaxed) == 0 {
                return;
            }
        }
    }
}

/// A request, until the client has its answer or does not want it any more.
pub struct InFlightRequest {
    activity: Arc<Activity>,
    sending: bool,
    budget_units: u64,
}

impl InFlightRequest {
    /// A part of the answer goes, or it is ready to.
    pub fn mark_sending(&mut self) {
        if !self.sending {
            self.activity.sending.fetch_add(1, Ordering::Relaxed);
            self.sending = true;
        }
        self.activity.touch();
    }

    /// Its answer takes so much room until then.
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

/// One of them, until it is dropped.
pub struct ConnectionEntry {
    connections: Connections,
    id: u64,
    address: IpAddr,
    pub activity: Arc<Activity>,
}

impl Connections {
    /// Takes one in, if there are not `max_per_address` from its address. This machine's own are not counted.
    pub fn admit(&self, address: IpAddr, max_per_address: usize) -> Option<ConnectionEntry> {
        let mut table = self.lock();
        let count = table.per_address.entry(address).or_default();
        if *count >= max_per_address && !address.is_loopback() {
            return None;
        }
        *count += 1;
        table.last_id += 1;
        let (id, activity) = (table.last_id, Activity::new(self.epoch));
        table.connections.insert(id, activity.clone());
        Some(ConnectionEntry { connections: self.clone(), id, address, activity })
    }

    /// Asks the one to leave that has asked for nothing the longest. Nobody, if all are being answered.
    pub fn evict_idle(&self) {
        let table = self.lock();
        let idle = table.connections.values().filter(|activity| activity.in_flight.load(Ordering::Relaxed) == 0);
        if let Some(longest) = idle.min_by_key(|activity| activity.active_at.load(Ordering::Relaxed)) {
            longest.evict.notify_one();
        }
    }

    /// Gives up the one that keeps the most room for answers, of those that have taken nothing of theirs for a while.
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

    /// Gives up those that are not worth their place, for as long as it is awaited. A timer for each would wake the node
    /// for every connection, thousands of which may wait.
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
        let (connections, second) = (Connections::default(), Duration::from_secs(1));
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
        assert_eq!(aborted_after(second * 5, timeouts(9, 9)), [false; 4], "there is time");
        assert_eq!(aborted_after(second * 5, timeouts(2, 9)), [true, false, false, false]);
        assert_eq!(
            aborted_after(second * 5, timeouts(9, 2)),
            [false, false, true, false],
            "who waits for his answer stays"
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
        assert!(!is_evicted(&busy), "who is being answered stays");
        drop(request);
        connections.evict_idle();
        let new_request = busy.activity.begin_request();
        assert!(!is_evicted(&busy), "and who has just asked for something");
        drop(new_request);
        connections.evict_idle();
        assert!(is_evicted(&busy));
    }
}
