//! Operations on events: sending them, and reading the recent ones.

use std::time::Duration;

use campanile_model::api::{CloudEventPage, EVENT_ACCEPTED_AT, EVENT_NUMBER, EventResult, EventResults};
use campanile_model::{CloudEvent, Code, Command, EventAction, Intake, Millis, Rejection, Reply, limits, patterns_of};
use campanile_seam::knob;
use campanile_store::View;

use super::admission::check_page_size;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::error::unexpected_reply;
use crate::events::cloudevents::ReadEvent;

/// The least time between two reads of a caller that waits for events.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest wait for the next log entry, after which a waiting caller checks whether the node is stopping.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Selects a namespace's events.
#[derive(Clone, Debug)]
pub struct CloudEventQuery {
    pub namespace: String,
    /// A type, which may end in `.*`.
    pub kind: Option<String>,
    pub source: Option<String>,
    pub range: EventRange,
    pub max: usize,
}

#[derive(Clone, Copy, Debug)]
pub enum EventRange {
    /// Newest first, below this number.
    Before(u64),
    /// Oldest first, from this number on.
    From(u64),
}

impl Service {
    /// Accepts the events that could be read, and returns a result for each of the others too.
    pub async fn send_events(
        &self,
        by: &Principal,
        namespace: String,
        events: Vec<ReadEvent>,
    ) -> ServiceResult<EventResults> {
        self.authorize(&op::SEND_EVENTS, by, Some(&namespace)).await?;
        let mut readable = Vec::with_capacity(events.len());
        let keep_id = |event: CloudEvent| {
            let id = event.id.clone();
            readable.push(event);
            id
        };
        let ids: Vec<_> = events.into_iter().scan(keep_id, |keep_id, event| Some(event.map(keep_id))).collect();
        let mut accepted = self.accept_events(by, namespace, readable).await?.into_iter();
        let result = |id| match id {
            Ok(id) => accepted.next().map(|result| EventResult::new(Some(id), result)),
            Err((id, rejection)) => Some(EventResult::new(id, Err(rejection))),
        };
        Ok(ids.into_iter().filter_map(result).collect())
    }

    /// Accepts one event, or fails with the reason why it is refused.
    pub async fn send_event(
        &self,
        by: &Principal,
        namespace: String,
        event: CloudEvent,
    ) -> ServiceResult<EventResults> {
        self.authorize(&op::SEND_EVENTS, by, Some(&namespace)).await?;
        let id = event.id.clone();
        let results = self.accept_events(by, namespace, vec![event]).await?.into_iter();
        results.map(|result| Ok(EventResult::new(Some(id.clone()), Ok(result?)))).collect()
    }

    async fn accept_events(
        &self,
        by: &Principal,
        namespace: String,
        events: Vec<CloudEvent>,
    ) -> ServiceResult<Vec<Result<Intake, Rejection>>> {
        if events.is_empty() {
            return self.check_namespace(&namespace).await.map(|()| Vec::new());
        }
        match self.write(by, Command::EventAction { namespace, action: Box::new(EventAction::Send(events)) }).await? {
            Reply::Events(results) => Ok(results),
            other => Err(unexpected_reply(&other, "events")),
        }
    }

    /// Returns a page of events, and the number below which older ones are left. With [`EventRange::From`], waits up
    /// to `wait` for the first.
    pub async fn list_events(
        &self,
        by: &Principal,
        query: &CloudEventQuery,
        wait: Millis,
    ) -> ServiceResult<(CloudEventPage, Option<u64>)> {
        self.authorize(&op::LIST_EVENTS, by, Some(&query.namespace)).await?;
        check_page_size(query.max)?;
        if wait > limits::CLAIM_WAIT {
            let message = format!("the wait is {wait}, the limit is {}", limits::CLAIM_WAIT);
            return Err(ServiceError::field(Code::LimitExceeded, "wait", message));
        }
        self.barrier(Consistency::Linearizable).await?;
        let mut query = query.clone();
        let deadline = self.clock.instant() + wait.to_std();
        let left = || deadline.saturating_duration_since(self.clock.instant());
        loop {
            let reading = query.clone();
            let (page, older) = self.read(&query.namespace, move |view| read_page(view, &reading)).await?;
            if matches!(query.range, EventRange::Before(_)) || !page.items.is_empty() {
                return Ok((page, older));
            }
            query.range = EventRange::From(page.next);
            loop {
                if left().is_zero() || self.events.is_closed() {
                    return Ok((page, older));
                }
                let (index, next) = {
                    let view = self.view();
                    let inbox = view.inbox(&query.namespace)?;
                    (view.index(), inbox.shown_number(inbox.next, view.restores()))
                };
                if next != page.next {
                    break;
                }
                self.replica.wait_applied(index + 1, left().min(IDLE_INTERVAL)).await;
                self.clock.sleep(POLL_INTERVAL.min(left())).await;
            }
        }
    }
}

fn read_page(view: &View, query: &CloudEventQuery) -> ServiceResult<(CloudEventPage, Option<u64>)> {
    check_namespace(view, &query.namespace)?;
    let inbox = view.inbox(&query.namespace)?;
    let shown = |number| inbox.shown_number(number, view.restores());
    let stored = |number| inbox.stored_number(number, view.restores());
    let (numbers, newest_first) = match query.range {
        EventRange::Before(before) => (inbox.kept_from..stored(before).min(inbox.next), true),
        EventRange::From(from) if stored(from) > inbox.next => {
            let message =
                format!("the namespace's next event has the number {}, which is below {from}", shown(inbox.next));
            return Err(ServiceError::field(Code::EventsGone, "from", message));
        }
        EventRange::From(from) => (stored(from).max(inbox.kept_from)..inbox.next, false),
    };
    let mut page = CloudEventPage::default();
    let mut older = None;
    let mut bytes = 0;
    page.next = shown(inbox.next);
    page.inbox = inbox.into();
    for (scanned, row) in view.events(&query.namespace, numbers, newest_first).enumerate() {
        let (number, stored) = row?;
        let number = shown(number);
        if page.items.len() == query.max || bytes >= limits::PAGE_BYTES || scanned >= knob!(ScanRows, limits::SCAN_ROWS)
        {
            if newest_first {
                older = Some(number + 1)
            } else {
                page.next = number
            }
            break;
        }
        let event = stored.event;
        bytes += event.bytes();
        if query.kind.as_ref().is_none_or(|kind| patterns_of(&event.kind).any(|pattern| pattern == *kind))
            && query.source.as_ref().is_none_or(|source| *source == event.source)
        {
            let event = event.with_attribute(EVENT_NUMBER, &number.to_string());
            page.items.push(event.with_attribute(EVENT_ACCEPTED_AT, &stored.accepted_at.to_string()));
        }
    }
    Ok((page, older))
}
