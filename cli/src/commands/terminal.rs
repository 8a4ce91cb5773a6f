//! Asks for confirmation, shows progress, and keeps untrusted text from controlling the terminal.

use std::io::{self, IsTerminal, Write};

pub use campanile_definitions::sanitize;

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
