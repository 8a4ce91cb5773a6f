//! Keeps other people's text from controlling the terminal.

/// A text that others have written, without what a terminal obeys: it could hide the lines around it.
pub fn sanitize(text: &str, keep_lines: bool) -> String {
    // They change the direction of writing: a terminal shows the columns behind them in another order.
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
