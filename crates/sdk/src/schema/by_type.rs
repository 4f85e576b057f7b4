//! Deserializes an Avro datum so that the target Rust type selects the representation of a date,
//! time or timestamp: a string field gets text such as `2026-03-01`, and any other field gets the
//! underlying number.
//!
//! A decimal, UUID or duration is always a readable string. A decimal can also be deserialized into
//! a numeric field.

use serde::de::value::{
    BorrowedStrDeserializer, MapAccessDeserializer, MapDeserializer, SeqDeserializer,
};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Number, Value};

/// A deserializer over two JSON trees of the same Avro datum: `natural` has logical types such as
/// dates as readable strings, and `underlying` has their raw values. The target type selects which
/// tree each value comes from.
#[derive(Clone, Copy)]
pub(super) struct ByType<'de> {
    pub(super) natural: &'de Value,
    pub(super) underlying: &'de Value,
}

impl<'de> ByType<'de> {
    fn entries(
        natural: &'de serde_json::Map<String, Value>,
        underlying: &'de serde_json::Map<String, Value>,
    ) -> MapDeserializer<'de, impl Iterator<Item = (Key<'de>, ByType<'de>)>, Error> {
        let pairs = natural.iter().zip(underlying.values());
        MapDeserializer::new(
            pairs.map(|((key, natural), underlying)| (Key(key), ByType { natural, underlying })),
        )
    }

    fn text<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.natural.deserialize_str(visitor)
    }

    fn number<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let (Value::String(natural), Value::String(underlying)) = (self.natural, self.underlying)
            && natural != underlying
            && let Ok(decimal) = natural.parse::<Number>()
        {
            return decimal.deserialize_any(visitor);
        }
        self.deserialize_any(visitor)
    }
}

macro_rules! forward {
    ($target:ident: $($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.$target(visitor)
        })*
    };
}

impl<'de> Deserializer<'de> for ByType<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match (self.natural, self.underlying) {
            (Value::Array(natural), Value::Array(underlying)) => {
                let items = natural.iter().zip(underlying);
                SeqDeserializer::new(
                    items.map(|(natural, underlying)| ByType { natural, underlying }),
                )
                .deserialize_any(visitor)
            }
            (Value::Object(natural), Value::Object(underlying)) => {
                ByType::entries(natural, underlying).deserialize_any(visitor)
            }
            (_, Value::Number(_)) => self.underlying.deserialize_any(visitor),
            _ => self.natural.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.natural.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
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
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match (self.natural, self.underlying) {
            (Value::Object(natural), Value::Object(underlying)) if natural.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(ByType::entries(natural, underlying)))
            }
            _ => self.natural.deserialize_enum(name, variants, visitor),
        }
    }

    forward!(text: deserialize_str deserialize_string);
    forward!(number: deserialize_f32 deserialize_f64 deserialize_i8 deserialize_i16 deserialize_i32
        deserialize_i64 deserialize_i128 deserialize_u8 deserialize_u16 deserialize_u32
        deserialize_u64 deserialize_u128);
    forward_to_deserialize_any!(bool char bytes byte_buf unit unit_struct seq tuple tuple_struct map
        struct identifier ignored_any);
}

impl<'de> IntoDeserializer<'de, Error> for ByType<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// A map key that, as in `serde_json`, can also deserialize into a number, a bool or an enum.
#[derive(Clone, Copy)]
struct Key<'de>(&'de str);

impl<'de> Key<'de> {
    fn parsed<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.parse::<Value>()?.deserialize_any(visitor)
    }
}

impl<'de> Deserializer<'de> for Key<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.0)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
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
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(BorrowedStrDeserializer::new(self.0))
    }

    forward!(parsed: deserialize_bool deserialize_f32 deserialize_f64 deserialize_i8 deserialize_i16
        deserialize_i32 deserialize_i64 deserialize_i128 deserialize_u8 deserialize_u16
        deserialize_u32 deserialize_u64 deserialize_u128);
    forward_to_deserialize_any!(char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct
        map struct identifier ignored_any);
}

impl<'de> IntoDeserializer<'de, Error> for Key<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
