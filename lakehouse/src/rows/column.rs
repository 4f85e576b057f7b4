//! Builds an Arrow array. Unlike Arrow's builders it can take back a half-written row.
//!
//! Nulls are added lazily: a struct's field may be shorter than the struct until it is written to.

use super::value::Cell;
use arrow_array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array,
    LargeBinaryArray, ListArray, MapArray, StringArray, StructArray, TimestampMicrosecondArray,
    new_null_array,
};
use arrow_buffer::{ArrowNativeType, BooleanBufferBuilder, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Fields, TimeUnit};
use std::sync::Arc;

pub(super) struct Column {
    of: DataType,
    is_valid: BooleanBufferBuilder,
    values: Values,
    /// A struct's fields, a list's items, or a map's keys and values.
    children: Vec<Column>,
    slot_size: usize,
}

enum Values {
    Booleans(Vec<bool>),
    Days(Vec<i32>),
    Longs(Vec<i64>),
    Doubles(Vec<f64>),
    Unscaled(Vec<i128>),
    /// Strings or binary values: the end offset of each value, and their concatenated bytes.
    Bytes(Vec<usize>, Vec<u8>),
    /// Lists or maps: the end offset of each in the child columns.
    Repeated(Vec<usize>),
    /// The column has no values of its own: it is a struct, or has a type that the exporter always
    /// leaves null.
    None,
}

