//! Operations on calendars, which limit the schedules that name them.

use std::sync::Arc;

use campanile_model::api::{CalendarView, CalendarWritten, Change, Warning};
use campanile_model::{CalendarSpec, Code, Command, Reply, Schedule, TaskId, TaskStatus, Timestamp, limits};
use campanile_store::View;
use campanile_timer::Calendar;

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::plan_cache::PlanCache;
use crate::definition::{calendar_warnings, check_calendar};
use crate::error::unexpected_reply;

/// The most tasks that the response to a write names.
const MAX_LISTED: usize = 100;

impl Service {
    /// Lists a namespace's calendars by name.
    pub async fn list_calendars(
        &self,
        by: &Principal,
        namespace: String,
        max: usize,
        after: Option<Vec<u8>>,
        consistency: Consistency,
    ) -> ServiceResult<Listed<CalendarView>> {
        self.authorize(&op::LIST_CALENDARS, by, Some(&namespace)).await?;
        check_page_size(max)?;
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| {
            check_namespace(view, &namespace)?;
            let page = view.calendars(&namespace, after.as_deref(), max)?;
            Ok((page.items.into_iter().map(|(name, row)| CalendarView::new(name, row)).collect(), page.next))
        })
        .await
    }

    pub async fn get_calendar(
        &self,
        by: &Principal,
        namespace: &str,
        name: String,
        consistency: Consistency,
    ) -> ServiceResult<CalendarView> {
        self.authorize(&op::GET_CALENDAR, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        match view.calendar(namespace, &name)? {
            Some(row) => Ok(CalendarView::new(name, row)),
            None => Err(ServiceError::new(Code::CalendarNotFound, format!("there is no calendar {name:?}"))),
        }
    }

    /// Creates or replaces a calendar. Once this returns, no occurrence is decided by its earlier definition. A
    /// dry run changes nothing.
    pub async fn put_calendar(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        spec: CalendarSpec,
        is_dry_run: bool,
    ) -> ServiceResult<CalendarWritten> {
        self.authorize(&op::PUT_CALENDAR, by, Some(&namespace)).await?;
        check_calendar(&name, &spec)?;
        self.barrier(Consistency::Linearizable).await?;
        let mut written = {
            let (plans, now) = (self.plans.clone(), self.clock.now());
            let (own_namespace, name, spec) = (namespace.clone(), name.clone(), spec.clone());
            self.read(&namespace, move |view| foresee(view, &plans, (&own_namespace, name), &spec, now)).await?
        };
        if is_dry_run {
            return Ok(written);
        }
        written.change =
            match self.write(by, Command::PutCalendar { namespace, name, calendar: Box::new(spec) }).await? {
                Reply::Lines { done: 0 } => Change::Unchanged,
                Reply::Lines { done: 1 } => Change::Created,
                Reply::Lines { .. } => Change::Updated,
                other => return Err(unexpected_reply(&other, "a write of a calendar")),
            };
        Ok(written)
    }

    pub async fn delete_calendar(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_CALENDAR, by, Some(&namespace)).await?;
        self.write(by, Command::DeleteCalendar { namespace, name }).await.map(drop)
    }
}

/// Returns what a write of a calendar would do now.
fn foresee(
    view: &View,
    plans: &PlanCache,
    (namespace, name): (&str, String),
    spec: &CalendarSpec,
    now: Timestamp,
) -> ServiceResult<CalendarWritten> {
    let change = match view.calendar(namespace, &name)? {
        None => Change::Created,
        Some(current) if current.spec == *spec => Change::Unchanged,
        Some(_) => Change::Updated,
    };
    let mut written = CalendarWritten::new(name, change);
    written.warnings = calendar_warnings(spec, now);
    if change == Change::Updated {
        written.warnings.extend(dropped_occurrences(view, plans, (namespace, &written.name), spec, now)?);
    }
    Ok(written)
}

/// Warns about the occurrences that a new definition of a calendar shifts to a time that has passed.
fn dropped_occurrences(
    view: &View,
    plans: &PlanCache,
    (namespace, name): (&str, &str),
    spec: &CalendarSpec,
    now: Timestamp,
) -> ServiceResult<Vec<Warning>> {
    let calendar = Arc::new(Calendar::compile(spec)?);
    let users = view.calendar_users(namespace, name, TaskId::default(), limits::SCAN_ROWS)?;
    let mut messages = Vec::new();
    for task in view.tasks(&users)?.into_iter().flatten().filter(|task| task.status == TaskStatus::Active) {
        let Ok(compiled) = plans.get(view, &task) else { continue };
        let (spec, plan) = (&compiled.spec, compiled.plan.clone().with_covered(&task.details.covered));
        let shifts = |schedule: &&Schedule| schedule.calendars().is_some_and(|rules| rules.shift.is_some());
        let Some(schedule) = spec.schedules.iter().find(shifts) else { continue };
        let mut calendars = plans.calendars(view, namespace, spec)??;
        calendars.by_name.insert(name.to_owned(), calendar.clone());
        let changed = plan.clone().with_calendars(&spec.schedules, &calendars)?;
        let dropped = plan.dropped_by(&changed, now);
        let Some(first) = dropped.first().map(|at| campanile_timer::render(schedule, *at)) else { continue };
        let more = if dropped.len() > 1 { format!(" and {} more", dropped.len() - 1) } else { String::new() };
        messages.push(format!(
            "task {:?} loses its occurrence of {first}{more}, which now belongs to a time that has passed; \
             `campanile task backfill` or `task trigger` runs it",
            task.display_name()
        ));
    }
    if messages.len() > MAX_LISTED {
        let more = messages.split_off(MAX_LISTED).len();
        messages.push(format!("{more} more tasks lose occurrences"));
    }
    if users.len() == limits::SCAN_ROWS {
        messages
            .push(format!("only the first {} tasks of the calendar were checked for lost occurrences", users.len()));
    }
    Ok(messages.into_iter().map(|message| Warning::new("occurrence_dropped", message)).collect())
}
