//! A bounded cache of compiled calendars, which the plans of many tasks share.

use std::collections::BTreeMap;
use std::sync::Arc;

use campanile_model::codec::encoded_len;
use campanile_model::{LogPosition, Rejection, TaskSpec, limits};
use campanile_store::{StoreResult, View};
use campanile_timer::{Calendar, Calendars};

/// Compiled calendars by revision and name. A revision belongs to one namespace, and an entry never changes.
#[derive(Default)]
pub struct CalendarCache {
    entries: BTreeMap<(LogPosition, String), Arc<Calendar>>,
    bytes: usize,
}

impl CalendarCache {
    /// Returns those of a definition's calendars that exist. Fails with a rejection if this build cannot use one.
    pub fn get(&mut self, view: &View, namespace: &str, spec: &TaskSpec) -> StoreResult<Result<Calendars, Rejection>> {
        let mut calendars = Calendars { change: view.calendar_change(namespace)?, ..Calendars::default() };
        for name in spec.calendars() {
            let key = (calendars.change.revision, name.to_owned());
            if !self.entries.contains_key(&key)
                && let Some(row) = view.calendar(namespace, name)?
            {
                match Calendar::compile(&row.spec) {
                    Ok(calendar) => self.entries.insert(key.clone(), Arc::new(calendar)),
                    Err(rejection) => return Ok(Err(rejection)),
                };
                self.bytes += size_of::<Calendar>() + encoded_len(&[row.spec]);
            }
            calendars.by_name.extend(self.entries.get(&key).map(|calendar| (key.1.clone(), calendar.clone())));
        }
        Ok(Ok(calendars))
    }

    /// Empties the cache if it is over its limit, and returns whether it was.
    pub fn clear_if_full(&mut self) -> bool {
        let is_full = self.bytes > limits::DEFINITIONS_BYTES;
        if is_full {
            *self = Self::default();
        }
        is_full
    }
}
