//! Keeps other people's text from controlling the terminal.

/// A text that others have written, without what a terminal obeys: it could hide the lines around it.
pub fn shown(text: &str, keeps_lines: bool) -> String {
    // They change the direction of writing: a terminal shows the columns behind them in another order.
    let turns = ['\u{61c}'..='\u{61c}', '\u{200e}'..='\u{200f}', '\u{2028}'..='\u{202e}', '\u{2066}'..='\u{2069}'];
    let shown = |letter: char| match letter {
        '\n' | '\t' if keeps_lines => letter,
        _ if !letter.is_control() && !turns.iter().any(|range| range.contains(&letter)) => letter,
        _ if letter.is_whitespace() => ' ',
        _ => char::REPLACEMENT_CHARACTER,
    };
    text.chars().map(shown).collect()
}
