//! The keys and types that the parser accepts. They are read from the `Deserialize` implementations in `raw`, so a new
//! field there is known here without further work.

use std::sync::LazyLock;

use serde::de::value::{Error, StrDeserializer};
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::raw;

#[derive(Debug, Default)]
pub(crate) enum Shape {
    /// A value of any type. The code that checks the key also checks its type.
    #[default]
    Any,
    Boolean,
    Number,
    String,
    List(Box<Shape>),
    /// A table whose keys the operator chooses.
    Map(Box<Shape>),
    Table(Vec<(&'static str, Shape)>),
}

pub(crate) static FILE: LazyLock<Shape> = LazyLock::new(|| {
    let mut shape = Shape::Any;
    raw::Config::deserialize(Tracer(&mut shape)).expect("`raw` has only the types that `Shape` describes");
    shape
});

/// Returns every key that a configuration may have, such as `socket`, `timers.tick_ms` and `unit.health_tcp`.
pub fn keys() -> Vec<String> {
    fn collect(path: &str, shape: &Shape, keys: &mut Vec<String>) {
        match shape {
            Shape::Table(fields) => {
                for (name, field) in fields {
                    collect(&crate::key::join(path, name), field, keys);
                }
            }
            Shape::List(element) => collect(path, element, keys),
            _ => keys.push(path.to_owned()),
        }
    }
    let mut keys = Vec::new();
    collect("", &FILE, &mut keys);
    keys
}

/// A deserializer that records which type it is asked for, and answers with an arbitrary value of that type.
struct Tracer<'a>(&'a mut Shape);

impl<'de> Deserializer<'de> for Tracer<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(false)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        *self.0 = Shape::Boolean;
        visitor.visit_bool(false)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        *self.0 = Shape::Number;
        visitor.visit_u64(0)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        *self.0 = Shape::String;
        visitor.visit_str("")
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut element = Shape::Any;
        let value = visitor.visit_seq(OneElement(Some(&mut element)))?;
        *self.0 = Shape::List(Box::new(element));
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut entries = [("", Shape::Any)];
        let value = visitor.visit_map(Fields::of(&mut entries))?;
        let [(_, entry)] = entries;
        *self.0 = Shape::Map(Box::new(entry));
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut fields: Vec<_> = names.iter().map(|name| (*name, Shape::Any)).collect();
        let value = visitor.visit_map(Fields::of(&mut fields))?;
        *self.0 = Shape::Table(fields);
        Ok(value)
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct enum
        identifier ignored_any
    }
}

struct OneElement<'a>(Option<&'a mut Shape>);

impl<'de> SeqAccess<'de> for OneElement<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.0.take().map(|shape| seed.deserialize(Tracer(shape))).transpose()
    }
}

struct Fields<'a> {
    fields: &'a mut [(&'static str, Shape)],
    next: usize,
}

impl<'a> Fields<'a> {
    fn of(fields: &'a mut [(&'static str, Shape)]) -> Self {
        Self { fields, next: 0 }
    }
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let field = self.fields.get(self.next);
        field
            .map(|(name, _)| seed.deserialize(StrDeserializer::new(name)))
            .transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.next += 1;
        seed.deserialize(Tracer(&mut self.fields[self.next - 1].1))
    }
}
