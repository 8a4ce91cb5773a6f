//! Asks for confirmation, shows progress, and keeps untrusted text from controlling the terminal.

use std::io::{self, IsTerminal, Write};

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

/// Asks a question on standard error. Anything but `y` or `yes` means no.
pub fn confirm(question: &str) -> bool {
    let mut answer = String::new();
    write!(io::stderr(), "{} [y/N] ", sanitize(question, true)).is_ok()
        && io::stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

/// A progress bar on standard error, if that is a terminal.
#[derive(Default)]
pub struct Progress {
    /// The thousandths that are done in the bar on the screen.
    drawn: Option<usize>,
}

impl Progress {
    pub fn show(&mut self, done: usize, total: usize, unit: &str) {
        const WIDTH: usize = 30;
        let thousandths = (done * 1000).checked_div(total).unwrap_or(1000);
        if self.drawn != Some(thousandths) && io::stderr().is_terminal() {
            self.drawn = Some(thousandths);
            let bar = "#".repeat(thousandths * WIDTH / 1000);
            // A lost progress bar must not fail the command.
            let _ = io::stderr().write_all(format!("\r[{bar:<WIDTH$}] {done}/{total} {unit}").as_bytes());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            let _ = writeln!(io::stderr());
        }
    }
}
