//! Events, which are CloudEvents 1.0, and their JSON format.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::json::{Fields, Text};
use crate::{Code, Json, Rejection, limits, text};

/// The prefix of the types of the cluster's own events.
pub const OWN_EVENT_PREFIX: &str = "campanile.";

/// The extension of an event whose data had its long arrays cut. Its value is the size of the whole data in bytes.
pub const EVENT_TRUNCATED: &str = "truncated";
/// The extension that a run's event has if the payload is binary data in base64. Its value is `base64`.
pub const EVENT_DATA_ENCODING: &str = "dataencoding";

/// A CloudEvent 1.0. Its `source` and `id` identify it.
///
/// ```
/// use campanile_model::CloudEvent;
///
/// let event = CloudEvent::new("shop.order.placed", "/shop", "order-17").with_data(&serde_json::json!({"total": 12}));
/// assert_eq!(event.data.unwrap().as_str(), r#"{"total":12}"#);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct CloudEvent {
    pub id: String,
    pub source: String,
    /// The `type` attribute.
    pub kind: String,
    /// The optional attributes, such as `subject` and `time`, and extensions.
    pub attributes: BTreeMap<String, Json>,
    pub data: Option<Json>,
    /// Whether `data` is a string with binary data in base64.
    pub is_base64: bool,
}

/// The optional attributes that must be strings.
const TEXT_ATTRIBUTES: [&str; 4] = ["subject", "time", "datacontenttype", "dataschema"];

impl CloudEvent {
    /// Creates an event without data.
    pub fn new(kind: impl Into<String>, source: impl Into<String>, id: impl Into<String>) -> Self {
        let id = id.into();
        let source = source.into();
        let kind = kind.into();
        Self { id, source, kind, attributes: BTreeMap::new(), data: None, is_base64: false }
    }

    #[must_use]
    pub fn with_data(self, data: &serde_json::Value) -> Self {
        Self { data: Some(Json::from_value(data)), is_base64: false, ..self }
    }

    /// Sets an optional attribute or an extension.
    #[must_use]
    pub fn with_attribute(mut self, name: impl Into<String>, value: &str) -> Self {
        self.attributes.insert(name.into(), Json::from_value(&value.into()));
        self
    }

    /// Returns an optional attribute or an extension as text.
    pub fn attribute(&self, name: &str) -> Option<String> {
        let value = self.attributes.get(name)?.as_str();
        Some(serde_json::from_str(value).unwrap_or_else(|_| value.to_owned()))
    }

    /// Reads an event in the JSON format. Does not check its values: see [`Self::check`].
    pub fn read(json: Text<'_>) -> Result<Self, Rejection> {
        let not_an_object = || Rejection::new(Code::InvalidField, "an event must be a JSON object");
        let mut fields = json.fields().ok_or_else(not_an_object)?;
        // The format treats `null` as absent.
        fields.retain(|_, value| value.as_str() != "null");
        let mut event = Self::new(take(&mut fields, "type")?, take(&mut fields, "source")?, take(&mut fields, "id")?);
        if take(&mut fields, "specversion")? != "1.0" {
            return Err(invalid("specversion", "specversion must be \"1.0\""));
        }
        let copy = |name: &str, value: Text<'_>| {
            value.as_str().parse::<Json>().map_err(|error| invalid(name, format!("{name} is {error}")))
        };
        event.data = fields.remove("data").map(|data| copy("data", data)).transpose()?;
        if let Some(data) = fields.remove("data_base64") {
            if event.data.replace(copy("data_base64", data)?).is_some() {
                return Err(invalid("data_base64", "an event has either data or data_base64, not both"));
            }
            event.is_base64 = true;
        }
        for (name, value) in fields {
            event.attributes.insert(name.clone(), copy(&name, value)?);
        }
        Ok(event)
    }

    /// Checks an event that comes from outside the cluster.
    pub fn check(&self) -> Result<(), Rejection> {
        check_event_type("type", &self.kind)?;
        if self.is_own() {
            return Err(invalid("type", format!("types that start with {OWN_EVENT_PREFIX} are the cluster's own")));
        }
        for (name, value) in [("id", &self.id), ("source", &self.source)] {
            if value.is_empty() || value.contains(char::is_control) {
                return Err(invalid(name, format!("{name} must not be empty or contain control characters")));
            }
        }
        self.attributes.iter().try_for_each(|(name, value)| check_attribute(name, value))?;
        let is_base64 = |data: &Json| serde_json::from_str(data.as_str()).is_ok_and(|text: String| is_base64(&text));
        if self.is_base64 && !self.data.as_ref().is_some_and(is_base64) {
            return Err(invalid("data_base64", "data_base64 must be a string in base64"));
        }
        let sizes = [
            ("attributes", "have", self.attribute_bytes(), limits::EVENT_ATTRIBUTE_BYTES),
            ("data", "has", self.data.as_ref().map_or(0, Json::len), limits::PAYLOAD_BYTES),
        ];
        sizes.into_iter().find(|(_, _, bytes, max)| bytes > max).map_or(Ok(()), |(part, verb, bytes, max)| {
            let message = format!("the event is too large: its {part} {verb} {bytes} bytes, and the limit is {max}");
            Err(Rejection::new(Code::BodyTooLarge, message))
        })
    }

    #[doc(hidden)]
    pub fn attribute_bytes(&self) -> usize {
        let optional: usize = self.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.id.len() + self.source.len() + self.kind.len() + optional
    }

    /// Returns about how many bytes the event takes.
    pub fn bytes(&self) -> usize {
        self.attribute_bytes() + self.data.as_ref().map_or(0, Json::len)
    }

    /// Returns whether the cluster itself made the event.
    pub fn is_own(&self) -> bool {
        self.kind.starts_with(OWN_EVENT_PREFIX)
    }

    /// Returns a hash of `source` and `id`. It is stored, so it must never change.
    #[doc(hidden)]
    pub fn identity(&self) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&[self.source.as_bytes(), &[0], self.id.as_bytes()].concat())
    }

    #[must_use]
    pub fn without_data(&self) -> Self {
        Self { attributes: self.attributes.clone(), ..Self::new(&self.kind, &self.source, &self.id) }
    }

    /// Returns the headers that tell a webhook about the event behind its run. A command's variables have the same
    /// names. Values are percent-encoded where they are not printable ASCII.
    #[doc(hidden)]
    pub fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let id = Some(self.id.clone());
        let source = Some(self.source.clone());
        let kind = Some(self.kind.clone());
        let fields = [
            ("campanile-event-id", id),
            ("campanile-event-source", source),
            ("campanile-event-type", kind),
            ("campanile-event-subject", self.attribute("subject")),
            ("campanile-event-time", self.attribute("time")),
            ("campanile-event-truncated", self.attribute(EVENT_TRUNCATED)),
            ("campanile-event-dataencoding", self.attribute(EVENT_DATA_ENCODING)),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, text::header_value(&value?))))
    }
}

