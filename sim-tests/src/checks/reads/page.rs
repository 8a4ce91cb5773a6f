//! Checks pagination for any list: each page is sorted and within its limit, and no item is omitted or repeated.
//!
//! A full page ends at its last item. A partial page that has a next page was cut off by the scan limit, at a position
//! that the response does not reveal. So an item between its last item and the next page's first is required only if it
//! belonged to the list the whole time.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::CheckResult;
use crate::checks::tables::Window;

/// Whether an item must or may appear in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    Required,
    /// The item may have been removed without a row in the history, or its definition is unknown.
    Optional,
}

/// The items of a list in one state, in list order.
pub type List<K> = Vec<(K, Membership)>;

/// A page as the server returned it.
pub struct Page<K> {
    pub op: u64,
    pub follows: Option<u64>,
    /// The sort keys of its items.
    pub keys: Vec<K>,
    /// The maximum number of items.
    pub limit: u64,
    /// Whether the response has a next page token.
    pub more: bool,
    pub window: Window,
}

/// Where a page ended.
#[derive(Clone)]
struct PageEnd<K> {
    /// The last key known to lie before the end.
    after: Option<K>,
    /// Whether the page ended exactly at that key.
    exact: bool,
    /// The log index of the earliest state in which the scan may have stopped somewhere after that key.
    since: u64,
}

/// The ends of the pages checked so far, by operation id.
pub struct Pages<K>(BTreeMap<u64, PageEnd<K>>);

impl<K> Default for Pages<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

/// The expected contents of a list, as functions of the rebuilt tables.
pub struct ListModel<M, F, L> {
    /// Returns the log indexes in a window at which the list may differ.
    pub states: M,
    /// Checks the page's items against one state.
    pub check_items: F,
    /// Returns the list in one state, and the most rows that a scan of it reads.
    pub list: L,
    /// The most rows that the server scans for one page.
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
            // If the previous page is not in the history, the start of this page is unknown.
            Some(op) => self.0.get(&op).cloned().unwrap_or(PageEnd { exact: false, ..start }),
        };
        self.0.insert(page.op, end_of(&page, &from));
        let Page { keys, limit, more, window, .. } = &page;
        if keys.len() as u64 > *limit {
            return Err(format!("a page with limit {limit} has {} items", keys.len()));
        }
        if let Some(pair) = keys.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(format!("{:?} is listed before {:?}", pair[0], pair[1]));
        }
        if let (Some(after), Some(first)) = (&from.after, keys.first())
            && first <= after
        {
            return Err(format!("{first:?} is listed although the previous page reached {after:?}"));
        }
        super::check_any_state((model.states)(*window), |index| {
            (model.check_items)(index)?;
            let (list, rows) = (model.list)(index);
            if *more && (keys.len() as u64) < *limit && rows < model.scan_limit {
                return Err(format!(
                    "the page is not full, but ended before the scan limit of {} rows",
                    model.scan_limit
                ));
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
            Some((key, _)) => Err(format!("{key:?} belonged to the list the whole time, but is on no page")),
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

/// Checks that a page has every required item between its start and its end, and no item from outside the list.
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
        Some(key) => Err(format!("{key:?} is missing")),
        None => Ok(()),
    }
}
