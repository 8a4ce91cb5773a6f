//! The service `Events`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::api::EventResult;
use campanile_model::json::Text;
use campanile_model::{CloudEvent, Code, Json, Millis, Rejection, limits};
use campanile_proto::v1::{self as pb, event::Data, events_server::Events};
use tonic::{Request, Response};

use super::call::Call;
use super::fields::{json_text, optional, page_size, read_duration, read_json, rename_field};
use super::status::item_error;
use super::{Answer, Handlers};
use crate::events::cloudevents::{self, ReadEvent, with_trace};
use crate::service::{CloudEventQuery, EventRange, check_count};

#[tonic::async_trait]
impl Events for Handlers {
    async fn send(&self, request: Request<pb::EventsSendRequest>) -> Answer<pb::EventsSendResponse> {
        let (Call { api, caller, namespace, trace, .. }, pb::EventsSendRequest { events, .. }) = Call::of(request)?;
        check_count("events", events.len(), limits::EVENT_BATCH)?;
        let is_batch = events.len() > 1;
        let traced = move |event| read_event(event).map(|event| with_trace(event, trace.as_deref()));
        let read = move || events.into_iter().map(traced).collect();
        let events = if is_batch { api.batches.compute(read).await? } else { read() };
        let results = api.service.send_events(&caller, namespace, events).await?.results;
        Ok(Response::new(pb::EventsSendResponse { results: results.into_iter().map(result).collect() }))
    }

    async fn list(&self, request: Request<pb::EventsListRequest>) -> Answer<pb::EventsListResponse> {
        let (call, message) = Call::of(request)?;
        let wait = read_duration("wait", message.wait)?.unwrap_or_default();
        let _slot =
            (wait > Millis(0)).then(|| call.api.subscribers.admit(&call.api.service, &call.caller)).transpose()?;
        let query = CloudEventQuery {
            namespace: call.namespace.clone(),
            kind: optional(message.r#type),
            source: optional(message.source),
            range: EventRange::From(message.start),
            max: page_size(message.page_size)?,
        };
        let (page, _) =
            call.api.service.list_events(&call.caller, &query, wait).await.map_err(rename_field("from", "start"))?;
        // The caller may have lost the permission during the wait.
        call.recheck()?;
        Ok(Response::new(pb::EventsListResponse {
            events: page.items.into_iter().map(event).collect(),
            next: page.next,
        }))
    }
}

/// Reads an event by way of the JSON format, so that it passes the same checks.
fn read_event(event: pb::Event) -> ReadEvent {
    let pb::Event { id, source, r#type, attributes, data } = event;
    if let Some(name) =
        ["id", "source", "type", "data", "data_base64"].into_iter().find(|name| attributes.contains_key(*name))
    {
        let message = "this is a field of the event, and cannot be among its attributes";
        return Err((optional(id), Rejection::new(Code::InvalidField, message).with_field(name)));
    }
    let string = |text: String| Json::from_value(&text.into());
    let mut fields = BTreeMap::from([("specversion".to_owned(), string("1.0".to_owned()))]);
    fields.extend(attributes.into_iter().map(|(name, value)| (name, string(value))));
    match data {
        Some(Data::DataJson(text)) => {
            let data = read_json("data_json", &text, 1).map_err(|error| (optional(id.clone()), error.0))?;
            fields.extend(data.map(|data| ("data".to_owned(), data)));
        }
        Some(Data::DataBytes(bytes)) => fields.extend([("data_base64".to_owned(), string(STANDARD.encode(bytes)))]),
        None => {}
    }
    fields
        .extend([("id", id), ("source", source), ("type", r#type)].map(|(name, text)| (name.to_owned(), string(text))));
    cloudevents::structured(&serde_json::to_vec(&fields).unwrap_or_default())
}

pub fn event(event: CloudEvent) -> pb::Event {
    // An attribute may also be a number or a boolean.
    let as_text = |json: Json| Text::from(&json).read().unwrap_or_else(|_| json.as_str().to_owned());
    let data = event.data.map(|data| {
        if event.is_base64 {
            Data::DataBytes(STANDARD.decode(as_text(data)).unwrap_or_default())
        } else {
            Data::DataJson(json_text(Some(data)))
        }
    });
    let attributes = event.attributes.into_iter().map(|(name, value)| (name, as_text(value))).collect();
    pb::Event { id: event.id, source: event.source, r#type: event.kind, attributes, data }
}

fn result(result: EventResult) -> pb::EventResult {
    let EventResult { id, duplicate, matched, code, detail, field, .. } = result;
    let error = item_error(code, detail, field);
    pb::EventResult { id: id.unwrap_or_default(), duplicate, matched, error }
}
