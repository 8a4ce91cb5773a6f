//! The only module that reads a clock.
//!
//! Wall time decides what is due and is stamped into log entries. Monotonic time measures leases and deadlines. The two
//! are never mixed. Under the simulator both are virtual, and each machine's clocks may run at their own rate. Code
//! that waits or measures time must therefore use this module, never tokio or std.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use campanile_model::Timestamp;

/// Returns monotonic time. For code without access to a node's [`Clock`], such as deadlines and back-off.
pub fn instant() -> Instant {
    let now = Instant::now();
    #[cfg(madsim)]
    let now = rates::local_time(now);
    now
}

/// Sleeps for `span`. For code without access to a node's [`Clock`].
pub async fn sleep(span: Duration) {
    timer(span).await;
}

/// Returns a timer that expires after `span`, as measured by this machine's clock.
pub fn timer(span: Duration) -> tokio::time::Sleep {
    #[cfg(madsim)]
    let span = rates::true_duration(span);
    tokio::time::sleep(span)
}

/// Returns a timer that expires when this machine's [`instant`] reaches `deadline`.
pub fn timer_until(deadline: Instant) -> tokio::time::Sleep {
    timer(deadline.saturating_duration_since(instant()))
}

/// An instant, and the right wall time at that instant, in microseconds.
type Correction = Option<(Instant, i64)>;

/// A node's wall clock and monotonic clock. Clones share the wall clock's shift.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    /// The time at which the wall clock is fixed, before the shift is added. Only set in tests.
    fixed_at: Option<Timestamp>,
    /// Milliseconds added to the system's wall clock: zero, unless a test or the simulator sets a node's clock wrong.
    shift_ms: Arc<AtomicI64>,
    /// See [`Clock::correctable`].
    correction: Option<Arc<Mutex<Correction>>>,
    #[cfg(madsim)]
    skew: Arc<Mutex<skew::Skew>>,
}

impl Clock {
    /// Returns the system's clocks.
    pub fn system() -> Self {
        Self::default()
    }

    /// Returns a wall clock that stays at `at` until it is shifted, for tests of schedules. Monotonic time still
    /// advances.
    pub fn fixed(at: Timestamp) -> Self {
        Self { fixed_at: Some(at), ..Self::default() }
    }

    /// Returns wall time, rounded down to the millisecond. It may jump in either direction.
    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.now_us().div_euclid(1000))
    }

    /// Returns wall time in microseconds since the epoch, for comparing clocks.
    pub fn now_us(&self) -> i64 {
        match self.correction().and_then(|correction| *correction) {
            Some((at, micros)) => micros.saturating_add(instant().saturating_duration_since(at).as_micros() as i64),
            None => self.uncorrected_us(),
        }
    }

    fn uncorrected_us(&self) -> i64 {
        let micros = match (self.fixed_at, SystemTime::now().duration_since(UNIX_EPOCH)) {
            (Some(at), _) => at.as_millis().saturating_mul(1000),
            (None, Ok(after)) => i64::try_from(after.as_micros()).unwrap_or(i64::MAX),
            // A clock set before 1970 is wrong, but it must not stop the node.
            (None, Err(before)) => i64::try_from(before.duration().as_micros()).map_or(i64::MIN, |micros| -micros),
        };
        #[cfg(madsim)]
        let micros = self.skew().apply(micros);
        micros.saturating_add(self.shift_ms.load(Ordering::Relaxed).saturating_mul(1000))
    }

    /// Returns monotonic time, which never goes back and is meaningless on another node.
    pub fn instant(&self) -> Instant {
        instant()
    }

    /// Returns a clock that follows this one, and that can be corrected without changing it.
    #[must_use]
    pub fn correctable(&self) -> Self {
        Self { correction: Some(Arc::default()), ..self.clone() }
    }

    /// Adds `micros` to the wall time of every clone of a correctable clock. Replaces any earlier correction. Unless
    /// `micros` is zero, the clock then runs on monotonic time, so that it stays right when the system's is set right.
    pub fn correct(&self, micros: i64) {
        if let Some(mut correction) = self.correction() {
            *correction = (micros != 0).then(|| (instant(), self.uncorrected_us().saturating_add(micros)));
        }
    }

    pub fn is_corrected(&self) -> bool {
        self.correction().is_some_and(|correction| correction.is_some())
    }

    fn correction(&self) -> Option<MutexGuard<'_, Correction>> {
        Some(self.correction.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets the wall clock's offset to `millis`, for every clone. Replaces any earlier shift.
    pub fn shift(&self, millis: i64) {
        self.shift_ms.store(millis, Ordering::Relaxed);
    }

    pub async fn sleep(&self, span: Duration) {
        sleep(span).await;
    }

    pub async fn sleep_until(&self, deadline: Instant) {
        timer_until(deadline).await;
    }
}

