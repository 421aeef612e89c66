//! Kafka's big-endian wire encoding. From a version that differs by API, a message is *flexible*: lengths are varints,
//! and each structure ends with tagged fields, of which unknown ones are skipped.
//!
//! Decoding allocates at most a small multiple of the input, whatever its lengths and counts claim: items count against
//! [`MAX_ITEMS`], and nothing is reserved that the rest of the message could not fill. Records are never copied in
//! either direction, but stay slices of the frame.

use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::types::TopicId;
use thiserror::Error;

use super::LENGTH;
use crate::pieces::{self, PIECE_BYTES};

/// The maximum total number of list items in one message, such as partitions, topics and settings.
pub const MAX_ITEMS: usize = 1 << 20;

/// Why a message cannot be decoded. The connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecodeError {
    #[error("the message ends inside a value")]
    Short,
    #[error("invalid length or count {0}")]
    Length(i64),
    #[error("more than {MAX_ITEMS} items in one message")]
    TooMany,
    #[error("text that is not UTF-8")]
    Text,
    #[error("null in a non-nullable field")]
    Null,
    #[error("a varint of more than 32 bits")]
    Varint,
}

type Result<T> = std::result::Result<T, DecodeError>;

/// The version and encoding of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// Version of the api.
    pub version: i16,
    /// Whether lengths are varints and tagged fields follow.
    pub flexible: bool,
}

impl Shape {
    /// Version 0, not flexible.
    pub const PLAIN: Shape = Shape {
        version: 0,
        flexible: false,
    };
}

/// Decodes values from a message.
#[derive(Debug)]
pub struct Reader<'a> {
    frame: &'a [u8],
    /// The same bytes as a shared buffer, so that records can be sliced without copying.
    shared: Option<&'a BufSlice>,
    at: usize,
    items: usize,
    pub(super) max_items: usize,
    /// See [`Shape`].
    pub shape: Shape,
}

