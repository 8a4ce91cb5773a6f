//! A deserializer over JSON text that gives [`Json`] fields their raw text and all other fields their parsed value.

use std::collections::BTreeMap;
use std::collections::btree_map::IntoIter;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::value::RawValue;
use serde_json::{Error, Value};

use super::number::is_exact;
use super::{Json, RAW};

/// The text of one value in a document that passed [`check`](super::check).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Text<'a>(&'a str);

/// The fields of an object, by name.
pub type Fields<'a> = BTreeMap<String, Text<'a>>;

/// Returns a deserializer for an object with these fields.
pub fn object(fields: Fields<'_>) -> MapDeserializer<'_, IntoIter<String, Text<'_>>, Error> {
    MapDeserializer::new(fields.into_iter())
}

impl<'a> Text<'a> {
    pub fn of(text: &'a str) -> Self {
        Self(text.trim_ascii())
    }

    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the fields, if the value is an object.
    pub fn fields(self) -> Option<Fields<'a>> {
        if self.0.starts_with('{') { serde_json::from_str(self.0).ok() } else { None }
    }

    /// Returns an object's fields in the order in which they are written, or `None` for any other value.
    pub fn entries(self) -> Option<Vec<(String, Self)>> {
        let mut entries: Vec<_> = self.fields()?.into_iter().collect();
        // Each value is a slice of this text.
        entries.sort_by_key(|(_, value)| value.0.as_ptr());
        Some(entries)
    }

    /// Returns the items, if the value is an array.
    pub fn items(self) -> Option<Vec<Self>> {
        if self.0.starts_with('[') { serde_json::from_str(self.0).ok() } else { None }
    }

    pub fn read<T: DeserializeOwned>(self) -> serde_json::Result<T> {
        T::deserialize(self)
    }

    /// Returns the content of a string that has no escapes.
    fn plain_string(self) -> Option<&'a str> {
        let content = self.0.strip_prefix('"')?.strip_suffix('"')?;
        content.bytes().all(|byte| byte >= b' ' && byte != b'\\' && byte != b'"').then_some(content)
    }

    /// Parses a scalar. Rejects a number that cannot be represented exactly.
    fn scalar(self) -> serde_json::Result<Value> {
        if self.0.starts_with(|c: char| c == '-' || c.is_ascii_digit()) && !is_exact(self.0) {
            return Err(Error::custom(format_args!("the number {} cannot be kept exactly", self.0)));
        }
        let value: Value = serde_json::from_str(self.0)?;
        // JSON has one number type: 3.0 is the integer 3, and some programs write it that way.
        let integer = value
            .as_f64()
            .filter(|number| value.is_f64() && number.fract() == 0.0 && number.abs() < EXACT_INTEGER_LIMIT);
        Ok(integer.map_or(value, |integer| (integer as i64).into()))
    }
}

/// A double represents every integer below this (2^53).
const EXACT_INTEGER_LIMIT: f64 = 9_007_199_254_740_992.0;

impl<'a> From<&'a Json> for Text<'a> {
    fn from(json: &'a Json) -> Self {
        Self(json.as_str())
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Text<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&'a RawValue>::deserialize(deserializer).map(|text| Self(text.get()))
    }
}

impl<'de> IntoDeserializer<'de, Error> for Text<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Deserializes like a [`Value`], except that it preserves raw text and rejects an array in place of a struct.
impl<'de> Deserializer<'de> for Text<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(fields) = self.fields() {
            return object(fields).deserialize_any(visitor);
        }
        if let Some(text) = self.plain_string() {
            return visitor.visit_borrowed_str(text);
        }
        match self.items() {
            Some(items) => SeqDeserializer::<_, Error>::new(items.into_iter()).deserialize_any(visitor),
            None => self.scalar()?.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0 == "null" { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        if name == RAW {
            return serde_json::Deserializer::from_str(self.0).deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    /// Rejects arrays, which serde would read as the struct's fields in order. No client intends that.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.0.starts_with('[') {
            return Err(Error::custom("expected an object, found an array"));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.fields() {
            Some(fields) if fields.len() == 1 => visitor.visit_enum(MapAccessDeserializer::new(object(fields))),
            Some(_) => Err(Error::invalid_value(Unexpected::Map, &"map with a single key")),
            None => self.scalar()?.deserialize_enum(name, variants, visitor),
        }
    }

    /// Visits the fields in the order in which they are written.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.entries() {
            Some(entries) => MapDeserializer::<_, Error>::new(entries.into_iter()).deserialize_any(visitor),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct identifier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Choice {
        Nothing,
        Much { more: Json, factor: f64 },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Document {
        what: Vec<Choice>,
        json: Option<Json>,
        none: Option<Json>,
    }

    #[test]
    fn json_fields_keep_their_text_and_others_are_parsed() {
        let text = r#" {"none": null, "json": 1E+2, "other": 0.12345678901234567890,
            "what": ["nothing", {"much": {"more": [ -0 ], "factor": 1.5}}]} "#;
        let json = |text: &str| text.parse::<Json>().unwrap();
        let what = vec![Choice::Nothing, Choice::Much { more: json("[-0]"), factor: 1.5 }];
        assert_eq!(Text::of(text).read::<Document>().unwrap(), Document { what, json: Some(json("1E+2")), none: None });
    }

    #[test]
    fn integers_are_accepted_in_any_notation() {
        let read = |text| Text::of(text).read::<i8>().ok();
        assert_eq!([read("3.0"), read("-1E+2"), read("3.5"), read("1e3")], [Some(3), Some(-100), None, None]);
        assert_eq!(Text::of("2.0").read::<f64>().unwrap(), 2.0);
    }

    #[test]
    fn errors_describe_the_mismatch() {
        for (text, expected) in [
            ("[]", "expected an object, found an array"),
            (r#"{"what": [[]]}"#, "expected string or map"),
            (r#"{"what": [{}]}"#, "expected map with a single key"),
            (r#"{"what": ["little"]}"#, "unknown variant `little`"),
            (r#"{"what": [{"much": {"more": 1, "factor": 0.12345678901234567890}}]}"#, "cannot be kept exactly"),
            (r#"{"what": 7}"#, "invalid type: integer `7`, expected a sequence"),
            (r#"{"json": 7}"#, "missing field `what`"),
        ] {
            let error = Text::of(text).read::<Document>().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains(" at line "), "{text}: {error}");
        }
    }
}
