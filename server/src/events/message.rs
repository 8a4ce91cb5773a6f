//! Turns a broker's message into an event.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::json::Text;
use campanile_model::{
    CloudEvent, Code, EVENT_DATA_ENCODING, EVENT_TRUNCATED, Json, Rejection, SourceSpec, limits, text,
};
use campanile_seam::broker::Message;

use crate::events::cloudevents::{self, CONTEXT_ATTRIBUTES, ReadEvent, STRUCTURED};
use crate::events::encodings;

/// What precedes the names of attributes in the binary modes of NATS, Kafka, AMQP and MQTT.
const PREFIXES: [&str; 5] = ["ce-", "ce_", "cloudevents:", "cloudevents_", ""];
/// The headers that become no extensions, because the event has them otherwise.
const NOT_PASSED_ON: [&str; 4] = ["contenttype", "contentencoding", "messageid", "natsmsgid"];
/// The extension that counts the headers for which an event had no room, and the room that it needs itself.
const HEADERS_LEFT_OUT: &str = "headersleftout";
const RESERVED_BYTES: usize = 32;

/// Returns a message's event, or its id and why it is rejected. `unique` is the id of a message that has none.
pub fn to_event(
    name: &str,
    source: &SourceSpec,
    message: &Message,
    unique: impl FnOnce() -> String,
) -> Result<CloudEvent, (String, Rejection)> {
    let id = message.id.clone().unwrap_or_else(unique);
    read(name, source, message, &id).map_err(|(event_id, mut rejection)| {
        rejection.message = text::shorten(rejection.message, limits::REASON_BYTES);
        rejection.field = None;
        (text::shorten(event_id.unwrap_or(id), limits::REASON_BYTES), rejection)
    })
}

fn read(name: &str, source: &SourceSpec, message: &Message, id: &str) -> ReadEvent {
    let header = |wanted: &str| {
        message.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.as_str())
    };
    if message.is_cut {
        return Err((None, Rejection::new(Code::BodyTooLarge, "only the start of the message was kept")));
    }
    let body = encodings::decompress(header("content-encoding"), &message.body, limits::EVENT_BATCH_BYTES);
    let body = &*body.map_err(|rejection| (None, rejection))?;
    let prefix = PREFIXES.into_iter().find(|prefix| header(&format!("{prefix}specversion")).is_some());
    let has_own_type = prefix.is_some_and(|prefix| header(&format!("{prefix}datacontenttype")).is_some());
    let default_type = source.content_type.as_deref().filter(|_| !has_own_type);
    let content_type = message.content_type.as_deref().or(header("content-type")).or(default_type);
    let is_structured = cloudevents::media_type(content_type) == STRUCTURED;
    let (event, headers) = if let Some(prefix) = prefix.filter(|_| !is_structured) {
        let attributes = message.headers.iter().filter_map(|(name, value)| {
            let name = name.to_ascii_lowercase().strip_prefix(prefix)?.to_owned();
            let decoded = message.has_encoded_attributes.then(|| encodings::attribute(value.as_bytes())).flatten();
            // MQTT has no prefix, so its other properties are left out by their names.
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric())
                .then(|| (name, decoded.unwrap_or_else(|| value.clone())))
        });
        (cloudevents::binary(attributes, content_type, body)?, &[][..])
    } else if is_structured || has_specversion(body) {
        (cloudevents::structured(body)?, &[][..])
    } else {
        let Some(kind) = &source.kind else {
            let reason = "the message is not a CloudEvent, and the source has no type for other messages";
            return Err((None, Rejection::new(Code::InvalidField, reason)));
        };
        let mut event = CloudEvent::new(kind, format!("/sources/{name}"), id);
        if !message.topic.is_empty() && !message.topic.contains(char::is_control) {
            event = event.with_attribute("subject", &message.topic);
        }
        (cloudevents::with_body(event, content_type, body)?, &message.headers[..])
    };
    Ok(with_extensions(event, message, headers))
}

/// Returns whether a header must not be stored.
pub fn is_credential(header: &str) -> bool {
    ["authorization", "proxy-authorization", "cookie"].iter().any(|name| name.eq_ignore_ascii_case(header))
}

/// Adds what a message has beside its body. An event that has an extension of the same name keeps its own.
fn with_extensions(mut event: CloudEvent, message: &Message, headers: &[(String, String)]) -> CloudEvent {
    let mut extensions: Vec<(String, serde_json::Value)> = Vec::new();
    if message.is_tombstone {
        // Without data, the run would get its task's own payload.
        event.data = Some(Json::null());
        extensions.push(("tombstone".to_owned(), true.into()));
    }
    extensions.extend(message.key.as_ref().map(|key| match str::from_utf8(key) {
        Ok(key) if !key.contains(char::is_control) => ("partitionkey".to_owned(), key.into()),
        _ => ("partitionkeybase64".to_owned(), STANDARD.encode(key).into()),
    }));
    for (name, value) in headers.iter().filter(|(name, _)| !is_credential(name)) {
        let mut name: String =
            name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect();
        let is_taken = [EVENT_TRUNCATED, EVENT_DATA_ENCODING, "tombstone", ""].contains(&name.as_str());
        if is_taken || CONTEXT_ATTRIBUTES.contains(&name.as_str()) {
            name.insert_str(0, "header");
        }
        let value = if value.contains(char::is_control) { text::header_value(value) } else { value.clone() };
        match extensions.iter_mut().find(|(other, _)| *other == name) {
            _ if NOT_PASSED_ON.contains(&name.as_str()) => {}
            Some((_, serde_json::Value::String(earlier))) if *earlier != value => *earlier += &format!(",{value}"),
            Some(_) => {}
            None => extensions.push((name, value.into())),
        }
    }
    let mut room = limits::EVENT_ATTRIBUTE_BYTES.saturating_sub(event.attribute_bytes() + RESERVED_BYTES);
    let mut left_out = 0;
    for (name, value) in extensions {
        let value = Json::from_value(&value);
        match room.checked_sub(name.len() + value.len()) {
            Some(rest) => {
                room = rest;
                event.attributes.entry(name).or_insert(value);
            }
            None => left_out += 1,
        }
    }
    event.attributes.extend((left_out > 0).then(|| (HEADERS_LEFT_OUT.to_owned(), Json::from_value(&left_out.into()))));
    event
}

fn has_specversion(body: &[u8]) -> bool {
    let body = str::from_utf8(body).ok().filter(|body| body.contains("\"specversion\""));
    body.and_then(|body| Text::of(text::without_bom(body)).fields())
        .is_some_and(|fields| fields.contains_key("specversion"))
}
