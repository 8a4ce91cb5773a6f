//! The one place that knows how rows, log entries and peer messages become bytes.
//!
//! bincode 2 with fixed configuration behind a version byte: the format is not self-describing, so the byte says which
//! form of the type follows. When a struct changes, its old form stays beside it as `V1`. The feature level says which of
//! the two is written, so that builds that know both write the same bytes, and one that knows only the old one reads them.
//! A reader takes the current form and the one before, and refuses every other by name.

use bincode::de::read::Reader;
use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::enc::write::{SizeWriter, Writer};
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};

use crate::Level;

/// No value is larger than this; a length that claims more is refused before anything is allocated for it.
pub const MAX_ENCODED_BYTES: usize = 64 << 20;

type Config = bincode::config::Configuration<
    bincode::config::BigEndian,
    bincode::config::Varint,
    bincode::config::Limit<MAX_ENCODED_BYTES>,
>;
const CONFIG: Config = bincode::config::standard().with_big_endian().with_limit::<MAX_ENCODED_BYTES>();

/// A type with a version byte in front of its encoding.
pub trait Versioned: Encode + Decode<()> {
    /// What the type is called in error messages.
    const NAME: &'static str;
    /// The newest version that this build writes.
    const VERSION: u8 = 1;
    /// The feature level from which it is written. Below, the version before it is.
    const SINCE: Level = Level::FIRST;

    /// Appends the form before the current one. A type with a first version only is never asked.
    fn encode_previous(&self, _out: &mut Vec<u8>) {
        unreachable!("{} has had one form", Self::NAME)
    }

    /// Reads the form before the current one.
    fn decode_previous(_body: &[u8]) -> Result<Self, CodecError> {
        Err(CodecError::Version { name: Self::NAME, found: Self::VERSION - 1, known: Self::VERSION })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("{name} of version {found}, but this build reads version {known}")]
    Version { name: &'static str, found: u8, known: u8 },
    #[error("{name} is empty")]
    Empty { name: &'static str },
    #[error("{name} does not decode: {source}")]
    Malformed { name: &'static str, source: bincode::error::DecodeError },
    #[error("{name} has {excess} bytes after its end")]
    Trailing { name: &'static str, excess: usize },
}

/// The version of a type that is written at a feature level.
pub fn version_at<T: Versioned>(level: Level) -> u8 {
    T::VERSION - u8::from(level < T::SINCE)
}

/// Appends the version byte and the encoding of `value` to `out`, as it is written at a feature level.
pub fn encode_into<T: Versioned>(value: &T, level: Level, out: &mut Vec<u8>) {
    out.push(version_at::<T>(level));
    if level < T::SINCE {
        value.encode_previous(out);
    } else {
        encode_body(value, out);
    }
}

/// Appends a body without version byte, as [`Versioned::encode_previous`] does for an old form.
pub fn encode_body<T: Encode>(value: &T, out: &mut Vec<u8>) {
    // Encoding into memory fails only for types that refuse to be encoded; none of ours do.
    bincode::encode_into_std_write(value, out, CONFIG).expect("encoding into memory cannot fail");
}

/// For a type whose last field is new, or whose last ones are (a tuple): the form before, which ends in front of them.
pub fn encode_without<T: Encode, L: Encode>(value: &T, last: &L, out: &mut Vec<u8>) {
    let mut tail = Vec::new();
    encode_body(last, &mut tail);
    encode_body(value, out);
    out.truncate(out.len() - tail.len());
}

/// Reads such a form: in all of them the field is this.
pub fn decode_with<T: Decode<()>, L: Encode>(name: &'static str, body: &[u8], last: &L) -> Result<T, CodecError> {
    let mut padded = body.to_vec();
    encode_body(last, &mut padded);
    decode_body(name, &padded)
}

/// The last field of a row that once ended before it. While it holds nothing, nothing is written, and a build that does not
/// know it reads the row; so it may hold something only from the feature level on that brought it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trailing<T>(pub Option<Box<T>>);

impl<T> Default for Trailing<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> std::ops::Deref for Trailing<T> {
    type Target = Option<Box<T>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> std::ops::DerefMut for Trailing<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<T: Encode> Encode for Trailing<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.as_ref().map_or(Ok(()), |value| value.encode(encoder))
    }
}

impl<Context, T: Decode<Context>> Decode<Context> for Trailing<T> {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let has_more = decoder.reader().peek_read(1).is_some();
        Ok(Self(if has_more { Some(Box::new(T::decode(decoder)?)) } else { None }))
    }
}

impl<'de, Context, T: Decode<Context>> BorrowDecode<'de, Context> for Trailing<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

/// In front of a value with fields that its first form did not have. Neither a number nor a yes or no begins with this byte,
/// and each of these types begins with one of them, or with a list's length.
const EXTENDED_MARKER: u8 = 255;

/// The same for a type that lies within others: while there is no more than its first form had, just that is written.
pub(crate) fn encode_extended<E: Encoder>(
    encoder: &mut E,
    base: &impl Encode,
    extra: Option<&impl Encode>,
) -> Result<(), EncodeError> {
    let Some(extra) = extra else { return base.encode(encoder) };
    encoder.writer().write(&[EXTENDED_MARKER])?;
    base.encode(encoder)?;
    extra.encode(encoder)
}

pub(crate) fn decode_extended<D: Decoder, A: Decode<D::Context>, B: Decode<D::Context>>(
    decoder: &mut D,
) -> Result<(A, Option<B>), DecodeError> {
    let has_extra = decoder.reader().peek_read(1) == Some(&[EXTENDED_MARKER]);
    if has_extra {
        decoder.reader().consume(1);
    }
    let base = A::decode(decoder)?;
    Ok((base, if has_extra { Some(B::decode(decoder)?) } else { None }))
}

/// The same for a value that is written where no type of its own is.
#[derive(Default)]
pub(crate) struct Extended<A, B>(pub A, pub Option<B>);

impl<A: Encode, B: Encode> Encode for Extended<A, B> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encode_extended(encoder, &self.0, self.1.as_ref())
    }
}

