//! Makes CloudEvents from requests and messages, and from runs for their receivers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::api::{EVENT_ACCEPTED_AT, EVENT_NUMBER};
use campanile_model::json::{Fields, MAX_DEPTH, Text, check};
use campanile_model::{CloudEvent, Code, Json, Rejection, Run, limits, text};

use super::encodings;
use crate::definition::json_errors::invalid_json;

/// The media type of one event in the JSON format.
pub const STRUCTURED: &str = "application/cloudevents+json";
pub const FORM: &str = "application/x-www-form-urlencoded";
/// The type of the events that webhooks and published messages carry.
const OCCURRENCE_TYPE: &str = "io.campanile.occurrence";
/// The nesting of an event. Pages and claims wrap events and their data in more levels.
pub const EVENT_DEPTH: usize = MAX_DEPTH - 4;

/// The names that the specification gives a meaning.
pub const CONTEXT_ATTRIBUTES: [&str; 10] =
    ["id", "source", "type", "specversion", "data", "data_base64", "subject", "time", "datacontenttype", "dataschema"];

/// An event, or the id of one that is refused, if it has any, and the reason.
pub type ReadEvent = Result<CloudEvent, (Option<String>, Rejection)>;

/// Returns a media type in lower case, without its parameters.
pub fn media_type(content_type: Option<&str>) -> String {
    content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Returns whether a media type is JSON. No type means JSON too.
pub fn is_json(media_type: &str) -> bool {
    media_type.is_empty() || media_type.ends_with("/json") || media_type.ends_with("+json")
}

fn checked(mut event: CloudEvent) -> ReadEvent {
    // A listed event can be sent again.
    event.attributes.retain(|name, _| name != EVENT_NUMBER && name != EVENT_ACCEPTED_AT);
    match event.check() {
        Ok(()) => Ok(event),
        Err(rejection) => Err((Some(event.id), rejection)),
    }
}

pub fn without_bom(body: &[u8]) -> &[u8] {
    body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body)
}

/// Reads an event in the JSON format.
pub fn structured(body: &[u8]) -> ReadEvent {
    let body = without_bom(body);
    let fields = || Text::of(str::from_utf8(body).ok()?).fields();
    let read = |body| check(body, EVENT_DEPTH).map_err(invalid_json).and_then(CloudEvent::read);
    let corrected;
    let event = match read(body) {
        Ok(event) if !event.attributes.keys().any(|name| name.contains(char::is_uppercase)) => Ok(event),
        as_it_is => {
            corrected = fields().map(with_usual_names);
            corrected.as_ref().map_or(as_it_is, |corrected| read(corrected.as_bytes()))
        }
    };
    let id = || fields()?.get("id")?.read().ok();
    checked(with_decoded_json(event.map_err(|rejection| (id(), rejection))?))
}

/// Writes an event again with each attribute once, and with its extensions in lower case. Debezium is among the senders
/// that need both.
fn with_usual_names(fields: Fields<'_>) -> String {
    let member = |(name, value): (&String, &Text<'_>)| {
        let lower = name.to_ascii_lowercase();
        let is_free = !CONTEXT_ATTRIBUTES.contains(&lower.as_str()) && !fields.contains_key(&lower);
        format!("{}:{}", serde_json::Value::from(if is_free { lower } else { name.clone() }), value.as_str())
    };
    format!("{{{}}}", fields.iter().map(member).collect::<Vec<_>>().join(","))
}

/// Decodes `data_base64` that is declared as JSON, and is JSON.
fn with_decoded_json(mut event: CloudEvent) -> CloudEvent {
    let decode = || {
        event.attribute("datacontenttype").filter(|declared| is_json(&media_type(Some(declared))))?;
        let bytes = STANDARD.decode(Text::from(event.data.as_ref()?).read::<String>().ok()?).ok()?;
        check(without_bom(&bytes), EVENT_DEPTH - 1).ok()?.as_str().parse::<Json>().ok()
    };
    if let Some(json) = event.is_base64.then(decode).flatten() {
        event.data = Some(json);
        event.is_base64 = false;
    }
    event
}

/// Reads a batch in the JSON format. Fails as a whole only if it is no list, or too long.
pub fn batch(body: &[u8]) -> Result<Vec<ReadEvent>, Rejection> {
    let body = without_bom(body);
    let Some(items) = str::from_utf8(body).ok().and_then(|body| Text::of(body).items()) else {
        check(body, MAX_DEPTH).map_err(invalid_json)?;
        return Err(Rejection::new(Code::InvalidField, "a batch of events must be a JSON array"));
    };
    if items.len() > limits::EVENT_BATCH {
        let message = format!("the batch has {} events, and the limit is {}", items.len(), limits::EVENT_BATCH);
        return Err(Rejection::new(Code::LimitExceeded, message));
    }
    Ok(items.into_iter().map(|item| structured(item.as_str().as_bytes())).collect())
}

