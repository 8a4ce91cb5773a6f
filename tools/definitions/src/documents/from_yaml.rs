//! Parses YAML 1.2, with anchors and merge keys. Numbers keep their digits.
//!
//! An unquoted value that many YAML 1.1 tools read differently, such as `no` or `027`, is an error. Times such as
//! `02:30`, and dates, are strings.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::json::MAX_DEPTH;
use serde_saphyr::granit_parser::{ErrorKind, Event, Marker, Options, Parser, ScanError, StrInput};

use super::tree::{Node, Value, quoted};
use super::{Content, MAX_LISTED, MAX_VALUES, SyntaxError};

/// The most bytes of JSON that all aliases of a file may stand for.
const MAX_ALIAS_BYTES: usize = 16 << 20;

const SPECIAL_SPACE: &str = "this is a no-break or other special space; use plain spaces";

/// Parses every document that is not empty. An ambiguous value is added to `errors`, and read as a string.
pub(super) fn parse(text: &str, content: Content, errors: &mut Vec<SyntaxError>) -> Result<Vec<Node>, SyntaxError> {
    if let Some(offset) = text.find('\0') {
        return Err(SyntaxError::new(offset, "a NUL character is not allowed"));
    }
    let mut options = Options::default();
    options.set_emit_comments(false);
    let parser = Parser::new_from_str_with_options(text, options);
    let mut reader = Reader { text, content, values: 0, parser, anchors: BTreeMap::new(), alias_bytes: 0, errors };
    let mut documents = Vec::new();
    loop {
        match reader.next_event()? {
            (Event::StreamEnd { .. }, _) => return Ok(documents),
            (event, offset) if event.is_node() => {
                let root = reader.node(event, offset)?;
                if !matches!(&*root.value, Value::Scalar(json) if json == "null") {
                    documents.push(root);
                }
            }
            _ => {}
        }
    }
}

struct Reader<'a, 'e> {
    text: &'a str,
    content: Content,
    values: usize,
    /// It limits the nesting, and with it the recursion of [`Reader::node`].
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
    alias_bytes: usize,
    errors: &'e mut Vec<SyntaxError>,
}

impl<'a> Reader<'a, '_> {
    /// Returns the next event and its byte offset.
    fn next_event(&mut self) -> Result<(Event<'a>, usize), SyntaxError> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, offset_of(&span.start))),
            Some(Err(error)) => Err(syntax_error(self.text, &error)),
            None => Err(SyntaxError::new(usize::MAX, "the file ends too early")),
        }
    }

    /// Reads the value that starts with `event`.
    fn node(&mut self, event: Event<'a>, offset: usize) -> Result<Node, SyntaxError> {
        let error = |message: String| SyntaxError::new(offset, message);
        // An unquoted expression such as `!payload.ok` would otherwise lose its negation.
        if event.tag().is_some_and(|tag| !tag.is_yaml_core_schema_tag("str")) {
            return Err(error("tags are not supported; put a value that starts with ! in quotes".into()));
        }
        self.values += 1;
        if self.values > MAX_VALUES {
            return Err(SyntaxError::too_many_values(offset));
        }
        let anchor = event.anchor_id();
        let value = match event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, offset),
            Event::Scalar { value, style, tag: None, .. } if style.is_plain() => {
                Value::Scalar(unquoted_value(&value).unwrap_or_else(|message| {
                    if let Some(json) = as_in_yaml_1_1(&value).filter(|_| self.content == Content::Manifests) {
                        return json;
                    }
                    self.errors.extend((self.errors.len() < MAX_LISTED).then(|| error(message)));
                    quoted(&value)
                }))
            }
            Event::Scalar { value, .. } => Value::Scalar(quoted(&value)),
            Event::SequenceStart { .. } => self.list()?,
            Event::MappingStart { .. } => self.object()?,
            _ => return Err(error("expected a value".into())),
        };
        let node = Node::new(offset, value);
        if node.depth > MAX_DEPTH {
            return Err(error(format!("nested deeper than {MAX_DEPTH} levels")));
        }
        self.anchors.extend(anchor.map(|anchor| (anchor, node.clone())));
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, offset: usize) -> Result<Node, SyntaxError> {
        let Some(node) = self.anchors.get(&anchor) else {
            return Err(SyntaxError::new(offset, "an alias cannot refer to a key, or to a value that contains it"));
        };
        self.alias_bytes += node.bytes;
        if self.alias_bytes > MAX_ALIAS_BYTES {
            let message = format!("the aliases expand to more than {} MiB", MAX_ALIAS_BYTES >> 20);
            return Err(SyntaxError::new(offset, message));
        }
        Ok(Node { offset, ..node.clone() })
    }

    fn list(&mut self) -> Result<Value, SyntaxError> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Value::List(items)),
                (event, offset) => items.push(self.node(event, offset)?),
            }
        }
    }

    /// Reads a mapping. Merged fields take the place of `<<`, unless the mapping or an earlier merge has their key.
    fn object(&mut self) -> Result<Value, SyntaxError> {
        let mut fields = Vec::new();
        let mut keys = BTreeSet::new();
        let mut merged = 0..0;
        loop {
            let (key, is_plain, offset) = match self.next_event()? {
                (Event::MappingEnd { .. }, _) => break,
                (Event::Scalar { value, style, .. }, offset) => (value.into_owned(), style.is_plain(), offset),
                (_, offset) => {
                    let message = "a key must be a string; put a value that starts with {{ in quotes";
                    return Err(SyntaxError::new(offset, message));
                }
            };
            if is_plain && key.starts_with(char::is_whitespace) {
                return Err(SyntaxError::new(offset, SPECIAL_SPACE));
            }
            if !keys.insert(key.clone()) {
                return Err(SyntaxError::new(offset, format!("duplicate key {key:?}")));
            }
            let (event, value_offset) = self.next_event()?;
            let value = Node { offset, ..self.node(event, value_offset)? };
            // As a key, such an entry would be shown in errors together with its value, which may be a secret.
            if is_plain && key.contains(['=', ':']) && matches!(&*value.value, Value::Scalar(json) if json == "null") {
                return Err(SyntaxError::new(offset, "this key has no value; write NAME: VALUE, with the space"));
            }
            if is_plain && key == "<<" {
                let start = fields.len();
                fields.extend(merged_fields(&value)?);
                merged = start..fields.len();
            } else {
                fields.push((key, value));
            }
        }
        fields.extract_if(merged, |(key, _)| !keys.insert(key.clone())).for_each(drop);
        Ok(Value::Object(fields))
    }
}

