//! Turns a webhook's response body or a command's standard output into a run's output.

use campanile_model::{Json, limits, unanswered};
use campanile_runner::Stream;

use crate::executor::output::Redactor;

/// Bytes of an error response that the attempt's error quotes.
const EXCERPT_BYTES: usize = 1024;

/// The start of a body or of standard output.
#[derive(Debug, Default)]
pub struct Captured {
    bytes: Vec<u8>,
    is_cut: bool,
    /// Whether the output is a string even if it parses as JSON.
    pub is_text: bool,
}

impl Captured {
    /// Appends bytes, up to the limit on outputs. Returns whether they all fitted.
    pub fn add(&mut self, bytes: &[u8]) -> bool {
        // Leaves room for a final line break, which is not stored.
        let room = limits::OUTPUT_BYTES + "\r\n".len() - self.bytes.len();
        self.bytes.extend_from_slice(&bytes[..bytes.len().min(room)]);
        self.is_cut |= bytes.len() > room;
        !self.is_cut
    }

    /// Returns the text with `secrets` masked. Bytes that are not UTF-8 become replacement characters.
    fn text(&self, secrets: Vec<String>) -> String {
        let mut redactor = Redactor::new(secrets);
        let mut mask =
            |bytes: &[u8]| String::from_utf8_lossy(&redactor.redact(Stream::Output, bytes, true)).into_owned();
        let text = mask(&self.bytes);
        mask_escaped(text.strip_prefix('\u{feff}').unwrap_or(&text), mask)
    }

    /// Returns the output: JSON if the text parses, nothing if it is empty, and otherwise a string. `trims_line` drops
    /// a final line break. The error is for an output over the limit.
    pub fn output(&self, secrets: Vec<String>, trims_line: bool) -> Result<Option<Json>, String> {
        let text = self.text(secrets);
        let line = text.strip_suffix('\n').filter(|_| trims_line).map(|line| line.strip_suffix('\r').unwrap_or(line));
        let text = line.unwrap_or(&text);
        let output = text.parse().ok().filter(|_| !self.is_text);
        let output = output.or_else(|| (self.is_text || !text.is_empty()).then(|| Json::from_value(&text.into())));
        if self.is_cut || output.as_ref().is_some_and(|output| output.len() > limits::OUTPUT_BYTES) {
            return Err(format!("{}: the limit is {} bytes", unanswered::LARGE_CAPTURE, limits::OUTPUT_BYTES));
        }
        Ok(output)
    }

    /// Returns the start of the text, as one line.
    pub fn excerpt(&self, secrets: Vec<String>) -> String {
        let text = self.text(secrets);
        text[..text.floor_char_boundary(EXCERPT_BYTES)].replace(char::is_control, " ").trim().to_owned()
    }
}

/// Applies `mask` to each JSON string in `text` after decoding it, because escapes would hide a secret. Strings without
/// a secret stay as they are written.
fn mask_escaped(mut text: &str, mut mask: impl FnMut(&[u8]) -> String) -> String {
    let mut masked = String::with_capacity(text.len());
    while let Some(start) = text.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&text[start..]).into_iter::<String>();
        let Some(Ok(decoded)) = strings.next() else { break };
        let (end, safe) = (start + strings.byte_offset(), mask(decoded.as_bytes()));
        if safe == decoded {
            masked.push_str(&text[..end]);
        } else {
            masked.extend([&text[..start], Json::from_value(&safe.into()).as_str()]);
        }
        text = &text[end..];
    }
    masked + text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn captured(bytes: &[u8]) -> Captured {
        let mut captured = Captured::default();
        assert_eq!(bytes.chunks(5).all(|chunk| captured.add(chunk)), bytes.len() <= limits::OUTPUT_BYTES + 2);
        captured
    }

    #[test]
    fn output_is_json_if_it_parses() {
        let output = |bytes: &[u8]| {
            captured(bytes).output(vec!["hunter2-secret".into()], true).unwrap().map(|json| json.as_str().to_owned())
        };
        assert_eq!(
            output(b"\xef\xbb\xbf{ \"id\": 12345678901234567890123 }\n").unwrap(),
            r#"{"id":12345678901234567890123}"#
        );
        assert_eq!(output(b"two\nlines\r\n").unwrap(), r#""two\nlines""#);
        assert_eq!(output(b"\xff").unwrap(), "\"\u{fffd}\"");
        assert_eq!(output(b"\n"), None);
        assert!(!output(b"it is hunter2-secret").unwrap().contains("hunter2"));
    }

    #[test]
    fn secret_is_masked_although_json_escapes_it() {
        for body in [r#"["pa\"ss/wörd-123"]"#, r#"["pa\"ss\/w\u00f6rd-123"]"#, r#"["\n","pa\u0022ss/w\u00F6rd-123"]"#]
        {
            let output = captured(body.as_bytes()).output(vec!["pa\"ss/wörd-123".into()], false).unwrap().unwrap();
            assert!(output.as_str().starts_with('[') && !output.as_str().contains("123"), "{output:?}");
        }
    }

    #[test]
    fn output_over_the_limit_is_an_error() {
        let digits = |count| captured(&vec![b'x'; count]).output(Vec::new(), false);
        assert!(digits(limits::OUTPUT_BYTES - 2).is_ok());
        assert!(digits(limits::OUTPUT_BYTES - 1).unwrap_err().contains("too large"));
        assert!(digits(10 * limits::OUTPUT_BYTES).is_err());
    }

    #[test]
    fn excerpt_is_one_short_line() {
        assert_eq!(captured(b"no\x1b[31m\nstock\n").excerpt(Vec::new()), "no [31m stock");
        assert_eq!(captured("é".repeat(5000).as_bytes()).excerpt(Vec::new()).len(), EXCERPT_BYTES);
    }
}
