//! Finds the columns that a schema version adds to a table. Columns are never changed or removed.

use super::comment;
use super::names::{self, Place};
use super::shape::{Field, Shape};
use super::version::Version;
use iceberg::spec::{ListType, MapType, NestedField, PrimitiveType, Schema, StructType, Type};
use iceberg::transaction::AddColumn;

/// An optional column to add. It converts into the argument of `add_column`.
#[derive(Debug, Clone)]
pub struct NewColumn {
    /// The full name of the enclosing struct.
    pub parent: Option<String>,
    /// The column's definition. Its Iceberg field ids are placeholders until the commit assigns
    /// them.
    pub field: NestedField,
}

impl From<NewColumn> for AddColumn {
    fn from(NewColumn { parent, field }: NewColumn) -> AddColumn {
        let column = AddColumn::builder().name(field.name).field_type(*field.field_type);
        match (parent, field.doc) {
            (Some(parent), Some(doc)) => column.parent(parent).doc(doc).build(),
            (Some(parent), None) => column.parent(parent).build(),
            (None, Some(doc)) => column.doc(doc).build(),
            (None, None) => column.build(),
        }
    }
}

/// Returns a column for each field of `version`, at any depth, that has none in `table`.
pub fn missing_columns(table: &Schema, version: &Version) -> Vec<NewColumn> {
    let mut missing = Vec::new();
    in_struct(table.as_struct(), &version.fields, None, &mut missing);
    missing
}

fn in_struct(
    of: &StructType,
    fields: &[Field],
    parent: Option<&str>,
    missing: &mut Vec<NewColumn>,
) {
    for (field, place) in fields.iter().zip(names::assign(of.fields(), fields, parent.is_none())) {
        match place {
            Place::Column(at) => in_column(&of.fields()[at], &field.shape, parent, missing),
            Place::New(name) => {
                let mut column = NestedField::optional(0, name, new_type(&field.shape));
                column.doc = comment::new(field, &column.name);
                missing.push(NewColumn { parent: parent.map(str::to_owned), field: column });
            }
        }
    }
}

fn in_column(of: &NestedField, shape: &Shape, parent: Option<&str>, missing: &mut Vec<NewColumn>) {
    let path = names::path(parent, &of.name);
    let path = Some(path.as_str());
    match (&*of.field_type, shape) {
        (Type::Struct(of), Shape::Struct(fields)) => in_struct(of, fields, path, missing),
        (Type::List(of), Shape::List(item)) => in_column(&of.element_field, item, path, missing),
        (Type::Map(of), Shape::Map(value)) => in_column(&of.value_field, value, path, missing),
        _ => {}
    }
}

fn new_type(shape: &Shape) -> Type {
    match shape {
        Shape::Scalar(scalar) => Type::Primitive(scalar.column_type()),
        Shape::Struct(fields) => {
            let mut columns = Vec::new();
            in_struct(&StructType::new(Vec::new()), fields, Some(""), &mut columns);
            Type::Struct(StructType::new(columns.into_iter().map(|new| new.field.into()).collect()))
        }
        Shape::List(item) => {
            Type::List(ListType::new(NestedField::list_element(0, new_type(item), false).into()))
        }
        Shape::Map(value) => Type::Map(MapType::new(
            NestedField::map_key_element(0, Type::Primitive(PrimitiveType::String)).into(),
            NestedField::map_value_element(0, new_type(value), false).into(),
        )),
    }
}
