//! Writes to standard output: text for people, or JSON under `--json`. A closed pipe ends the program quietly.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use campanile_model::api::{LogLine, Written};
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use super::failure::Failure;
use super::terminal::sanitize;

/// The most bytes of an output or error to show in a table. `--json` prints all of it.
const MAX_CELL_BYTES: usize = 120;

pub struct Output {
    writer: BufWriter<Stdout>,
    json: bool,
    /// The number of lines that the next [`Output::redraw`] replaces.
    drawn_lines: usize,
}

impl Output {
    pub fn new(json: bool) -> Self {
        Self { writer: BufWriter::new(io::stdout()), json, drawn_lines: 0 }
    }

    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Prints `document` as JSON under `--json`, and otherwise as formatted by `to_text`.
    pub fn print<T: Serialize + ?Sized>(
        &mut self,
        document: &T,
        to_text: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let mut text = if self.json {
            serde_json::to_string_pretty(document).map_err(|error| Failure::failed(error.to_string()))?
        } else {
            sanitize(&to_text(document), true)
        };
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        self.bytes(text.as_bytes())
    }

    /// Prints the result of writing a definition of a kind.
    pub fn written(&mut self, kind: &str, written: &Written) -> Result<(), Failure> {
        self.warnings(&written.warnings);
        self.print(written, |written| format!("{} {kind} {}", json_name(written.change), written.name))
    }

    pub fn warnings(&mut self, warnings: &[campanile_model::api::Warning]) {
        warnings.iter().for_each(|warning| self.note(&format!("warning: {}", warning.message)));
    }

    /// Prints one document of a stream on a single line, and flushes.
    pub fn line<T: Serialize + ?Sized>(
        &mut self,
        document: &T,
        to_text: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let text = if self.json {
            serde_json::to_string(document).map_err(|error| Failure::failed(error.to_string()))?
        } else {
            sanitize(&to_text(document), false)
        };
        self.bytes(format!("{text}\n").as_bytes())?;
        self.flush()
    }

    /// Prints a document as one line of JSON, with or without `--json`.
    pub fn json_line<T: Serialize>(&mut self, document: &T) -> Result<(), Failure> {
        let text = serde_json::to_string(document).map_err(|error| Failure::failed(error.to_string()))?;
        self.bytes(format!("{text}\n").as_bytes())
    }

    /// Prints a chunk of a command's captured output to the stream that the command wrote it to.
    pub fn log(&mut self, line: &LogLine) -> Result<(), Failure> {
        if self.json {
            return self.line(line, |_| String::new());
        }
        // Only a terminal needs sanitizing. A file or pipe gets the original bytes.
        let is_terminal = if line.error { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        let text = if is_terminal { sanitize(&line.text, true) } else { line.text.clone() };
        if line.error {
            self.flush()?;
            eprint!("{text}");
            return Ok(());
        }
        self.bytes(text.as_bytes())?;
        self.flush()
    }

    /// Marks omitted output, with a line break so that the text around the gap does not look like one line. Under
    /// `--json` the line numbers show the gap.
    pub fn gap(&mut self) -> Result<(), Failure> {
        if self.json {
            return Ok(());
        }
        self.bytes(b"\n")?;
        self.flush()?;
        self.note("(output omitted: it was the middle of a long log, or a node did not receive or keep it)");
        Ok(())
    }

    /// Returns the number of lines of the terminal, if text goes to one that can be redrawn.
    pub fn terminal_height(&self) -> Option<usize> {
        let can_redraw = !self.json && std::env::var_os("TERM").is_some_and(|name| name != "dumb");
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|size| can_redraw && size.ws_row > 0)?;
        Some(size.ws_row.into())
    }

    /// Replaces the text of the previous call on a terminal. Long lines are cut off, because wrapped lines could not be
    /// counted.
    pub fn redraw(&mut self, text: &str) -> Result<(), Failure> {
        const ERASE_BELOW: &str = "\x1b[J";
        const WRAP_OFF: &str = "\x1b[?7l";
        const WRAP_ON: &str = "\x1b[?7h";
        let up = if self.drawn_lines > 0 { format!("\x1b[{}A", self.drawn_lines) } else { String::new() };
        self.drawn_lines = text.lines().count();
        self.bytes(format!("{up}\r{ERASE_BELOW}{WRAP_OFF}{}{WRAP_ON}", sanitize(text, true)).as_bytes())?;
        self.flush()
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        exit_on_broken_pipe(self.writer.write_all(bytes))
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        exit_on_broken_pipe(self.writer.flush())
    }

    /// Prints a remark to standard error. Does nothing under `--json`, where the document has the information.
    pub fn note(&mut self, text: &str) {
        // A redraw must not erase the remark.
        self.drawn_lines = 0;
        if !self.json {
            // A lost remark must not fail the command.
            let _ = writeln!(io::stderr(), "{}", sanitize(text, false));
        }
    }

    pub fn notes(&mut self, texts: &[String]) {
        texts.iter().for_each(|text| self.note(text));
    }
}

fn exit_on_broken_pipe(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        // The reader, such as `head` or a pager, wants no more output.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(Failure::unreadable("standard output", &error)),
        Ok(()) => Ok(()),
    }
}

/// Formats a table without borders, so that it is easy to read and to parse.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| sanitize(cell, false)));
    }
    trimmed(&table)
}

/// Formats names and values, one pair per line. Omits empty values.
pub fn key_values(pairs: Vec<(&str, String)>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    for (name, value) in pairs {
        if !value.is_empty() {
            table.add_row([name.to_owned(), sanitize(&value, true).replace('\t', " ")]);
        }
    }
    trimmed(&table)
}

/// Renders a table without leading and trailing padding.
fn trimmed(table: &Table) -> String {
    table.lines().map(|line| format!("{}\n", line.trim_end().strip_prefix(' ').unwrap_or(&line).trim_end())).collect()
}

/// Shortens an output or an error for a table.
pub fn excerpt(text: &str) -> String {
    let (start, rest) = text.split_at(text.floor_char_boundary(MAX_CELL_BYTES));
    format!("{start}{}", if rest.is_empty() { "" } else { "..." })
}

/// Formats a value, or `-` for `None`.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

/// Formats a map on one line.
pub fn pairs(map: &BTreeMap<String, String>, separator: &str) -> String {
    map.iter().map(|(key, value)| format!("{key}{separator}{value}")).collect::<Vec<_>>().join(", ")
}

/// Returns the JSON name of an enum value, such as `timed_out`.
pub fn json_name(value: impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        Ok(other) => other.to_string(),
        Err(_) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_have_no_borders_or_padding() {
        let text = table(&["NAME", "STATE"], [vec!["a".into(), "active".into()], vec!["long-name".into(), "-".into()]]);
        assert_eq!(text, "NAME       STATE\na          active\nlong-name  -\n");
        assert_eq!(key_values(vec![("id", "t1".into()), ("none", String::new())]), "id  t1\n");
    }

    #[test]
    fn control_characters_are_replaced() {
        let name = "a\u{1b}[2K\u{1b}[1A\u{9b}2K\r\nb\tc";
        for text in [table(&["TO"], [vec![name.to_owned()]]), key_values(vec![("to", name.into())])] {
            assert_eq!(text.lines().count(), 2, "{text:?}");
            assert!(!text.replace('\n', "").contains(char::is_control), "{text:?}");
        }
        assert_eq!(table(&["TO"], [vec!["a\u{202e}b\u{2066}c\u{2028}d".into()]]), "TO\na\u{fffd}b\u{fffd}c d\n");
    }
}
