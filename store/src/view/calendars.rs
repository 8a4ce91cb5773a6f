//! Reads calendars, and the tasks that use them.

use campanile_model::{CalendarChange, CalendarRow, TaskId, limits};

use super::View;
use super::lists::Page;
use crate::error::StoreResult;
use crate::schema::{self, CalendarKey, PendingRearm};

impl View {
    pub fn calendar(&self, namespace: &str, name: &str) -> StoreResult<Option<CalendarRow>> {
        schema::calendar(self.read(), CalendarKey { namespace, name })
    }

    /// Returns the last change to a namespace's calendars.
    pub fn calendar_change(&self, namespace: &str) -> StoreResult<CalendarChange> {
        Ok(schema::calendar_change(self.read(), namespace)?.unwrap_or_default())
    }

    pub fn count_calendars(&self, namespace: &str) -> StoreResult<u64> {
        schema::calendars_after(self.read(), CalendarKey { namespace, name: "" }).map(|row| row.map(|_| 1)).sum()
    }

    /// Lists a namespace's calendars by name. The page ends early if they are large.
    pub fn calendars(
        &self,
        namespace: &str,
        after: Option<&[u8]>,
        max: usize,
    ) -> StoreResult<Page<(String, CalendarRow)>> {
        let after = String::from_utf8_lossy(after.unwrap_or_default());
        let mut page = Page { items: Vec::new(), next: None };
        let mut bytes = 0;
        for row in schema::calendars_after(self.read(), CalendarKey { namespace, name: &after }) {
            if page.items.len() == max || bytes >= limits::PAGE_BYTES {
                page.next = page.items.last().map(|(name, _): &(String, _)| name.clone().into_bytes());
                break;
            }
            let (name, row) = row?;
            bytes += row.len();
            page.items.push((name, schema::decode(&row)?));
        }
        Ok(page)
    }

    /// Reads at most `max` of the tasks after `after` whose current versions use a calendar.
    pub fn calendar_users(&self, namespace: &str, name: &str, after: TaskId, max: usize) -> StoreResult<Vec<TaskId>> {
        schema::calendar_users(self.read(), CalendarKey { namespace, name }, after, max)
    }

    /// Lists the changed calendars that have tasks left to re-arm.
    pub fn pending_rearms(&self) -> StoreResult<Vec<PendingRearm>> {
        schema::pending_rearms(self.read())
    }
}
