//! Command output: text or one JSON document on standard output. Progress goes to standard error, if that is a
//! terminal.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;

use anyhow::{Context, Result};
use serde::Serialize;

#[derive(Clone, Copy)]
pub struct Output {
    pub json: bool,
}

impl Output {
    /// Prints `document` as JSON under `--json`, and otherwise as the text that `render` returns.
    pub fn print<T: Serialize + ?Sized>(self, document: &T, render: impl FnOnce(&T) -> String) -> Result<()> {
        let text = if self.json { serde_json::to_string_pretty(document)? } else { render(document) };
        let written = writeln!(io::stdout().lock(), "{}", text.trim_end());
        match written {
            // The reader, such as `head` or a pager, has exited. That is not an error.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written.context("cannot write to standard output"),
        }
    }

    /// Prints a message to standard error immediately.
    pub fn note(self, text: &str) {
        // Write errors are ignored: a note must not fail the command.
        let clear = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
        let _ = writeln!(io::stderr(), "{clear}{text}");
    }

    /// Shows a progress line that the next one overwrites.
    pub fn progress(self, text: &str) {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "\r\x1b[K{text}");
            let _ = io::stderr().flush();
        }
    }
}

/// Writes `text` to a file.
pub fn write_file(file: &Path, text: &str) -> Result<()> {
    write_with(file, |out| out.write_all(text.as_bytes()))
}

/// Creates a file and lets `write` stream to it through a buffer.
pub fn write_with(file: &Path, write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>) -> Result<()> {
    let result = File::create(file).map(BufWriter::new).and_then(|mut out| write(&mut out).and_then(|()| out.flush()));
    result.with_context(|| format!("cannot write {}", file.display()))
}
