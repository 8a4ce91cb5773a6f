//! Collects the faults of all files, so that one error can list them.

use campanile_model::{Code, Rejection};

use crate::documents::{Document, MAX_LISTED};
use crate::{Error, sanitize};

#[derive(Debug, Default)]
pub struct Faults(Vec<String>);

impl Faults {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a fault that has its position already, or has none.
    pub fn push(&mut self, text: &str) {
        if !self.is_full() {
            self.0.push(sanitize(text, false));
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= MAX_LISTED
    }

    /// Adds a fault at the position of its field.
    pub fn add(&mut self, document: &Document, error: impl Into<Error>) {
        let error: Error = error.into();
        let field = error.field.as_deref().unwrap_or_default();
        let position = document.position(field);
        let may_be_secret = [".env", ".headers", ".signing_secret"].iter().any(|name| field.contains(name));
        let summary = match error.detail.split_once(", expected ") {
            // The first half quotes the value.
            Some((found, expected)) if may_be_secret && found.starts_with("invalid type") => {
                format!("invalid type, expected {expected} (field: {field})")
            }
            _ => error.summary(),
        };
        // YAML reads an unquoted `8080` or `true` as a number or a boolean.
        let advice = if error.detail.contains("`, expected a string") { "; put the value in quotes" } else { "" };
        self.push(&format!("{position}: {summary}{advice}"));
    }

    pub fn add_field(&mut self, document: &Document, field: &str, message: impl Into<String>) {
        self.add(document, Rejection::new(Code::InvalidField, message).with_field(field));
    }

    /// Returns the faults in the order of their files and lines.
    pub fn into_lines(mut self) -> Vec<String> {
        self.0.sort_by_cached_key(|fault| position_of(fault));
        self.0
    }
}

/// Returns the file, line and column that a fault starts with.
fn position_of(fault: &str) -> (String, Vec<usize>) {
    let mut parts = fault.split(": ").next().unwrap_or_default().split(':');
    let file = parts.next().unwrap_or_default().to_owned();
    (file, parts.filter_map(|number| number.parse().ok()).collect())
}
