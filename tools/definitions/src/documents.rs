//! Reads YAML, JSON and TOML files as lists of JSON documents, and finds the line and column of any field in them.
//!
//! The JSON keeps the order of fields and the digits of numbers. [`to_yaml`] writes it back. This module does not know
//! what a document defines.

use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use campanile_model::api::Warning;
use campanile_model::json::{self, InvalidJson, Text};
use campanile_server::files;
use serde::de::IgnoredAny;

use crate::Error;

mod from_toml;
mod from_yaml;
#[cfg(test)]
mod tests;
mod tree;
mod yaml_writer;

pub use yaml_writer::to_yaml;

/// The most faults that are listed.
pub(crate) const MAX_LISTED: usize = 100_000;

/// The distance between the places of a file whose line and column are kept.
const MARK_BYTES: usize = 256;

/// Limits that keep the reading of a file within 1 GiB of memory.
const MAX_VALUES: usize = 3_000_000;
const MAX_TOML_BYTES: usize = 4 << 20;
/// Each opening bracket and each dot can make a table, for which the parser needs over a kilobyte.
const MAX_TOML_TABLES: usize = 400_000;

/// What a file is expected to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Any,
    /// Kubernetes reads YAML 1.1, in which `0777` is an octal number and `yes` is true.
    Manifests,
}

/// A document of a file, or a value inside one.
#[derive(Clone, Debug)]
pub struct Document {
    file: Rc<File>,
    /// The document's place in the file's JSON.
    range: Range<usize>,
}

#[derive(Debug)]
struct File {
    name: String,
    text: String,
    /// The line and the column at every [`MARK_BYTES`] of the text.
    marks: Vec<(usize, usize)>,
    /// `None` if the text is JSON.
    converted: Option<tree::Converted>,
}

/// A problem at a byte offset of a file.
#[derive(Debug)]
struct SyntaxError {
    offset: usize,
    message: String,
}

impl SyntaxError {
    fn new(offset: usize, message: impl Into<String>) -> Self {
        Self { offset, message: message.into() }
    }

    fn too_many_values(offset: usize) -> Self {
        Self::new(offset, format!("a file may have at most {MAX_VALUES} values; split it"))
    }
}

/// Reads the documents of a file, or of standard input for `-`. There is at least one.
pub fn read(file: &str) -> Result<Vec<Document>, Error> {
    parse(file, read_text(file)?, Content::Any)
}

/// Like [`read`], for Kubernetes manifests.
pub fn read_manifests(file: &str) -> Result<Vec<Document>, Error> {
    parse(file, read_text(file)?, Content::Manifests)
}

fn parse(name: &str, text: String, content: Content) -> Result<Vec<Document>, Error> {
    let (documents, all_errors) = parse_all(name, text, content);
    if let Some(error) = all_errors.into_iter().next() {
        return Err(error);
    }
    if documents.is_empty() {
        return Err(Error::invalid("the file is empty").at(name));
    }
    Ok(documents)
}

