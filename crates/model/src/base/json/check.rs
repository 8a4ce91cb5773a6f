//! Validates that a JSON text means the same to every parser.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{RAW, Text};

/// The deepest nesting of arrays and objects that all parsers accept.
pub const MAX_DEPTH: usize = 127;

/// Why a JSON text is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJson {
    #[error("invalid JSON: {0}")]
    NotJson(String),
    #[error("nested deeper than {0} levels")]
    TooDeep(usize),
    /// A duplicate field, with its path (`schedules[0].every`). Parsers disagree on which of the two values to keep.
    #[error("duplicate field {0:?}")]
    Repeated(String),
    /// A field name that serde_json would take as its marker for raw text.
    #[error("the field name {0:?} is reserved")]
    Reserved(String),
    /// A number beyond the range of a double, for which many parsers reject the whole enclosing document. If the text
    /// is an object, holds the name of the top-level field.
    #[error("a number is larger than any double-precision float; send it as a string")]
    TooLarge(Option<String>),
}

impl InvalidJson {
    /// Returns the invalid field, if the error is about one.
    pub fn field(&self) -> Option<&str> {
        match self {
            Self::Repeated(field) | Self::Reserved(field) | Self::TooLarge(Some(field)) => Some(field),
            Self::NotJson(_) | Self::TooDeep(_) | Self::TooLarge(None) => None,
        }
    }
}

/// Checks that `text` is JSON, is nested at most `max_depth` deep, and has no duplicate fields (RFC 8259, section 4).
/// Numbers may have any number of digits.
pub fn check(text: &[u8], max_depth: usize) -> Result<Text<'_>, InvalidJson> {
    let text = std::str::from_utf8(text).map_err(|error| InvalidJson::NotJson(error.to_string()))?;
    match serde_json::from_str::<Depth>(text) {
        Ok(Depth(depth)) if depth <= max_depth => Ok(Text::of(text)),
        Ok(_) => Err(InvalidJson::TooDeep(max_depth)),
        Err(error) => Err(classify_error(Text::of(text), &error.to_string(), max_depth)),
    }
}

/// Converts a serde_json error message into an [`InvalidJson`].
fn classify_error(text: Text<'_>, error: &str, max_depth: usize) -> InvalidJson {
    match error.strip_prefix(DUPLICATE_PREFIX).and_then(|rest| rest.split('\u{0}').next()) {
        Some(field) if field.ends_with(RAW) => InvalidJson::Reserved(RAW.to_owned()),
        Some(field) => InvalidJson::Repeated(field.to_owned()),
        None if error.starts_with("recursion limit") => InvalidJson::TooDeep(max_depth),
        None if error.starts_with("number out of range") => {
            let is_invalid = |value: &Text<'_>| serde_json::from_str::<Depth>(value.as_str()).is_err();
            let invalid = text.fields().into_iter().flatten().find(|(_, value)| is_invalid(value));
            InvalidJson::TooLarge(invalid.map(|(name, _)| name))
        }
        None => InvalidJson::NotJson(error.to_owned()),
    }
}

/// The prefix of the error message in which [`Depth`] reports a duplicate field.
const DUPLICATE_PREFIX: &str = "repeated: ";

/// Prepends `segment` to the path in a duplicate-field error. Other errors pass through.
fn prepend_path<E: serde::de::Error>(segment: fmt::Arguments<'_>, error: E) -> E {
    let text = error.to_string();
    match text.strip_prefix(DUPLICATE_PREFIX).and_then(|rest| rest.split_once('\u{0}')) {
        Some((inner, _)) => {
            let dot = if inner.starts_with('[') { "" } else { "." };
            E::custom(format_args!("{DUPLICATE_PREFIX}{segment}{dot}{inner}\u{0}"))
        }
        None => error,
    }
}

/// The nesting depth of a value. Deserializing it fails on a duplicate field.
struct Depth(usize);

impl<'de> Deserialize<'de> for Depth {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DepthVisitor)
    }
}

/// Borrowed from the text, unless it has escapes.
#[derive(Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

struct DepthVisitor;

impl<'de> Visitor<'de> for DepthVisitor {
    type Value = Depth;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Depth, E> {
        Ok(Depth(0))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Depth, E> {
        Ok(Depth(0))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Depth, E> {
        Ok(Depth(0))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Depth, E> {
        Ok(Depth(0))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Depth, E> {
        Ok(Depth(0))
    }

    fn visit_str<E>(self, _: &str) -> Result<Depth, E> {
        Ok(Depth(0))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Depth, A::Error> {
        let mut deepest = 0;
        let mut index = 0;
        while let Some(Depth(depth)) =
            items.next_element().map_err(|error| prepend_path(format_args!("[{index}]"), error))?
        {
            deepest = depth.max(deepest);
            index += 1;
        }
        Ok(Depth(deepest + 1))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Depth, A::Error> {
        let mut deepest = 0;
        let mut seen = BTreeSet::new();
        while let Some(field) = fields.next_key::<FieldName<'de>>()?.map(|FieldName(name)| name) {
            // The reserved name is reported like a duplicate, on its first occurrence.
            if seen.contains(&field) || field == RAW {
                return Err(serde::de::Error::custom(format_args!("{DUPLICATE_PREFIX}{field}\u{0}")));
            }
            let Depth(depth) = fields.next_value().map_err(|error| prepend_path(format_args!("{field}"), error))?;
            seen.insert(field);
            deepest = depth.max(deepest);
        }
        Ok(Depth(deepest + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(text: &str) -> Result<&str, String> {
        check(text.as_bytes(), 3).map(Text::as_str).map_err(|error| error.to_string())
    }

    #[test]
    fn ambiguous_or_invalid_json_is_rejected() {
        for valid in ["{}", r#"{"a": 1, "b": {"a": 2}}"#, "[-1E-999, 18446744073709551616]", "[[[]]]"] {
            assert_eq!(checked(valid), Ok(valid));
        }
        for (text, expected) in [
            (r#"{"b": 1, "b": 2}"#, "duplicate field \"b\""),
            (r#"{"a": [{}, {"b": 1, "c": 2, "b": 3}]}"#, "duplicate field \"a[1].b\""),
            (r#"{"a": {"\u0024serde_json::private::RawValue": "[1,2]"}}"#, "the field name \"$serde_json"),
            ("[[[[]]]]", "nested deeper than 3 levels"),
            ("[".repeat(200).as_str(), "nested deeper than 3 levels"),
            ("{no json", "invalid JSON"),
            ("[1e999]", "a number is larger"),
            ("[1] 2", "invalid JSON"),
            (r#""\ud800""#, "invalid JSON"),
            ("", "invalid JSON"),
        ] {
            assert!(checked(text).is_err_and(|why| why.starts_with(expected)), "{text}: {:?}", checked(text));
        }
        assert!(matches!(check(b"\"\xff\"", 1), Err(InvalidJson::NotJson(_))));
        assert_eq!(check(br#"{"a": 1, "b": [1e999]}"#, 3), Err(InvalidJson::TooLarge(Some("b".into()))));
    }
}