impl Column {
    pub(super) fn new(of: &DataType) -> Column {
        let values = match of {
            DataType::Boolean => Values::Booleans(Vec::new()),
            DataType::Date32 => Values::Days(Vec::new()),
            DataType::Int64 | DataType::Timestamp(TimeUnit::Microsecond, _) => {
                Values::Longs(Vec::new())
            }
            DataType::Float64 => Values::Doubles(Vec::new()),
            DataType::Decimal128(..) => Values::Unscaled(Vec::new()),
            DataType::Utf8 | DataType::LargeBinary => Values::Bytes(Vec::new(), Vec::new()),
            DataType::List(_) | DataType::Map(..) => Values::Repeated(Vec::new()),
            _ => Values::None,
        };
        let children: Vec<_> =
            child_fields(of).iter().map(|of| Column::new(of.data_type())).collect();
        let slot_size = size_of::<i64>() + children.iter().map(Column::slot_size).sum::<usize>();
        Column {
            of: of.clone(),
            is_valid: BooleanBufferBuilder::new(0),
            values,
            children,
            slot_size,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.is_valid.len()
    }

    /// Returns about how many bytes each value takes, even a null.
    pub(super) fn slot_size(&self) -> usize {
        self.slot_size
    }

    pub(super) fn children(&mut self) -> &mut [Column] {
        &mut self.children
    }

    pub(super) fn push(&mut self, cell: &Cell<'_>) {
        match (&mut self.values, cell) {
            (Values::Booleans(values), Cell::Boolean(value)) => values.push(*value),
            (Values::Days(values), Cell::Days(value)) => values.push(*value),
            (Values::Longs(values), Cell::Long(value)) => values.push(*value),
            (Values::Doubles(values), Cell::Double(value)) => values.push(*value),
            (Values::Unscaled(values), Cell::Unscaled(value)) => values.push(*value),
            (Values::Bytes(ends, bytes), Cell::Bytes(value)) => {
                bytes.extend_from_slice(value);
                ends.push(bytes.len());
            }
            _ => unreachable!("a plan asks only for cells of the column's type"),
        }
        self.is_valid.append(true);
    }

    /// Adds the struct, list or map whose contents were just written to the children.
    pub(super) fn close(&mut self) {
        if let Values::Repeated(ends) = &mut self.values {
            ends.push(self.children[0].len());
        }
        self.is_valid.append(true);
    }

    /// Pads the column with nulls or truncates it to `len` values. Also drops the child values of
    /// an unfinished struct, list or map.
    pub(super) fn resize(&mut self, len: usize) {
        if len == self.len() && self.children.is_empty() {
            return;
        }
        let resize_ends = |ends: &mut Vec<usize>| {
            ends.resize(len, ends.last().copied().unwrap_or(0));
            ends.last().copied().unwrap_or(0)
        };
        let mut children_len = len;
        match &mut self.values {
            Values::Booleans(values) => values.resize(len, false),
            Values::Days(values) => values.resize(len, 0),
            Values::Longs(values) => values.resize(len, 0),
            Values::Doubles(values) => values.resize(len, 0.0),
            Values::Unscaled(values) => values.resize(len, 0),
            Values::Bytes(ends, bytes) => bytes.truncate(resize_ends(ends)),
            Values::Repeated(ends) => children_len = resize_ends(ends),
            Values::None => {}
        }
        self.is_valid.resize(len);
        self.children.iter_mut().for_each(|child| child.resize(children_len));
    }

    /// Returns whether two of the strings from position `first` on are equal.
    pub(super) fn has_duplicates_from(&self, first: usize) -> bool {
        let Values::Bytes(ends, bytes) = &self.values else { return false };
        let start = |at: usize| at.checked_sub(1).map_or(0, |previous| ends[previous]);
        let mut strings: Vec<_> =
            (first..ends.len()).map(|at| &bytes[start(at)..ends[at]]).collect();
        strings.sort_unstable();
        strings.windows(2).any(|pair| pair[0] == pair[1])
    }

    /// Returns the column as an Arrow array of `len` values, and leaves the builder empty.
    pub(super) fn finish(&mut self, len: usize) -> Result<ArrayRef, ArrowError> {
        self.resize(len);
        let empty = Column::new(&self.of);
        std::mem::replace(self, empty).into_array()
    }

    fn into_array(mut self) -> Result<ArrayRef, ArrowError> {
        let len = self.len();
        let fields = child_fields(&self.of);
        let nulls = Some(NullBuffer::new(self.is_valid.finish())).filter(|of| of.null_count() > 0);
        let mut children: Vec<_> =
            self.children.into_iter().map(Column::into_array).collect::<Result<_, _>>()?;
        Ok(match (self.values, self.of) {
            (Values::Booleans(values), _) => Arc::new(BooleanArray::new(values.into(), nulls)),
            (Values::Days(values), _) => Arc::new(Date32Array::new(values.into(), nulls)),
            (Values::Longs(values), DataType::Int64) => {
                Arc::new(Int64Array::new(values.into(), nulls))
            }
            (Values::Longs(values), of) => {
                Arc::new(TimestampMicrosecondArray::new(values.into(), nulls).with_data_type(of))
            }
            (Values::Doubles(values), _) => Arc::new(Float64Array::new(values.into(), nulls)),
            (Values::Unscaled(values), of) => {
                Arc::new(Decimal128Array::new(values.into(), nulls).with_data_type(of))
            }
            (Values::Bytes(ends, bytes), DataType::Utf8) => {
                Arc::new(StringArray::try_new(offsets(&ends)?, bytes.into(), nulls)?)
            }
            (Values::Bytes(ends, bytes), _) => {
                Arc::new(LargeBinaryArray::try_new(offsets(&ends)?, bytes.into(), nulls)?)
            }
            (Values::Repeated(ends), DataType::List(item)) => {
                Arc::new(ListArray::try_new(item, offsets(&ends)?, children.remove(0), nulls)?)
            }
            (Values::Repeated(ends), DataType::Map(entry, is_sorted)) => {
                let entries = StructArray::try_new(fields, children, None)?;
                Arc::new(MapArray::try_new(entry, offsets(&ends)?, entries, nulls, is_sorted)?)
            }
            (_, DataType::Struct(_)) => {
                Arc::new(StructArray::try_new_with_length(fields, children, nulls, len)?)
            }
            (_, of) => new_null_array(&of, len),
        })
    }
}

fn child_fields(of: &DataType) -> Fields {
    match of {
        DataType::Struct(fields) => fields.clone(),
        DataType::List(item) => vec![item.clone()].into(),
        DataType::Map(entry, _) => child_fields(entry.data_type()),
        _ => Fields::empty(),
    }
}

fn offsets<O: ArrowNativeType>(ends: &[usize]) -> Result<OffsetBuffer<O>, ArrowError> {
    let last = ends.last().copied().unwrap_or(0);
    O::from_usize(last).ok_or(ArrowError::OffsetOverflowError(last))?;
    Ok(OffsetBuffer::new([0].iter().chain(ends).map(|end| O::usize_as(*end)).collect()))
}
