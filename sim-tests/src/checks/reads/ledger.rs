//! Checks ledger pages, whose entries are runs and ranges of occurrences that did not fire.
//!
//! The server may merge adjacent ranges as it likes. Each entry must cover exactly what the log decided, all with the
//! same reason and version.

use campanile_model::api::{LedgerLineView, LedgerView, OriginView};
use campanile_model::{Kind, OccurrenceId, Origin, Reason, RunState, Tally, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::page::{List, ListModel, Membership, Page, Pages};
use super::runs::{LedgerKey, ledger_key, listed_runs, row_at};
use super::{CheckResult, CompletedRead, check_equal};
use crate::checks::tables::{SkippedRange, Tables};
use crate::history::{LedgerFilter, Paging};

pub fn check_page(
    read: &CompletedRead,
    pages: &mut Pages<LedgerKey>,
    name: &str,
    filter: &LedgerFilter,
    paging: &Paging,
    ledger: &LedgerView,
) -> CheckResult {
    let (tables, window) = (read.tables, read.window);
    let header = &tables.facts.history.header;
    let default_limit = header.bound(Bound::PageItems, limits::PAGE_ITEMS_DEFAULT as u64);
    let shown: Vec<LedgerKey> = ledger.items.iter().map(sort_key).collect::<Result<_, _>>()?;
    let more = ledger.next_page_token.is_some();
    let limit = paging.limit.map_or(default_limit, u64::from);
    let page = Page { op: read.operation.id, follows: paging.follows, keys: shown, limit, more, window };
    let scan = header.bound(Bound::ScanRows, limits::SCAN_ROWS as u64);
    let checker = LedgerPage {
        tables,
        name,
        filter,
        ledger,
        is_first_page: paging.follows.is_none(),
        // The server scans a limited number of rows backward for a range that extends into the requested interval.
        finds_overlapping_range: scan >= limits::SCAN_ROWS as u64,
    };
    if !more && paging.follows.is_none() && *filter == LedgerFilter::default() {
        checker.check_sum()?;
    }
    let model = ListModel {
        states: |window| tables.name_states(name, window),
        check_items: |index| checker.check_contents(index),
        list: |index| checker.list(index),
        scan_limit: scan,
    };
    pages.check(page, model)
}

/// Returns the sort key of a ledger entry.
fn sort_key(entry: &LedgerLineView) -> Result<LedgerKey, String> {
    match (entry.origin, entry.occurrence_id) {
        (OriginView::Schedule, _) => Ok((entry.scheduled_at, 0)),
        (OriginView::Event, _) => Err(format!("the ledger entry at {} comes from an event", entry.scheduled_at)),
        (OriginView::Manual, Some(occurrence)) => Ok(ledger_key(occurrence)),
        (OriginView::Manual, None) => {
            Err(format!("the ledger entry of the manual trigger at {} has no occurrence id", entry.scheduled_at))
        }
    }
}

struct LedgerPage<'a, 'f, 'h> {
    tables: &'a Tables<'f, 'h>,
    name: &'a str,
    filter: &'a LedgerFilter,
    ledger: &'a LedgerView,
    is_first_page: bool,
    /// Whether the scan limit is high enough to find a range that starts before the requested interval.
    finds_overlapping_range: bool,
}

