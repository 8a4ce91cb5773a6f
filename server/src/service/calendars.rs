//! Operations on calendars, which limit the schedules that name them.

use campanile_model::api::{CalendarView, CalendarWritten, Change};
use campanile_model::{CalendarSpec, Code, Command, Reply};

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_calendar;
use crate::error::unexpected_reply;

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

    /// Creates or replaces a calendar. Once this returns, no occurrence is decided by its earlier definition.
    pub async fn put_calendar(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        spec: CalendarSpec,
    ) -> ServiceResult<CalendarWritten> {
        self.authorize(&op::PUT_CALENDAR, by, Some(&namespace)).await?;
        check_calendar(&name, &spec)?;
        let put = Command::PutCalendar { namespace, name: name.clone(), calendar: Box::new(spec) };
        let change = match self.write(by, put).await? {
            Reply::Lines { done: 0 } => Change::Unchanged,
            Reply::Lines { done: 1 } => Change::Created,
            Reply::Lines { .. } => Change::Updated,
            other => return Err(unexpected_reply(&other, "a write of a calendar")),
        };
        Ok(CalendarWritten::new(name, change))
    }

    pub async fn delete_calendar(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_CALENDAR, by, Some(&namespace)).await?;
        self.write(by, Command::DeleteCalendar { namespace, name }).await.map(drop)
    }
}