/// Parses a file, which may be empty, in the format that its extension names. Any other file is JSON if it looks like
/// it, and otherwise YAML. Returns the documents that can be read, and the errors.
pub fn parse_all(name: &str, text: String, content: Content) -> (Vec<Document>, Vec<Error>) {
    let mut errors = Vec::new();
    let mut file = File { name: name.to_owned(), marks: marks(&text), text, converted: None };
    let extension = Path::new(name).extension().unwrap_or_default().to_ascii_lowercase();
    let (parsed, format) = match extension.to_str() {
        Some("toml") if file.text.len() > MAX_TOML_BYTES => {
            let why = format!("a TOML file may have at most {} MiB; split it, or use YAML", MAX_TOML_BYTES >> 20);
            return (Vec::new(), vec![Error::invalid(why).at(name)]);
        }
        Some("toml") if file.text.matches(['{', '[', '.']).count() > MAX_TOML_TABLES => {
            let why = format!(
                "a TOML file may have at most {MAX_TOML_TABLES} opening brackets and dots; split it, or use YAML"
            );
            return (Vec::new(), vec![Error::invalid(why).at(name)]);
        }
        Some("toml") => (Some(from_toml::parse(&file.text)), "TOML"),
        Some("yaml" | "yml") => (Some(from_yaml::parse(&file.text, content, &mut errors)), "YAML"),
        Some("json") => (None, "JSON"),
        _ if looks_like_json(&file.text) => (None, "JSON (only files named *.toml are read as TOML)"),
        _ => (
            Some(from_yaml::parse(&file.text, content, &mut errors)),
            "YAML (only files named *.toml are read as TOML)",
        ),
    };
    let invalid = |file: &File, error: SyntaxError| {
        Error::invalid(format!("invalid {format}: {}", error.message)).at(&file.position(error.offset))
    };
    let ranges: Result<Vec<Range<usize>>, SyntaxError> = match parsed {
        Some(Ok(roots)) => {
            let converted = file.converted.insert(tree::Converted::default());
            Ok(roots.iter().map(|root| converted.append(root)).collect())
        }
        Some(Err(error)) => Err(error),
        None if let Some(offset) = excess_value(&file.text) => Err(SyntaxError::too_many_values(offset)),
        None => split_json(&file.text).map_err(|error| file.json_error(&error.to_string())),
    };
    let ranges = ranges.map_err(|error| errors.push(error)).unwrap_or_default();
    let mut all_errors: Vec<Error> = errors.into_iter().map(|error| invalid(&file, error)).collect();
    let file = Rc::new(file);
    let check = |range: Range<usize>| {
        let document = Document { file: file.clone(), range: range.clone() };
        match json::check(file.json()[range].as_bytes(), json::MAX_DEPTH) {
            Ok(_) => Ok(document),
            Err(InvalidJson::NotJson(message)) => Err(invalid(&file, file.json_error(&message))),
            Err(error) => {
                let position = document.position(error.field().unwrap_or_default());
                Err(Error { field: error.field().map(str::to_owned), ..Error::invalid(error.to_string()) }
                    .at(&position))
            }
        }
    };
    let mut documents = Vec::new();
    for range in ranges {
        match check(range) {
            Ok(document) => documents.push(document),
            Err(error) => all_errors.push(error),
        }
        if all_errors.len() > MAX_LISTED {
            break;
        }
    }
    (documents, all_errors)
}

/// Returns whether a text starts with a bracket, and has neither a `---` line nor a first key without double quotes.
fn looks_like_json(text: &str) -> bool {
    let first_key = text.trim_start_matches(|c: char| c == '[' || c.is_whitespace()).strip_prefix('{');
    text.trim_start().starts_with(['{', '['])
        && !first_key.is_some_and(|key| key.trim_start().starts_with(|c: char| c.is_alphabetic() || c == '\''))
        && !text.lines().any(|line| line == "---")
}

/// Returns the offset of a value of a JSON text that is beyond [`MAX_VALUES`].
fn excess_value(text: &str) -> Option<usize> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let mut is_in_word = false;
    let mut count = 0;
    text.bytes().position(|byte| {
        if is_quoted {
            is_quoted = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            return false;
        }
        let is_word = byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
        count += usize::from(b"\"[{".contains(&byte) || (is_word && !is_in_word));
        // The string before a colon is a key.
        count = count.saturating_sub(usize::from(byte == b':'));
        is_quoted = byte == b'"';
        is_in_word = is_word;
        count > MAX_VALUES
    })
}

/// Returns the places of the JSON values that follow each other in a text.
fn split_json(text: &str) -> serde_json::Result<Vec<Range<usize>>> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut ranges = Vec::new();
    let mut start = 0;
    while let Some(value) = values.next() {
        if value.is_err() && start == 0 {
            // The full check of the text has a more precise message.
            ranges.push(0..text.len());
            break;
        }
        value?;
        ranges.push(start..values.byte_offset());
        start = values.byte_offset();
    }
    Ok(ranges)
}

/// Returns whether a line ends at this offset. A line ends with LF, CRLF or CR.
fn ends_line(text: &[u8], offset: usize) -> bool {
    text[offset] == b'\n' || (text[offset] == b'\r' && text.get(offset + 1) != Some(&b'\n'))
}

/// Returns the line and the column at the end of a range, given those at its start. Columns count characters.
fn advance(text: &str, start: (usize, usize), range: Range<usize>) -> (usize, usize) {
    range.fold(start, |(line, column), offset| {
        if ends_line(text.as_bytes(), offset) {
            (line + 1, 1)
        } else {
            (line, column + usize::from(text.is_char_boundary(offset)))
        }
    })
}

