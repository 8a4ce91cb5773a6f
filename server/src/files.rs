//! Reads UTF-8 text files, tolerating the byte order mark that some editors write.

use std::io::{self, Read};
use std::path::Path;

use campanile_model::text::without_bom;

/// Reads a UTF-8 file, without its byte order mark.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    text_from(std::fs::File::open(path)?)
}

/// Reads UTF-8 text to its end, without its byte order mark.
pub fn text_from(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    let why = match bytes[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is saved as UTF-16; save it as UTF-8",
        _ => "it is not UTF-8 text",
    };
    let text = str::from_utf8(&bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, why))?;
    Ok(without_bom(text).to_owned())
}
