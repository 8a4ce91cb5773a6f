//! Keeps untrusted text from controlling the terminal.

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