/// Simulated drift of monotonic clocks. A fast or slow oscillator changes the length of leases and election timeouts on
/// its machine only.
#[cfg(madsim)]
pub mod rates {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::time::{Duration, Instant};

    use madsim::task::NodeId;

    const MILLION: u128 = 1_000_000;

    /// A drifting clock, which showed `local_start` at the true time `true_start`.
    #[derive(Clone, Copy)]
    struct Rate {
        true_start: Instant,
        local_start: Instant,
        /// Microseconds that the clock counts per true second.
        micros: u128,
    }

    impl Rate {
        fn local_time(&self, true_time: Instant) -> Instant {
            let elapsed = true_time.saturating_duration_since(self.true_start).as_nanos();
            self.local_start + Duration::from_nanos(u64::try_from(elapsed * self.micros / MILLION).unwrap_or(u64::MAX))
        }
    }

    thread_local! {
        /// The rates of all machines whose clock has ever drifted.
        static RATES: RefCell<BTreeMap<NodeId, Rate>> = const { RefCell::new(BTreeMap::new()) };
    }

    /// Makes a machine's monotonic clock run fast by `ppm` parts per million (slow if negative). 0 restores the true
    /// rate.
    pub fn set(machine: NodeId, ppm: i32) {
        let true_time = Instant::now();
        RATES.with_borrow_mut(|rates| {
            let local_start = rates.get(&machine).map_or(true_time, |rate| rate.local_time(true_time));
            let micros = MILLION.saturating_add_signed(i128::from(ppm)).max(1);
            rates.insert(machine, Rate { true_start: true_time, local_start, micros });
        });
    }

    fn current() -> Option<Rate> {
        RATES.with_borrow(|rates| if rates.is_empty() { None } else { rates.get(&madsim::plugin::node()).copied() })
    }

    /// Converts true time to the time that this machine's clock shows.
    pub fn local_time(true_time: Instant) -> Instant {
        current().map_or(true_time, |rate| rate.local_time(true_time))
    }

    /// Returns the true time that passes while this machine's clock advances by `span`.
    pub fn true_duration(span: Duration) -> Duration {
        match current() {
            // An effectively infinite wait is not scaled.
            Some(rate) if span < Duration::from_secs(1 << 32) => {
                let nanos = span.as_nanos() * MILLION / rate.micros;
                Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
            }
            _ => span,
        }
    }
}

/// Simulated faults of wall clocks.
#[cfg(madsim)]
mod skew {
    use std::sync::{MutexGuard, PoisonError};

    use super::Clock;

    /// A wall clock's error, in addition to its shift.
    #[derive(Debug, Default)]
    pub struct Skew {
        /// The instant at which the clock is frozen.
        frozen_at_us: Option<i64>,
        /// Drift in parts per million, counted from `since_us`.
        ppm: i32,
        since_us: i64,
    }

    impl Skew {
        pub fn apply(&self, true_us: i64) -> i64 {
            let now = self.frozen_at_us.unwrap_or(true_us);
            now + (now - self.since_us) * i64::from(self.ppm) / 1_000_000
        }
    }

    impl Clock {
        pub(super) fn skew(&self) -> MutexGuard<'_, Skew> {
            self.skew.lock().unwrap_or_else(PoisonError::into_inner)
        }

        /// Makes the wall clock run fast by `ppm` parts per million (slow if negative). 0 removes the drift.
        pub fn drift(&self, ppm: i32) {
            let now = true_us();
            let mut skew = self.skew();
            skew.ppm = ppm;
            skew.since_us = now;
        }

        /// Stops the wall clock.
        pub fn freeze(&self) {
            self.skew().frozen_at_us = Some(true_us());
        }

        /// Restarts a frozen wall clock, which jumps to the current time.
        pub fn thaw(&self) {
            self.skew().frozen_at_us = None;
        }
    }

    fn true_us() -> i64 {
        Clock::system().now_us()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_corrected_clock_stays_right_when_the_systems_is_set_right() {
        const DAY_MS: i64 = 86_400_000;
        let system = Clock::fixed(Timestamp::from_millis(0));
        let corrected = system.correctable();
        system.shift(-DAY_MS);
        corrected.correct(DAY_MS * 1000);
        system.shift(0);
        assert_eq!(corrected.now().as_millis() / DAY_MS, 0);
        corrected.correct(0);
        assert_eq!(corrected.now(), system.now());
    }
}
