//! Client methods for calendars.

use campanile_model::api::{CalendarView, CalendarWritten, Page};
use campanile_model::{CalendarSpec, limits};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

impl Client {
    fn calendar_path(&self, name: &str) -> String {
        self.namespace_path().literal("/calendars").segment(name).finish()
    }

    /// Returns all calendars of the namespace, by name.
    pub async fn list_calendars(&self) -> Result<Vec<CalendarView>> {
        let mut calendars = Vec::new();
        let mut page_token = None;
        loop {
            let target = self.namespace_path().literal("/calendars").query("limit", Some(limits::CALENDARS));
            let page: Page<_> = self.send(Call::get(target.query("page_token", page_token).finish())).await?.json()?;
            calendars.extend(page.items);
            page_token = page.next_page_token;
            if page_token.is_none() {
                return Ok(calendars);
            }
        }
    }

    /// Returns a calendar with the titles of its days.
    pub async fn get_calendar_with_titles(&self, name: &str) -> Result<CalendarView> {
        self.send(Call::get(format!("{}?include=titles", self.calendar_path(name)))).await?.json()
    }

    /// Returns a calendar.
    pub async fn get_calendar(&self, name: &str) -> Result<CalendarView> {
        self.send(Call::get(self.calendar_path(name))).await?.json()
    }

    /// Creates or replaces a calendar. Writing a definition that equals the current one changes nothing.
    pub async fn put_calendar(&self, name: &str, spec: &CalendarSpec) -> Result<CalendarWritten> {
        self.send(Call::new(Method::PUT, self.calendar_path(name), Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Returns what [`put_calendar`](Self::put_calendar) would answer now, and changes nothing.
    pub async fn check_calendar(&self, name: &str, spec: &CalendarSpec) -> Result<CalendarWritten> {
        let target = format!("{}?dry_run=true", self.calendar_path(name));
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Deletes a calendar that no task uses.
    pub async fn delete_calendar(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, self.calendar_path(name), Idempotency::NonIdempotent)).await.map(drop)
    }
}