/// Reads an event whose attributes travel beside its data, by their names.
pub fn binary(
    attributes: impl Iterator<Item = (String, String)>,
    content_type: Option<&str>,
    body: &[u8],
) -> ReadEvent {
    let fields: serde_json::Map<_, _> = attributes.map(|(name, value)| (name, value.into())).collect();
    let id = fields.get("id").and_then(|id| id.as_str()).map(str::to_owned);
    let event = CloudEvent::read(Text::from(&Json::from_value(&fields.into())));
    let event = event.map_err(|rejection| (id, rejection))?;
    // The binding of NATS has the type only as an attribute.
    let declared = content_type.map(str::to_owned).or_else(|| event.attribute("datacontenttype"));
    // The official SDKs declare no type for text and bytes. What starts like JSON is meant to be JSON.
    let undeclared = || {
        let start = without_bom(body).trim_ascii_start();
        let is_json = start.starts_with(b"{") || start.starts_with(b"[") || check(start, MAX_DEPTH).is_ok();
        (!is_json).then_some(if str::from_utf8(body).is_ok() { "text/plain" } else { "application/octet-stream" })
    };
    with_body(event, declared.as_deref().or_else(undeclared), body)
}

/// Makes a body the data of an event, and checks the event. The body must be JSON unless its type says otherwise.
pub fn with_body(mut event: CloudEvent, content_type: Option<&str>, body: &[u8]) -> ReadEvent {
    let media_type = media_type(content_type);
    // curl declares a form unless it is told otherwise.
    let is_form = media_type == FORM;
    let as_text = encodings::text(content_type.and_then(encodings::declared_encoding), body);
    let as_json = || {
        let json = check(without_bom(as_text.as_deref().map_or(body, str::as_bytes)), EVENT_DEPTH - 1)
            .and_then(|json| json.as_str().parse::<Json>());
        json.map_err(|error| (Some(event.id.clone()), invalid_json(error)))
    };
    let is_text = is_form || media_type.starts_with("text/") || media_type.ends_with("xml");
    let (data, declared) = match as_text.as_deref() {
        _ if body.is_empty() => return checked(event),
        _ if body.len() > limits::EVENT_BATCH_BYTES => {
            let message = format!("the event is too large: its data has {} bytes", body.len());
            return Err((Some(event.id), Rejection::new(Code::BodyTooLarge, message)));
        }
        _ if is_json(&media_type) => (as_json()?, content_type),
        _ if is_form && let Ok(json) = as_json() => (json, None),
        Some(text) if is_text => (Json::from_value(&text::without_bom(text).into()), content_type),
        _ => {
            event.is_base64 = true;
            (Json::from_value(&STANDARD.encode(body).into()), content_type)
        }
    };
    event.data = Some(data);
    checked(declared.into_iter().fold(event, |event, declared| event.with_attribute("datacontenttype", declared)))
}

/// Gives an event the trace context of its request, unless it has its own.
pub fn with_trace(event: CloudEvent, trace: Option<&str>) -> CloudEvent {
    let Some(trace) = trace.filter(|_| !event.attributes.contains_key("traceparent")) else { return event };
    let parts = ["traceparent", "tracestate"].into_iter().zip(trace.splitn(2, ' '));
    parts.fold(event, |event, (name, value)| event.with_attribute(name, value))
}

/// Returns the event that carries a run's payload, in the JSON format. `task` is the name of the run's own task.
pub fn of_run(run: &Run, namespace: &str, task: &str, id: &str, payload: Option<&Json>) -> Vec<u8> {
    let task = run.task_name(task);
    let mut event = CloudEvent::new(OCCURRENCE_TYPE, format!("/campanile/namespaces/{namespace}/tasks/{task}"), id)
        .with_attribute("subject", task)
        .with_attribute("time", &run.scheduled_for().to_string());
    if let Some(payload) = payload {
        event = event.with_attribute("datacontenttype", "application/json");
        event.data = Some(payload.clone());
    }
    if let Some((parent, _)) = run.trace() {
        event = event.with_attribute("traceparent", parent);
    }
    serde_json::to_vec(&event).unwrap_or_default()
}
