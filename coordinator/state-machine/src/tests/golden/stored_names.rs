//! Lists the stored names of all fields and variants that a type can contain, by asking its
//! `Deserialize` implementation. Unlike samples, this also finds the fields that are omitted while
//! they have their default.
//!
//! It does not look into the keys of maps, the later elements of tuples, or a struct that has a
//! flattened field.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::iter;

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer,
    MapAccess, VariantAccess, Visitor,
};

/// Returns names such as `Job.paused`, `Command.PauseJob` and `Command.PauseJob.reason`.
pub(super) fn stored_names<T: DeserializeOwned>() -> BTreeSet<String> {
    let mut shapes = BTreeSet::new();
    let mut pending = vec![Vec::new()];
    while let Some(path) = pending.pop() {
        let found = Cell::new(None);
        let probe = Probe {
            path: &path,
            found: &found,
        };
        // A probe supplies no values, so the result says nothing.
        drop(T::deserialize(probe));
        if let Some(shape) = found.take()
            && shapes.insert(shape.clone())
        {
            let longer = |member: &&'static str| [&path[..], &[*member]].concat();
            pending.extend(shape.members.iter().map(longer));
        }
    }
    let names = shapes.iter().flat_map(|shape| {
        let members = shape.members.iter();
        members.map(|member| format!("{}.{member}", shape.name))
    });
    names.collect()
}

/// A struct with its fields, or an enum with its variants.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    name: String,
    members: &'static [&'static str],
}

/// A deserializer that follows a path of fields and variants, and records the shape at its end.
#[derive(Clone, Copy)]
struct Probe<'a> {
    path: &'a [&'static str],
    found: &'a Cell<Option<Shape>>,
}

fn stop() -> Error {
    Error::custom("the probe has ended")
}

impl Probe<'_> {
    /// Takes the next member from the path. At the end of the path, records the shape and stops.
    fn enter(&mut self, name: &str, members: &'static [&str]) -> Result<&'static str, Error> {
        let Some(member) = self.path.split_off_first() else {
            let name = name.to_owned();
            self.found.set(Some(Shape { name, members }));
            return Err(stop());
        };
        Ok(member)
    }

    fn visit_field<'de, V: Visitor<'de>>(
        mut self,
        name: &str,
        fields: &'static [&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let field = self.enter(name, fields)?;
        visitor.visit_map(MapDeserializer::new(iter::once((field, self))))
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        tuple_struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(stop())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(iter::once(self)))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.visit_field(name, fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant = self.enter(name, variants)?;
        visitor.visit_enum(VariantProbe {
            enum_name: name,
            variant,
            content: self,
        })
    }
}

impl IntoDeserializer<'_, Error> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Goes straight to the value of an entry, since a key would have to be valid.
impl<'de> MapAccess<'de> for Probe<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, _: K) -> Result<Option<K::Value>, Error> {
        Err(stop())
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, value: V) -> Result<V::Value, Error> {
        value.deserialize(*self)
    }

    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        _: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Error> {
        self.next_value_seed(value)?;
        Err(stop())
    }
}

#[derive(Clone, Copy)]
struct VariantProbe<'a> {
    enum_name: &'static str,
    variant: &'static str,
    content: Probe<'a>,
}

impl<'de> EnumAccess<'de> for VariantProbe<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let name = IntoDeserializer::<Error>::into_deserializer(self.variant);
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for VariantProbe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(stop())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.content)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.content.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let name = format!("{}.{}", self.enum_name, self.variant);
        self.content.visit_field(&name, fields, visitor)
    }
}

#[test]
fn omitted_fields_and_variants_are_found_inside_containers_and_recursive_types() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Tree {
        #[serde(default, rename = "stored", skip_serializing_if = "Option::is_none")]
        renamed: Option<std::collections::BTreeMap<u32, Branch>>,
    }
    #[derive(serde::Serialize, serde::Deserialize)]
    enum Branch {
        Bare,
        Grown { trees: Vec<Tree>, leaves: Vec<Leaf> },
    }
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Leaf {
        size: u32,
    }
    let expected = [
        "Branch.Bare",
        "Branch.Grown",
        "Branch.Grown.leaves",
        "Branch.Grown.trees",
        "Leaf.size",
        "Tree.stored",
    ];
    assert_eq!(Vec::from_iter(stored_names::<Tree>()), expected);
}