impl<Context, A: Decode<Context>, B: Decode<Context>> Decode<Context> for Extended<A, B> {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_extended(decoder).map(|(base, extra)| Self(base, extra))
    }
}

pub fn encode<T: Versioned>(value: &T, level: Level) -> Vec<u8> {
    // Most rows fit.
    let mut out = Vec::with_capacity(128);
    encode_into(value, level, &mut out);
    out
}

/// How many bytes values take inside of an encoding, each after the other.
pub fn encoded_len<T: Encode>(values: &[T]) -> usize {
    let mut size = SizeWriter::default();
    // It fails as rarely as encoding into memory does.
    bincode::encode_into_writer(values, &mut size, CONFIG).expect("encoding into memory cannot fail");
    size.bytes_written
}

/// Reads a whole value; bytes left over are an error.
pub fn decode<T: Versioned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (&version, body) = bytes.split_first().ok_or(CodecError::Empty { name: T::NAME })?;
    check_version::<T>(bytes)?;
    if version == T::VERSION { decode_body(T::NAME, body) } else { T::decode_previous(body) }
}

/// Whether [`decode`] knows the version in front of these bytes, without decoding them.
pub fn check_version<T: Versioned>(bytes: &[u8]) -> Result<(), CodecError> {
    let &found = bytes.first().ok_or(CodecError::Empty { name: T::NAME })?;
    // The current version and the one before it, if there was one.
    if found == T::VERSION || (found > 0 && found.checked_add(1) == Some(T::VERSION)) {
        return Ok(());
    }
    Err(CodecError::Version { name: T::NAME, found, known: T::VERSION })
}

/// Reads a body without version byte, as [`Versioned::decode_previous`] does for an old form.
pub fn decode_body<T: Decode<()>>(name: &'static str, body: &[u8]) -> Result<T, CodecError> {
    let (value, used) =
        bincode::decode_from_slice(body, CONFIG).map_err(|source| CodecError::Malformed { name, source })?;
    if used != body.len() {
        return Err(CodecError::Trailing { name, excess: body.len() - used });
    }
    Ok(value)
}

// The names of earlier releases.
#[doc(hidden)]
#[deprecated = "use the new name"]
pub use self::Trailing as Later;
