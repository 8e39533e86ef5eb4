//! A serde deserializer for the MessagePack that `rmp_serde` writes with named fields.
//!
//! `rmp_serde`'s own deserializer generates code for every kind of MessagePack value for each Rust
//! type. With hundreds of types, that would be half of this crate's compiled size. Here the bytes
//! are parsed in one function, and each type adds only what it needs.
//!
//! **Invariant:** length prefixes are untrusted: buffers grow only as bytes arrive.

mod parts;
#[cfg(test)]
mod tests;

use std::io::Read;

use rmp::Marker;
use rmp_serde::decode::Error;
use serde::de::{self, Deserialize, Expected, Unexpected, Visitor};

use parts::{Items, VariantReader};

/// The nesting limit for lists and maps. The state has about ten levels.
const MAX_DEPTH: u32 = 128;

/// The buffer for strings and byte arrays grows by at most this much per read.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads one complete value.
pub(super) fn decode<'de, T: Deserialize<'de>>(input: &mut dyn Read) -> Result<T, Error> {
    T::deserialize(&mut Decoder {
        input,
        peeked: None,
        buffer: Vec::new(),
        depth: 0,
    })
}

struct Decoder<'a> {
    input: &'a mut dyn Read,
    peeked: Option<Marker>,
    /// The last string or byte array read.
    buffer: Vec<u8>,
    depth: u32,
}

/// A scalar, or the type and length of a string, byte array, list or map.
#[derive(Clone, Copy)]
enum Header {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(u32),
    Bytes(u32),
    List(u32),
    Map(u32),
}

impl Header {
    #[cold]
    fn type_error(self, expected: &dyn Expected) -> Error {
        let found = match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::Float(value) => Unexpected::Float(value),
            Self::Text(_) => Unexpected::Other("string"),
            Self::Bytes(_) => Unexpected::Other("byte array"),
            Self::List(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        };
        de::Error::invalid_type(found, expected)
    }
}

impl Decoder<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        let read = self.input.read_exact(&mut bytes);
        read.map_err(Error::InvalidDataRead)?;
        Ok(bytes)
    }

    fn marker(&mut self) -> Result<Marker, Error> {
        if let Some(marker) = self.peeked.take() {
            return Ok(marker);
        }
        let mut byte = [0];
        let read = self.input.read_exact(&mut byte);
        read.map_err(Error::InvalidMarkerRead)?;
        Ok(Marker::from_u8(byte[0]))
    }

    fn header(&mut self) -> Result<Header, Error> {
        let length_u8 = |[length]: [u8; 1]| u32::from(length);
        let length_u16 = |length| u32::from(u16::from_be_bytes(length));
        Ok(match self.marker()? {
            Marker::Null => Header::Nil,
            Marker::False => Header::Bool(false),
            Marker::True => Header::Bool(true),
            Marker::FixPos(value) => Header::Unsigned(value.into()),
            Marker::U8 => Header::Unsigned(u8::from_be_bytes(self.take()?).into()),
            Marker::U16 => Header::Unsigned(u16::from_be_bytes(self.take()?).into()),
            Marker::U32 => Header::Unsigned(u32::from_be_bytes(self.take()?).into()),
            Marker::U64 => Header::Unsigned(u64::from_be_bytes(self.take()?)),
            Marker::FixNeg(value) => Header::Signed(value.into()),
            Marker::I8 => Header::Signed(i8::from_be_bytes(self.take()?).into()),
            Marker::I16 => Header::Signed(i16::from_be_bytes(self.take()?).into()),
            Marker::I32 => Header::Signed(i32::from_be_bytes(self.take()?).into()),
            Marker::I64 => Header::Signed(i64::from_be_bytes(self.take()?)),
            Marker::F32 => Header::Float(f32::from_be_bytes(self.take()?).into()),
            Marker::F64 => Header::Float(f64::from_be_bytes(self.take()?)),
            Marker::FixStr(length) => Header::Text(length.into()),
            Marker::Str8 => Header::Text(length_u8(self.take()?)),
            Marker::Str16 => Header::Text(length_u16(self.take()?)),
            Marker::Str32 => Header::Text(u32::from_be_bytes(self.take()?)),
            Marker::Bin8 => Header::Bytes(length_u8(self.take()?)),
            Marker::Bin16 => Header::Bytes(length_u16(self.take()?)),
            Marker::Bin32 => Header::Bytes(u32::from_be_bytes(self.take()?)),
            Marker::FixArray(length) => Header::List(length.into()),
            Marker::Array16 => Header::List(length_u16(self.take()?)),
            Marker::Array32 => Header::List(u32::from_be_bytes(self.take()?)),
            Marker::FixMap(length) => Header::Map(length.into()),
            Marker::Map16 => Header::Map(length_u16(self.take()?)),
            Marker::Map32 => Header::Map(u32::from_be_bytes(self.take()?)),
            // No stored type uses MessagePack extensions.
            marker @ (Marker::Reserved
            | Marker::Ext8
            | Marker::Ext16
            | Marker::Ext32
            | Marker::FixExt1
            | Marker::FixExt2
            | Marker::FixExt4
            | Marker::FixExt8
            | Marker::FixExt16) => return Err(Error::TypeMismatch(marker)),
        })
    }

    fn bytes(&mut self, length: u32) -> Result<&[u8], Error> {
        let length = length as usize;
        self.buffer.clear();
        while self.buffer.len() < length {
            let start = self.buffer.len();
            self.buffer.resize(length.min(start + CHUNK_BYTES), 0);
            let read = self.input.read_exact(&mut self.buffer[start..]);
            read.map_err(Error::InvalidDataRead)?;
        }
        Ok(&self.buffer)
    }

    fn text(&mut self, length: u32) -> Result<&str, Error> {
        str::from_utf8(self.bytes(length)?).map_err(Error::Utf8Error)
    }

    fn enter(&mut self) -> Result<(), Error> {
        self.depth += 1;
        match self.depth > MAX_DEPTH {
            true => Err(Error::DepthLimitExceeded),
            false => Ok(()),
        }
    }

    /// Skips one value, including nested values.
    fn skip(&mut self) -> Result<(), Error> {
        // The number of values still to skip. Each list or map adds its items, so no recursion is
        // needed.
        let mut values = 1_u64;
        while values > 0 {
            values -= 1;
            match self.header()? {
                Header::Text(length) | Header::Bytes(length) => {
                    self.bytes(length)?;
                }
                Header::List(length) => values += u64::from(length),
                Header::Map(length) => values += 2 * u64::from(length),
                Header::Nil
                | Header::Bool(_)
                | Header::Unsigned(_)
                | Header::Signed(_)
                | Header::Float(_) => {}
            }
        }
        Ok(())
    }

    fn visit_list<'de, V: Visitor<'de>>(
        &mut self,
        length: u32,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // `enter` increases the depth, and `Items::end` decreases it again.
        self.enter()?;
        let mut items = Items::new(self, length);
        let value = visitor.visit_seq(&mut items)?;
        items.end()?;
        Ok(value)
    }

    fn visit_map<'de, V: Visitor<'de>>(
        &mut self,
        length: u32,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter()?;
        let mut items = Items::new(self, length);
        let value = visitor.visit_map(&mut items)?;
        items.end()?;
        Ok(value)
    }
}

