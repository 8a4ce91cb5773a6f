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
    pub lasts: Duration,
}

/// A node begins to run something for an attempt, or it has ended.
#[derive(Clone, Copy, Debug)]
pub struct Ran {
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
type Gauge = Box<dyn FnMut(&'static str, usize, usize)>;
type Grants = Box<dyn FnMut(Grant)>;
type Programs = Box<dyn FnMut(Ran)>;

/// What a bound counts in.
pub trait Amount {
    fn of(amount: u64) -> Self;
}

impl Amount for u64 {
    fn of(amount: u64) -> Self {
        amount
    }
}

impl Amount for usize {
    fn of(amount: u64) -> Self {
        amount as Self
    }
}

impl Amount for u16 {
    fn of(amount: u64) -> Self {
        Self::try_from(amount).unwrap_or(Self::MAX)
    }
}

impl Amount for u32 {
    fn of(amount: u64) -> Self {
        Self::try_from(amount).unwrap_or(Self::MAX)
    }
}

impl Amount for Millis {
    fn of(amount: u64) -> Self {
        Self(amount)
    }
}

impl Amount for Duration {
    fn of(amount: u64) -> Self {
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
    static GAUGE: RefCell<Option<Gauge>> = const { RefCell::new(None) };
    static GRANTS: RefCell<Option<Grants>> = const { RefCell::new(None) };
    static PROGRAMS: RefCell<Option<Programs>> = const { RefCell::new(None) };
}

/// Sets a bound for this simulation; before it begins.
pub fn set_bound(bound: Bound, amount: u64) {
    BOUNDS.with(|bounds| bounds[bound as usize].set(Some(amount)));
}

/// What was set, or the usual amount.
pub fn bound<T: Amount>(bound: Bound, usual: T) -> T {
    BOUNDS.with(|bounds| bounds[bound as usize].get()).map_or(usual, T::of)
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
pub fn gauge(gauge: impl FnMut(&'static str, usize, usize) + 'static) {
    GAUGE.set(Some(Box::new(gauge)));
}

/// Whom to tell of leases.
pub fn grants(grants: impl FnMut(Grant) + 'static) {
    GRANTS.set(Some(Box::new(grants)));
}

/// Whom to tell of programs.
pub fn programs(programs: impl FnMut(Ran) + 'static) {
    PROGRAMS.set(Some(Box::new(programs)));
}

pub fn ran(program: Ran) {
    PROGRAMS.with_borrow_mut(|programs| programs.as_mut().map(|programs| programs(program)));
}

pub fn granted(grant: Grant) {
    GRANTS.with_borrow_mut(|grants| grants.as_mut().map(|grants| grants(grant)));
}

pub fn filled(name: &'static str, most: usize, limit: usize) {
    GAUGE.with_borrow_mut(|gauge| gauge.as_mut().map(|gauge| gauge(name, most, limit)));
}

/// The store tells that it begins with an entry.
pub fn applies(index: u64) {
    IS_NEW.set(Some(index) > LAST_APPLIED.get());
}

/// Whether an entry is being applied, and for the first time in the cluster.
pub fn wants_details() -> bool {
    IS_NEW.get()
}

/// The store tells of a row it writes.
pub fn wrote(row: Row) {
    ROWS.with_borrow_mut(|rows| rows.push(row));
}

/// The state machine tells of an entry it has applied, right after it.
pub fn applied(index: u64, term: u64, entry: &Entry, replies: &[Reply]) {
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
