//! The binary encoding of rows, log entries and peer messages. No other module knows the format.
//!
//! A value is a version byte followed by bincode 2 with a fixed configuration. The format is not self-describing, so
//! the byte says which version of the type follows. When a struct changes, its previous version stays supported. The
//! feature level decides which of the two is written, so that builds that know both write the same bytes, and a build
//! that knows only the old one can read them. A reader accepts the current and the previous version, and rejects any
//! other with an error that names the type.
//!
//! # Adding a field to a stored struct
//!
//! Use `extended_layout!`, as `TaskSpec` does. It needs no new version, and works for a struct nested in another.
//!
//! 1. Add the field. Its type's `Default` must mean "as before".
//! 2. Name it in the struct's `extended_layout!`, at the end of the group of the unreleased level, or in a new last
//!    group. Never change a released group. If the struct derives `Encode` and `Decode`, replace the derives with the
//!    macro, and list the existing fields in order as the first group.
//! 3. Set the field only from the new level on: return that level from the command's `since`, or check it in `apply`.
//!
//! [`Trailing`], [`encode_without`], `Extended` and `encode_extended` are kept for released layouts. Do not use them
//! for new fields.

use bincode::de::read::Reader;
use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::enc::write::{SizeWriter, Writer};
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};

use crate::Level;

/// The maximum size of a value. A larger length prefix is rejected before anything is allocated.
pub const MAX_ENCODED_BYTES: usize = 64 << 20;

type Config = bincode::config::Configuration<
    bincode::config::BigEndian,
    bincode::config::Varint,
    bincode::config::Limit<MAX_ENCODED_BYTES>,
>;
const CONFIG: Config = bincode::config::standard().with_big_endian().with_limit::<MAX_ENCODED_BYTES>();

/// A type with a version byte in front of its encoding.
pub trait Versioned: Encode + Decode<()> {
    /// The type's name in error messages and format fixtures.
    const NAME: &'static str;
    /// The newest version that this build writes.
    const VERSION: u8 = 1;
    /// The feature level from which `VERSION` is written. Lower levels write the previous version.
    const SINCE: Level = Level::FIRST;

    /// Appends the previous version's encoding. Never called for a type with only one version.
    fn encode_previous(&self, _out: &mut Vec<u8>) {
        unreachable!("{} has only one version", Self::NAME)
    }

