//! Defines `Shape`, the common type model to which Avro, JSON and Protobuf schemas are reduced. It
//! has only types that an Iceberg column can store.

use iceberg::spec::PrimitiveType;
use std::fmt;

/// Maximum nesting of structs, lists and maps. What is deeper is stored as JSON.
const DEPTH_MAX: usize = 16;
/// Maximum number of columns, at all depths, that one version gives a table. A struct, list or map
/// that would exceed it is stored as JSON.
const COLUMNS_MAX: usize = 2000;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Shape {
    Scalar(Scalar),
    /// Never empty, because Parquet has no empty groups.
    Struct(Vec<Field>),
    List(Box<Shape>),
    /// A map from string keys to values of the given type.
    Map(Box<Shape>),
}

pub(super) const JSON: Shape = Shape::Scalar(Scalar::Json);

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) shape: Shape,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Scalar {
    Boolean,
    Long,
    Double,
    String,
    Binary,
    Date,
    Timestamp,
    Decimal { precision: u32, scale: u32 },
    Json,
}

impl Scalar {
    pub(super) fn column_type(self) -> PrimitiveType {
        match self {
            Scalar::Boolean => PrimitiveType::Boolean,
            Scalar::Long => PrimitiveType::Long,
            Scalar::Double => PrimitiveType::Double,
            Scalar::String | Scalar::Json => PrimitiveType::String,
            Scalar::Binary => PrimitiveType::Binary,
            Scalar::Date => PrimitiveType::Date,
            Scalar::Timestamp => PrimitiveType::Timestamptz,
            Scalar::Decimal { precision, scale } => PrimitiveType::Decimal { precision, scale },
        }
    }
}

impl Shape {
    /// Returns whether this is JSON text, or lists and maps of it.
    pub(super) fn holds_json(&self) -> bool {
        match self {
            Shape::List(inner) | Shape::Map(inner) => inner.holds_json(),
            other => *other == JSON,
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shape::Scalar(Scalar::Json) => f.write_str("JSON"),
            Shape::Scalar(scalar) => write!(f, "{}", scalar.column_type()),
            Shape::Struct(_) => f.write_str("struct"),
            Shape::List(_) => f.write_str("list"),
            Shape::Map(_) => f.write_str("map"),
        }
    }
}

/// Limits the depth and the number of columns, and stops recursion, while a schema's nested types
/// are expanded into columns. `K` identifies a type in the schema.
pub(super) struct Expansion<K> {
    enclosing: Vec<K>,
    columns_left: usize,
}

impl<K: PartialEq> Expansion<K> {
    pub(super) fn new() -> Self {
        Expansion { enclosing: Vec::new(), columns_left: COLUMNS_MAX }
    }

    /// Calls `expand` to derive the column type of the nested type `of`, which has `columns` direct
    /// children. Returns the JSON text type instead if `of` is empty, recursive, too deep or too
    /// large.
    pub(super) fn nest(
        &mut self,
        of: K,
        columns: usize,
        expand: impl FnOnce(&mut Self) -> Shape,
    ) -> Shape {
        if !(1..=self.columns_left).contains(&columns)
            || self.enclosing.len() == DEPTH_MAX
            || self.enclosing.contains(&of)
        {
            return JSON;
        }
        self.columns_left -= columns;
        self.enclosing.push(of);
        let shape = expand(self);
        self.enclosing.pop();
        shape
    }
}