fn marks(text: &str) -> Vec<(usize, usize)> {
    let mut marks = vec![(1, 1)];
    for block in 0..text.len() / MARK_BYTES {
        marks.push(advance(text, marks[block], block * MARK_BYTES..(block + 1) * MARK_BYTES));
    }
    marks
}

impl File {
    fn json(&self) -> &str {
        self.converted.as_ref().map_or(&self.text, |converted| &converted.json)
    }

    /// Formats a byte offset of the text as `NAME:LINE:COLUMN`.
    fn position(&self, offset: usize) -> String {
        let offset = self.text.floor_char_boundary(offset);
        let block = offset / MARK_BYTES;
        let (line, column) = advance(&self.text, self.marks[block], block * MARK_BYTES..offset);
        format!("{}:{line}:{column}", self.name)
    }

    /// Takes the position out of a message from serde_json.
    fn json_error(&self, message: &str) -> SyntaxError {
        let split = || {
            let (message, position) = message.rsplit_once(" at line ")?;
            let (line, column) = position.split_once(" column ")?;
            let ends = (0..self.text.len()).filter(|offset| ends_line(self.text.as_bytes(), *offset));
            let start =
                std::iter::once(0).chain(ends.map(|end| end + 1)).nth(line.parse::<usize>().ok()?.checked_sub(1)?)?;
            Some(SyntaxError::new(start + column.parse::<usize>().ok()?.saturating_sub(1), message))
        };
        let error = split().unwrap_or_else(|| SyntaxError::new(0, message));
        let advice = match self.text.as_bytes().get(error.offset..) {
            Some([b'/', b'/' | b'*', ..] | [b'#', ..]) => "; JSON has no comments",
            Some([b'`', b'`', b'`', ..]) => "; remove the Markdown code fence",
            _ => "",
        };
        SyntaxError::new(error.offset, error.message + advice)
    }
}

impl Document {
    pub fn file_name(&self) -> &str {
        &self.file.name
    }

    pub fn json(&self) -> Text<'_> {
        Text::of(&self.file.json()[self.range.clone()])
    }

    /// Returns a value inside [`Self::json`] as a document of its own.
    pub fn part(&self, value: Text<'_>) -> Self {
        let start = value.as_str().as_ptr().addr() - self.file.json().as_ptr().addr();
        Self { file: self.file.clone(), range: start..start + value.as_str().len() }
    }

    /// Formats a warning with the position of its field.
    pub fn describe(&self, warning: &Warning) -> String {
        let position = self.position(warning.field.as_deref().unwrap_or_default());
        format!("{position}: {}: {}", warning.code, warning.message)
    }

    /// Returns `FILE:LINE:COLUMN` of the field at a path such as `steps["a.b"].needs[0]`. If the field is missing, that
    /// is the position of the nearest value around it.
    pub fn position(&self, path: &str) -> String {
        let (_, value) = find(self.json(), &format!(".{path}"));
        let start = self.part(value).range.start;
        self.file.position(self.file.converted.as_ref().map_or(start, |converted| converted.source_offset(start)))
    }
}

/// Follows a path as far as possible. Returns the length of the rest of the path, and the value that it reached. An
/// unquoted name may contain dots, so several fields can match.
fn find<'a>(value: Text<'a>, path: &str) -> (usize, Text<'a>) {
    let mut matches = Vec::new();
    if let Some(items) = value.items() {
        let index = path.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        matches.extend(index.and_then(|(index, rest)| Some((*items.get(index.parse::<usize>().ok()?)?, rest))));
    }
    for (name, field) in value.fields().unwrap_or_default() {
        let rest = match path.strip_prefix('.') {
            Some(rest) => rest.strip_prefix(name.as_str()),
            None => path.strip_prefix(&format!("[{name:?}]")),
        };
        matches.extend(rest.filter(|rest| rest.is_empty() || rest.starts_with(['.', '['])).map(|rest| (field, rest)));
    }
    let reached = matches.into_iter().map(|(child, rest)| find(child, rest));
    reached.min_by_key(|(rest, _)| *rest).unwrap_or((path.len(), value))
}

/// Reads a text file, or standard input for `-`.
pub fn read_text(file: &str) -> Result<String, Error> {
    decode(file, &files::read_argument(file).map_err(|error| Error::unreadable(file, &error))?)
}

/// Returns the text of a file that has been read.
pub fn decode(file: &str, bytes: &[u8]) -> Result<String, Error> {
    files::decode(bytes).map_err(|error| Error::unreadable(file, &error))
}
