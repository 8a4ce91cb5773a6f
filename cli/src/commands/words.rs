//! Argument parsers, mainly for fixed lists of values, which appear in the help and in shell completions.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::de::DeserializeOwned;

/// Returns a parser that accepts one of `words`, and deserializes it as `T`.
pub fn words<T>(words: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|given| {
        // An argument may ignore case, but deserialization does not.
        let word = words.iter().find(|word| word.eq_ignore_ascii_case(&given)).copied().unwrap_or(&given);
        serde_json::from_value(word.into())
    })
}

/// Parses `key=value`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected key=value")?;
    Ok((key.into(), value.into()))
}

/// Parses `Name: value`.
pub fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once(':').ok_or("expected 'Name: value'")?;
    Ok((name.trim().into(), value.trim().into()))
}

/// Quotes text for a shell, if it needs that.
pub fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Formats a count with a regular noun, such as `1 task` or `2 tasks`.
pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub const DST: &[&str] = &["vixie", "skip", "twice"];
pub const METHODS: &[&str] = &["POST", "GET", "PUT", "PATCH", "DELETE"];
pub const OVERLAP: &[&str] = &["allow", "skip", "buffer_one", "buffer_all", "cancel_other"];
pub const CATCH_UP: &[&str] = &["fire_once", "fire_all", "skip"];
pub const DELIVERY: &[&str] = &["at_least_once", "at_most_once"];
pub const ABSENT: &[&str] = &["leave_out", "wait", "fail"];
pub const DEDUP: &[&str] = &["reject", "replace", "extend"];
pub const ON_FINISH: &[&str] = &["keep", "delete"];
pub const TASK_STATES: &[&str] = &["active", "paused", "finished"];
pub const RUN_STATES: &[&str] =
    &["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"];

#[cfg(test)]
mod tests {
    use campanile_model::{
        CatchUpPolicy, DedupMode, Delivery, Dst, HttpMethod, OnFinish, Overlap, RunState, TaskStatus,
    };

    use super::*;

    fn assert_all_parse<T: DeserializeOwned>(words: &[&str]) {
        for word in words {
            let parsed: Result<T, _> = serde_json::from_value((*word).into());
            assert!(parsed.is_ok(), "{word}");
        }
    }

    #[test]
    fn every_offered_value_parses() {
        assert_all_parse::<Dst>(DST);
        assert_all_parse::<HttpMethod>(METHODS);
        assert_all_parse::<Overlap>(OVERLAP);
        assert_all_parse::<CatchUpPolicy>(CATCH_UP);
        assert_all_parse::<Delivery>(DELIVERY);
        assert_all_parse::<DedupMode>(DEDUP);
        assert_all_parse::<OnFinish>(ON_FINISH);
        assert_all_parse::<TaskStatus>(TASK_STATES);
        assert_all_parse::<RunState>(RUN_STATES);
    }
}
