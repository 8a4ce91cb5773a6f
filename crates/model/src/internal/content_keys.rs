//! Gives the jobs of a batch their [`JobRequest::content_key`]. The keys must stay the same across releases.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_128;

use crate::Json;
use crate::api::JobRequest;

/// Counts the equal jobs of one call.
#[derive(Default)]
pub struct ContentKeys(BTreeMap<u128, u32>);

impl ContentKeys {
    /// Returns the content key of the call's next job.
    pub fn next(&mut self, call_key: &str, job: &JobRequest) -> String {
        let JobRequest { payload, delay, at, priority, labels, task, .. } = job;
        let call_key = task.as_ref().map_or_else(|| call_key.to_owned(), |task| format!("{call_key}\n{task}"));
        let content = (call_key, payload.as_ref().map(sorted), delay, at, priority, labels);
        let hash = xxh3_128(&serde_json::to_vec(&content).unwrap_or_default());
        let count = self.0.entry(hash).or_default();
        *count += 1;
        format!("{hash:032x}-{count}")
    }
}

/// Sorts the keys of all objects, because a hash map writes them in any order. Numbers keep their text.
fn sorted(json: &Json) -> Json {
    let result = match json.as_str().as_bytes().first() {
        Some(b'[') => Json::of(&json.items().iter().map(sorted).collect::<Vec<_>>()),
        Some(b'{') => serde_json::from_str(json.as_str()).and_then(|fields: BTreeMap<String, Json>| {
            Json::of(&fields.iter().map(|(key, value)| (key, sorted(value))).collect::<BTreeMap<_, _>>())
        }),
        _ => return json.clone(),
    };
    result.unwrap_or_else(|_| json.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_depends_on_the_call_the_content_and_the_count() {
        let job = |text: &str| JobRequest::new(Some(text.parse().unwrap()));
        let first = |call, text| ContentKeys::default().next(call, &job(text));
        assert_eq!(first("a", r#"[{"x":1,"y":null}]"#), first("a", r#"[{"y":null,"x":1}]"#));
        assert_ne!(first("a", "[100000000000000000000001]"), first("a", "[100000000000000000000002]"));
        assert_ne!(first("a", "1"), first("b", "1"));
        let mut keys = ContentKeys::default();
        let [_, one, again] = ["2", "1", "1"].map(|text| keys.next("a", &job(text)));
        assert_eq!(one, first("a", "1"));
        assert_ne!(one, again);
    }
}
