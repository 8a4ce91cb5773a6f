//! Turns a webhook's response body or a command's standard output into a run's output.

use campanile_model::{Json, limits, unanswered};
use campanile_runner::Stream;

use crate::events::encodings;
use crate::executor::output::{MASK, Redactor};

/// Bytes of an error response that the attempt's error quotes.
const EXCERPT_BYTES: usize = 1024;

/// The start of a body or of standard output.
#[derive(Debug, Default)]
pub struct Captured {
    bytes: Vec<u8>,
    is_cut: bool,
    /// Whether the output is a string even if it parses as JSON.
    pub is_text: bool,
    /// Whether the target has hidden values. Its output then has [`MASK`] only if one was masked.
    pub may_be_masked: bool,
    /// The character set that a response declares.
    pub encoding: Option<&'static encoding_rs::Encoding>,
}

impl Captured {
    /// Appends bytes, up to the limit on outputs. Returns whether they all fitted.
    pub fn add(&mut self, bytes: &[u8]) -> bool {
        // Leaves room for a final line break, which is not stored.
        let room = limits::CAPTURE_BYTES + "\r\n".len() - self.bytes.len();
        self.bytes.extend_from_slice(&bytes[..bytes.len().min(room)]);
        self.is_cut |= bytes.len() > room;
        !self.is_cut
    }

    /// Returns the text with `secrets` masked. Bytes that are not UTF-8 become replacement characters.
    fn text(&self, secrets: Vec<String>) -> String {
        let mut redactor = Redactor::new(secrets);
        let mut mask =
            |bytes: &[u8]| String::from_utf8_lossy(&redactor.redact(Stream::Output, bytes, true)).into_owned();
        let decoded = self.encoding.and_then(|declared| encodings::text(Some(declared), &self.bytes));
        let text = mask(decoded.as_deref().map_or(&self.bytes, str::as_bytes));
        mask_escaped(text.strip_prefix('\u{feff}').unwrap_or(&text), mask)
    }

    /// Returns the output: JSON if the text parses, nothing if it is empty, and otherwise a string. `trims_line` drops
    /// a final line break. The error is for an output over the limit.
    pub fn output(&self, secrets: Vec<String>, trims_line: bool) -> Result<Option<Json>, String> {
        let masked = self.text(secrets);
        let line = masked.strip_suffix('\n').filter(|_| trims_line).map(|line| line.strip_suffix('\r').unwrap_or(line));
        let text = line.unwrap_or(&masked);
        let output = text.parse().ok().filter(|_| !self.is_text);
        let mut output = output.or_else(|| (self.is_text || !text.is_empty()).then(|| Json::from_value(&text.into())));
        if self.may_be_masked && text.contains(MASK) && masked == self.text(Vec::new()) {
            // The program wrote these stars itself. With an escape they are the same JSON, and no step takes them for a mask.
            output = output.and_then(|output| output.as_str().replace(MASK, r"**\u002a").parse().ok());
        }
        if self.is_cut || output.as_ref().is_some_and(|output| output.len() > limits::CAPTURE_BYTES) {
            return Err(format!("{}: the limit is {} bytes", unanswered::LARGE_CAPTURE, limits::CAPTURE_BYTES));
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
        let end = start + strings.byte_offset();
        let safe = mask(decoded.as_bytes());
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
        assert_eq!(bytes.chunks(5).all(|chunk| captured.add(chunk)), bytes.len() <= limits::CAPTURE_BYTES + 2);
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
        assert!(digits(limits::CAPTURE_BYTES - 2).is_ok());
        assert!(digits(limits::CAPTURE_BYTES - 1).unwrap_err().contains("too large"));
        assert!(digits(10 * limits::CAPTURE_BYTES).is_err());
    }

    #[test]
    fn excerpt_is_one_short_line() {
        assert_eq!(captured(b"no\x1b[31m\nstock\n").excerpt(Vec::new()), "no [31m stock");
        assert_eq!(captured("é".repeat(5000).as_bytes()).excerpt(Vec::new()).len(), EXCERPT_BYTES);
    }

    #[test]
    fn only_a_mask_is_written_as_three_stars() {
        let output = |bytes: &[u8]| {
            let captured = Captured { may_be_masked: true, ..captured(bytes) };
            captured.output(vec!["reports-prod".into()], true).unwrap().unwrap()
        };
        assert_eq!(output(b"s3://reports-prod/day.csv").as_str(), r#""s3://***/day.csv""#);
        let own = output(b"***** done ***");
        assert!(!own.as_str().contains(MASK), "{own:?}");
        assert_eq!(serde_json::from_str::<String>(own.as_str()).unwrap(), "***** done ***");
    }

    #[test]
    fn a_response_is_read_in_its_declared_character_set() {
        let captured = Captured { encoding: Some(encoding_rs::GBK), ..captured(b"{\"a\": \"\xc4\xe3\xba\xc3\"}") };
        assert_eq!(captured.output(Vec::new(), false).unwrap().unwrap().as_str(), r#"{"a":"你好"}"#);
    }
}
