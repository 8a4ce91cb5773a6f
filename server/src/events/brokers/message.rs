//! Turns a broker's message into an event.

use campanile_model::json::Text;
use campanile_model::{CloudEvent, Code, Rejection, SourceSpec, limits, text};
use campanile_seam::broker::Message;

use crate::events::cloudevents::{self, ReadEvent, STRUCTURED};

/// What precedes the names of attributes in the binary modes of NATS, Kafka, AMQP and MQTT.
const PREFIXES: [&str; 5] = ["ce-", "ce_", "cloudevents:", "cloudevents_", ""];

/// Returns a message's event, or its id and why it is rejected. `unique` is the id of a message that has none.
pub(super) fn to_event(
    name: &str,
    source: &SourceSpec,
    message: Message,
    unique: String,
) -> Result<CloudEvent, (String, Rejection)> {
    let id = message.id.clone().unwrap_or(unique);
    read(name, source, &message, &id).map_err(|(event_id, mut rejection)| {
        rejection.message = text::shorten(rejection.message, limits::REASON_BYTES);
        rejection.field = None;
        (text::shorten(event_id.unwrap_or(id), limits::REASON_BYTES), rejection)
    })
}

fn read(name: &str, source: &SourceSpec, message: &Message, id: &str) -> ReadEvent {
    let header = |wanted: &str| message.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
    let declared = message.content_type.as_ref().or(header("content-type").map(|(_, value)| value));
    let content_type = declared.or(source.content_type.as_ref()).map(String::as_str);
    let is_structured = cloudevents::media_type(content_type) == STRUCTURED;
    let prefix = PREFIXES.into_iter().find(|prefix| header(&format!("{prefix}specversion")).is_some());
    if let Some(prefix) = prefix.filter(|_| !is_structured) {
        let attributes = message.headers.iter().filter_map(|(name, value)| {
            let name = name.to_ascii_lowercase().strip_prefix(prefix)?.to_owned();
            // MQTT has no prefix, so its other properties are left out by their names.
            name.bytes().all(|byte| byte.is_ascii_alphanumeric()).then(|| (name, value.clone()))
        });
        return cloudevents::binary(attributes, content_type, &message.body);
    }
    if is_structured || has_specversion(&message.body) {
        return cloudevents::structured(&message.body);
    }
    let Some(kind) = &source.kind else {
        let reason = "the message is not a CloudEvent, and the source has no type for other messages";
        return Err((None, Rejection::new(Code::InvalidField, reason)));
    };
    let mut event = CloudEvent::new(kind, format!("/sources/{name}"), id);
    for (attribute, value) in
        [("subject", Some(&message.topic)), ("traceparent", header("traceparent").map(|(_, value)| value))]
    {
        if let Some(value) = value.filter(|value| !value.is_empty() && !value.contains(char::is_control)) {
            event = event.with_attribute(attribute, value);
        }
    }
    cloudevents::with_body(event, content_type, &message.body)
}

fn has_specversion(body: &[u8]) -> bool {
    let body = str::from_utf8(body).ok().filter(|body| body.contains("\"specversion\""));
    body.and_then(|body| Text::of(text::without_bom(body)).fields())
        .is_some_and(|fields| fields.contains_key("specversion"))
}