impl<'a> Reader<'a> {
    /// Starts reading `frame` at the position `at`.
    #[must_use]
    pub fn new(frame: &'a BufSlice, at: usize, shape: Shape) -> Reader<'a> {
        Reader {
            frame,
            shared: Some(frame),
            at,
            items: 0,
            max_items: MAX_ITEMS,
            shape,
        }
    }

    pub fn of_bytes(frame: &'a [u8], shape: Shape) -> Reader<'a> {
        Reader {
            frame,
            shared: None,
            at: 0,
            items: 0,
            max_items: MAX_ITEMS,
            shape,
        }
    }

    /// Where the next value begins.
    #[must_use]
    pub fn position(&self) -> usize {
        self.at
    }

    /// Items of all lists so far.
    #[must_use]
    pub fn items(&self) -> usize {
        self.items
    }

    #[inline]
    fn left(&self) -> usize {
        self.frame.len() - self.at
    }

    #[inline]
    fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        let end = self.at.wrapping_add(len);
        let bytes = self.frame.get(self.at..end).ok_or(DecodeError::Short)?;
        self.at = end;
        Ok(bytes)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.bytes(N)?.first_chunk().copied().ok_or(DecodeError::Short)
    }

    /// A varint of up to 32 bits.
    ///
    /// # Errors
    /// When it is longer or truncated.
    #[inline]
    pub fn varint(&mut self) -> Result<u32> {
        let (value, len) = match self.frame.get(self.at..) {
            Some(&[byte @ ..0x80, ..]) => (byte.into(), 1),
            // The length of most batches.
            Some(&[low, high @ ..0x80, ..]) => (u32::from(low & 0x7f) | u32::from(high) << 7, 2),
            _ => return self.long_varint(),
        };
        self.at += len;
        Ok(value)
    }

    fn long_varint(&mut self) -> Result<u32> {
        let mut value = 0u64;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value).map_err(|_| DecodeError::Varint);
            }
        }
        Err(DecodeError::Varint)
    }

    /// A length or count in the flexible shape; `None` is null.
    #[inline]
    fn compact(&mut self) -> Result<Option<usize>> {
        Ok((self.varint()? as usize).checked_sub(1))
    }

    #[inline]
    fn length(&mut self, plain: impl FnOnce(&mut Self) -> Result<i64>) -> Result<Option<usize>> {
        if self.shape.flexible {
            return self.compact();
        }
        match plain(self)? {
            -1 => Ok(None),
            length => usize::try_from(length)
                .map(Some)
                .map_err(|_| DecodeError::Length(length)),
        }
    }

    #[inline]
    pub(super) fn old_str(&mut self) -> Result<Option<&'a str>> {
        match i64::from(i16::take(self)?) {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).map_err(|_| DecodeError::Length(length))?;
                self.text(length).map(Some)
            }
        }
    }

    #[inline]
    fn text(&mut self, length: usize) -> Result<&'a str> {
        std::str::from_utf8(self.bytes(length)?).map_err(|_| DecodeError::Text)
    }

    #[inline]
    fn nullable_str(&mut self) -> Result<Option<&'a str>> {
        // Kafka refuses longer strings, although the flexible encoding could express them.
        match self.length(|input| i16::take(input).map(i64::from))? {
            Some(length) if length > i16::MAX as usize => Err(DecodeError::Length(length as i64)),
            length => length.map(|length| self.text(length)).transpose(),
        }
    }

    /// Replaces `items` with a list. Returns `false` if that is null.
    fn list<T: Field>(&mut self, items: &mut Vec<T>) -> Result<bool> {
        let length = self.length(|input| i32::take(input).map(i64::from))?;
        let count = length.unwrap_or(0);
        if count > self.left() {
            return Err(DecodeError::Short);
        }
        self.items += count;
        if self.items > self.max_items {
            return Err(DecodeError::TooMany);
        }
        items.truncate(count);
        for item in items.iter_mut() {
            item.overwrite(self)?;
        }
        let missing = count - items.len();
        if missing > 0 {
            items.reserve_exact(missing.min(self.left() / size_of::<T>().max(1)));
            for _ in 0..missing {
                items.push(T::take(self)?);
            }
        }
        Ok(length.is_some())
    }

    /// Skips the tagged fields.
    ///
    /// # Errors
    /// When they are truncated.
    #[inline]
    pub fn skip_tagged(&mut self) -> Result<()> {
        self.tagged(|_, _| Ok(false))
    }

    /// Calls `take` with the tag of each tagged field, and skips whatever it does not read.
    #[inline]
    pub fn tagged(&mut self, take: impl FnMut(&mut Self, u32) -> Result<bool>) -> Result<()> {
        if self.frame.get(self.at) != Some(&0) {
            return self.take_tagged(take);
        }
        self.at += 1;
        Ok(())
    }

    #[cold]
    fn take_tagged(&mut self, mut take: impl FnMut(&mut Self, u32) -> Result<bool>) -> Result<()> {
        for _ in 0..self.varint()? {
            let (tag, length) = (self.varint()?, self.varint()? as usize);
            if length > self.left() {
                return Err(DecodeError::Short);
            }
            let end = self.at + length;
            take(self, tag)?;
            if self.at > end {
                return Err(DecodeError::Length(length as i64));
            }
            self.at = end;
        }
        Ok(())
    }
}

/// A code that replaces others in the fields named `error`.
#[derive(Debug, Clone, Copy)]
pub(super) struct InjectedError {
    pub(super) code: i16,
    pub(super) replaces: &'static [i16],
}

/// Encodes a message as pieces: written bytes, with references to records between them.
#[derive(Debug)]
pub struct Writer {
    bytes: Vec<u8>,
    /// Each piece of records, and the position in `bytes` at which it belongs.
    records: Vec<(usize, BufSlice)>,
    /// Replaces the field `throttle_ms`, wherever a message has it.
    pub(crate) throttle_ms: Option<i32>,
    /// Whether any field named `error` was not 0.
    pub(crate) has_error: bool,
    pub(super) injected: Option<InjectedError>,
    /// Replaces the next field named `topics` or `resources`.
    list: Option<Box<EncodedList>>,
    /// See [`Shape`].
    pub shape: Shape,
}

impl Writer {
    /// An empty writer.
    #[must_use]
    pub fn new(shape: Shape) -> Writer {
        Writer {
            bytes: Vec::new(),
            records: Vec::new(),
            throttle_ms: None,
            has_error: false,
            injected: None,
            list: None,
            shape,
        }
    }