impl LedgerPage<'_, '_, '_> {
    /// Checks that the entries of a complete ledger, plus the compacted counts, add up to the tally.
    fn check_sum(&self) -> CheckResult {
        let mut sum = self.ledger.folded;
        for entry in &self.ledger.items {
            match entry.reason {
                Some(reason) if entry.run.is_none() => sum.add(reason, entry.count),
                // An entry with both a run and a reason also fired: its run did not start in time, or was replaced.
                reason => {
                    sum.not_started += if reason == Some(Reason::NotStarted) { entry.count } else { 0 };
                    sum.fired += entry.count;
                    sum.triggered += if entry.origin == OriginView::Manual { entry.count } else { 0 };
                }
            }
        }
        check_equal("the sum of all ledger entries", &sum, &self.ledger.tally)
    }

    /// Checks the page's contents against the state after log entry `index`. Does not look for missing items.
    fn check_contents(&self, index: u64) -> CheckResult {
        let Some(task) = self.tables.find(self.name, index).task() else {
            return Err(format!("there is no task {:?}", self.name));
        };
        check_equal("the task", &self.ledger.task_id, &task.task)?;
        check_equal("the tally", &self.ledger.tally, &task.tally)?;
        let decided = Some(task.decided_until).filter(|until| *until > Timestamp::MIN);
        check_equal("decided_until", &self.ledger.decided_until, &decided)?;
        self.ledger.items.iter().try_for_each(|entry| {
            let result =
                if entry.run.is_some() { self.check_run(entry, index) } else { self.check_range(entry, index) };
            result.map_err(|why| format!("in the ledger entry at {}, {why}", entry.scheduled_at))?;
            let reaches = self.filter.after.is_none_or(|after| entry.last >= after);
            let begins = self.filter.before.is_none_or(|before| entry.scheduled_at < before);
            if reaches && begins {
                Ok(())
            } else {
                Err(format!("the ledger entry at {} is outside the requested interval", entry.scheduled_at))
            }
        })
    }

    fn check_run(&self, entry: &LedgerLineView, index: u64) -> CheckResult {
        let run = entry.run.and_then(|id| self.tables.facts.runs.get(&id));
        let Some(row) = run.and_then(|run| row_at(run, index)) else { return Err("there is no such run".into()) };
        let occurrence = row.occurrence;
        check_equal("the task", &occurrence.task, &self.ledger.task_id)?;
        check_equal("the occurrence", &entry.occurrence_id, &Some(occurrence))?;
        check_equal("the origin", &entry.origin, &occurrence.origin.into())?;
        check_equal(
            "the time range",
            &(entry.scheduled_at, entry.last),
            &(occurrence.scheduled_at, occurrence.scheduled_at),
        )?;
        let missed = (row.state == RunState::Missed).then_some(Reason::NotStarted);
        let kind = missed.map_or(Kind::Fired, Reason::kind);
        check_equal("the kind", &(entry.kind, entry.reason, entry.count, entry.version), &(kind, missed, 1, None))?;
        check_equal("the run's state", &entry.run_state, &Some(row.state))
    }

    fn check_range(&self, entry: &LedgerLineView, index: u64) -> CheckResult {
        let id = self.ledger.task_id;
        let covers = |skip: &SkippedRange| skip.last >= entry.scheduled_at && skip.first <= entry.last;
        let skips: Vec<SkippedRange> = self.tables.skips(id, index).filter(covers).collect();
        let (Some(first), Some(last)) = (skips.first(), skips.last()) else {
            return Err("no occurrence in it was skipped".into());
        };
        check_equal("the time range", &(entry.scheduled_at, entry.last), &(first.first, last.last))?;
        let (reason, version) = (first.reason, first.version);
        let expected = (reason.kind(), Some(reason), Some(version));
        check_equal("the kind", &(entry.kind, entry.reason, entry.version), &expected)?;
        if let Some(other) = skips.iter().find(|skip| (skip.reason, skip.version) != (reason, version)) {
            return Err(format!("it covers {}, which has another reason or version", other.first));
        }
        check_equal("the count", &entry.count, &skips.iter().map(|skip| skip.count).sum())?;
        let single = OccurrenceId { task: id, scheduled_at: entry.scheduled_at, origin: Origin::Schedule };
        check_equal("the occurrence", &entry.occurrence_id, &Some(single).filter(|_| entry.count == 1))?;
        check_equal("the run's state", &entry.run_state, &None)?;
        let fired = self.tables.runs_of(id).filter_map(|(_, run)| row_at(run, index)).find(|row| {
            let at = row.occurrence.scheduled_at;
            row.is_scheduled() && at >= entry.scheduled_at && at <= entry.last
        });
        match fired {
            Some(row) => Err(format!("it covers {}, which fired", row.occurrence.scheduled_at)),
            None => Ok(()),
        }
    }

    /// Returns the items that belong in the ledger after log entry `index`, with ranges merged as on the page, and the
    /// number of rows. A range that is not shown is required only if no entry on an earlier page can have covered it.
    fn list(&self, index: u64) -> (List<LedgerKey>, u64) {
        let named = self.tables.find(self.name, index);
        let Some(task) = named.task() else { return (Vec::new(), 0) };
        let nothing_compacted = self.ledger.folded == Tally::default();
        let mut decided: Vec<Decision> = Vec::new();
        for run in listed_runs(self.tables, named, index) {
            let membership = if nothing_compacted { Membership::Required } else { run.membership };
            decided.push(Decision { key: run.key, last: run.key.0, skipped: None, membership });
        }
        for skip in self.tables.skips(task.task, index) {
            let skipped = Some((skip.reason, skip.version));
            decided.push(Decision { key: (skip.first, 0), last: skip.last, skipped, membership: Membership::Optional });
        }
        decided.sort_unstable_by_key(|decided| decided.key);
        let rows = decided.len() as u64;
        let mut list: List<LedgerKey> = Vec::new();
        // The reason and version of the previous scheduled decision.
        let mut previous = None;
        for Decision { key, last, skipped, mut membership } in decided {
            let starts_range = skipped.is_none() || previous != Some(skipped);
            if key.1 == 0 {
                previous = Some(skipped);
            }
            if skipped.is_some()
                && let Some(entry) = self.ledger.items.iter().find(|entry| covers(entry, key))
            {
                let shown = (entry.scheduled_at, 0);
                if list.last().is_none_or(|(key, _)| *key != shown) {
                    list.push((shown, Membership::Optional));
                }
                continue;
            }
            let LedgerFilter { after, before } = *self.filter;
            if after.is_some_and(|after| last < after) || before.is_some_and(|before| key.0 >= before) {
                continue;
            }
            let reaches_in = after.is_some_and(|after| key.0 < after);
            if skipped.is_some() && nothing_compacted && (self.is_first_page || starts_range) {
                membership = Membership::Required;
            }
            if skipped.is_some() && !self.finds_overlapping_range && (reaches_in || after.is_some()) {
                membership = Membership::Optional;
            }
            list.push((key, membership));
        }
        list.sort_unstable_by_key(|(key, _)| *key);
        (list, rows)
    }
}

fn covers(entry: &LedgerLineView, key: LedgerKey) -> bool {
    entry.run.is_none() && entry.scheduled_at <= key.0 && key.0 <= entry.last
}

/// One decision: a run, or a range of occurrences skipped together with its reason and version.
struct Decision {
    key: LedgerKey,
    last: Timestamp,
    skipped: Option<(Reason, u32)>,
    membership: Membership,
}
