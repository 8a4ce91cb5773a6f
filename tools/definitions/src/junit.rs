//! JUnit XML, for CI.

use std::fmt::Write;

/// One JUnit test case.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Case {
    pub name: String,
    pub seconds: f64,
    /// The failure: a one-line message, then the details.
    pub failure: Option<(String, String)>,
    /// Why the case was skipped.
    pub skipped: Option<String>,
    /// What a case that passed has to say.
    pub output: String,
}

impl Case {
    /// Returns a skipped case whose name is also its reason.
    pub fn skipped(why: String) -> Self {
        Self { name: why.clone(), skipped: Some(why), ..Self::default() }
    }
}

/// Renders `cases` as one test suite.
pub fn junit(suite: &str, cases: &[Case]) -> String {
    let failures = cases.iter().filter(|case| case.failure.is_some()).count();
    let skipped = cases.iter().filter(|case| case.skipped.is_some()).count();
    let seconds: f64 = cases.iter().map(|case| case.seconds).sum();
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    let suite = escape_xml(suite);
    let tests = cases.len();
    // Writing to a string does not fail.
    let _ = writeln!(
        out,
        "<testsuites>\n<testsuite name=\"{suite}\" tests=\"{tests}\" failures=\"{failures}\" skipped=\"{skipped}\" time=\"{seconds:.3}\">"
    );
    for case in cases {
        let _ = write!(
            out,
            "<testcase classname=\"{suite}\" name=\"{}\" time=\"{:.3}\"",
            escape_xml(&case.name),
            case.seconds
        );
        let inside = match (&case.failure, &case.skipped) {
            (Some((why, details)), _) => {
                format!("<failure message=\"{}\">{}</failure>", escape_xml(why), escape_xml(details))
            }
            (None, Some(why)) => format!("<skipped message=\"{}\"/>", escape_xml(why)),
            (None, None) if case.output.is_empty() => String::new(),
            (None, None) => format!("<system-out>{}</system-out>", escape_xml(&case.output)),
        };
        let _ = if inside.is_empty() { writeln!(out, "/>") } else { writeln!(out, ">{inside}</testcase>") };
    }
    out.push_str("</testsuite>\n</testsuites>\n");
    out
}

/// Escapes XML's special characters and replaces those that it forbids.
fn escape_xml(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            '\n' => out.push_str("&#10;"),
            '\t' => out.push(c),
            c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => out.push('\u{fffd}'),
            c => out.push(c),
        }
    }
    out
}
