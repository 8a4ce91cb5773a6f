//! The settings and callbacks that connect nodes to the simulator. The state is thread-local, because a process runs
//! one simulation, on one thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::{Entry, Millis, NodeId, Reply, RunId, Token};

use super::{Bound, Bug, Mark, Row, uncounted};

/// A lease that the current leader grants to a node, or to itself.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    pub node: NodeId,
    pub incarnation: u64,
    pub term: u64,
    /// The lease's length from now, on the leader's monotonic clock.
    pub duration: Duration,
}

/// The start or the end of an attempt's execution on a node.
#[derive(Clone, Copy, Debug)]
pub struct Execution {
    pub run: RunId,
    pub token: Token,
    /// How long ago the execution ended, since an end may be noticed late. `None` for a start.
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

/// A type in which a bound can be expressed.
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
    /// The highest index that any node has applied. `IS_NEW` says whether the entry being applied is beyond it.
    static LAST_APPLIED: Cell<Option<u64>> = const { Cell::new(None) };
    static IS_NEW: Cell<bool> = const { Cell::new(false) };
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
    static FILL_OBSERVER: RefCell<Option<FillObserver>> = const { RefCell::new(None) };
    static GRANT_OBSERVER: RefCell<Option<GrantObserver>> = const { RefCell::new(None) };
    static EXECUTION_OBSERVER: RefCell<Option<ExecutionObserver>> = const { RefCell::new(None) };
}

/// Overrides a bound. Call it before the simulation starts.
pub fn set_bound(bound: Bound, amount: u64) {
    BOUNDS.with(|bounds| bounds[bound as usize].set(Some(amount)));
}

/// Returns the bound's override, or `default` if it has none.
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

/// Returns the hit count of every coverage mark, including those with zero.
pub fn marks() -> BTreeMap<Mark, u64> {
    MARKS.with_borrow(|hit| Mark::ALL.iter().map(|mark| (*mark, hit.get(mark).copied().unwrap_or(0))).collect())
}

/// Registers the callback for every entry that any node applies.
pub fn observe(observer: impl FnMut(Applied<'_>) + 'static) {
    OBSERVER.set(Some(Box::new(observer)));
    LAST_APPLIED.set(None);
}

/// Registers the callback for `probe_fill!`. It receives a structure's name, size and limit.
pub fn observe_fill(observer: impl FnMut(&'static str, usize, usize) + 'static) {
    FILL_OBSERVER.set(Some(Box::new(observer)));
}

/// Registers the callback for granted leases.
pub fn observe_grants(observer: impl FnMut(Grant) + 'static) {
    GRANT_OBSERVER.set(Some(Box::new(observer)));
}

/// Registers the callback for the start and end of executions.
pub fn observe_executions(observer: impl FnMut(Execution) + 'static) {
    EXECUTION_OBSERVER.set(Some(Box::new(observer)));
}

pub fn record_execution(execution: Execution) {
    EXECUTION_OBSERVER.with_borrow_mut(|observer| observer.as_mut().map(|observer| observer(execution)));
}

pub fn record_grant(grant: Grant) {
    GRANT_OBSERVER.with_borrow_mut(|observer| observer.as_mut().map(|observer| uncounted(|| observer(grant))));
}

pub fn record_fill(name: &'static str, size: usize, limit: usize) {
    FILL_OBSERVER.with_borrow_mut(|observer| observer.as_mut().map(|observer| observer(name, size, limit)));
}

/// Records that the store starts to apply the entry at `index`.
pub fn begin_entry(index: u64) {
    // A dry run has written these, and they belong to no entry.
    ROWS.take();
    IS_NEW.set(Some(index) > LAST_APPLIED.get());
}

/// Returns whether an entry is being applied for the first time in the cluster.
pub fn wants_details() -> bool {
    IS_NEW.get()
}

/// Records a row that the store writes.
pub fn record_row(row: Row) {
    ROWS.with_borrow_mut(|rows| rows.push(row));
}

/// Discards the rows that are recorded during its life, because they belong to a trial.
pub struct Unrecorded {
    earlier_rows: usize,
}

impl Unrecorded {
    pub fn begin() -> Self {
        Self { earlier_rows: ROWS.with_borrow(Vec::len) }
    }
}

impl Drop for Unrecorded {
    fn drop(&mut self) {
        ROWS.with_borrow_mut(|rows| rows.truncate(self.earlier_rows));
    }
}

/// Passes an entry and its rows to the observer. The state machine calls this right after it applies the entry.
pub fn end_entry(index: u64, term: u64, entry: &Entry, replies: &[Reply]) {
    let rows = ROWS.take();
    if IS_NEW.take() {
        LAST_APPLIED.set(Some(index));
    }
    OBSERVER.with_borrow_mut(|observer| {
        if let Some(observer) = observer {
            uncounted(|| observer(Applied { index, term, entry, replies, rows }));
        }
    });
}
