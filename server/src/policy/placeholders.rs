//! Fills a run's values into the placeholders of a target that has `templates`.
//!
//! Whoever may trigger the task chooses the values, so they stay text: a value is never expanded again, and one that
//! would change the structure around it fails the run. Errors name the placeholder and never quote the value.

use campanile_model::secrets::parts;
use campanile_model::text::percent_encode;
use campanile_model::{Json, TaskName, TaskSpec, Timestamp, limits, templates};
use serde_json::Value;

/// The first words of the placeholders that can be filled.
pub const ROOTS: [&str; 6] = ["payload", "scheduled_at", "scheduled_unix", "labels", "task", "namespace"];

/// Returns `path` if a part of a text is `{{ path }}` and does not refer to a secret. Other text in double braces, such
/// as `{{.Id}}`, is left to the program or receiver.
pub fn path_of(part: &str) -> Option<&str> {
    let path = part.strip_prefix("{{")?.strip_suffix("}}")?.trim();
    Some(path).filter(|path| path.starts_with(char::is_alphabetic) && !path.starts_with("secrets."))
}

/// Returns the paths of a text's placeholders.
pub fn paths(text: &str) -> impl Iterator<Item = &str> {
    parts(text).into_iter().filter_map(|(part, _)| path_of(part))
}

/// The values of one run.
pub struct Values(Value);

impl Values {
    pub fn new(spec: &TaskSpec, namespace: &str, task: &str, payload: Option<&Json>, at: Timestamp) -> Self {
        let task = TaskName { namespace: namespace.to_owned(), name: task.to_owned() };
        let mut values = templates::values(spec, &task, payload);
        values["scheduled_at"] = at.to_string().into();
        values["scheduled_unix"] = at.as_millis().div_euclid(1000).into();
        Self(values)
    }

    /// Fills a text. `write` turns a value into what is inserted, or says what is wrong with it.
    fn fill(
        &self,
        text: &str,
        max_bytes: usize,
        write: impl Fn(String) -> Result<String, &'static str>,
    ) -> Result<String, String> {
        let mut filled = String::new();
        for (part, _) in parts(text) {
            let Some(path) = path_of(part) else {
                filled.push_str(part);
                continue;
            };
            filled.push_str(&write(templates::lookup(path, &self.0)?).map_err(|why| format!("{path} {why}"))?);
            if filled.len() > max_bytes {
                return Err(format!("{path} is too long: the limit is {max_bytes} bytes"));
            }
        }
        Ok(filled)
    }

    pub fn url(&self, url: &str) -> Result<String, String> {
        let fill = |text| self.fill(text, limits::URL_BYTES, |value| Ok(percent_encode(&value)));
        let filled = fill(url).map_err(|why| format!("cannot fill the URL: {why}"))?;
        // Each placeholder becomes `{`, which a URL cannot have, so that both texts have the same segments.
        let marked = self.fill(url, usize::MAX, |_| Ok("{".to_owned()))?;
        let segments = |url: &str| -> Vec<String> {
            let path = url.split(['?', '#']).next().unwrap_or_default();
            path.split('/').map(|segment| segment.to_ascii_lowercase().replace("%2e", ".")).collect()
        };
        for (marked, segment) in segments(&marked).into_iter().zip(segments(&filled)) {
            let name = segment.split(';').next().unwrap_or_default();
            if marked.contains('{') && !marked.starts_with(';') && matches!(name, "" | "." | "..") {
                return Err("cannot fill the URL: a segment of its path would be empty, `.` or `..`".to_owned());
            }
        }
        Ok(filled)
    }

    pub fn header(&self, name: &str, text: &str) -> Result<String, String> {
        let write = |value: String| match &value {
            text if text.contains(char::is_control) => Err("has a line break or another control character"),
            text if name.eq_ignore_ascii_case("cookie") && text.contains(';') => Err("has a `;`, which ends a cookie"),
            _ => Ok(value),
        };
        self.fill(text, limits::HEADER_BYTES, write).map_err(|why| format!("cannot fill the header {name}: {why}"))
    }

    pub fn variable(&self, name: &str, text: &str) -> Result<String, String> {
        let filled = self.fill(text, limits::EXEC_BYTES, without_zero_byte);
        filled.map_err(|why| format!("cannot fill the variable {name}: {why}"))
    }

    pub fn arguments(&self, argv: &[String]) -> Result<Vec<String>, String> {
        let fill = |(index, text): (usize, &String)| {
            let filled = self.fill(text, limits::EXEC_BYTES, without_zero_byte);
            let filled = filled.map_err(|why| format!("cannot fill argument {index}: {why}"))?;
            if filled.starts_with('-') && !text.starts_with('-') && !argv[..index].iter().any(|text| text == "--") {
                return Err(format!(
                    "cannot fill argument {index}: it would start with `-` and be read as an option; put `--` before it"
                ));
            }
            Ok(filled)
        };
        argv.iter().enumerate().map(fill).collect()
    }

