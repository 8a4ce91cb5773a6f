//! Checks that every response matches the state that the log had produced.
//!
//! The checker rebuilds the tables from the log. Each response must match a single state between its request and its
//! arrival, or an earlier state if the client asked for a stale read.
//!
//! - A page respects its limit, is sorted, has no duplicates, and holds exactly the items that belong on it.
//! - A ledger shows the decisions that the log made.
//! - The response to a write shows the task as some entry left it.
//! - A preview matches the schedule oracle to the millisecond.
//!
//! The `linearizable` checker compares a task's requests with each other; this one compares them with the log.

mod ledger;
mod page;
mod previews;
mod runs;
mod tasks;
#[cfg(test)]
mod tests;

use super::index::{Facts, Operation};
use super::report::Report;
use super::support::task_timeline;
use super::tables::{Tables, Window};
use crate::history::{Action, Outcome};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    if !facts.has_log() {
        return Finding::NotApplicable { needs: "the log" };
    }
    let mut report = Report::new("reads");
    let tables = Tables::new(facts);
    let mut checker = ReadChecker {
        tables: &tables,
        tasks: Default::default(),
        runs: Default::default(),
        ledgers: Default::default(),
        timelines: LazyTimelines::default(),
    };
    for operation in &facts.operations {
        let Some((t, outcome)) = operation.acknowledged() else { continue };
        let read = CompletedRead { tables: &tables, operation, t, window: tables.read_window(operation, t) };
        if let Some(result) = checker.check(&read, outcome) {
            report.check(result.is_ok(), t, || {
                format!("operation {}: {}", operation.id, result.as_ref().err().map_or("", String::as_str))
            });
        }
    }
    report.finish_if_any("reads")
}

/// A request that received a response.
struct CompletedRead<'a, 'f, 'h> {
    tables: &'a Tables<'f, 'h>,
    operation: &'a Operation<'h>,
    /// When the response arrived.
    t: u64,
    window: Window,
}

/// The result of a check. The error says why a response does not match, either at all or in one state.
type CheckResult = Result<(), String>;

fn check_equal<T: PartialEq + std::fmt::Debug>(what: &str, actual: &T, expected: &T) -> CheckResult {
    if actual == expected { Ok(()) } else { Err(format!("{what} is {actual:?}, expected {expected:?}")) }
}

/// Succeeds if the response matches the state after any of these entries. Otherwise reports the mismatch with the last
/// one.
fn check_any_state(
    indexes: impl IntoIterator<Item = u64>,
    mut check_state: impl FnMut(u64) -> CheckResult,
) -> CheckResult {
    let mut tried = 0;
    let mut mismatch = String::from("no entry: there is no state to compare");
    for index in indexes {
        match check_state(index) {
            Ok(()) => return Ok(()),
            Err(why) => mismatch = format!("entry {index}: {why}"),
        }
        tried += 1;
    }
    Err(format!("the response matches none of the {tried} states during the request; after {mismatch}"))
}

/// The timelines of all tasks, built on first use.
#[derive(Default)]
struct LazyTimelines<'h>(Option<Vec<task_timeline::TaskTimeline<'h>>>);

impl<'h> LazyTimelines<'h> {
    fn get(&mut self, facts: &Facts<'h>) -> &[task_timeline::TaskTimeline<'h>] {
        self.0.get_or_insert_with(|| task_timeline::build_timelines(facts.history))
    }
}

struct ReadChecker<'a, 'f, 'h> {
    tables: &'a Tables<'f, 'h>,
    tasks: page::Pages<tasks::Key>,
    runs: page::Pages<std::cmp::Reverse<runs::LedgerKey>>,
    /// By task, because a name may pass to a new task between two pages, whose ledger is then listed from its start.
    ledgers: std::collections::BTreeMap<campanile_model::TaskId, page::Pages<runs::LedgerKey>>,
    timelines: LazyTimelines<'h>,
}

impl<'h> ReadChecker<'_, '_, 'h> {
    /// Checks one response. Returns `None` if there is nothing to check.
    fn check(&mut self, read: &CompletedRead<'_, '_, 'h>, outcome: &Outcome) -> Option<CheckResult> {
        Some(match (read.operation.action, outcome) {
            (action, Outcome::Written { task }) => tasks::check_write(read, action, task),
            (Action::Get { name }, Outcome::Read { task }) => tasks::check_task(read, name, task),
            (Action::GetRun { run } | Action::RetryNow { run }, Outcome::Run { run: view }) => {
                runs::check_run(read, *run, view)
            }
            (Action::CancelRun { run }, Outcome::Run { run: view }) => runs::check_cancelled(read, *run, view),
            (Action::ListTasks { filter, page }, Outcome::Tasks { items, next_page_token }) => {
                tasks::check_page(read, &mut self.tasks, filter, page, items, next_page_token.is_some())
            }
            (Action::ListRuns { name, state, page }, Outcome::Runs { items, next_page_token }) => {
                runs::check_page(read, &mut self.runs, name, *state, page, items, next_page_token.is_some())
            }
            (Action::Ledger { name, filter, page }, Outcome::Ledger { ledger }) => {
                ledger::check_page(read, self.ledgers.entry(ledger.task_id).or_default(), name, filter, page, ledger)
            }
            (Action::Preview { name, count, after }, Outcome::Preview { items }) => {
                let timelines = self.timelines.get(self.tables.facts);
                previews::check_task_preview(read, timelines, name, *count, *after, items)?
            }
            (Action::PreviewSpec { spec, count, after }, Outcome::Preview { items }) => {
                previews::check_spec_preview(read, spec, *count, *after, items)
            }
            (action, _) if action.is_read() => Err("the response is of the wrong kind for the request".into()),
            _ => return None,
        })
    }
}
