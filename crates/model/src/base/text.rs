//! Helpers that make external text safe to store and to read.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};

/// Shortens a text to at most `max` bytes. A longer text keeps its head and its tail, with a note between them that
/// says how much was cut: a traceback has its cause at the end.
pub fn shorten(text: String, max: usize) -> String {
    if text.len() <= max {
        return text;
    }
    let note = |cut: usize| format!(" [... {cut} bytes cut ...] ");
    let budget = max.saturating_sub(note(text.len()).len());
    let head = text.floor_char_boundary(budget / 2);
    let tail = text.ceil_char_boundary(text.len() - (budget - head));
    [&text[..head], &note(tail - head), &text[tail..]].concat()
}

/// Strips the byte order mark that some editors put at the start of a file.
pub fn without_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// Percent-encodes what a header's value cannot hold, as the HTTP binding of CloudEvents does.
pub fn header_value(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Percent-encodes everything but unreserved characters (RFC 3986, section 2.3).
pub fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Decodes percent-encoded bytes. Text that is not a valid escape is taken literally.
pub fn percent_decode(text: &[u8]) -> Vec<u8> {
    percent_encoding::percent_decode(text).collect()
}

/// Returns whether a text is a `traceparent` of W3C Trace Context.
pub fn is_traceparent(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let [version, trace_id, parent_id, flags] = parts[..] else { return false };
    let is_hex =
        |part: &str, digits| part.len() == digits && part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_id = |part: &str, digits| is_hex(part, digits) && part.bytes().any(|byte| byte != b'0');
    is_hex(version, 2) && version != "ff" && is_id(trace_id, 32) && is_id(parent_id, 16) && is_hex(flags, 2)
}

/// Returns the last `max` bytes of a log, without colour codes and control characters other than line feeds and tabs.
pub fn plain_tail(text: &str, max: usize) -> String {
    let text = without_control_sequences(text).replace(|c: char| c.is_control() && !"\n\t".contains(c), "");
    text[text.ceil_char_boundary(text.len().saturating_sub(max))..].to_owned()
}

/// Removes the control sequences of ECMA-48: `ESC [`, parameters, and a final letter or sign.
fn without_control_sequences(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.trim_start_matches(|c| matches!(c, ' '..='?')));
    std::iter::once(first)
        .chain(rest.map(|part| part.strip_prefix(|c| matches!(c, '@'..='~')).unwrap_or(part)))
        .collect()
}

/// Decodes the next piece of a UTF-8 stream, and replaces invalid bytes. `cut` holds the start of a character that the
/// following piece completes.
pub fn decode_piece(cut: &mut Vec<u8>, piece: &[u8]) -> String {
    cut.extend_from_slice(piece);
    let last = cut.utf8_chunks().last().map(|chunk| chunk.invalid()).unwrap_or_default();
    let is_cut = std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
    let rest = cut.split_off(cut.len() - if is_cut { last.len() } else { 0 });
    String::from_utf8_lossy(&std::mem::replace(cut, rest)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_headers_escape_different_characters() {
        let text = "a-1.~_@:/+ \"%\n\x7fü";
        assert_eq!(percent_encode(text), "a-1.~_%40%3A%2F%2B%20%22%25%0A%7F%C3%BC");
        assert_eq!(header_value(text), "a-1.~_@:/+%20%22%25%0A%7F%C3%BC");
    }

    #[test]
    fn a_tail_has_no_colour_codes() {
        assert_eq!(plain_tail("\x1b[1;31mred\x1b[0m [ok]\x1b[2K\r\n\x1b[é\x1b[3", 100), "red [ok]\né");
    }

    #[test]
    fn a_long_text_keeps_its_head_and_tail_within_the_limit() {
        let text = format!("Traceback{}ValueError", "é".repeat(5000));
        for max in 100..110 {
            let short = shorten(text.clone(), max);
            assert!(short.len() <= max && short.starts_with("Traceback") && short.ends_with("ValueError"), "{short}");
            assert!(short.contains("bytes cut"), "{short}");
            assert_eq!(shorten(short.clone(), max), short);
        }
    }
}
