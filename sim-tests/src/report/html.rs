//! Renders the timeline as one self-contained HTML file, with its style, script and data inline.

use super::timeline::Timeline;
use super::{Summary, tasks, text};
use crate::history::History;

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

pub fn html(history: &History, summary: &Summary) -> String {
    let timeline = Timeline::new(history, summary);
    // Serializing a timeline cannot fail.
    let data = serde_json::to_string(&timeline).unwrap_or_else(|error| format!("{:?}", error.to_string()));
    let title = match summary.seed {
        Some(seed) => format!("{}, seed {seed}", summary.scenario),
        None => summary.scenario.clone(),
    };
    // Substitute in one pass, so that inserted text is never scanned for placeholders.
    let mut page = String::with_capacity(PAGE.len() + STYLE.len() + SCRIPT.len() + data.len());
    let mut rest = PAGE;
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}").unwrap_or((after, ""));
        page.push_str(before);
        match name {
            "title" => page.push_str(&escape_html(&title)),
            "style" => page.push_str(STYLE),
            "script" => page.push_str(SCRIPT),
            "tasks" => page.push_str(&escape_html(&tasks::table(&summary.tasks))),
            "verdict" => page.push_str(&escape_html(&text(summary))),
            // Escape `<`, the only character that could close the script element.
            "data" => page.push_str(&data.replace('<', "\\u003c")),
            _ => {}
        }
        rest = after;
    }
    page.push_str(rest);
    page
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
#[path = "report_tests.rs"]
mod tests;
