//! Writes JSON as YAML that readers of versions 1.1 and 1.2 understand alike.

use campanile_model::Json;
use campanile_model::json::Text;

/// YAML allows a key of more than 1024 characters only after `?`.
const MAX_SIMPLE_KEY_BYTES: usize = 1000;

/// Returns one document, without `---`. Fields keep their order, and numbers their digits.
pub fn to_yaml(value: &Json) -> String {
    let mut yaml = String::new();
    write_value(&mut yaml, value.into(), 0);
    yaml
}

/// Writes a value whose first line is already indented.
fn write_value(yaml: &mut String, value: Text<'_>, indent: usize) {
    let indent_line = |yaml: &mut String, indent: usize| yaml.extend(std::iter::repeat_n(' ', indent));
    if !is_block(value) {
        let text = value.as_str();
        let string = if text.starts_with('"') { serde_json::from_str::<String>(text).ok() } else { None };
        yaml.push_str(&string.map_or_else(|| text.to_owned(), |string| scalar(&string)));
        yaml.push('\n');
        return;
    }
    for (index, item) in value.items().unwrap_or_default().into_iter().enumerate() {
        indent_line(yaml, if index == 0 { 0 } else { indent });
        yaml.push_str("- ");
        write_value(yaml, item, indent + 2);
    }
    for (index, (key, field)) in value.entries().unwrap_or_default().into_iter().enumerate() {
        indent_line(yaml, if index == 0 { 0 } else { indent });
        let key = scalar(&key);
        if key.len() > MAX_SIMPLE_KEY_BYTES {
            yaml.push_str(&format!("? {key}\n"));
            indent_line(yaml, indent);
        } else {
            yaml.push_str(&key);
        }
        if is_block(field) {
            yaml.push_str(":\n");
            indent_line(yaml, indent + 2);
        } else {
            yaml.push_str(": ");
        }
        write_value(yaml, field, indent + 2);
    }
}

/// Returns whether a value is a list or an object, and not empty.
fn is_block(value: Text<'_>) -> bool {
    value.as_str().starts_with(['[', '{']) && value.as_str().len() > 2
}

fn scalar(text: &str) -> String {
    if is_plain(text) {
        return text.to_owned();
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        let is_invisible = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}')
            || matches!(c, '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            ' ' => quoted.push(c),
            _ if c.is_control() || c.is_whitespace() || is_invisible => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

/// Returns whether every reader takes a text without quotes for that string.
fn is_plain(text: &str) -> bool {
    const KEYWORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let is_duration = text.ends_with(['w', 'h', 'm', 's']) && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (is_duration || text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/'))
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " ._-/:?=&%+".contains(c))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !KEYWORDS.iter().any(|keyword| text.eq_ignore_ascii_case(keyword))
}
