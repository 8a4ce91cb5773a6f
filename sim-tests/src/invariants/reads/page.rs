//! Pages of a list, one after the other: each in order, none over its limit, and nothing left out or shown twice.
//!
//! A full page ends with its last item. One that is not full and has a page after it was ended by the number of rows that
//! it looked at: where exactly is not told, so what lies between its last item and the next page's first has to be shown
//! only if it belonged there all the time.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::CheckResult;
use crate::invariants::tables::Window;

/// Whether something belongs to a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    Required,
    /// It may have gone without a trace, or nobody knows its definition.
    Optional,
}

/// What belongs to a list in one state, in the list's order.
pub type List<K> = Vec<(K, Membership)>;

/// A page as it was answered.
pub struct Page<K> {
    pub op: u64,
    pub follows: Option<u64>,
    /// Of its items.
    pub keys: Vec<K>,
    /// The most items that it has room for.
    pub limit: u64,
    /// It says that there is another.
    pub more: bool,
    pub window: Window,
}

/// Where a page ended.
#[derive(Clone)]
struct PageEnd<K> {
    /// The last that is known to lie before it.
    after: Option<K>,
    /// That is where it is.
    exact: bool,
    /// The list may have been left anywhere behind that since this state.
    since: u64,
}

/// The pages so far, by operation.
pub struct Pages<K>(BTreeMap<u64, PageEnd<K>>);

impl<K> Default for Pages<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

/// How the tables answer for a page.
pub struct ListModel<M, F, L> {
    /// The states of a window that may differ.
    pub states: M,
    /// Whether the items are as a state has them.
    pub check_items: F,
    /// The list in a state, and how many rows had to be looked at for it at most.
    pub list: L,
    /// Rows that one page looks at.
    pub scan_limit: u64,
}

impl<K: Ord + Clone + Debug> Pages<K> {
    pub fn check<M, F, L>(&mut self, page: Page<K>, model: ListModel<M, F, L>) -> CheckResult
    where
        M: Fn(Window) -> Vec<u64>,
        F: Fn(u64) -> CheckResult,
        L: Fn(u64) -> (List<K>, u64),
    {
        let start = PageEnd { after: None, exact: true, since: page.window.first };
        let from = match page.follows {
            None => start,
            // One that is not in the history tells nothing of where this page begins.
            Some(op) => self.0.get(&op).cloned().unwrap_or(PageEnd { exact: false, ..start }),
        };
        self.0.insert(page.op, end_of(&page, &from));
        let Page { keys, limit, more, window, .. } = &page;
        if keys.len() as u64 > *limit {
            return Err(format!("a page of {limit} has {} items", keys.len()));
        }
        if let Some(pair) = keys.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(format!("{:?} stands before {:?}", pair[0], pair[1]));
        }
        if let (Some(after), Some(first)) = (&from.after, keys.first())
            && first <= after
        {
            return Err(format!("{first:?} is on a page after that of {after:?}"));
        }
        super::check_any_state((model.states)(*window), |index| {
            (model.check_items)(index)?;
            let (list, rows) = (model.list)(index);
            if *more && (keys.len() as u64) < *limit && rows < model.scan_limit {
                return Err(format!("the page has room, and ended before it had looked at {} rows", model.scan_limit));
            }
            check_complete(&list, keys, &from, *more)
        })?;
        if from.exact {
            return Ok(());
        }
        let since = Window { first: from.since.min(window.first), last: window.last };
        let lists: Vec<List<K>> = (model.states)(since).into_iter().map(|index| (model.list)(index).0).collect();
        let always_required = |key: &K| lists.iter().all(|list| membership_of(list, key) == Some(Membership::Required));
        let in_gap = |key: &K| {
            let is_after = from.after.as_ref().is_none_or(|after| key > after);
            is_after && keys.first().map_or(!*more, |first| key < first)
        };
        match lists.first().into_iter().flatten().find(|(key, _)| in_gap(key) && always_required(key)) {
            Some((key, _)) => Err(format!("{key:?} was there all the time, and is on no page")),
            None => Ok(()),
        }
    }
}

fn end_of<K: Clone>(page: &Page<K>, from: &PageEnd<K>) -> PageEnd<K> {
    let since = page.window.first;
    match page.keys.last() {
        Some(last) => PageEnd { after: Some(last.clone()), exact: page.keys.len() as u64 >= page.limit, since },
        None => PageEnd { after: from.after.clone(), exact: false, since: if from.exact { since } else { from.since } },
    }
}

fn membership_of<K: Ord>(list: &List<K>, key: &K) -> Option<Membership> {
    list.binary_search_by(|(other, _)| other.cmp(key)).ok().map(|position| list[position].1)
}

/// Whether a page shows all of a list that lies between where it begins and where it ends, and nothing else.
fn check_complete<K: Ord + Debug>(list: &List<K>, keys: &[K], from: &PageEnd<K>, more: bool) -> CheckResult {
    if let Some(key) = keys.iter().find(|key| membership_of(list, key).is_none()) {
        return Err(format!("{key:?} does not belong to the list"));
    }
    let after_start = |key: &K| match (from.exact, keys.first()) {
        (true, _) => from.after.as_ref().is_none_or(|after| key > after),
        (false, Some(first)) => key > first,
        (false, None) => false,
    };
    let before_end = |key: &K| !more || keys.last().is_some_and(|last| key < last);
    let required = list
        .iter()
        .filter(|(key, membership)| *membership == Membership::Required && after_start(key) && before_end(key));
    match required.map(|(key, _)| key).find(|key| keys.binary_search(key).is_err()) {
        Some(key) => Err(format!("{key:?} is left out")),
        None => Ok(()),
    }
}
