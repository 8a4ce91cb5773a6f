//! Undoes the encodings in which senders wrap the data and the attributes of events.

use std::borrow::Cow;
use std::io::Read;

use campanile_model::text::percent_decode;
use campanile_model::{Code, Rejection};
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use flate2::read::{MultiGzDecoder, ZlibDecoder};

/// Decompresses a body to at most `max` bytes. Other values of `Content-Encoding` are ignored, because clients of AMQP
/// put character sets there.
pub fn decompress<'b>(encoding: Option<&str>, body: &'b [u8], max: usize) -> Result<Cow<'b, [u8]>, Rejection> {
    let encoding = encoding.unwrap_or_default().split(':').next().unwrap_or_default().trim().to_ascii_lowercase();
    let decoder: Box<dyn Read> = match encoding.as_str() {
        "gzip" | "x-gzip" => Box::new(MultiGzDecoder::new(body)),
        "deflate" => Box::new(ZlibDecoder::new(body)),
        _ => return Ok(Cow::Borrowed(body)),
    };
    let mut plain = Vec::new();
    match decoder.take(max as u64 + 1).read_to_end(&mut plain) {
        Err(error) => Err(Rejection::new(Code::MalformedJson, format!("the body is not valid {encoding}: {error}"))),
        Ok(bytes) if bytes > max => {
            Err(Rejection::new(Code::BodyTooLarge, format!("the decompressed body is larger than {max} bytes")))
        }
        Ok(_) => Ok(Cow::Owned(plain)),
    }
}

/// Returns the character set that a content type declares.
pub fn declared_encoding(content_type: &str) -> Option<&'static Encoding> {
    let parameters = content_type.to_ascii_lowercase();
    let charset = parameters.split(';').find_map(|parameter| parameter.trim().strip_prefix("charset="))?;
    Encoding::for_label(charset.trim_matches('"').as_bytes())
}

/// Returns a body as text, in its declared character set, or else in UTF-8. Returns `None` if it is malformed.
pub fn text<'b>(declared: Option<&'static Encoding>, body: &'b [u8]) -> Option<Cow<'b, str>> {
    // Many programs declare Latin-1 or ASCII by default, and send UTF-8.
    let declared = declared.filter(|encoding| *encoding != WINDOWS_1252 || str::from_utf8(body).is_err());
    let (text, _, is_malformed) = declared.unwrap_or(UTF_8).decode(body);
    (!is_malformed).then_some(text)
}

/// Returns the attribute that a header of HTTP or NATS carries: it may be quoted, and is percent-encoded.
pub fn attribute(value: &[u8]) -> Option<String> {
    let Some(quoted) = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")) else {
        return String::from_utf8(percent_decode(value)).ok();
    };
    let mut bytes = quoted.iter().copied();
    let unquoted: Vec<u8> =
        std::iter::from_fn(|| bytes.next().and_then(|byte| if byte == b'\\' { bytes.next() } else { Some(byte) }))
            .collect();
    String::from_utf8(percent_decode(&unquoted)).ok()
}

/// Iterates over the names and values of a form.
pub fn form(body: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let decode =
        |part: &[u8]| percent_decode(&Vec::from_iter(part.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte })));
    body.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).map(move |pair| {
        let mut parts = pair.splitn(2, |byte| *byte == b'=').map(decode);
        (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_in_its_character_set() {
        let read = |content_type, body| text(declared_encoding(content_type), body).map(Cow::into_owned);
        assert_eq!(read("text/plain; charset=ISO-8859-1", b"caf\xe9 \x80\x9f").as_deref(), Some("café €Ÿ"));
        assert_eq!(read("text/plain;charset=\"utf-16le\"", b"h\0\xe9\0").as_deref(), Some("hé"));
        assert_eq!(read("text/plain; charset=GBK", b"\xc4\xe3\xba\xc3").as_deref(), Some("你好"));
        assert_eq!(read("text/plain; charset=ISO-8859-1", "café".as_bytes()).as_deref(), Some("café"));
        assert_eq!(read("text/plain", b"caf\xe9"), None);
    }

    #[test]
    fn an_attribute_is_unquoted_and_then_decoded() {
        for (header, value) in [(r#""m""#, "m"), (r#""a\"b%20c""#, "a\"b c"), ("%22m%22", "\"m\""), ("\"", "\"")] {
            assert_eq!(attribute(header.as_bytes()).as_deref(), Some(value));
        }
    }
}
