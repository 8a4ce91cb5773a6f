//! Reads the files that people write, with one limit on their size and one rule for their encoding.

use std::io::{self, Read};
use std::path::Path;

const MAX_FILE_BYTES: u64 = 64 << 20;

/// Reads a text file.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    text_from(std::fs::File::open(path)?)
}

/// Reads text to its end.
pub fn text_from(source: impl Read) -> io::Result<String> {
    decode(&bytes_from(source)?)
}

/// Reads a file, or standard input for `-`.
pub fn read_argument(file: &str) -> io::Result<Vec<u8>> {
    if file == "-" { bytes_from(io::stdin()) } else { bytes_from(std::fs::File::open(file)?) }
}

pub fn bytes_from(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("the file is larger than {} MiB; split it", MAX_FILE_BYTES >> 20)));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or the encoding that a byte order mark names.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let line = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default().matches('\n').count() + 1;
        let why = format!("line {line} is not valid {}; save the file as UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(text.into_owned())
}

/// Parses TOML that may hold secrets. An error names the place and the key, and quotes no line.
pub fn parse_toml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    let describe = |key: &str, error: toml::de::Error| {
        let before = &text[..text.floor_char_boundary(error.span().map_or(0, |span| span.start))];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
        // A message about a value of the wrong type quotes that value.
        let why = match error.message().rsplit_once(", expected ") {
            Some((found, expected)) if found.starts_with("invalid ") => format!("expected {expected}"),
            _ => error.message().to_owned(),
        };
        format!("line {line}, column {column}: {key}{}", crate::humanize(&why))
    };
    let document = toml::Deserializer::parse(text).map_err(|error| describe("", error))?;
    serde_path_to_error::deserialize(document)
        .map_err(|error| describe(&format!("{}: ", error.path()), error.into_inner()))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding() {
        for bytes in [&b"h\xc3\xa9"[..], b"\xef\xbb\xbfh\xc3\xa9", b"\xff\xfeh\0\xe9\0", b"\xfe\xff\0h\0\xe9"] {
            assert_eq!(decode(bytes).unwrap(), "hé");
        }
        assert!(decode(b"a\ncaf\xe9").unwrap_err().to_string().starts_with("line 2 is not valid UTF-8"));
    }

    #[test]
    fn an_endless_file_is_refused() {
        assert!(text_from(io::repeat(b'a')).unwrap_err().to_string().contains("larger than 64 MiB"));
    }

    #[test]
    fn an_error_in_toml_quotes_no_value() {
        for text in ["a = 1\nb = \"hush", "a = 1\nb = \"hush\"", "a = 1\nb = hush", "a = 1\na = \"hush\""] {
            let error = parse_toml::<BTreeMap<String, u32>>(text).unwrap_err();
            assert!(error.starts_with("line 2, column ") && !error.contains("hush"), "{error}");
        }
    }
}
