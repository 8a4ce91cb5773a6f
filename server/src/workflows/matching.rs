//! Gives the items of a retry's list the records of earlier items: first by value, and then one to one by input.
//!
//! A row that has gained `status: sent` is another value, and the same work if `with` reads only its id.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use campanile_model::{EventKey, Json, RunId};
use campanile_store::StoreResult;

/// What is known of an item of an earlier run.
pub struct EarlierItem {
    pub value: EventKey,
    /// The hash of its input, and the run whose variables an item would see in its place.
    pub input: Option<(EventKey, RunId)>,
}

/// Returns for each item of the list the position of the earlier item that has its value.
pub fn by_value(list: &[Json], earlier: &[EarlierItem]) -> Vec<Option<usize>> {
    let mut positions = BTreeMap::<u128, VecDeque<usize>>::new();
    for (position, item) in earlier.iter().enumerate() {
        positions.entry(item.value.0).or_default().push_back(position);
    }
    list.iter().map(|item| positions.get_mut(&EventKey::of(Some(item)).0)?.pop_front()).collect()
}

/// Pairs at most `max` of the items that `matched` leaves over, and returns their indexes with the earlier positions.
/// `input_of` evaluates `with` for an index, as the given run sees it.
pub fn by_input(
    matched: &[Option<usize>],
    earlier: &[EarlierItem],
    max: usize,
    mut input_of: impl FnMut(usize, RunId) -> StoreResult<Option<Json>>,
) -> StoreResult<Vec<(usize, usize)>> {
    let taken: BTreeSet<usize> = matched.iter().flatten().copied().collect();
    let mut left = BTreeMap::<RunId, BTreeMap<u128, VecDeque<usize>>>::new();
    for (position, item) in earlier.iter().enumerate().filter(|(position, _)| !taken.contains(position)) {
        if let Some((input, run)) = item.input {
            left.entry(run).or_default().entry(input.0).or_default().push_back(position);
        }
    }
    let mut open: Vec<usize> = (0..matched.len()).filter(|index| matched[*index].is_none()).collect();
    let mut pairs = Vec::new();
    for (run, mut positions) in left {
        for index in std::mem::take(&mut open) {
            if pairs.len() == max {
                return Ok(pairs);
            }
            let input = input_of(index, run)?.map(|input| EventKey::of(Some(&input)));
            match input.and_then(|input| positions.get_mut(&input.0)?.pop_front()) {
                Some(position) => pairs.push((index, position)),
                None => open.push(index),
            }
        }
    }
    Ok(pairs)
}