/// Returns the fields that a merge key stands for.
fn merged_fields(value: &Node) -> Result<Vec<(String, Node)>, SyntaxError> {
    let sources = if let Value::List(items) = &*value.value { &items[..] } else { std::slice::from_ref(value) };
    let mut merged = Vec::new();
    for source in sources {
        let Value::Object(fields) = &*source.value else {
            return Err(SyntaxError::new(source.offset, "<< takes a mapping, or a list of mappings"));
        };
        merged.extend_from_slice(fields);
    }
    Ok(merged)
}

fn offset_of(marker: &Marker) -> usize {
    marker.byte_offset().unwrap_or(marker.index())
}

fn syntax_error(text: &str, error: &ScanError) -> SyntaxError {
    let offset = text.floor_char_boundary(offset_of(error.marker()));
    // A key with a no-break space after its colon is no key. The parser notices that on the next line.
    let is_near = |space: &usize| text[offset.min(*space)..offset.max(*space)].matches('\n').count() <= 1;
    let line_end = text[offset..].find('\n').map_or(text.len(), |end| offset + end);
    if let Some(colon) = text[..line_end].rfind(":\u{a0}").filter(is_near) {
        return SyntaxError::new(colon + 1, SPECIAL_SPACE);
    }
    let advice = match error.kind() {
        _ if text[offset..].starts_with("```") => "; remove the Markdown code fence",
        ErrorKind::MappingValueNotAllowed => "; check the indentation, and put a value that contains \": \" in quotes",
        ErrorKind::TabNotAllowed | ErrorKind::TabInBlockIndentation => "; indent with spaces",
        ErrorKind::UnknownAnchor | ErrorKind::UnexpectedCharacter { .. } => {
            "; put a value that starts with a symbol in quotes"
        }
        _ => "",
    };
    SyntaxError::new(offset, error.info() + advice)
}

/// Converts an unquoted value to JSON.
fn unquoted_value(text: &str) -> Result<String, String> {
    let ambiguous = |other: &str| Err(format!("{text} is ambiguous: write {other}, or \"{text}\" for a string"));
    // Digits may be a secret.
    let ambiguous_number =
        |mark: &str| Err(format!("this number is ambiguous: write it without {mark}, or in quotes for a string"));
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok("null".into()),
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => return Ok(text.to_ascii_lowercase()),
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" => return ambiguous("true"),
        "no" | "No" | "NO" | "off" | "Off" | "OFF" => return ambiguous("false"),
        _ => {}
    }
    let sign = if text.starts_with('-') { "-" } else { "" };
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let unrepresentable = || format!("JSON cannot represent the number {text}; write \"{text}\" for a string");
    if matches!(unsigned, ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN") {
        return Err(unrepresentable());
    }
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        if let Some(digits) = text.strip_prefix(prefix).filter(|digits| are_digits(digits, radix)) {
            return u128::from_str_radix(digits, radix).map(|number| number.to_string()).map_err(|_| unrepresentable());
        }
    }
    if unsigned.contains('_') && !unsigned.starts_with('_') && are_digits(&unsigned.replace('_', ""), 10) {
        return ambiguous_number("underscores");
    }
    let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let is_exponent = |power: &str| are_digits(power.strip_prefix(['-', '+']).unwrap_or(power), 10);
    if !are_digits(&[whole, fraction].concat(), 10) || !exponent.get(1..).is_none_or(is_exponent) {
        return Ok(quoted(text));
    }
    if whole.len() > 1 && whole.starts_with('0') {
        return ambiguous_number("leading zeros");
    }
    let whole = if whole.is_empty() { "0" } else { whole };
    let point = if fraction.is_empty() { "" } else { "." };
    Ok(format!("{sign}{whole}{point}{fraction}{exponent}"))
}

/// Converts an ambiguous value to JSON as YAML 1.1 does.
fn as_in_yaml_1_1(text: &str) -> Option<String> {
    let digits = text.replace('_', "");
    match text.to_ascii_lowercase().as_str() {
        "yes" | "on" => Some("true".into()),
        "no" | "off" => Some("false".into()),
        _ => i64::from_str_radix(&digits, if digits.starts_with('0') { 8 } else { 10 }).ok().map(|n| n.to_string()),
    }
}

fn are_digits(text: &str, radix: u32) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_digit(radix))
}
