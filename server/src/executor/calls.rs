//! Bounds and retries the executor's calls to the cluster.

use std::time::{Duration, Instant};

use campanile_model::Code;
use campanile_seam::{self as seam, Clock};

use crate::service::{ServiceError, ServiceResult};

/// Delay before a failed call is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Timeout of one call. Without it, a call to an unresponsive leader would outlast the leases.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a call with a timeout, which counts as an unknown outcome. Every call made here is safe to repeat.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = ServiceResult<T>>,
) -> ServiceResult<T> {
    let timed_out = || Err(ServiceError::new(Code::OutcomeUnknown, "the cluster did not answer in time"));
    seam::timeout(timeout, call).await.unwrap_or_else(timed_out)
}

/// Retries a claim whose response may have been lost. No other node can start its runs until their leases end.
pub(super) async fn retry_if_unknown<T, F>(clock: &Clock, until: Instant, call: impl Fn() -> F) -> ServiceResult<T>
where
    F: Future<Output = ServiceResult<T>>,
{
    let mut timeout = CALL_TIMEOUT;
    let mut may_be_lost = false;
    loop {
        let result = with_timeout(timeout, call()).await;
        may_be_lost |= matches!(&result, Err(ServiceError(rejection)) if rejection.code == Code::OutcomeUnknown);
        if result.is_ok() || !may_be_lost || clock.instant() >= until {
            return result;
        }
        clock.sleep(RETRY_DELAY).await;
        // The cluster may be slow rather than down.
        timeout *= 2;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn claim_with_unknown_outcome_is_retried() {
        let clock = Clock::system();
        for (first, expected) in [(Code::OutcomeUnknown, (true, 3)), (Code::Overloaded, (false, 1))] {
            let calls = Cell::new(0);
            let call = || {
                calls.set(calls.get() + 1);
                ready(match calls.get() {
                    1 => Err(ServiceError::new(first, "the first")),
                    2 => Err(ServiceError::new(Code::NoLeader, "the second")),
                    _ => Ok(()),
                })
            };
            let result = retry_if_unknown(&clock, clock.instant() + Duration::from_secs(10), call).await;
            assert_eq!((result.is_ok(), calls.get()), expected, "{first}");
        }
    }
}