    #[inline]
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    #[inline(always)]
    pub(crate) fn error(&mut self, code: i16) {
        let code = self
            .injected
            .filter(|it| it.replaces.contains(&code))
            .map_or(code, |it| it.code);
        self.has_error |= code != 0;
        code.put(self);
    }

    #[inline]
    pub fn main_list(&mut self, own: &impl Field) {
        if self.list.is_some() { self.put_encoded_list() } else { own.put(self) }
    }

    #[cold]
    fn put_encoded_list(&mut self) {
        let list = self.list.take().unwrap_or_default();
        self.length(Some(list.count), |out, length| length.put(out));
        self.has_error |= list.has_error;
        let at = self.bytes.len();
        self.records
            .extend(list.pieces.into_iter().map(|piece| (at, piece)));
    }

    /// The message of a replaced code would mislead.
    #[inline]
    pub(crate) fn message(&mut self, message: &Option<String>) {
        if self.injected.is_some() { &None } else { message }.put(self);
    }

    #[inline]
    pub(super) fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }

    #[inline]
    fn length(&mut self, length: Option<usize>, plain: impl FnOnce(&mut Self, i32)) {
        let length = length.map(|length| i32::try_from(length).expect("a response is far below 2 GiB"));
        match (self.shape.flexible, length) {
            (true, length) => self.varint(length.map_or(0, |length| length.unsigned_abs() + 1)),
            (false, length) => plain(self, length.unwrap_or(-1)),
        }
    }

    fn text(&mut self, text: &str) {
        self.length(Some(text.len()), |out, length| (length as i16).put(out));
        self.put(text.as_bytes());
    }

    /// Writes the tagged fields that are present. They must be in ascending order of tag.
    #[inline]
    pub fn tagged(&mut self, fields: &[(u32, Option<&dyn Field>)]) {
        if fields.iter().all(|(_, field)| field.is_none()) {
            self.bytes.push(0);
        } else {
            self.put_tagged(fields);
        }
    }

    #[cold]
    fn put_tagged(&mut self, fields: &[(u32, Option<&dyn Field>)]) {
        let there = fields.iter().filter_map(|(tag, field)| Some((*tag, (*field)?)));
        self.varint(there.clone().count() as u32);
        for (tag, field) in there {
            let mut value = Writer::new(self.shape);
            field.put(&mut value);
            self.varint(tag);
            self.varint(value.bytes.len() as u32);
            self.put(&value.bytes);
        }
    }

    /// A message without records, and without a length in front.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Returns the frame in pieces, starting with its length.
    #[must_use]
    pub fn finish(mut self) -> Vec<BufSlice> {
        let mut buffer = AppendBuf::with_capacity(self.written());
        self.take_frame(&mut buffer)
    }

    /// Like [`Self::take_frame`], in buffers of its own.
    pub(super) fn take_response(&mut self) -> Vec<BufSlice> {
        if self.written() <= PIECE_BYTES || !self.records.is_empty() {
            let mut buffer = AppendBuf::with_capacity(self.written());
            return self.take_frame(&mut buffer);
        }
        let length = i32::try_from(self.bytes.len()).expect("a response is far below 2 GiB");
        let frame = pieces::copy(&length.to_be_bytes(), &self.bytes);
        self.bytes.clear();
        frame
    }

    /// The bytes of the frame besides its records.
    pub(super) fn written(&self) -> usize {
        LENGTH + self.bytes.len()
    }

    pub(super) fn allocated(&self) -> usize {
        self.bytes.capacity() + self.records.capacity() * size_of::<(usize, BufSlice)>()
    }

    /// Returns the frame and leaves the writer empty. `buffer` must have room for the [written](Self::written) bytes.
    pub(super) fn take_frame(&mut self, buffer: &mut AppendBuf) -> Vec<BufSlice> {
        let records: usize = self.records.iter().map(|(_, piece)| piece.len()).sum();
        let length = i32::try_from(self.bytes.len() + records).expect("a response is far below 2 GiB");
        let (mut from, body) = (buffer.len(), buffer.len() + LENGTH);
        buffer.append(&length.to_be_bytes());
        buffer.append(&self.bytes);
        self.bytes.clear();
        let mut pieces = Vec::with_capacity(2 * self.records.len() + 1);
        for (at, piece) in self.records.drain(..) {
            if from < body + at {
                pieces.push(buffer.slice(from..body + at));
                from = body + at;
            }
            pieces.push(piece);
        }
        if from < buffer.len() {
            pieces.push(buffer.slice(from..buffer.len()));
        }
        pieces
    }
}