fn invalid(field: &str, message: impl Into<String>) -> Rejection {
    Rejection::new(Code::InvalidField, message).with_field(field)
}

/// Removes a required attribute.
fn take(fields: &mut Fields<'_>, name: &str) -> Result<String, Rejection> {
    let value = fields.remove(name).ok_or_else(|| invalid(name, format!("the event has no {name}")))?;
    serde_json::from_str(value.as_str()).map_err(|_| invalid(name, format!("{name} must be a string")))
}

fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
    text.len().is_multiple_of(4) && text.len() - digits.len() <= 2 && digits.bytes().all(is_digit)
}

fn check_attribute(name: &str, value: &Json) -> Result<(), Rejection> {
    let is_reserved = ["id", "source", "type", "specversion", "data"].contains(&name);
    if is_reserved || name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
        let message = format!("{name:?} is not a valid attribute name: use lower-case letters and digits");
        return Err(invalid(name, message));
    }
    let text: Option<String> = serde_json::from_str(value.as_str()).ok();
    match text {
        Some(text) if text.contains(char::is_control) => {
            Err(invalid(name, format!("{name} must not contain control characters")))
        }
        Some(text) if name == "time" && text.parse::<jiff::Timestamp>().is_err() => {
            Err(invalid(name, "time must be an RFC 3339 instant, such as 2026-12-01T09:00:00Z"))
        }
        None if TEXT_ATTRIBUTES.contains(&name) => Err(invalid(name, format!("{name} must be a string"))),
        None if value.as_str().starts_with(['{', '[']) => {
            Err(invalid(name, format!("{name} must be a string, a number or a boolean; put other values into data")))
        }
        _ => Ok(()),
    }
}

/// Checks the type of an event. Errors point to `field`.
#[doc(hidden)]
pub fn check_event_type(field: &str, kind: &str) -> Result<(), Rejection> {
    if kind.len() > limits::EVENT_TYPE_BYTES {
        let message = format!("the type has {} bytes, and the limit is {}", kind.len(), limits::EVENT_TYPE_BYTES);
        return Err(Rejection::new(Code::LimitExceeded, message).with_field(field));
    }
    if kind.is_empty() || kind.contains(|c: char| c.is_control() || c == '*') {
        return Err(invalid(field, "a type must not be empty, or contain * or control characters"));
    }
    Ok(())
}

impl Serialize for CloudEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("specversion", "1.0")?;
        for (name, value) in [("id", &self.id), ("source", &self.source), ("type", &self.kind)] {
            map.serialize_entry(name, value)?;
        }
        self.attributes.iter().try_for_each(|(name, value)| map.serialize_entry(name, value))?;
        if let Some(data) = &self.data {
            map.serialize_entry(if self.is_base64 { "data_base64" } else { "data" }, data)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for CloudEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Json::deserialize(deserializer)?;
        Self::read(Text::from(&json)).map_err(|rejection| serde::de::Error::custom(rejection.message))
    }
}
