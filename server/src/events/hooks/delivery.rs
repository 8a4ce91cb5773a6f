//! Makes the event of a request whose signature holds, as its sender means it.

use std::borrow::Cow;

use campanile_model::json::{Text, check};
use campanile_model::{CloudEvent, Code, EVENT_TRUNCATED, HookSpec, Rejection, SignatureScheme, limits};
use http::HeaderMap;
use serde_json::Value;

use super::signature::Verified;
use super::truncate;
use crate::definition::json_errors::invalid_json;
use crate::events::cloudevents::{self, EVENT_DEPTH, FORM};
use crate::events::encodings;

const JSON: &str = "application/json";

pub enum Delivery {
    /// With `has_id`, the sender has given the event its id, and uses it again only for a retry.
    Event { event: CloudEvent, has_id: bool },
    /// Slack checks the hook's URL, and expects this text.
    Check(String),
}

/// `max` is the size limit of the event's data.
pub fn read(
    name: &str,
    hook: &HookSpec,
    verified: Verified,
    headers: &HeaderMap,
    body: &[u8],
    max: usize,
) -> Result<Delivery, Rejection> {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let mut content_type = header("content-type");
    let mut whole_bytes = None;
    let mut body = encodings::decompress(header("content-encoding"), body, limits::HOOK_BODY_BYTES)?;
    if cloudevents::media_type(content_type) == FORM
        && let Some(json) = form_as_json(hook.scheme, &body)
    {
        content_type = Some(JSON);
        body = Cow::Owned(json);
    }
    let media_type = cloudevents::media_type(content_type);
    if body.len() > max && (cloudevents::is_json(&media_type) || (media_type == FORM && starts_like_json(&body))) {
        let json = check(cloudevents::without_bom(&body), EVENT_DEPTH - 1).map_err(invalid_json)?.as_str().as_bytes();
        let too_large = || {
            Rejection::new(Code::BodyTooLarge, format!("the data has more than {max} bytes even without its arrays"))
        };
        let (fitted, is_cut) = truncate::fit(json, max).ok_or_else(too_large)?;
        // GitHub never repeats a delivery, so a part of it is better than none.
        if is_cut && hook.scheme != SignatureScheme::Github {
            return Err(Rejection::new(Code::BodyTooLarge, format!("the data has more than {max} bytes")));
        }
        whole_bytes = is_cut.then_some(json.len());
        body = Cow::Owned(fitted);
    }
    let field = |path: &[&str]| {
        let found =
            path.iter().try_fold(Text::of(str::from_utf8(&body).ok()?), |json, name| json.fields()?.remove(*name));
        found?.read::<String>().ok().filter(|text| !text.is_empty() && !text.contains(char::is_control))
    };
    let (id, subject) = match hook.scheme {
        SignatureScheme::Github => (None, header("x-github-event").map(str::to_owned)),
        SignatureScheme::Stripe => (field(&["id"]), field(&["type"])),
        SignatureScheme::Slack
            if field(&["type"]).is_some_and(|kind| kind == "url_verification") || field(&["ssl_check"]).is_some() =>
        {
            return Ok(Delivery::Check(field(&["challenge"]).unwrap_or_default()));
        }
        SignatureScheme::Slack => {
            (field(&["event_id"]), [&["event", "type"][..], &["command"], &["type"]].into_iter().find_map(field))
        }
        _ => (None, None),
    };
    let id = verified.id.or(id);
    let has_id = id.is_some();
    let mut event = CloudEvent::new(&hook.kind, format!("/hooks/{name}"), id.unwrap_or(verified.signature));
    let delivery = header("x-github-delivery").filter(|_| hook.scheme == SignatureScheme::Github).map(str::to_owned);
    for (attribute, value) in
        [("subject", subject), ("delivery", delivery), (EVENT_TRUNCATED, whole_bytes.map(|bytes| bytes.to_string()))]
    {
        event = value.into_iter().fold(event, |event, value| event.with_attribute(attribute, &value));
    }
    let event = cloudevents::with_body(event, content_type, &body).map_err(|(_, rejection)| rejection)?;
    Ok(Delivery::Event { event, has_id })
}

/// curl declares a form unless it is told otherwise.
fn starts_like_json(body: &[u8]) -> bool {
    matches!(cloudevents::without_bom(body).trim_ascii_start().first(), Some(b'{' | b'['))
}

/// Returns the JSON in a form's only field `payload` or, for the schemes that have no released behaviour, its fields.
fn form_as_json(scheme: SignatureScheme, body: &[u8]) -> Option<Vec<u8>> {
    if scheme == SignatureScheme::StandardWebhooks || body.is_empty() || starts_like_json(body) {
        return None;
    }
    if body.starts_with(b"payload=") && !body.contains(&b'&') {
        return encodings::form(body).next().map(|(_, payload)| payload).filter(|payload| starts_like_json(payload));
    }
    if scheme == SignatureScheme::Github || body.len() > limits::PAYLOAD_BYTES {
        return None;
    }
    let mut fields = serde_json::Map::new();
    for (name, value) in encodings::form(body) {
        let name = String::from_utf8(name).ok()?;
        let value = Value::from(String::from_utf8(value).ok()?);
        match fields.get_mut(&name) {
            Some(Value::Array(values)) => values.push(value),
            Some(first) => *first = Value::Array(vec![first.take(), value]),
            None => drop(fields.insert(name, value)),
        }
    }
    serde_json::to_vec(&fields).ok()
}
