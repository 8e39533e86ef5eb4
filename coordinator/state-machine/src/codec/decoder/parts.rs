//! The serde access types through which the MessagePack decoder reads lists, maps and enums.

use rmp_serde::decode::Error;
use serde::de::{self, Deserialize, DeserializeSeed, Unexpected, Visitor};

use super::Decoder;

/// The unread items of a list or map.
pub(super) struct Items<'a, 'b> {
    decoder: &'a mut Decoder<'b>,
    length: u32,
    remaining: u32,
}

impl<'a, 'b> Items<'a, 'b> {
    pub(super) fn new(decoder: &'a mut Decoder<'b>, length: u32) -> Self {
        Self {
            decoder,
            length,
            remaining: length,
        }
    }

    /// Counts one item as read. Returns false if none was left.
    fn advance(&mut self) -> bool {
        let next = self.remaining.checked_sub(1);
        self.remaining = next.unwrap_or_default();
        next.is_some()
    }

    /// Leaves the list or map, and fails if the visitor did not read all of its items.
    pub(super) fn end(self) -> Result<(), Error> {
        // The decoder raised its nesting depth when it entered this list or map.
        self.decoder.depth -= 1;
        match self.remaining {
            0 => Ok(()),
            remaining => Err(Error::LengthMismatch(self.length - remaining)),
        }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        match self.advance() {
            true => seed.deserialize(&mut *self.decoder).map(Some),
            false => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining as usize)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        de::SeqAccess::size_hint(self)
    }
}

/// Reads an enum variant, encoded as its name alone or as a map from its name to its content.
pub(super) struct VariantReader<'a, 'b> {
    pub(super) decoder: &'a mut Decoder<'b>,
    pub(super) has_content: bool,
}

impl VariantReader<'_, '_> {
    fn check_content(&self, expected: &'static str) -> Result<(), Error> {
        match self.has_content {
            true => Ok(()),
            false => Err(de::Error::invalid_type(Unexpected::UnitVariant, &expected)),
        }
    }
}

impl<'de> de::EnumAccess<'de> for VariantReader<'_, '_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for VariantReader<'_, '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        match self.has_content {
            true => <()>::deserialize(self.decoder),
            false => Ok(()),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        self.check_content("newtype variant")?;
        seed.deserialize(self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _len: usize, visitor: V) -> Result<V::Value, Error> {
        self.check_content("tuple variant")?;
        de::Deserializer::deserialize_seq(self.decoder, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.check_content("struct variant")?;
        de::Deserializer::deserialize_map(self.decoder, visitor)
    }
}