    /// Decodes the previous version.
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
    #[error("cannot decode {name}: {source}")]
    Malformed { name: &'static str, source: bincode::error::DecodeError },
    #[error("{name} has {excess} trailing bytes")]
    Trailing { name: &'static str, excess: usize },
}

/// Returns the version of a type that is written at a feature level.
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

/// Appends a body without a version byte, as [`Versioned::encode_previous`] needs.
pub fn encode_body<T: Encode>(value: &T, out: &mut Vec<u8>) {
    // Encoding into memory fails only for types that refuse to be encoded; none of ours do.
    bincode::encode_into_std_write(value, out, CONFIG).expect("encoding into memory cannot fail");
}

/// Appends `value` without its trailing field or tuple of fields, `last`. This gives the previous version of a type
/// that has only gained fields at its end. Kept for released layouts.
pub fn encode_without<T: Encode, L: Encode>(value: &T, last: &L, out: &mut Vec<u8>) {
    let mut tail = Vec::new();
    encode_body(last, &mut tail);
    encode_body(value, out);
    out.truncate(out.len() - tail.len());
}

/// Decodes what [`encode_without`] wrote, using `last` as the value of the missing fields.
pub fn decode_with<T: Decode<()>, L: Encode>(name: &'static str, body: &[u8], last: &L) -> Result<T, CodecError> {
    let mut padded = body.to_vec();
    encode_body(last, &mut padded);
    decode_body(name, &padded)
}

/// An optional field appended to the end of an existing row. Kept for released layouts.
///
/// `None` writes no bytes, so a build that does not know the field can still read the row. The field may therefore be
/// `Some` only from the feature level that introduced it.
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

/// Marks a value that has extension fields. No encoded number, boolean or list length starts with this byte, and every
/// extended type starts with one of those.
const EXTENDED_MARKER: u8 = 255;

/// Implements `Encode` and `Decode` for a struct whose fields were added in groups, oldest first.
///
/// The first group is always written. Later groups are written up to the last one that has a field with a non-default
/// value, so a value that uses no new field keeps its old bytes. A marker byte precedes each group that another
/// follows. A group's first field must therefore never start with that byte: it must not be a `u8`, an `i8` or a type
/// that is itself extended. An `Option` is always safe.
macro_rules! extended_layout {
    ($name:ident, [$($base:ident),+ $(,)?], $([$($field:ident),+ $(,)?]),+ $(,)?) => {
        impl bincode::Encode for $name {
            fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
                use $crate::internal::codec::{GroupWriter, is_default};
                let Self { $($base,)+ $($($field,)+)+ } = self;
                let mut groups = GroupWriter::new(&[$([$(is_default($field)),+].contains(&false)),+]);
                groups.begin(encoder)?;
                $(bincode::Encode::encode($base, encoder)?;)+
                $(if groups.begin(encoder)? {
                    $(bincode::Encode::encode($field, encoder)?;)+
                })+
                Ok(())
            }
        }

        impl<Context> bincode::Decode<Context> for $name {
            fn decode<D: bincode::de::Decoder<Context = Context>>(
                decoder: &mut D,
            ) -> Result<Self, bincode::error::DecodeError> {
                let mut groups = $crate::internal::codec::GroupReader::new(decoder);
                $(let $base = bincode::Decode::<Context>::decode(decoder)?;)+
                $(
                    let is_stored = groups.begin(decoder);
                    $(let $field =
                        if is_stored { bincode::Decode::<Context>::decode(decoder)? } else { Default::default() };)+
                )+
                Ok(Self { $($base,)+ $($($field,)+)+ })
            }
        }

        bincode::impl_borrow_decode!($name);
    };
}
pub(crate) use extended_layout;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Writes the markers of `extended_layout!`.
pub(crate) struct GroupWriter {
    remaining: usize,
}

impl GroupWriter {
    /// `is_used` tells for each group after the first whether it has a non-default field.
    pub(crate) fn new(is_used: &[bool]) -> Self {
        Self { remaining: is_used.iter().rposition(|is_used| *is_used).map_or(1, |last| last + 2) }
    }

    /// Starts the next group. Returns whether its fields are to be written.
    pub(crate) fn begin<E: Encoder>(&mut self, encoder: &mut E) -> Result<bool, EncodeError> {
        let is_written = self.remaining > 0;
        self.remaining = self.remaining.saturating_sub(1);
        if self.remaining > 0 {
            encoder.writer().write(&[EXTENDED_MARKER])?;
        }
        Ok(is_written)
    }
}

/// Reads the markers of `extended_layout!`.
pub(crate) struct GroupReader {
    has_next: bool,
}

impl GroupReader {
    /// Starts the first group.
    pub(crate) fn new<D: Decoder>(decoder: &mut D) -> Self {
        Self { has_next: take_marker(decoder) }
    }

    /// Starts the next group. Returns whether its fields are stored.
    pub(crate) fn begin<D: Decoder>(&mut self, decoder: &mut D) -> bool {
        let is_stored = self.has_next;
        self.has_next = is_stored && take_marker(decoder);
        is_stored
    }
}

/// Consumes the marker if it is the next byte, and returns whether it was.
fn take_marker<D: Decoder>(decoder: &mut D) -> bool {
    let is_marked = decoder.reader().peek_read(1) == Some(&[EXTENDED_MARKER]);
    if is_marked {
        decoder.reader().consume(1);
    }
    is_marked
}

/// A field added in the middle of a struct that cannot use `extended_layout!`, because it ends in a [`Trailing`] field.
///
/// The default value writes no bytes, and any other follows a marker. The next field must therefore be one that could
/// start a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marked<T>(pub T);

impl<T> std::ops::Deref for Marked<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> std::ops::DerefMut for Marked<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Encode + Default + PartialEq> Encode for Marked<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encode_extended(encoder, &(), (!is_default(&self.0)).then_some(&self.0))
    }
}

