//! The delay before a retry: exponential backoff with jitter, and the receiver's `Retry-After`.

use campanile_model::{Millis, Ratio, Retry};

/// Longest wait a receiver's `Retry-After` is honoured for.
const RETRY_AFTER_MAX: Millis = Millis::from_hours(24);

/// Returns the delay after attempt number `attempt` has failed. `random` places the delay within the jitter's range.
/// `retry_after` is the receiver's `Retry-After`, which can only lengthen the delay.
pub(crate) fn delay(retry: &Retry, attempt: u32, random: u64, retry_after: Option<Millis>) -> Millis {
    let mut delay = retry.initial.0.min(retry.max.0);
    for _ in 1..attempt {
        delay = scale(delay, retry.factor).min(retry.max.0);
        if delay == retry.max.0 {
            break;
        }
    }
    let spread = scale(delay, retry.jitter);
    // Uniform in [delay - spread, delay + spread].
    let jittered = delay.saturating_sub(spread).saturating_add(random % (2 * spread + 1));
    Millis(jittered.max(retry_after.map_or(0, |retry_after| retry_after.min(RETRY_AFTER_MAX).0)))
}

fn scale(millis: u64, ratio: Ratio) -> u64 {
    (u128::from(millis) * u128::from(ratio.0) / 1000).min(u128::from(u64::MAX / 4)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(retry: &Retry, attempt: u32) -> (u64, u64) {
        let delays: Vec<u64> = (0..10_000).map(|random| delay(retry, attempt, random * 7919, None).0).collect();
        (*delays.iter().min().unwrap(), *delays.iter().max().unwrap())
    }

    #[test]
    fn doubles_up_to_the_maximum_within_the_jitter() {
        let retry = Retry { max_attempts: 20, ..Retry::default() };
        for (attempt, nominal) in [(1, 1000), (2, 2000), (3, 4000), (9, 256_000), (10, 300_000), (19, 300_000)] {
            let (low, high) = range(&retry, attempt);
            assert!(low >= nominal * 8 / 10 && high <= nominal * 12 / 10, "attempt {attempt}: {low}..{high}");
            assert!(high > low, "attempt {attempt} has no jitter");
        }
    }

    #[test]
    fn delay_is_exact_without_jitter() {
        let retry = Retry { jitter: Ratio(0), ..Retry::default() };
        assert_eq!(range(&retry, 3), (4000, 4000));
    }

    #[test]
    fn retry_after_only_lengthens_the_delay() {
        let retry = Retry { jitter: Ratio(0), ..Retry::default() };
        assert_eq!(delay(&retry, 1, 0, Some(Millis::from_secs(7))), Millis::from_secs(7));
        assert_eq!(delay(&retry, 3, 0, Some(Millis::from_secs(1))), Millis::from_secs(4));
        assert_eq!(delay(&retry, 1, 0, Some(Millis::from_days(30))), Millis::from_hours(24));
    }

    #[test]
    fn extreme_policies_do_not_overflow() {
        let retry = Retry {
            max_attempts: 100,
            initial: Millis(u64::MAX),
            factor: Ratio(1_000_000),
            max: Millis(u64::MAX),
            jitter: Ratio(1000),
        };
        // Uniform between zero and twice the longest delay.
        let longest = u64::MAX / 4;
        let delays = [0, longest, 2 * longest, u64::MAX].map(|random| delay(&retry, 100, random, None).0);
        assert_eq!(delays, [0, longest, 2 * longest, 1]);
    }

    #[test]
    fn jitter_is_uniform() {
        let cases =
            [(1, 0, 800), (1, 200, 1000), (1, 400, 1200), (1, 401, 800), (2, 0, 1600), (2, 800, 2400), (2, 801, 1600)];
        for (attempt, random, expected) in cases {
            assert_eq!(delay(&Retry::default(), attempt, random, None), Millis(expected), "{attempt}, {random}");
        }
    }

    #[test]
    fn delay_grows_by_the_factor_up_to_the_maximum() {
        let retry = Retry { factor: Ratio(1500), jitter: Ratio(0), max: Millis(3000), ..Retry::default() };
        let delays = |retry: Retry| [1, 2, 3, 4, 5].map(|attempt| delay(&retry, attempt, 9, None).0);
        assert_eq!(delays(retry), [1000, 1500, 2250, 3000, 3000]);
        assert_eq!(delays(Retry { initial: Millis(9000), ..retry }), [3000; 5]);
    }
}
