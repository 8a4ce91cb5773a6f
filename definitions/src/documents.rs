//! Reads YAML, JSON and TOML files as lists of JSON documents, and finds the line and column of any field in them.
//!
//! The JSON keeps the order of fields and the digits of numbers. [`to_yaml`] writes it back. This module does not know
//! what a document defines.

use std::io::Read;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use campanile_model::json::{self, InvalidJson, Text};
use campanile_model::text::without_bom;
use serde::de::IgnoredAny;

use crate::Error;

mod from_toml;
mod from_yaml;
#[cfg(test)]
mod tests;
mod tree;
mod yaml_writer;

pub use yaml_writer::to_yaml;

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
    line_starts: Vec<usize>,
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
}

/// Reads the documents of a file, or of standard input for `-`. There is at least one.
pub fn read(file: &str) -> Result<Vec<Document>, Error> {
    parse(file, read_text(file)?)
}

fn parse(name: &str, text: String) -> Result<Vec<Document>, Error> {
    let (documents, all_errors) = parse_all(name, text);
    if let Some(error) = all_errors.into_iter().next() {
        return Err(error);
    }
    if documents.is_empty() {
        return Err(Error::invalid("the file is empty").at(name));
    }
    Ok(documents)
}

/// Parses a file, which may be empty, in the format that its extension names. Any other file is JSON if it starts with
/// a bracket and has no `---` line, and otherwise YAML. Returns the documents that can be read, and the errors.
pub fn parse_all(name: &str, text: String) -> (Vec<Document>, Vec<Error>) {
    let mut errors = Vec::new();
    let mut file = File { name: name.to_owned(), line_starts: line_starts(&text), text, converted: None };
    let extension = Path::new(name).extension().unwrap_or_default().to_ascii_lowercase();
    let (parsed, format) = match extension.to_str() {
        Some("toml") => (Some(from_toml::parse(&file.text)), "TOML"),
        Some("yaml" | "yml") => (Some(from_yaml::parse(&file.text, &mut errors)), "YAML"),
        Some("json") => (None, "JSON"),
        _ if file.text.trim_start().starts_with(['{', '[']) && !file.text.lines().any(|line| line == "---") => {
            (None, "JSON (only files named *.toml are read as TOML)")
        }
        _ => (Some(from_yaml::parse(&file.text, &mut errors)), "YAML (only files named *.toml are read as TOML)"),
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
    let checked = ranges.into_iter().filter_map(|range| check(range).map_err(|error| all_errors.push(error)).ok());
    let documents: Vec<Document> = checked.collect();
    (documents, all_errors)
}

/// Returns the places of the JSON values that follow each other in a text.
fn split_json(text: &str) -> serde_json::Result<Vec<Range<usize>>> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (mut ranges, mut start) = (Vec::new(), 0);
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

/// Returns the offset of each line. A line ends with LF, CRLF or CR.
fn line_starts(text: &str) -> Vec<usize> {
    let ends = text.match_indices(['\n', '\r']).filter(|(offset, _)| !text[*offset..].starts_with("\r\n"));
    std::iter::once(0).chain(ends.map(|(offset, _)| offset + 1)).collect()
}

impl File {
    fn json(&self) -> &str {
        self.converted.as_ref().map_or(&self.text, |converted| &converted.json)
    }

    /// Formats a byte offset of the text as `NAME:LINE:COLUMN`. Columns count characters.
    fn position(&self, offset: usize) -> String {
        let offset = self.text.floor_char_boundary(offset);
        let line = self.line_starts.partition_point(|start| *start <= offset);
        let column = self.text[self.line_starts[line - 1]..offset].chars().count() + 1;
        format!("{}:{line}:{column}", self.name)
    }

    /// Takes the position out of a message from serde_json.
    fn json_error(&self, message: &str) -> SyntaxError {
        let split = || {
            let (message, position) = message.rsplit_once(" at line ")?;
            let (line, column) = position.split_once(" column ")?;
            let start = self.line_starts.get(line.parse::<usize>().ok()?.checked_sub(1)?)?;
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

/// Reads a UTF-8 file, or standard input for `-`, without its byte order mark.
pub fn read_text(file: &str) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let result = match file {
        "-" => std::io::stdin().read_to_end(&mut bytes).map(drop),
        path => std::fs::read(path).map(|content| bytes = content),
    };
    result.map_err(|error| Error::unreadable(file, &error))?;
    decode(file, &bytes)
}

/// Returns the text of a UTF-8 file, without its byte order mark.
pub fn decode(file: &str, bytes: &[u8]) -> Result<String, Error> {
    let wrong_encoding = |why: String, encoding: &str| {
        Error::unreadable(file, &std::io::Error::other(why))
            .with_hint(format!("convert the file, for example with `iconv -f {encoding} -t utf-8`"))
    };
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] | [1..=0x7f, 0, ..]) {
        return Err(wrong_encoding("it is saved as UTF-16; save it as UTF-8".into(), "utf-16"));
    }
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1;
        wrong_encoding(format!("line {line} is not valid UTF-8"), "latin1")
    })?;
    Ok(without_bom(text).to_owned())
}
