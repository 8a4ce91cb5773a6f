//! The values of a YAML or TOML file with their offsets, and their conversion to JSON text.

use std::ops::Range;
use std::rc::Rc;

/// A value. Clones share their content, so a YAML alias takes no memory until it is converted.
#[derive(Clone)]
pub struct Node {
    /// The byte offset in the file. For a field, that of its key.
    pub offset: usize,
    /// The approximate length as JSON.
    pub bytes: usize,
    /// The levels of lists and objects.
    pub depth: usize,
    pub value: Rc<Value>,
}

pub enum Value {
    /// The JSON text of a string, a number, a boolean or null.
    Scalar(String),
    List(Vec<Node>),
    Object(Vec<(String, Node)>),
}

impl Node {
    pub fn new(offset: usize, value: Value) -> Self {
        let add = |(bytes, depth): (usize, usize), key: &str, child: &Self| {
            (bytes + key.len() + child.bytes + 1, depth.max(child.depth + 1))
        };
        let (bytes, depth) = match &value {
            Value::Scalar(json) => (json.len(), 0),
            Value::List(items) => items.iter().fold((2, 1), |size, item| add(size, "", item)),
            Value::Object(fields) => fields.iter().fold((2, 1), |size, (key, field)| add(size, key, field)),
        };
        Self { offset, bytes, depth, value: Rc::new(value) }
    }
}

/// Returns a string as JSON.
pub fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The documents of a file as JSON text, one after another.
#[derive(Debug, Default)]
pub struct Converted {
    pub json: String,
    /// The offsets of each value in `json` and in the file, sorted by the first.
    offsets: Vec<(usize, usize)>,
}

impl Converted {
    /// Appends a value, and returns its place in the JSON.
    pub fn append(&mut self, node: &Node) -> Range<usize> {
        let start = self.json.len();
        self.offsets.push((start, node.offset));
        match &*node.value {
            Value::Scalar(json) => self.json.push_str(json),
            Value::List(items) => {
                self.json.push('[');
                for (index, item) in items.iter().enumerate() {
                    self.json.extend((index > 0).then_some(','));
                    self.append(item);
                }
                self.json.push(']');
            }
            Value::Object(fields) => {
                self.json.push('{');
                for (index, (key, field)) in fields.iter().enumerate() {
                    self.json.extend((index > 0).then_some(','));
                    self.json.push_str(&quoted(key));
                    self.json.push(':');
                    self.append(field);
                }
                self.json.push('}');
            }
        }
        start..self.json.len()
    }

    /// Returns the offset in the file of the value that starts at `json_offset`.
    pub fn source_offset(&self, json_offset: usize) -> usize {
        let index = self.offsets.binary_search_by_key(&json_offset, |(start, _)| *start);
        index.map_or(0, |index| self.offsets[index].1)
    }
}