/// The items of a long list, which are encoded a few at a time.
#[derive(Debug, Clone, Default)]
pub struct EncodedList {
    count: usize,
    pieces: Vec<BufSlice>,
    has_error: bool,
}

impl EncodedList {
    pub fn extend(&mut self, shape: Shape, items: impl Iterator<Item = impl Field>) {
        let mut out = Writer::new(shape);
        for item in items {
            item.put(&mut out);
            self.count += 1;
        }
        self.has_error |= out.has_error;
        self.pieces
            .extend(out.bytes.chunks(PIECE_BYTES).map(BufSlice::copy_of));
    }
}

/// A response whose `topics` or `resources` are replaced by the list.
pub struct WithList<T>(pub T, pub Option<Box<EncodedList>>);

impl<T: Field> Field for WithList<T> {
    fn take(input: &mut Reader<'_>) -> Result<Self> {
        Ok(WithList(T::take(input)?, None))
    }

    fn put(&self, out: &mut Writer) {
        out.list.clone_from(&self.1);
        self.0.put(out);
        debug_assert!(out.list.is_none(), "the response has a field for the list");
    }
}

/// A value in a message.
pub trait Field {
    /// Decodes the value.
    ///
    /// # Errors
    /// When the bytes are not a valid value.
    fn take(input: &mut Reader<'_>) -> Result<Self>
    where
        Self: Sized;

    /// Like [`Field::take`], but may reuse the memory of `self`. After an error the value is unspecified.
    #[doc(hidden)]
    #[inline]
    fn overwrite(&mut self, input: &mut Reader<'_>) -> Result<()>
    where
        Self: Sized,
    {
        *self = Self::take(input)?;
        Ok(())
    }

    /// Encodes the value.
    fn put(&self, out: &mut Writer);

    /// Encodes the items of a list, without its length.
    #[inline]
    fn put_list(items: &[Self], out: &mut Writer)
    where
        Self: Sized,
    {
        items.iter().for_each(|item| item.put(out));
    }
}

/// Decodes a value in the memory of `value`.
#[inline]
pub fn overwritten<T: Field>(mut value: T, input: &mut Reader<'_>) -> Result<T> {
    value.overwrite(input)?;
    Ok(value)
}

macro_rules! numbers {
    ($($type:ty),*) => {
        $(impl Field for $type {
            #[inline]
            fn take(input: &mut Reader<'_>) -> Result<$type> {
                input.array().map(<$type>::from_be_bytes)
            }

            #[inline]
            fn put(&self, out: &mut Writer) {
                out.put(&self.to_be_bytes());
            }
        })*
    };
}

numbers!(i8, i16, i32, i64, f64);

impl Field for bool {
    fn take(input: &mut Reader<'_>) -> Result<bool> {
        Ok(i8::take(input)? != 0)
    }

    fn put(&self, out: &mut Writer) {
        i8::from(*self).put(out);
    }
}

impl Field for TopicId {
    #[inline]
    fn take(input: &mut Reader<'_>) -> Result<TopicId> {
        input.array().map(TopicId)
    }

    #[inline]
    fn put(&self, out: &mut Writer) {
        out.put(&self.0);
    }
}

impl Field for Option<String> {
    fn take(input: &mut Reader<'_>) -> Result<Option<String>> {
        Ok(input.nullable_str()?.map(str::to_owned))
    }

    #[inline]
    fn put(&self, out: &mut Writer) {
        match self {
            None => out.length(None, |out, length| (length as i16).put(out)),
            Some(text) => out.text(shortened(text)),
        }
    }
}

/// Truncates free text, such as an error message, to the maximum string length.
fn shortened(text: &str) -> &str {
    let mut end = text.len().min(i16::MAX as usize);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

impl Field for String {
    fn take(input: &mut Reader<'_>) -> Result<String> {
        overwritten(String::new(), input)
    }

    fn overwrite(&mut self, input: &mut Reader<'_>) -> Result<()> {
        let text = input.nullable_str()?.ok_or(DecodeError::Null)?;
        self.clear();
        self.reserve_exact(text.len());
        self.push_str(text);
        Ok(())
    }

    fn put(&self, out: &mut Writer) {
        out.text(self);
    }
}

impl<T: Field> Field for Option<Vec<T>> {
    fn take(input: &mut Reader<'_>) -> Result<Option<Vec<T>>> {
        let mut items = Vec::new();
        Ok(input.list(&mut items)?.then_some(items))
    }

    fn put(&self, out: &mut Writer) {
        out.length(self.as_ref().map(Vec::len), |out, length| length.put(out));
        self.iter().flatten().for_each(|item| item.put(out));
    }
}

impl<T: Field> Field for Vec<T> {
    fn take(input: &mut Reader<'_>) -> Result<Vec<T>> {
        overwritten(Vec::new(), input)
    }

    #[inline]
    fn overwrite(&mut self, input: &mut Reader<'_>) -> Result<()> {
        // Some clients send null for an empty list.
        input.list(self).map(drop)
    }

    #[inline]
    fn put(&self, out: &mut Writer) {
        out.length(Some(self.len()), |out, length| length.put(out));
        T::put_list(self, out);
    }
}

/// Opaque bytes. They are copied, as a slice would keep its whole frame alive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blob(pub Vec<u8>);

impl Blob {
    /// Reads the message that the bytes begin with.
    pub fn decode<T: Field>(&self) -> Result<T> {
        T::take(&mut Reader::of_bytes(&self.0, Shape::PLAIN))
    }

    /// Reads a message whose first field is its version.
    pub fn decode_versioned<T: Field>(&self) -> Result<T> {
        let shape = Shape {
            version: self.decode::<i16>()?.max(0),
            flexible: false,
        };
        T::take(&mut Reader::of_bytes(&self.0, shape))
    }

    pub fn encode(message: &impl Field) -> Blob {
        let mut out = Writer::new(Shape::PLAIN);
        message.put(&mut out);
        Blob(out.into_bytes())
    }
}

impl Field for Blob {
    fn take(input: &mut Reader<'_>) -> Result<Blob> {
        let length = input.length(|input| i32::take(input).map(i64::from))?;
        Ok(Blob(input.bytes(length.unwrap_or(0))?.to_vec()))
    }

    fn put(&self, out: &mut Writer) {
        out.length(Some(self.0.len()), |out, length| length.put(out));
        out.put(&self.0);
    }
}

/// A structure that may be null.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Nullable<T>(pub Option<T>);

impl<T: Field> Field for Nullable<T> {
    fn take(input: &mut Reader<'_>) -> Result<Nullable<T>> {
        (i8::take(input)? >= 0)
            .then(|| T::take(input))
            .transpose()
            .map(Nullable)
    }

    fn put(&self, out: &mut Writer) {
        self.0.as_ref().map_or(-1i8, |_| 1).put(out);
        self.0.iter().for_each(|value| value.put(out));
    }
}

/// Record batches, as slices of the buffers that hold them.
#[derive(Debug, Clone, Default)]
pub struct Records(pub Vec<BufSlice>);

impl Records {
    /// The total size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|piece| piece.len()).sum()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Field for Records {
    fn take(input: &mut Reader<'_>) -> Result<Records> {
        overwritten(Records::default(), input)
    }

    #[inline(always)]
    fn overwrite(&mut self, input: &mut Reader<'_>) -> Result<()> {
        let length = input.length(|input| i32::take(input).map(i64::from))?;
        let start = input.at;
        input.bytes(length.unwrap_or(0))?;
        self.0.clear();
        if start < input.at {
            if self.0.capacity() == 0 {
                self.0.reserve_exact(1);
            }
            self.0.push(match input.shared {
                Some(frame) => frame.slice(start..input.at),
                None => BufSlice::copy_of(&input.frame[start..input.at]),
            });
        }
        Ok(())
    }

    fn put(&self, out: &mut Writer) {
        // No records are written as length 0, never null, because some clients treat null as an error.
        out.length(Some(self.len()), |out, length| length.put(out));
        for piece in &self.0 {
            if !piece.is_empty() {
                out.records.push((out.bytes.len(), piece.clone()));
            }
        }
    }
}

/// Defines structures by their fields in order, each with its version range. In other versions a field has its default,
/// or the value after `=`. Tagged fields are written when present. `@list` names a faster way to write a list of them.
#[macro_export]
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        struct $name:ident {
            $($(#[$about:meta])* $field:ident: $type:ty [$($versions:tt)*] $(= $default:expr)?,)*
            $(@tagged { $($(#[$tag_about:meta])* $tag:literal => $tag_field:ident: $tag_type:ty [$($tag_versions:tt)*],)* })?
        }
        $(@list $put_list:ident;)?
    )*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone)]
            pub struct $name {
                $($(#[$about])* pub $field: $type,)*
                $($($(#[$tag_about])* pub $tag_field: Option<$tag_type>,)*)?
            }

            impl Default for $name {
                #[inline]
                fn default() -> $name {
                    $name {
                        $($field: messages!(@default $($default)?),)*
                        $($($tag_field: None,)*)?
                    }
                }
            }

            impl $crate::kafka::wire::Field for $name {
                fn take(
                    input: &mut $crate::kafka::wire::Reader<'_>,
                ) -> std::result::Result<$name, $crate::kafka::wire::DecodeError> {
                    $crate::kafka::wire::overwritten(Self::default(), input)
                }

                #[inline]
                fn overwrite(
                    &mut self,
                    input: &mut $crate::kafka::wire::Reader<'_>,
                ) -> std::result::Result<(), $crate::kafka::wire::DecodeError> {
                    $(if ($($versions)*).contains(&input.shape.version) {
$crate::kafka::wire::Field::overwrite(&mut self.$field, input)?
} else {
self.$field = messages!(@default $($default)?)
})*
                    $($(self.$tag_field = None;)*)?
                    if input.shape.flexible {
                        input.tagged(|_input, _tag| {
                            $($(if _tag == $tag {
                                self.$tag_field = Some($crate::kafka::wire::Field::take(_input)?);
                                return Ok(true);
                            })*)?
                            Ok(false)
                        })?;
                    }
                    Ok(())
                }

                $(fn put_list(items: &[Self], out: &mut $crate::kafka::wire::Writer) {
                    $put_list(items, out);
                })?

                fn put(&self, out: &mut $crate::kafka::wire::Writer) {
                    let shape = out.shape;
                    $(if ($($versions)*).contains(&shape.version) {
                        messages!(@put $field, self.$field, out);
                    })*
                    if shape.flexible {
                        out.tagged(&[$($((
                            $tag,
                            self.$tag_field
                                .as_ref()
                                .filter(|_| ($($tag_versions)*).contains(&shape.version))
                                .map(|field| field as &dyn $crate::kafka::wire::Field),
                        ),)*)?]);
                    }
                }
            }

            $crate::sample_of!($name { $($field)* } { $($($tag_field)*)? });
        )*
    };
    (@put throttle_ms, $value:expr, $out:ident) => {
        $crate::kafka::wire::Field::put(&$out.throttle_ms.unwrap_or($value), $out)
    };
    (@put error, $value:expr, $out:ident) => { $out.error($value) };
    (@put message, $value:expr, $out:ident) => { $out.message(&$value) };
    (@put topics, $value:expr, $out:ident) => { $out.main_list(&$value) };
    (@put resources, $value:expr, $out:ident) => { $out.main_list(&$value) };
    (@put $field:ident, $value:expr, $out:ident) => { $crate::kafka::wire::Field::put(&$value, $out) };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}
pub use messages;

#[cfg(any(test, feature = "samples"))]
#[doc(hidden)]
#[macro_export]
macro_rules! sample_of {
    ($name:ident { $($field:ident)* } { $($tagged:ident)* }) => {
        impl $crate::kafka::samples::Sample for $name {
            fn sample(from: &mut $crate::kafka::samples::Source) -> $name {
                $name {
                    $($field: $crate::kafka::samples::Sample::sample(from),)*
                    $($tagged: Some($crate::kafka::samples::Sample::sample(from)),)*
                }
            }
        }
    };
}

#[cfg(not(any(test, feature = "samples")))]
#[doc(hidden)]
#[macro_export]
macro_rules! sample_of {
    ($($message:tt)*) => {};
}
