//! Checks the counters of inboxes and listeners against their rows. The kinds of rows are those of the schema's tables.

use std::collections::BTreeMap;

use campanile_model::{IndexRow, Listener, StoredEvent, TaskStatus, codec};

use super::{Rows, Violations};
use crate::engine::Family;
use crate::error::StoreResult;
use crate::schema::{self, EVENTS, TRIGGERS};
use crate::view::View;

/// The values of a namespace's rows in one family, by their kind.
type ByKind = BTreeMap<u8, Vec<Vec<u8>>>;

impl View {
    pub(super) fn check_events(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let mut events = self.by_namespace(EVENTS)?;
        let mut index = self.by_namespace(TRIGGERS)?;
        for (namespace, _) in self.namespaces()? {
            let events = events.remove(&namespace);
            let index = index.remove(&namespace);
            let events = events.unwrap_or_default();
            let index = index.unwrap_or_default();
            let inbox = self.inbox(&namespace)?;
            let count = |rows: &ByKind, kind| rows.get(&kind).map_or(0, Vec::len) as u64;
            let stored = decoded::<StoredEvent>(&events, 1)?;
            let listeners = decoded::<Listener>(&events, 5)?;
            let index_rows = decoded::<IndexRow>(&index, 1)?;
            let own = stored.iter().filter(|stored| stored.event.is_own()).count() as u64;
            let sum = |field: fn(&Listener) -> u64| listeners.iter().map(field).sum::<u64>();
            let indexed_listeners = index_rows.iter().filter(|row| matches!(row, IndexRow::Listener(_))).count();
            let unmatched = self.events(&namespace, inbox.cursor.event..inbox.next, false).count() as u64;
            for (what, counted, found) in [
                ("events", inbox.sent, stored.len() as u64 - own),
                ("own events", inbox.own, own),
                ("unmatched events", inbox.backlog(), unmatched),
                ("pending rows", inbox.pending, count(&events, 3) + count(&events, 8) + count(&events, 10)),
                ("waiting matches", inbox.waiting.count, count(&events, 10)),
                ("unfired matches", inbox.unfired.count, count(&events, 11)),
                ("ids of hooks", inbox.hook_ids.count, count(&events, 12)),
                ("rows of the index", inbox.indexed, index_rows.len() as u64),
                ("listeners", listeners.len() as u64, indexed_listeners as u64),
                ("waiters", sum(|listener| listener.waiters), count(&events, 6)),
                ("interests", sum(|listener| listener.interests), count(&events, 7)),
                ("kept events", sum(|listener| listener.kept), count(&events, 9)),
            ] {
                violations
                    .require(counted == found, || format!("{namespace} counts {counted} {what}, but has {found}"));
            }
            let is_current = |row: &&IndexRow| matches!(row, IndexRow::Triggers(row) if row.until.is_none());
            let listening = rows.tasks.values().filter(|task| task.namespace == namespace && task.has_triggers());
            let listening = listening.filter(|task| task.status != TaskStatus::Deleted).count();
            let current = index_rows.iter().filter(is_current).count();
            for (what, holds) in [
                ("no identity outlives its event", count(&events, 2) <= inbox.sent + inbox.hook_ids.count),
                ("no debounce key outlives its match", count(&events, 4) <= count(&events, 3)),
                ("a delayed match has a time", count(&events, 3) == 0 || inbox.next_due.is_some()),
                ("a retired row will be tidied", count(&index, 2) == 0 || inbox.retired_from.is_some()),
                (
                    "the index has the triggers of exactly the tasks",
                    current >= listening && (current == 0 || listening > 0),
                ),
            ] {
                violations.require(holds, || format!("violated in {namespace}: {what}"));
            }
        }
        for (namespace, name, rule) in self.all_named::<campanile_model::AlertRule>(None)? {
            let firing = self.alerts(&namespace, &name, usize::MAX)?.len();
            violations.require(firing == rule.firing as usize, || format!("alert rule {name} miscounts its alerts"));
            for number in rule.unsent {
                let exists = self.notification(&namespace, &name, number)?.is_some();
                violations.require(exists, || format!("alert rule {name} lacks notification {number}"));
            }
        }
        for (namespace, name, source) in self.all_named::<campanile_model::SourceRow>(None)? {
            let kept = self.kept_messages(&namespace, &name, 0).collect::<StoreResult<Vec<_>>>()?;
            let found = (kept.len() as u64, kept.iter().map(|kept| kept.message.bytes() as u64).sum());
            let counted = (source.details.kept.count, source.details.kept.bytes);
            violations.require(found == counted, || format!("source {name} miscounts its kept messages"));
        }
        let left = events.keys().chain(index.keys()).next();
        violations.require(left.is_none(), || format!("the deleted namespace {left:?} has rows about events"));
        Ok(())
    }

    fn by_namespace(&self, family: Family) -> StoreResult<BTreeMap<String, ByKind>> {
        let mut rows = BTreeMap::<_, ByKind>::new();
        let start = schema::namespaced_key("", "").len() - 1;
        for row in self.scan_all(family) {
            let (key, value) = row?;
            let mut parts = key[start..].splitn(2, |byte| *byte == 0);
            let namespace = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
            let kind = parts.next().and_then(|rest| rest.first().copied()).unwrap_or(u8::MAX);
            rows.entry(namespace).or_default().entry(kind).or_default().push(value.to_vec());
        }
        Ok(rows)
    }
}

fn decoded<T: codec::Versioned>(rows: &ByKind, kind: u8) -> StoreResult<Vec<T>> {
    rows.get(&kind).into_iter().flatten().map(|value| schema::decode(value)).collect()
}
