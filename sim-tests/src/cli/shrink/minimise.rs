//! Delta debugging (Zeller's ddmin): reduces a list to a minimal sublist that still fails.

use anyhow::Result;

/// Returns a subsequence of `all` that satisfies `fails` and, if `fails` is deterministic, stops doing so when any one
/// element is removed. `all` itself is assumed to fail.
///
/// `fails` also receives the number of candidates in the current round, which is small while large chunks are being
/// removed.
pub fn minimise<T: Clone>(all: &[T], mut fails: impl FnMut(&[T], usize) -> Result<bool>) -> Result<Vec<T>> {
    let mut remaining = all.to_vec();
    // Try the empty list first: often no element is needed.
    if !remaining.is_empty() && fails(&[], 1)? {
        return Ok(Vec::new());
    }
    let mut pieces = 2;
    while remaining.len() > 1 {
        let size = remaining.len().div_ceil(pieces.min(remaining.len()));
        let mut smaller = None;
        for from in (0..remaining.len()).step_by(size) {
            let to = (from + size).min(remaining.len());
            let without: Vec<T> = remaining[..from].iter().chain(&remaining[to..]).cloned().collect();
            if !without.is_empty() && fails(&without, pieces)? {
                smaller = Some(without);
                break;
            }
        }
        match smaller {
            Some(without) => {
                remaining = without;
                pieces = (pieces - 1).max(2);
            }
            None if size == 1 => break,
            None => pieces *= 2,
        }
    }
    Ok(remaining)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minimise_with_needed(all: u32, needed: &[u32]) -> (Vec<u32>, u32) {
        let mut trials = 0;
        let list: Vec<u32> = (0..all).collect();
        let remaining = minimise(&list, |part, _| {
            trials += 1;
            Ok(needed.iter().all(|n| part.contains(n)))
        });
        (remaining.unwrap(), trials)
    }

    #[test]
    fn only_needed_elements_remain() {
        for needed in [&[][..], &[0], &[99], &[3, 4], &[0, 50, 99], &[10, 20, 30, 40, 50]] {
            let (remaining, trials) = minimise_with_needed(100, needed);
            assert_eq!(remaining, needed);
            assert!(trials < 200, "{needed:?} took {trials} trials");
        }
        assert_eq!(minimise_with_needed(1, &[0]).0, [0]);
        assert!(minimise_with_needed(0, &[]).0.is_empty());
    }
}
