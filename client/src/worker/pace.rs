//! Decides how many runs a worker claims ahead, from the time of its recent jobs and claims. This module does no I/O.

use std::time::Duration;

/// A run that has waited this long for a slot goes back to its queue.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(100);
/// The most that a run is meant to wait, and the longest job that others may wait for.
const PLANNED_WAIT: Duration = Duration::from_millis(50);
const MAX_AHEAD: u32 = 128;
/// A new time counts for one part in this many of its average.
const SMOOTHING: u32 = 8;

#[derive(Default)]
pub(super) struct Pace {
    job_time: Option<Duration>,
    claim_time: Option<Duration>,
}

fn averaged(average: Option<Duration>, time: Duration) -> Option<Duration> {
    Some(average.map_or(time, |average| (average * (SMOOTHING - 1) + time) / SMOOTHING))
}

impl Pace {
    pub fn record_job(&mut self, time: Duration) {
        self.job_time = averaged(self.job_time, time);
    }

    pub fn record_claim(&mut self, time: Duration) {
        self.claim_time = averaged(self.claim_time, time);
    }

    /// Claims nothing ahead until another job has ended.
    pub fn forget_jobs(&mut self) {
        self.job_time = None;
    }

    /// Returns how many runs these slots finish during two claims.
    pub fn runs_ahead(&self, slots: u32) -> u32 {
        let Some(job_time) = self.job_time.filter(|time| *time <= PLANNED_WAIT) else { return 0 };
        let window = (self.claim_time.unwrap_or_default() * 2).min(PLANNED_WAIT);
        let runs = (window * slots).as_nanos().div_ceil(job_time.as_nanos().max(1));
        runs.min(MAX_AHEAD.into()) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs_ahead(job_millis: u64, claim_millis: u64) -> u32 {
        let mut pace = Pace::default();
        pace.record_job(Duration::from_millis(job_millis));
        pace.record_claim(Duration::from_millis(claim_millis));
        pace.runs_ahead(4)
    }

    #[test]
    fn a_worker_holds_what_it_finishes_during_two_claims() {
        assert_eq!(runs_ahead(1, 3), 24);
        assert_eq!(runs_ahead(50, 3), 1);
        assert_eq!(runs_ahead(51, 3), 0, "slow jobs get none");
        assert_eq!(runs_ahead(10, 500), 20, "a slow link does not make runs wait too long");
        assert_eq!(runs_ahead(0, 3), MAX_AHEAD);
        assert_eq!(Pace::default().runs_ahead(4), 0);
    }
}
