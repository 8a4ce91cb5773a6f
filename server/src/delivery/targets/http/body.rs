//! Encodes a payload as the body of a webhook.

use campanile_model::json::Text;
use campanile_model::text::percent_encode;
use campanile_model::{BodyFormat, Json, limits};

pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// Returns the body and its content type.
pub(super) fn encode(payload: &Json, format: BodyFormat) -> Result<(String, &'static str), String> {
    let json = Text::of(payload.as_str());
    match (format, json.entries()) {
        (BodyFormat::Text, _) => Ok((plain(json), "text/plain; charset=utf-8")),
        (BodyFormat::Form, Some(entries)) => {
            let mut form = String::new();
            entries.into_iter().try_for_each(|(name, value)| add_value(&mut form, &name, value))?;
            Ok((form, FORM))
        }
        (BodyFormat::Form, None) => match json.read() {
            Ok(form) => Ok((form, FORM)),
            Err(_) => Err("a form body needs a payload that is an object, or a string that is encoded".to_owned()),
        },
        _ => Ok((payload.as_str().to_owned(), "application/json")),
    }
}

/// Returns a string's text, or any other value's JSON.
fn plain(json: Text<'_>) -> String {
    json.read().unwrap_or_else(|_| json.as_str().to_owned())
}

pub(super) fn add_field(form: &mut String, name: &str, value: &str) {
    let separator = if form.is_empty() { "" } else { "&" };
    form.extend([separator, &percent_encode(name), "=", &percent_encode(value)]);
}

/// Adds a value to a form. A list of plain values repeats the name, nested values are named as in `a[b][0][c]`, and
/// `null` is left out.
fn add_value(form: &mut String, name: &str, value: Text<'_>) -> Result<(), String> {
    if let Some(entries) = value.entries() {
        return entries.into_iter().try_for_each(|(key, value)| add_value(form, &format!("{name}[{key}]"), value));
    }
    if let Some(items) = value.items() {
        let is_nested = items.iter().any(|item| item.as_str().starts_with(['{', '[']));
        let name = |index| if is_nested { format!("{name}[{index}]") } else { name.to_owned() };
        return items.into_iter().enumerate().try_for_each(|(index, item)| add_value(form, &name(index), item));
    }
    if value.as_str() != "null" {
        add_field(form, name, &plain(value));
    }
    if form.len() > limits::FORM_BYTES {
        return Err(format!("the payload makes a form of more than {} bytes", limits::FORM_BYTES));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(payload: &str, format: BodyFormat) -> Result<String, String> {
        encode(&payload.parse().unwrap(), format).map(|(body, _)| body)
    }

    #[test]
    fn a_form_has_the_fields_of_the_payload() {
        let cases = [
            (
                r#"{"a": "x&y=z é+", "b": 12345678901234567890, "c": true, "d": null}"#,
                "a=x%26y%3Dz%20%C3%A9%2B&b=12345678901234567890&c=true",
            ),
            (r#"{"to": [1, "2"]}"#, "to=1&to=2"),
            (r#"{"a": {"b": [{"c": 1}]}}"#, "a%5Bb%5D%5B0%5D%5Bc%5D=1"),
            (r#""a=1&b=2""#, "a=1&b=2"),
            ("{}", ""),
        ];
        for (payload, form) in cases {
            assert_eq!(body(payload, BodyFormat::Form).unwrap(), form);
        }
        assert!(body("[1]", BodyFormat::Form).unwrap_err().contains("an object"));
    }

    #[test]
    fn a_form_cannot_grow_without_bound() {
        let payload = format!(r#"{{"{}": [{}1]}}"#, "n".repeat(10_000), "1,".repeat(1000));
        assert!(body(&payload, BodyFormat::Form).unwrap_err().contains("more than"));
    }

    #[test]
    fn text_has_no_quotes() {
        assert_eq!(body(r#""<a>\"b\"\n</a>""#, BodyFormat::Text).unwrap(), "<a>\"b\"\n</a>");
        assert_eq!(body(r#"{"a":1}"#, BodyFormat::Text).unwrap(), r#"{"a":1}"#);
        assert_eq!(body(r#""a""#, BodyFormat::Json).unwrap(), r#""a""#);
    }
}
