//! Stores calendars, tracks which tasks use them, and re-arms those tasks after a change.
//!
//! `apply` never interprets a calendar. The leader does, and names the revision that it used in its proposals.

use campanile_model::{
    CalendarChange, CalendarRow, CalendarSpec, Code, FireItem, LogPosition, Reply, Rule, TaskId, TaskSpec, TaskState,
    limits,
};

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, CalendarKey};

impl Apply<'_> {
    pub fn put_calendar(&mut self, namespace: &str, name: &str, spec: &CalendarSpec) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let key = CalendarKey { namespace, name };
        let version = match schema::calendar(&self.read(), key)? {
            Some(current) if current.spec == *spec => return Ok(Reply::Lines { done: 0 }),
            Some(current) => current.version + 1,
            None if schema::calendars_after(&self.read(), CalendarKey { name: "", ..key }).count()
                < limits::CALENDARS =>
            {
                1
            }
            None => {
                let limit = limits::CALENDARS;
                let message = format!("the namespace has reached its limit of {limit} calendars; delete one first");
                return reject(Code::LimitExceeded, message);
            }
        };
        schema::put_calendar(self.overlay, key, &CalendarRow { spec: spec.clone(), version, updated_at: self.time });
        self.record_calendar_change(key);
        if version > 1 {
            schema::set_rearm_cursor(self.overlay, key, Some(TaskId::default()));
            self.emit(Effect::BackgroundWork);
        }
        Ok(Reply::Lines { done: version })
    }

    pub fn delete_calendar(&mut self, namespace: &str, name: &str) -> ApplyResult {
        self.check_namespace(namespace)?;
        let key = CalendarKey { namespace, name };
        if schema::calendar(&self.read(), key)?.is_none() {
            return reject(Code::CalendarNotFound, format!("there is no calendar {name:?}"));
        }
        if let Some(user) = schema::calendar_users(&self.read(), key, TaskId::default(), 1)?.pop() {
            let task = schema::required_task(&self.read(), user)?.display_name();
            let message = format!("task {task:?} uses calendar {name:?}; change or delete the calendar's tasks first");
            return reject(Code::CalendarInUse, message);
        }
        schema::delete_calendar(self.overlay, key);
        self.record_calendar_change(key);
        Ok(Reply::Done)
    }

    fn record_calendar_change(&mut self, key: CalendarKey<'_>) {
        let change = CalendarChange { revision: self.next_log_position(), at: self.time };
        schema::put_calendar_change(self.overlay, key, &change);
    }

    /// Returns whether a proposal was computed from the namespace's current calendars, or from none.
    pub fn has_calendar_revision(&self, namespace: &str, revision: LogPosition) -> StoreResult<bool> {
        if revision == LogPosition::default() {
            return Ok(true);
        }
        let change = schema::calendar_change(&self.read(), namespace)?;
        Ok(change.is_some_and(|change| change.revision == revision))
    }

    pub fn rearm_tasks(
        &mut self,
        namespace: &str,
        calendar: &str,
        revision: LogPosition,
        items: &[FireItem],
        after: Option<TaskId>,
    ) -> ApplyResult {
        if !self.has_calendar_revision(namespace, revision)? {
            return Ok(Reply::Lines { done: 0 });
        }
        let key = CalendarKey { namespace, name: calendar };
        schema::set_rearm_cursor(self.overlay, key, after);
        self.fire(items)
    }

    /// Records whether a task uses the calendars that one of its definitions names.
    pub fn set_calendar_user(&mut self, task: &TaskState, spec: &TaskSpec, is_user: bool) {
        for name in spec.calendars() {
            let key = CalendarKey { namespace: &task.namespace, name };
            schema::set_calendar_user(self.overlay, key, task.id, is_user);
        }
    }

    /// Records that a task no longer uses the calendars of its current version.
    pub fn release_calendars(&mut self, task: &TaskState) -> StoreResult<()> {
        let may_use_any = self.level().has(Rule::CalendarsAndEvents) && !task.one_shot && task.period.is_none();
        if may_use_any && schema::calendar_change(&self.read(), &task.namespace)?.is_some() {
            let spec = schema::required_spec(&self.read(), task.id, task.version)?;
            self.set_calendar_user(task, &spec, false);
        }
        Ok(())
    }
}
