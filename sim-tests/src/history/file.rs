//! Reads and writes history files, which have one JSON object on each line.

use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

use super::{FORMAT, Header, History, Timed};

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read the history: {0}")]
    Io(#[from] io::Error),
    #[error("line {line} of the history: {error}")]
    Line { line: usize, error: serde_json::Error },
    #[error("the history has format {found}; this build reads format {FORMAT}")]
    Format { found: u64 },
    #[error("line {line} of the history goes back in time, from {before} µs to {t} µs")]
    Order { line: usize, before: u64, t: u64 },
    #[error("the history is empty")]
    Empty,
    #[error(
        "the history is truncated after line {line}: a complete one ends with an `end` event, which earlier \
         builds did not write"
    )]
    Truncated { line: usize },
}

/// The last line of a file. Without it, a truncated history could pass because its violations are missing.
#[derive(Serialize, Deserialize)]
struct EndLine {
    t: u64,
    event: EndTag,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum EndTag {
    End,
}

/// Reads a whole history.
pub fn read(input: impl BufRead) -> Result<History, FileError> {
    let mut lines = input.lines().zip(1..);
    let (first, _) = lines.next().ok_or(FileError::Empty)?;
    let header = read_header(&first?)?;
    let mut events: Vec<Timed> = Vec::new();
    let mut is_complete = false;
    for (text, line) in lines {
        let mut text = text?;
        if text.contains(r#""event":"inbox""#) && !text.contains(r#""is":"defined""#) {
            // Release 0.3 gave this field the name of the line's tag.
            text = text.replacen(r#","event":{"#, r#","sample":{"#, 1);
        }
        let event: Timed = match serde_json::from_str(&text) {
            Ok(event) => event,
            Err(_) if serde_json::from_str::<EndLine>(&text).is_ok() => {
                is_complete = true;
                continue;
            }
            Err(error) => return Err(FileError::Line { line, error }),
        };
        let before = events.last().map_or(0, |last| last.t);
        if event.t < before {
            return Err(FileError::Order { line, before, t: event.t });
        }
        events.push(event);
    }
    if !is_complete {
        return Err(FileError::Truncated { line: events.len() + 1 });
    }
    Ok(History { header, events })
}

/// Parses the header. It checks the format version first, because a header of another version may not parse.
fn read_header(text: &str) -> Result<Header, FileError> {
    let line = |error| FileError::Line { line: 1, error };
    let value: serde_json::Value = serde_json::from_str(text).map_err(line)?;
    if let Some(found) =
        value.get("format").and_then(serde_json::Value::as_u64).filter(|found| *found != u64::from(FORMAT))
    {
        return Err(FileError::Format { found });
    }
    serde_json::from_value(value).map_err(line)
}

/// Writes a whole history.
pub fn write(history: &History, mut out: impl Write) -> io::Result<()> {
    let mut line = |text: serde_json::Result<String>| writeln!(out, "{}", text?);
    line(serde_json::to_string(&history.header))?;
    history.events.iter().try_for_each(|event| line(serde_json::to_string(event)))?;
    line(serde_json::to_string(&EndLine { t: history.end(), event: EndTag::End }))
}

#[cfg(test)]
mod tests {
    use campanile_model::Timestamp;

    use crate::history::{Event, InboxEvent, Sample, Timed};

    #[test]
    fn an_offered_event_is_read_under_both_names_of_its_field() {
        let mut history = super::read(&include_bytes!("../../tests/histories/late-fire.jsonl")[..]).unwrap();
        let at = Timestamp::from_millis(0);
        let event = Sample::default();
        let event =
            Event::Inbox(InboxEvent::Offered { at, event, is_from_source: true, timing: None, is_duplicate: None });
        history.events.push(Timed { t: history.end(), event });
        let mut bytes = Vec::new();
        super::write(&history, &mut bytes).unwrap();
        let text = String::from_utf8(bytes).unwrap();
        for text in [text.replace(r#""sample":"#, r#""event":"#), text] {
            assert_eq!(super::read(text.as_bytes()).unwrap(), history);
        }
    }
}
