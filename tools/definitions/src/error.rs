//! The error about a file or a definition.

use std::io;

use campanile_model::api::Problem;
use campanile_model::{Code, Rejection};

#[derive(Debug)]
pub struct Error {
    pub code: String,
    pub detail: String,
    pub field: Option<String>,
}

impl Error {
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Rejection::new(Code::InvalidField, detail).into()
    }

    pub(crate) fn unreadable(name: &str, error: &io::Error) -> Self {
        Self { code: "unreadable".into(), detail: format!("{name}: {error}"), field: None }
    }

    /// Puts the name of a file, or a position in one, before the detail.
    pub(crate) fn at(self, position: &str) -> Self {
        Self { detail: format!("{position}: {}", self.detail), ..self }
    }

    /// Returns the detail and the field on one line, for a list of errors.
    pub fn summary(&self) -> String {
        let field = self.field.as_ref().map(|field| format!(" (field: {field})")).unwrap_or_default();
        format!("{}{field}", self.detail)
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        Self { code: rejection.code.as_str().into(), detail: rejection.message, field: rejection.field }
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self { code: problem.code, detail: sanitize(&problem.detail, false), field: problem.field }
    }
}

/// Replaces control and text-direction characters, with which untrusted text could hide or reorder the output around
/// it. Keeps newlines and tabs if `keep_lines` is set.
pub fn sanitize(text: &str, keep_lines: bool) -> String {
    // Bidirectional controls, which make a terminal reorder the columns after them, and Unicode line separators.
    let bidi_controls =
        ['\u{61c}'..='\u{61c}', '\u{200e}'..='\u{200f}', '\u{2028}'..='\u{202e}', '\u{2066}'..='\u{2069}'];
    let replace = |c: char| match c {
        '\n' | '\t' if keep_lines => c,
        _ if !c.is_control() && !bidi_controls.iter().any(|range| range.contains(&c)) => c,
        _ if c.is_whitespace() => ' ',
        _ => char::REPLACEMENT_CHARACTER,
    };
    text.chars().map(replace).collect()
}
