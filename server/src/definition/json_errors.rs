//! Turns JSON errors into messages for users: what is wrong, where, and what is expected. serde's own messages name
//! Rust types.

use campanile_model::json::InvalidJson;
use campanile_model::{Code, Rejection};

/// Builds the rejection for a body that is not acceptable JSON.
pub fn invalid_json(error: InvalidJson) -> Rejection {
    match &error {
        InvalidJson::NotJson(why) => Rejection::new(Code::MalformedJson, format!("body is not JSON: {why}")),
        InvalidJson::TooDeep(_) => Rejection::new(Code::LimitExceeded, format!("body is {error}")),
        _ => Rejection {
            field: error.field().map(str::to_owned),
            ..Rejection::new(Code::InvalidField, error.to_string())
        },
    }
}

/// Builds the rejection for valid JSON that does not match the expected type.
pub fn invalid_body(error: serde_path_to_error::Error<serde_json::Error>) -> Rejection {
    let message = humanize(&error.inner().to_string());
    let code = match message.as_str() {
        text if text.starts_with("unknown field") => Code::UnknownField,
        // A number that overflows its type is also over the limit.
        text if text.starts_with("invalid value: integer") => Code::LimitExceeded,
        _ => Code::InvalidField,
    };
    let path = error.path().to_string();
    let parent = (path != ".").then_some(path);
    let missing = message.strip_prefix("missing field `").and_then(|rest| rest.strip_suffix('`'));
    let field = match (parent, missing) {
        (Some(parent), Some(missing)) => Some(format!("{parent}.{missing}")),
        (parent, missing) => parent.or(missing.map(str::to_owned)),
    };
    let rejection = Rejection::new(code, message);
    match field {
        Some(field) => rejection.with_field(field),
        None => rejection,
    }
}

/// Rewrites a serde message in JSON terms, without the names of Rust types.
pub fn humanize(message: &str) -> String {
    let message = message.replacen(": map,", ": object,", 1).replacen(": sequence,", ": list,", 1);
    let mut message = message.replacen("unknown variant", "unknown word", 1);
    // Text in the wrong place may be a secret.
    if message.starts_with("invalid type: string \"")
        && let Some((_, expected)) = message.rsplit_once("\", expected ")
    {
        message = format!("invalid type: string, expected {expected}");
    }
    let message = message.as_str();
    const TYPES: [(&str, &str); 24] = [
        ("struct ExecTarget", "an object with argv"),
        ("struct ExecLimits", "an object with memory_mib, cpu, files and processes"),
        ("struct HandlerTarget", "an object with a name"),
        ("struct Concurrency", "an object with key and limit"),
        ("struct RateLimit", "an object with key and rate"),
        ("struct Dedup", "an object with key, ttl and mode"),
        ("struct Broadcast", "an object with labels"),
        ("struct QueueTarget", "an object with a name"),
        ("struct ScheduleJson", "an object such as {\"every\": \"15m\"}"),
        ("struct HttpTarget", "an object with a url"),
        ("enum Target", "an object such as {\"http\": {\"url\": \"...\"}}"),
        ("struct CatchUp", "an object with grace, window and policy"),
        ("struct Retry", "an object with max_attempts, initial, factor, max and jitter"),
        ("struct Retention", "an object with runs and age"),
        ("i8", "a whole number from -100 to 100"),
        ("i32", "a whole number"),
        // Each field has its own bounds.
        ("u32", "a whole number that is neither negative nor too large"),
        ("u64", "a whole number that is neither negative nor too large"),
        ("f64", "a number"),
        ("string or map", "one of its words, in quotes"),
        ("map with a single key", "one of its words, in quotes"),
        ("unit", "the word alone, in quotes"),
        ("a sequence", "a list"),
        ("a map", "an object"),
    ];
    let replacement = TYPES.iter().find_map(|(name, words)| Some((message.strip_suffix(name)?, words)));
    // Fall back to "an object" for the types of other requests.
    let replacement = replacement.or_else(|| Some((message.rsplit_once(' ')?.0.strip_suffix("struct")?, &"an object")));
    replacement.map_or_else(|| message.to_owned(), |(before, words)| format!("{before}{words}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_type_names_are_not_shown() {
        let message = humanize("invalid type: boolean `true`, expected struct Quota");
        assert_eq!(message, "invalid type: boolean `true`, expected an object");
    }

    #[test]
    fn misplaced_text_is_not_shown() {
        let message = humanize(r#"invalid type: string "PASSWORD=k3y", expected a map"#);
        assert_eq!(message, "invalid type: string, expected an object");
    }
}