/// Implements the numeric methods. The visitor checks whether the number fits its type.
macro_rules! numbers {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.header()? {
                Header::Unsigned(value) => visitor.visit_u64(value),
                Header::Signed(value) => visitor.visit_i64(value),
                Header::Float(value) => visitor.visit_f64(value),
                other @ (Header::Nil
                | Header::Bool(_)
                | Header::Text(_)
                | Header::Bytes(_)
                | Header::List(_)
                | Header::Map(_)) => Err(other.type_error(&visitor)),
            }
        })*
    };
}

/// Implements methods by forwarding to another one.
macro_rules! same_as {
    ($($method:ident($($argument:ty),*) => $other:ident,)*) => {
        $(fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Error> {
            self.$other(visitor)
        })*
    };
}

type Names = &'static [&'static str];

impl<'de> de::Deserializer<'de> for &mut Decoder<'_> {
    type Error = Error;

    /// Must match the serializer.
    fn is_human_readable(&self) -> bool {
        false
    }

    numbers! {
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_f32 deserialize_f64
    }

    same_as! {
        deserialize_char() => deserialize_str,
        deserialize_string() => deserialize_str,
        deserialize_identifier() => deserialize_str,
        deserialize_byte_buf() => deserialize_bytes,
        deserialize_tuple(usize) => deserialize_seq,
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq,
        deserialize_struct(&'static str, Names) => deserialize_map,
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.header()? {
            Header::Nil => visitor.visit_unit(),
            Header::Bool(value) => visitor.visit_bool(value),
            Header::Unsigned(value) => visitor.visit_u64(value),
            Header::Signed(value) => visitor.visit_i64(value),
            Header::Float(value) => visitor.visit_f64(value),
            Header::Text(length) => visitor.visit_str(self.text(length)?),
            Header::Bytes(length) => visitor.visit_bytes(self.bytes(length)?),
            Header::List(length) => self.visit_list(length, visitor),
            Header::Map(length) => self.visit_map(length, visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let header = self.header()?;
        let Header::Bool(value) = header else {
            return Err(header.type_error(&visitor));
        };
        visitor.visit_bool(value)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let header = self.header()?;
        let Header::Text(length) = header else {
            return Err(header.type_error(&visitor));
        };
        visitor.visit_str(self.text(length)?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let header = self.header()?;
        let Header::Bytes(length) = header else {
            return Err(header.type_error(&visitor));
        };
        visitor.visit_bytes(self.bytes(length)?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let header = self.header()?;
        let Header::List(length) = header else {
            return Err(header.type_error(&visitor));
        };
        self.visit_list(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let header = self.header()?;
        let Header::Map(length) = header else {
            return Err(header.type_error(&visitor));
        };
        self.visit_map(length, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let marker = self.marker()?;
        if marker == Marker::Null {
            return visitor.visit_none();
        }
        // The marker belongs to the value inside the `Some`, so put it back.
        self.peeked = Some(marker);
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let header = self.header()?;
        // A unit struct is written as an empty list.
        let (Header::Nil | Header::List(0)) = header else {
            return Err(header.type_error(&visitor));
        };
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let marker = self.marker()?;
        // A variant with content is a map with one entry; a unit variant is just its name.
        let has_content = marker == Marker::FixMap(1);
        if !has_content {
            self.peeked = Some(marker);
        }
        visitor.visit_enum(VariantReader {
            decoder: self,
            has_content,
        })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.skip()?;
        visitor.visit_unit()
    }
}
