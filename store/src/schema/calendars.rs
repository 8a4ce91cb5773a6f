//! The `calendars` family (level 16): each namespace's calendars, and the tasks that use them.
//!
//! | Key | Value |
//! |---|---|
//! | 0, namespace, 0 | `CalendarChange` |
//! | 1, namespace, 0, name | `CalendarRow` |
//! | 2, namespace, 0, name, 0, `TaskId` | empty: the task's current version names the calendar |
//! | 3, namespace, 0, name | the last task that was re-armed, while others are left |

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{CalendarChange, CalendarRow, TaskId};

use super::keys::{PARTITION, kind_key};
use super::names::parse_subspace_key;
use super::rows::{bad_key, decode, delete_prefix, get, put, scan_prefix};
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const CALENDARS: Family = Family::lazy("calendars");

const CHANGE: u8 = 0;
const CALENDAR: u8 = 1;
const USER: u8 = 2;
const REARM: u8 = 3;

/// Identifies a calendar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CalendarKey<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
}

impl CalendarKey<'_> {
    fn key(self, kind: u8) -> Vec<u8> {
        kind_key(kind, self.namespace, self.name.as_bytes())
    }

    fn user_key(self, task: &[u8]) -> Vec<u8> {
        [&self.key(USER)[..], &[0], task].concat()
    }
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct RearmCursor {
    after: TaskId,
}

impl Versioned for RearmCursor {
    const NAME: &'static str = "calendar cursor";
}

/// A changed calendar whose tasks after `after` have yet to be re-armed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRearm {
    pub namespace: String,
    pub calendar: String,
    pub after: TaskId,
}

/// Reads the last change to a namespace's calendars. It is absent if the namespace never had any.
pub(crate) fn calendar_change(read: &dyn Read, namespace: &str) -> StoreResult<Option<CalendarChange>> {
    get(read, CALENDARS, &kind_key(CHANGE, namespace, &[]))
}

pub(crate) fn put_calendar_change(overlay: &mut Overlay, calendar: CalendarKey<'_>, change: &CalendarChange) {
    put(overlay, CALENDARS, kind_key(CHANGE, calendar.namespace, &[]), change);
}

pub(crate) fn calendar(read: &dyn Read, calendar: CalendarKey<'_>) -> StoreResult<Option<CalendarRow>> {
    get(read, CALENDARS, &calendar.key(CALENDAR))
}

/// Iterates over the names and encoded rows of a namespace's calendars whose names come after that of `after`.
pub(crate) fn calendars_after<'a>(
    read: &'a dyn Read,
    after: CalendarKey<'_>,
) -> impl Iterator<Item = StoreResult<(String, Vec<u8>)>> + use<'a> {
    let prefix = CalendarKey { name: "", ..after }.key(CALENDAR);
    scan_prefix(read, CALENDARS, &prefix, Some(&after.key(CALENDAR))).map(|row| {
        let (key, value) = row?;
        let (_, name) = parse_subspace_key(&key).ok_or_else(|| bad_key(CALENDARS, &key))?;
        Ok((name.to_owned(), value))
    })
}

pub(crate) fn put_calendar(overlay: &mut Overlay, calendar: CalendarKey<'_>, row: &CalendarRow) {
    put(overlay, CALENDARS, calendar.key(CALENDAR), row);
}

pub(crate) fn delete_calendar(overlay: &mut Overlay, calendar: CalendarKey<'_>) {
    overlay.delete(CALENDARS, calendar.key(CALENDAR));
    set_rearm_cursor(overlay, calendar, None);
}

pub(crate) fn delete_namespace_calendars(overlay: &mut Overlay, namespace: &str) {
    for kind in [CHANGE, CALENDAR, REARM] {
        delete_prefix(overlay, CALENDARS, kind_key(kind, namespace, &[]));
    }
}

/// Reads at most `max` of the tasks after `after` that use a calendar.
pub(crate) fn calendar_users(
    read: &dyn Read,
    calendar: CalendarKey<'_>,
    after: TaskId,
    max: usize,
) -> StoreResult<Vec<TaskId>> {
    let rows = scan_prefix(read, CALENDARS, &calendar.user_key(&[]), Some(&calendar.user_key(&task_key(after))));
    let parse = |key: Vec<u8>| key.last_chunk().map(|id| TaskId(u64::from_be_bytes(*id))).ok_or(key);
    rows.take(max).map(|row| parse(row?.0).map_err(|key| bad_key(CALENDARS, &key))).collect()
}

pub(crate) fn set_calendar_user(overlay: &mut Overlay, calendar: CalendarKey<'_>, task: TaskId, is_user: bool) {
    let key = calendar.user_key(&task_key(task));
    if is_user { overlay.put(CALENDARS, key, Vec::new()) } else { overlay.delete(CALENDARS, key) }
}

pub(crate) fn set_rearm_cursor(overlay: &mut Overlay, calendar: CalendarKey<'_>, after: Option<TaskId>) {
    match after {
        Some(after) => put(overlay, CALENDARS, calendar.key(REARM), &RearmCursor { after }),
        None => overlay.delete(CALENDARS, calendar.key(REARM)),
    }
}

pub(crate) fn pending_rearms(read: &dyn Read) -> StoreResult<Vec<PendingRearm>> {
    let rows = scan_prefix(read, CALENDARS, &[PARTITION, REARM], None).map(|row| {
        let (key, value) = row?;
        let (namespace, calendar) = parse_subspace_key(&key).ok_or_else(|| bad_key(CALENDARS, &key))?;
        let RearmCursor { after } = decode(&value)?;
        Ok(PendingRearm { namespace: namespace.to_owned(), calendar: calendar.to_owned(), after })
    });
    rows.collect()
}

/// Counts the rows that link a calendar to a task.
#[cfg(any(test, madsim))]
pub(crate) fn count_calendar_users(read: &dyn Read) -> usize {
    scan_prefix(read, CALENDARS, &[PARTITION, USER], None).count()
}
