//! What the simulator sets and hears. The state is the thread's, because one simulation has one thread, and one process has
//! one simulation.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::{Entry, Millis, NodeId, Reply, RunId, Token};

use super::{Bound, Bug, Mark, Row};

/// A lease that the leader which is running gives to a node, or counts for itself.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    pub node: NodeId,
    pub incarnation: u64,
    pub term: u64,
    /// From now, on the leader's monotonic clock.
    pub duration: Duration,
}

/// A node begins to run something for an attempt, or it has ended.
#[derive(Clone, Copy, Debug)]
pub struct Execution {
    pub run: RunId,
    pub token: Token,
    /// So long ago: nobody may have looked since. Nothing, if it begins.
    pub ended: Option<Duration>,
}

/// An entry that a node has applied.
#[derive(Debug)]
pub struct Applied<'a> {
    pub index: u64,
    pub term: u64,
    pub entry: &'a Entry,
    pub replies: &'a [Reply],
    pub rows: Vec<Row>,
}

type Observer = Box<dyn FnMut(Applied<'_>)>;
type FillObserver = Box<dyn FnMut(&'static str, usize, usize)>;
type GrantObserver = Box<dyn FnMut(Grant)>;
type ExecutionObserver = Box<dyn FnMut(Execution)>;

/// What a bound counts in.
pub trait Amount {
    fn from_u64(amount: u64) -> Self;
}

impl Amount for u64 {
    fn from_u64(amount: u64) -> Self {
        amount
    }
}

impl Amount for usize {
    fn from_u64(amount: u64) -> Self {
        amount as Self
    }
}

impl Amount for u16 {
    fn from_u64(amount: u64) -> Self {
        Self::try_from(amount).unwrap_or(Self::MAX)
    }
}

impl Amount for u32 {
    fn from_u64(amount: u64) -> Self {
        Self::try_from(amount).unwrap_or(Self::MAX)
    }
}

impl Amount for Millis {
    fn from_u64(amount: u64) -> Self {
        Self(amount)
    }
}

impl Amount for Duration {
    fn from_u64(amount: u64) -> Self {
        Self::from_millis(amount)
    }
}

thread_local! {
    static BOUNDS: [Cell<Option<u64>>; Bound::ALL.len()] = const { [const { Cell::new(None) }; Bound::ALL.len()] };
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static MARKS: RefCell<BTreeMap<Mark, u64>> = const { RefCell::new(BTreeMap::new()) };
    static ROWS: RefCell<Vec<Row>> = const { RefCell::new(Vec::new()) };
    /// The last entry that any node has applied, and whether the one that is being applied comes after it.
    static LAST_APPLIED: Cell<Option<u64>> = const { Cell::new(None) };
    static IS_NEW: Cell<bool> = const { Cell::new(false) };
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
    static FILL_OBSERVER: RefCell<Option<FillObserver>> = const { RefCell::new(None) };
    static GRANT_OBSERVER: RefCell<Option<GrantObserver>> = const { RefCell::new(None) };
    static EXECUTION_OBSERVER: RefCell<Option<ExecutionObserver>> = const { RefCell::new(None) };
}

/// Sets a bound for this simulation; before it begins.
pub fn set_bound(bound: Bound, amount: u64) {
    BOUNDS.with(|bounds| bounds[bound as usize].set(Some(amount)));
}

/// What was set, or the usual amount.
pub fn bound<T: Amount>(bound: Bound, default: T) -> T {
    BOUNDS.with(|bounds| bounds[bound as usize].get()).map_or(default, T::from_u64)
}

pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

pub fn mark(mark: Mark) {
    MARKS.with_borrow_mut(|marks| *marks.entry(mark).or_default() += 1);
}

/// How often each mark was hit, the others with zero.
pub fn marks() -> BTreeMap<Mark, u64> {
    MARKS.with_borrow(|hit| Mark::ALL.iter().map(|mark| (*mark, hit.get(mark).copied().unwrap_or(0))).collect())
}

/// Whom to tell of every entry that any node applies.
pub fn observe(observer: impl FnMut(Applied<'_>) + 'static) {
    OBSERVER.set(Some(Box::new(observer)));
    LAST_APPLIED.set(None);
}

/// Whom to tell how full what is bounded is: its name, its content, its limit.
pub fn observe_fill(observer: impl FnMut(&'static str, usize, usize) + 'static) {
    FILL_OBSERVER.set(Some(Box::new(observer)));
}

/// Whom to tell of leases.
pub fn observe_grants(observer: impl FnMut(Grant) + 'static) {
    GRANT_OBSERVER.set(Some(Box::new(observer)));
}

/// Whom to tell of programs.
pub fn observe_executions(observer: impl FnMut(Execution) + 'static) {
    EXECUTION_OBSERVER.set(Some(Box::new(observer)));
}

pub fn record_execution(execution: Execution) {
    EXECUTION_OBSERVER.with_borrow_mut(|observer| observer.as_mut().map(|observer| observer(execution)));
}

pub fn record_grant(grant: Grant) {
    GRANT_OBSERVER.with_borrow_mut(|observer| observer.as_mut().map(|observer| observer(grant)));
}

pub fn record_fill(name: &'static str, size: usize, limit: usize) {
    FILL_OBSERVER.with_borrow_mut(|observer| observer.as_mut().map(|observer| observer(name, size, limit)));
}

/// The store tells that it begins with an entry.
pub fn begin_entry(index: u64) {
    IS_NEW.set(Some(index) > LAST_APPLIED.get());
}

/// Whether an entry is being applied, and for the first time in the cluster.
pub fn wants_details() -> bool {
    IS_NEW.get()
}

/// The store tells of a row it writes.
pub fn record_row(row: Row) {
    ROWS.with_borrow_mut(|rows| rows.push(row));
}

/// The state machine tells of an entry it has applied, right after it.
pub fn end_entry(index: u64, term: u64, entry: &Entry, replies: &[Reply]) {
    let rows = ROWS.take();
    if IS_NEW.take() {
        LAST_APPLIED.set(Some(index));
    }
    OBSERVER.with_borrow_mut(|observer| {
        if let Some(observer) = observer {
            observer(Applied { index, term, entry, replies, rows });
        }
    });
}
