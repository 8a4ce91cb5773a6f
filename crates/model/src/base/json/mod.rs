//! A JSON document carried as text, which the state machine stores without interpreting it.
//!
//! Parsing loses information: a number too precise for a double may be an id to its receiver. So nothing between the
//! sending and the receiving client may convert a document to parsed values and back.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bincode::{Decode, Encode};
use serde::de::{Error as _, MapAccess, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

mod check;
mod number;
mod text;

pub use check::{InvalidJson, MAX_DEPTH, check};
use number::decimal;
pub(crate) use number::map_numbers;
pub use text::{Fields, Text, object};

/// Any JSON value, stored as its text. Numbers, strings and field order stay as written. Only whitespace between tokens
/// is removed, so that a document fits on one line. Equality compares the text, and clones share it.
#[derive(Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Json(Arc<String>);

/// The private name under which serde_json passes a value's raw text.
const RAW: &str = "$serde_json::private::RawValue";

impl Json {
    pub fn from_value(value: &Value) -> Self {
        Self(Arc::new(value.to_string()))
    }

    pub fn null() -> Self {
        Self(Arc::new("null".to_owned()))
    }

    /// Serializes any value to JSON.
    pub fn of(value: &impl Serialize) -> serde_json::Result<Self> {
        let text = serde_json::to_string(value)?;
        // If a field is serialized twice, the last one wins.
        Self::from_str(&text).or_else(|_| Ok(Self::from_value(&serde_json::to_value(value)?)))
    }

    /// Builds an array without parsing its items. A missing item becomes `null`.
    pub fn list<'a>(items: impl IntoIterator<Item = Option<&'a Self>>) -> Self {
        let items: Vec<&str> = items.into_iter().map(|item| item.map_or("null", Self::as_str)).collect();
        Self(Arc::new(format!("[{}]", items.join(","))))
    }

    /// Returns the items of a list, and none for any other value.
    #[doc(hidden)]
    pub fn items(&self) -> Vec<Self> {
        let items = Text::from(self).items().unwrap_or_default();
        items.into_iter().map(|item| item.as_str().parse().unwrap_or_else(|_| Self::null())).collect()
    }

    /// Builds a JSON array of strings.
    pub fn from_names(names: &[String]) -> Self {
        Self::from_value(&names.into())
    }

    /// Returns the strings of a JSON array of strings, or an empty list for any other document.
    pub fn names(&self) -> Vec<String> {
        serde_json::from_str(&self.0).unwrap_or_default()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether two documents are equal, ignoring field order and the notation of numbers and strings.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self == other || self.canonical_value().is_some_and(|own| other.canonical_value() == Some(own))
    }

    /// Returns a text that equivalent documents share.
    pub(crate) fn canonical(&self) -> String {
        self.canonical_value().map_or_else(
            || self.as_str().to_owned(),
            |mut value| {
                value.sort_all_objects();
                value.to_string()
            },
        )
    }

    /// Parses the document for comparison. A double cannot hold every number, so each number becomes a canonical string
    /// with a NUL prefix that sets it apart from ordinary strings.
    fn canonical_value(&self) -> Option<Value> {
        let quoted = map_numbers(&self.0, |number| {
            let (is_negative, digits, power) = decimal(number);
            format!(r#""\u0000{is_negative} {digits} {power}""#)
        });
        serde_json::from_str(&quoted).ok()
    }
}

/// Returns whether there is no whitespace outside strings. This is much faster than looking at each character.
fn is_compact(text: &str) -> bool {
    if text.bytes().fold(u8::MAX, u8::min) > b' ' {
        return true;
    }
    let mut in_string = false;
    for part in text.split('"') {
        if !in_string && part.bytes().any(|byte| byte.is_ascii_whitespace()) {
            return false;
        }
        let escapes_quote = part.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
        in_string ^= !escapes_quote;
    }
    true
}

/// Removes whitespace outside strings.
fn compact(mut text: String) -> Json {
    if is_compact(&text) {
        return Json(Arc::new(text));
    }
    let mut in_string = false;
    let mut is_escaped = false;
    let keep = |c: char| {
        let escapes = in_string && !is_escaped && c == '\\';
        in_string ^= c == '"' && !is_escaped;
        is_escaped = escapes;
        in_string || !c.is_ascii_whitespace()
    };
    text.retain(keep);
    Json(Arc::new(text))
}

impl FromStr for Json {
    type Err = InvalidJson;

    /// Accepts only JSON that all parsers interpret the same way; see [`check()`].
    fn from_str(text: &str) -> Result<Self, InvalidJson> {
        check(text.as_bytes(), MAX_DEPTH).map(|text| compact(text.as_str().to_owned()))
    }
}

impl fmt::Debug for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text: &RawValue = serde_json::from_str(&self.0).map_err(S::Error::custom)?;
        text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(RAW, JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    /// Receives the raw text from serde_json.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        match map.next_entry::<String, String>()? {
            Some((name, text)) if name == RAW => Ok(compact(text)),
            _ => Err(A::Error::custom("expected the raw text of a JSON value")),
        }
    }

    /// Receives a value from a deserializer that has no raw text, or has already parsed it.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        Value::deserialize(deserializer).map(|value| Json::from_value(&value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Texts that change when they are parsed and serialized again.
    const TEXTS: [&str; 6] = [
        "1E+2",
        "-0",
        "18446744073709551616",
        "12345678901234567.89",
        r#"{"b":[1.0,1.00],"a":"\u0041\/"}"#,
        r#""a  \" b\\""#,
    ];

    #[test]
    fn text_is_preserved_except_for_whitespace() {
        for text in TEXTS {
            let json: Json = text.parse().unwrap();
            assert_eq!(json.as_str(), text);
            assert_eq!(serde_json::to_string(&json).unwrap(), text);
            assert_eq!(serde_json::from_str::<Json>(text).unwrap(), json);
            let nested = format!("{{\"a\": [ {text}\n]}}");
            let read: BTreeMap<String, Vec<Json>> = serde_json::from_str(&nested).unwrap();
            assert_eq!(read["a"], [json]);
        }
        let spaced: Json = " {\t\"a b\" : [ 1 ,\r\n 2 ] } ".parse().unwrap();
        assert_eq!(spaced.as_str(), r#"{"a b":[1,2]}"#);
    }

    #[test]
    fn whitespace_is_found_after_any_string() {
        for string in [r#""""#, r#""a b""#, r#""\" ""#, r#"" \\""#, r#""\\\" é""#] {
            let expected = format!("[{string},{string}]");
            assert!(is_compact(&expected), "{expected}");
            assert_eq!(format!("[{string},\n{string}]").parse::<Json>().unwrap().as_str(), expected);
        }
    }

    #[test]
    fn equivalence_ignores_field_order_and_notation() {
        let equivalent = |left: &str, right: &str| left.parse::<Json>().unwrap().is_equivalent(&right.parse().unwrap());
        for (left, right) in [
            (r#"{"a":1,"b":[2,{"c":3,"d":null}]}"#, r#"{"b":[2.0,{"d":null,"c":3e0}],"a":1.00}"#),
            ("1E+2", "100"),
            ("-0", "0"),
            ("18446744073709551616", "1844674407370955161.6e1"),
            (r#""\u0041\/""#, r#""A/""#),
        ] {
            assert!(equivalent(left, right) && equivalent(right, left), "{left} {right}");
        }
        for (left, right) in [
            ("18446744073709551616", "18446744073709551617"),
            ("1", "-1"),
            ("1", r#""1""#),
            ("[1,2]", "[2,1]"),
            (r#"{"a":1}"#, r#"{"a":1,"b":null}"#),
            ("null", "false"),
        ] {
            assert!(!equivalent(left, right) && !equivalent(right, left), "{left} {right}");
        }
    }

    #[test]
    fn parsed_values_convert_to_and_from_json() {
        let value = serde_json::json!({"a": [1.5, "b"]});
        assert_eq!(serde_json::from_value::<Json>(value.clone()).unwrap(), Json::from_value(&value));
        assert_eq!(serde_json::to_value(Json::from_value(&value)).unwrap(), value);
        #[derive(Deserialize)]
        #[serde(tag = "is", rename_all = "snake_case")]
        enum Buffered {
            This { json: Json },
        }
        let Buffered::This { json } = serde_json::from_str(r#"{"json": {"a": [1.5, "b"]}, "is": "this"}"#).unwrap();
        assert_eq!(json, Json::from_value(&value));
    }

    #[test]
    fn the_last_duplicate_field_wins_when_serializing() {
        #[derive(Serialize)]
        struct Both {
            a: u8,
            #[serde(flatten)]
            more: BTreeMap<String, u8>,
        }
        let both = |name: &str| Json::of(&Both { a: 1, more: [(name.to_owned(), 2)].into() }).unwrap();
        assert_eq!((both("a").as_str(), both("b").as_str()), (r#"{"a":2}"#, r#"{"a":1,"b":2}"#));
    }
}