impl<Context, T: Decode<Context> + Default> Decode<Context> for Marked<T> {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_extended(decoder).map(|((), value)| Self(value.unwrap_or_default()))
    }
}

impl<'de, Context, T: Decode<Context> + Default> BorrowDecode<'de, Context> for Marked<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

/// Encodes a value with optional extension fields. Unlike [`Trailing`], this also works for a value nested in another.
///
/// Without `extra`, the bytes are exactly those of `base`, so older builds can read them. Kept for released layouts.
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

/// Decodes what [`encode_extended`] wrote.
pub(crate) fn decode_extended<D: Decoder, A: Decode<D::Context>, B: Decode<D::Context>>(
    decoder: &mut D,
) -> Result<(A, Option<B>), DecodeError> {
    let has_extra = take_marker(decoder);
    let base = A::decode(decoder)?;
    Ok((base, if has_extra { Some(B::decode(decoder)?) } else { None }))
}

/// A base value and its optional extension, encoded as by [`encode_extended`]. Used for fields that have no type of
/// their own. Kept for released layouts.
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
    let mut out = Vec::with_capacity(192);
    encode_into(value, level, &mut out);
    out
}

/// Returns the encoded size of a slice of values, in bytes.
pub fn encoded_len<T: Encode>(values: &[T]) -> usize {
    let mut size = SizeWriter::default();
    // Like encoding into memory, this cannot fail for our types.
    bincode::encode_into_writer(values, &mut size, CONFIG).expect("encoding into memory cannot fail");
    size.bytes_written
}

/// Reads a whole value; bytes left over are an error.
pub fn decode<T: Versioned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (&version, body) = bytes.split_first().ok_or(CodecError::Empty { name: T::NAME })?;
    check_version::<T>(bytes)?;
    if version == T::VERSION { decode_body(T::NAME, body) } else { T::decode_previous(body) }
}

/// Checks that [`decode`] supports the version byte, without decoding the rest.
pub fn check_version<T: Versioned>(bytes: &[u8]) -> Result<(), CodecError> {
    let &found = bytes.first().ok_or(CodecError::Empty { name: T::NAME })?;
    // The current version and the one before it, if there was one.
    if found == T::VERSION || (found > 0 && found.checked_add(1) == Some(T::VERSION)) {
        return Ok(());
    }
    Err(CodecError::Version { name: T::NAME, found, known: T::VERSION })
}

/// Decodes a body without a version byte, as [`Versioned::decode_previous`] needs.
pub fn decode_body<T: Decode<()>>(name: &'static str, body: &[u8]) -> Result<T, CodecError> {
    let (value, used) =
        bincode::decode_from_slice(body, CONFIG).map_err(|source| CodecError::Malformed { name, source })?;
    if used != body.len() {
        return Err(CodecError::Trailing { name, excess: body.len() - used });
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    struct Row {
        id: u32,
        second: Option<u32>,
        third: bool,
    }

    extended_layout!(Row, [id], [second], [third]);

    fn body(value: &impl Encode) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_body(value, &mut bytes);
        bytes
    }

    #[test]
    fn added_fields_change_the_bytes_only_when_set() {
        let cases = [
            (None, false, body(&7_u32)),
            (Some(8), false, body(&Extended(7_u32, Some(Some(8_u32))))),
            (None, true, body(&Extended(7_u32, Some(Extended(None::<u32>, Some(true)))))),
        ];
        for (second, third, bytes) in cases {
            let row = Row { id: 7, second, third };
            assert_eq!(body(&row), bytes);
            assert_eq!(decode_body::<Row>("row", &bytes).unwrap(), row);
            // What follows a nested value is not mistaken for a group.
            let nested = (row, EXTENDED_MARKER);
            assert_eq!(decode_body::<(Row, u8)>("pair", &body(&nested)).unwrap(), nested);
        }
    }
}
