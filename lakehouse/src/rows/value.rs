//! A decoded value of any schema type, and the reasons why one does not fit a table.

use super::shape::Scalar;
use danube_schema::PayloadFault;
use std::borrow::Cow;
use std::fmt::{self, Display};

pub(super) type Fit<T = ()> = Result<T, Misfit>;
pub(super) type EachEntry<'a> = &'a mut dyn FnMut(&str, &dyn Value) -> Fit;
pub(super) type EachItem<'a> = &'a mut dyn FnMut(&dyn Value) -> Fit;

pub(super) trait Value {
    fn is_null(&self) -> bool;
    /// Returns whether this value, if it belongs to a union, might not reveal which branch it came
    /// from.
    fn is_ambiguous(&self) -> bool {
        false
    }
    /// Converts this value to an Arrow scalar of type `of`. Sets `is_lossy` if the result is only
    /// an approximation.
    fn scalar(&self, of: Scalar, is_lossy: &mut bool) -> Fit<Cell<'_>>;
    /// Visits the fields of a struct or the entries of a map.
    fn entries(&self, each: EachEntry<'_>) -> Fit;
    fn items(&self, each: EachItem<'_>) -> Fit;
}

/// A scalar as Arrow stores it.
#[derive(Debug, PartialEq)]
pub(super) enum Cell<'a> {
    Boolean(bool),
    Days(i32),
    /// A 64-bit integer, or a timestamp in microseconds since 1970.
    Long(i64),
    Double(f64),
    Unscaled(i128),
    /// Binary data or a UTF-8 string.
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Cell<'a> {
    pub(super) fn text(text: &'a str) -> Self {
        Cell::Bytes(text.as_bytes().into())
    }

    pub(super) fn string(text: String) -> Self {
        Cell::Bytes(text.into_bytes().into())
    }

    pub(super) fn into_owned(self) -> Cell<'static> {
        match self {
            Cell::Boolean(value) => Cell::Boolean(value),
            Cell::Days(value) => Cell::Days(value),
            Cell::Long(value) => Cell::Long(value),
            Cell::Double(value) => Cell::Double(value),
            Cell::Unscaled(value) => Cell::Unscaled(value),
            Cell::Bytes(value) => Cell::Bytes(value.into_owned().into()),
        }
    }

    pub(super) fn heap_size(&self) -> usize {
        if let Cell::Bytes(bytes) = self { bytes.len() } else { 0 }
    }
}

/// Why a payload cannot be decoded into the table's typed columns.
#[derive(Debug)]
pub(super) struct Misfit(Box<PayloadFault>);

impl Misfit {
    pub(super) fn new(why: impl Display) -> Misfit {
        PayloadFault { path: String::new(), why: why.to_string() }.into()
    }

    pub(super) fn not_a(of: Scalar) -> Misfit {
        let hint = match of {
            Scalar::Date => " (YYYY-MM-DD, in the years 1 to 9999)",
            Scalar::Timestamp => " (RFC 3339 with a UTC offset, in the years 1 to 9999)",
            _ => "",
        };
        Misfit::new(format!("does not fit the type {}{hint}", of.column_type()))
    }

    /// Prepends a field name, key or index to the path.
    pub(super) fn within(mut self, step: impl Display) -> Misfit {
        self.0.path.insert_str(0, &format!("/{step:.100}"));
        self
    }
}

impl From<PayloadFault> for Misfit {
    fn from(fault: PayloadFault) -> Misfit {
        Misfit(Box::new(fault))
    }
}

impl Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