    pub fn topic(&self, topic: &str) -> Result<String, String> {
        let is_special = |c: char| c.is_whitespace() || c.is_control() || "./*>#+$".contains(c);
        let write = |value: String| match &value {
            text if text.is_empty() => Err("is empty"),
            text if text.contains(is_special) => Err("has a space, a separator or a wildcard (. / * > # + $)"),
            _ => Ok(value),
        };
        self.fill(topic, limits::TOPIC_BYTES, write).map_err(|why| format!("cannot fill the topic: {why}"))
    }
}

fn without_zero_byte(value: String) -> Result<String, &'static str> {
    if value.contains('\0') { Err("has a zero byte") } else { Ok(value) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, queue_task};

    fn values(value: Value) -> Values {
        let payload = Json::from_value(&json!({ "x": value, "other": "unseen" }));
        Values::new(&queue_task(), "default", "mail", Some(&payload), at(0))
    }

    #[test]
    fn values_in_a_url_are_percent_encoded_and_not_expanded_again() {
        let url = values("a/b?c=d&e #é{{ payload.other }}".into()).url("http://a/{{ payload.x }}?q={{payload.x}}");
        let encoded = "a%2Fb%3Fc%3Dd%26e%20%23%C3%A9%7B%7B%20payload.other%20%7D%7D";
        assert_eq!(url.unwrap(), format!("http://a/{encoded}?q={encoded}"));
        let url = values(json!(true)).url("http://a/{{ task }}?at={{ scheduled_at }}&s={{ scheduled_unix }}");
        assert_eq!(url.unwrap(), "http://a/mail?at=2001-09-09T01%3A47%3A00.000Z&s=1000000020");
    }

    #[test]
    fn long_numbers_keep_their_digits() {
        let payload = r#"{"x": 12345678901234567890123}"#.parse().unwrap();
        let values = Values::new(&queue_task(), "default", "mail", Some(&payload), at(0));
        assert_eq!(values.url("http://a/{{ payload.x }}").unwrap(), "http://a/12345678901234567890123");
    }

    #[test]
    fn a_value_cannot_make_a_segment_empty_or_a_dot_segment() {
        let cases = [("", ""), ("", "."), ("", ".."), (".", "."), (".", ""), ("%2E", ".")];
        for (before, value) in cases {
            for after in ["", "/b", "?c", ";d"] {
                let url = format!("http://a/{before}{{{{ payload.x }}}}{after}");
                assert!(values(value.into()).url(&url).unwrap_err().contains("segment"), "{url} with {value:?}");
            }
        }
        assert_eq!(values("..".into()).url("http://a//../?{{ payload.x }}").unwrap(), "http://a//../?..");
        assert_eq!(values("...".into()).url("http://a/{{ payload.x }}").unwrap(), "http://a/...");
    }

    #[test]
    fn missing_and_structured_values_are_errors() {
        for (value, why) in [(json!(null), "is missing"), (json!([1]), "must be a string"), (json!({}), "must be a")] {
            let error = values(value).url("http://a/{{ payload.x }}").unwrap_err();
            assert!(error.starts_with(&format!("cannot fill the URL: payload.x {why}")), "{error}");
        }
        assert!(values("x".repeat(3000).into()).url("http://a/{{ payload.x }}").unwrap_err().contains("too long"));
    }

    #[test]
    fn a_value_cannot_add_a_header_or_a_cookie() {
        for (name, value) in [("x-a", "1\r\nx-b: 2"), ("x-a", "1\n"), ("Cookie", "1; admin=1")] {
            assert!(values(value.into()).header(name, "a={{ payload.x }}").is_err(), "{value:?}");
        }
        assert_eq!(values("1; é".into()).header("x-a", "a={{ payload.x }} {{.Id}}").unwrap(), "a=1; é {{.Id}}");
    }

    #[test]
    fn a_value_becomes_an_option_only_after_two_dashes() {
        let fill = |value: &str, argv: &[&str]| {
            values(value.into()).arguments(&Vec::from_iter(argv.iter().map(|text| (*text).to_owned())))
        };
        for (value, argument) in [("-rf", "{{ payload.x }}"), ("", "{{ payload.x }}-rf"), ("--", "{{ payload.x }}")] {
            assert!(fill(value, &["/bin/rm", argument, "--"]).unwrap_err().contains("read as an option"));
        }
        assert_eq!(fill("-rf", &["/bin/rm", "--", "{{ payload.x }}"]).unwrap(), ["/bin/rm", "--", "-rf"]);
        assert_eq!(fill("-a b", &["/bin/x", "--to={{ payload.x }}"]).unwrap(), ["/bin/x", "--to=-a b"]);
        assert!(fill("a\0", &["/bin/x", "{{ payload.x }}"]).unwrap_err().contains("zero byte"));
    }

    #[test]
    fn a_value_stays_one_level_of_a_topic() {
        for value in ["", "a.b", "a/b", "*", ">", "#", "+", "$SYS", "a b", "a\n"] {
            assert!(values(value.into()).topic("orders.{{ payload.x }}").is_err(), "{value:?}");
        }
        assert_eq!(values("eu-1".into()).topic("orders.{{ payload.x }}").unwrap(), "orders.eu-1");
    }
}
