//! Builds percent-encoded paths and queries. Names may contain `:` and `/`, which must not be read as a verb or a path
//! separator.

use std::fmt::Display;

use campanile_model::text::percent_encode;

/// Builds the path and query of a request.
pub(crate) struct PathBuilder {
    text: String,
    has_query: bool,
}

impl PathBuilder {
    /// Starts with `base`, which is not encoded.
    pub fn new(base: &str) -> Self {
        Self { text: base.into(), has_query: false }
    }

    /// Appends `/` and the encoded segment.
    pub fn segment(mut self, segment: &str) -> Self {
        self.text.push('/');
        self.text.push_str(&percent_encode(segment));
        self
    }

    /// Appends a path without encoding it.
    pub fn literal(mut self, path: &str) -> Self {
        self.text.push_str(path);
        self
    }

    pub fn query(mut self, key: &str, value: Option<impl Display>) -> Self {
        if let Some(value) = value {
            self.text.push(if self.has_query { '&' } else { '?' });
            self.has_query = true;
            self.text.push_str(key);
            self.text.push('=');
            self.text.push_str(&percent_encode(&value.to_string()));
        }
        self
    }

    /// Appends a `label` parameter for each key and value.
    pub fn labels(self, labels: &[(String, String)]) -> Self {
        self.pairs("label", labels)
    }

    /// Appends the parameter `name` for each key and value.
    pub fn pairs(self, name: &str, pairs: &[(String, String)]) -> Self {
        pairs.iter().fold(self, |path, (key, value)| path.query(name, Some(format!("{key}={value}"))))
    }

    pub fn finish(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_break_out_of_their_segment() {
        let target = PathBuilder::new("/v1/namespaces")
            .segment("default")
            .literal("/tasks")
            .segment("billing/eu:nightly?x")
            .query("after", Some("2026-03-28T12:00:00+01:00"))
            .query("count", None::<u32>)
            .query("label", Some("team=ü"))
            .finish();
        assert_eq!(
            target,
            "/v1/namespaces/default/tasks/billing%2Feu%3Anightly%3Fx?after=2026-03-28T12%3A00%3A00%2B01%3A00&label=team%3D%C3%BC"
        );
    }
}
