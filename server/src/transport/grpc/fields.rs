//! Converts the kinds of fields that several messages have. In a request, an empty string or zero means "not set".

use campanile_model::api::{StepContext, Triggered};
use campanile_model::json::{MAX_DEPTH, check};
use campanile_model::{Code, Json, Millis, Part, Timestamp, limits};
use campanile_proto::v1 as pb;

use crate::definition::json_errors::invalid_json;
use crate::service::{ServiceError, ServiceResult, check_count};
use crate::transport::common::extract;

pub fn optional(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Returns a value as text, or an empty string.
pub fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Parses JSON text. `levels_around` is how deep the same value sits in a body of the HTTP API.
pub fn read_json(field: &str, text: &str, levels_around: usize) -> ServiceResult<Option<Json>> {
    if text.is_empty() {
        return Ok(None);
    }
    let json = check(text.as_bytes(), MAX_DEPTH - levels_around).and_then(|json| json.as_str().parse::<Json>());
    let json = json.map_err(|error| invalid_json(error).with_field(field))?;
    Ok(Some(json).filter(|json| *json != Json::null()))
}

pub fn json_text(json: Option<Json>) -> String {
    json.map(|json| json.as_str().to_owned()).unwrap_or_default()
}

/// Reads a duration, rounded up to milliseconds.
pub fn read_duration(field: &str, duration: Option<prost_types::Duration>) -> ServiceResult<Option<Millis>> {
    let Some(prost_types::Duration { seconds, nanos }) = duration else { return Ok(None) };
    let (Ok(seconds), Ok(nanos)) = (u64::try_from(seconds), u64::try_from(nanos)) else {
        return Err(ServiceError::field(Code::InvalidField, field, "the duration is negative"));
    };
    let millis = seconds.saturating_mul(1000).saturating_add(nanos.div_ceil(1_000_000));
    // The text form has the range that the rest of the node expects.
    let checked = format!("{millis}ms").parse::<Millis>();
    checked.map(Some).map_err(|error| ServiceError::field(Code::LimitExceeded, field, error.to_string()))
}

pub fn duration(span: Millis) -> Option<prost_types::Duration> {
    span.to_std().try_into().ok()
}

pub fn timestamp(at: Timestamp) -> prost_types::Timestamp {
    let millis = at.as_millis();
    prost_types::Timestamp { seconds: millis.div_euclid(1000), nanos: millis.rem_euclid(1000) as i32 * 1_000_000 }
}

/// Reads an instant, rounded down to milliseconds.
pub fn read_timestamp(field: &str, at: Option<prost_types::Timestamp>) -> ServiceResult<Option<Timestamp>> {
    let Some(prost_types::Timestamp { seconds, nanos }) = at else { return Ok(None) };
    let at = Timestamp::from_millis(seconds.saturating_mul(1000).saturating_add(i64::from(nanos) / 1_000_000));
    if at.to_jiff().is_none() || !(0..1_000_000_000).contains(&nanos) {
        return Err(ServiceError::field(Code::InvalidField, field, "this is not a valid timestamp"));
    }
    Ok(Some(at))
}

/// Reads an enum whose zero means "not set".
pub fn read_enum<E: TryFrom<i32>>(field: &str, number: i32) -> ServiceResult<E> {
    E::try_from(number).map_err(|_| ServiceError::field(Code::InvalidField, field, format!("{number} is not a value")))
}

/// The page that a list request asks for.
pub struct Paging {
    /// Names the list and its filters, so that a page token fits no other.
    list: String,
    pub max: usize,
    pub after: Option<Vec<u8>>,
}

impl Paging {
    pub fn new(list: String, size: u32, token: String) -> ServiceResult<Self> {
        let after = extract::page_position(&list, optional(token).as_deref())?;
        Ok(Self { list, max: page_size(size)?, after })
    }

    pub fn next_token(&self, position: Option<Vec<u8>>) -> String {
        text(position.map(|position| extract::page_token(&self.list, &position)))
    }
}

pub fn page_size(size: u32) -> ServiceResult<usize> {
    check_count("page_size", size as usize, limits::PAGE_ITEMS)?;
    Ok(extract::page_size((size > 0).then_some(size as usize)))
}

/// Makes an error name a field as the message does. The service uses the names of the HTTP API.
pub fn rename_field(http: &'static str, grpc: &'static str) -> impl Fn(ServiceError) -> ServiceError {
    move |error| if error.0.field.as_deref() == Some(http) { error.0.with_field(grpc).into() } else { error }
}

pub fn started_run(triggered: &Triggered) -> pb::StartedRun {
    pb::StartedRun {
        id: triggered.run.to_string(),
        occurrence_id: triggered.occurrence_id.to_string(),
        deduplicated: triggered.deduplicated,
        repeated: triggered.repeated,
        due_at: triggered.due_at.map(timestamp),
    }
}

pub fn step_context(context: StepContext) -> pb::StepContext {
    let StepContext { task, run, step, item, undo, .. } = context;
    pb::StepContext { task, run: run.to_string(), step, item, undo }
}

pub fn part(part: Part) -> pb::Part {
    pb::Part { of: part.of.to_string(), index: part.index, total: part.total }
}

/// Converts between two enums whose variants have the same names, and returns the number of the gRPC value.
macro_rules! same_variant {
    ($value:expr, $from:ident => $to:ident: $($variant:ident)|+) => {
        i32::from(match $value {
            $($from::$variant => campanile_proto::v1::$to::$variant,)+
            #[allow(unreachable_patterns, reason = "some of the enums are not exhaustive")]
            _ => campanile_proto::v1::$to::Unspecified,
        })
    };
}
pub(super) use same_variant;
