//! Chooses the first queue of each claim by smooth weighted round-robin. The cluster serves the first that has runs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(super) struct Turns(Vec<Share>);

struct Share {
    queue: String,
    weight: i64,
    credit: i64,
}

impl Turns {
    /// Without any weights, the order of the queues never changes.
    pub fn new(queues: &[String], weights: &BTreeMap<String, u32>) -> Self {
        let default = u32::from(!weights.is_empty());
        let share = |queue: &String| Share {
            queue: queue.clone(),
            weight: weights.get(queue).copied().unwrap_or(default).into(),
            credit: 0,
        };
        Self(queues.iter().map(share).collect())
    }

    pub fn order(&self) -> Vec<String> {
        let mut shares: Vec<&Share> = self.0.iter().collect();
        shares.sort_by_key(|share| Reverse(share.credit + share.weight));
        shares.into_iter().map(|share| share.queue.clone()).collect()
    }

    /// Counts a turn for each run of a claim in the current order, because claims differ in size.
    pub fn charge(&mut self, runs: usize) {
        let runs = runs as i64;
        let total: i64 = self.0.iter().map(|share| share.weight).sum();
        if let Some(first) = self.0.iter_mut().min_by_key(|share| Reverse(share.credit + share.weight)) {
            first.credit -= total * runs;
        }
        self.0.iter_mut().for_each(|share| share.credit += share.weight * runs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many runs the first of two queues gets from claims of these sizes.
    fn runs_of_first(weights: &[(&str, u32)], sizes: &[usize]) -> usize {
        let weights = weights.iter().map(|(queue, weight)| ((*queue).to_owned(), *weight)).collect();
        let mut turns = Turns::new(&["a".into(), "b".into()], &weights);
        let mut taken = 0;
        for size in sizes {
            taken += if turns.order()[0] == "a" { *size } else { 0 };
            turns.charge(*size);
        }
        taken
    }

    #[test]
    fn queues_get_their_shares_of_the_runs_whatever_the_sizes_of_the_claims() {
        assert_eq!(runs_of_first(&[("a", 3)], &[1; 8]), 6);
        assert!(runs_of_first(&[("a", 1)], &[1, 59].repeat(100)).abs_diff(3000) <= 59);
        assert_eq!(runs_of_first(&[], &[1, 59]), 60, "without weights the first queue always goes first");
    }
}
