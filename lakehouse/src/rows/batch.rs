//! Collects messages as an Arrow record batch with a table's field ids.

use super::column::Column;
use super::fixed::{self, Conflict, FIXED};
use super::plan::{Plan, Writer};
use super::shape::Field;
use super::value::{Cell, Misfit};
use super::version::Version;
use arrow_array::RecordBatch;
use arrow_schema::{ArrowError, SchemaRef};
use iceberg::spec::Schema;
use serde::Serializer as _;
use std::sync::Arc;

/// Maximum number of characters in the `error` column.
const ERROR_LEN_MAX: usize = 1000;
/// Maximum number of schema versions whose field-to-column mappings (`Plan`) are cached.
const PLANS_MAX: usize = 256;

/// One message of one partition.
#[derive(Debug, Clone, Copy, Default)]
pub struct Message<'a> {
    /// The name of the topic partition that the message was read from.
    pub topic: &'a str,
    pub offset: u64,
    pub publish_time_ms: u64,
    pub producer_name: &'a str,
    pub routing_key: Option<&'a str>,
    pub schema_id: Option<u64>,
    pub schema_version: Option<u32>,
    /// The message's attributes as name-value pairs, in any order.
    pub attributes: &'a [(&'a str, &'a str)],
    pub payload: &'a [u8],
}

/// How a message's payload is decoded.
#[derive(Clone, Copy)]
pub enum Typing<'a> {
    /// The topic has no schema subject, so the payload is stored as raw bytes.
    Untyped,
    By(&'a Version),
    /// The schema is unknown or unreadable. The text becomes the row's `error`.
    Failed(&'a str),
}

/// Rows for one schema of a table. It can be used again after [`Batch::finish`].
pub struct Batch {
    table: Schema,
    arrow: SchemaRef,
    columns: Vec<Column>,
    /// The index in `columns` of each column that every table has, in the order of [`FIXED`].
    fixed: [usize; FIXED.len()],
    plans: Vec<(Arc<[Field]>, Plan)>,
    len: usize,
    size: usize,
    row_size: usize,
}

impl Batch {
    /// Creates an empty batch for a table schema. Fails if the schema does not pass
    /// [`fixed::check`], for example because it lacks a metadata column.
    pub fn new(table: &Schema) -> Result<Batch, Conflict> {
        fixed::check(table)?;
        let arrow = iceberg::arrow::schema_to_arrow_schema(table)
            .map_err(|error| Conflict(vec![error.to_string()]))?;
        let columns: Vec<_> = arrow.fields().iter().map(|of| Column::new(of.data_type())).collect();
        Ok(Batch {
            table: table.clone(),
            fixed: FIXED.map(|(name, ..)| arrow.index_of(name).expect("the table was checked")),
            arrow: Arc::new(arrow),
            row_size: columns.iter().map(Column::slot_size).sum(),
            columns,
            plans: Vec::new(),
            len: 0,
            size: 0,
        })
    }

    /// Adds the message's row. Returns `false` if the row has an `error`.
    pub fn push(&mut self, message: &Message<'_>, typing: Typing<'_>) -> bool {
        let time = fixed::micros(message.publish_time_ms);
        let schema_id = message.schema_id.map(|id| i64::try_from(id).map_err(|_| id));
        let is_whole = match (time, schema_id, typing) {
            (None, ..) => {
                Err(format!("publish time {} ms is after the year 9999", message.publish_time_ms))
            }
            (_, Some(Err(id)), _) => Err(format!("schema id {id} is out of range for a long")),
            (.., Typing::Untyped) => Ok(false),
            (.., Typing::Failed(why)) => Err(why.to_owned()),
            (.., Typing::By(version)) => {
                self.push_typed(version, message.payload).map_err(|misfit| misfit.to_string())
            }
        };
        let error = is_whole.as_ref().err().map(|why| why.chars().take(ERROR_LEN_MAX).collect());
        let cells: [Option<Cell<'_>>; FIXED.len()] = [
            Some(Cell::text(message.topic)),
            Some(Cell::Long(message.offset.cast_signed())),
            time.map(Cell::Long),
            Some(Cell::text(message.producer_name)),
            message.routing_key.map(Cell::text),
            schema_id.and_then(Result::ok).map(Cell::Long),
            message.schema_version.map(|version| Cell::Long(version.into())),
            attributes_json(message.attributes),
            (is_whole != Ok(true)).then(|| Cell::Bytes(message.payload.into())),
            error.map(Cell::string),
        ];
        for (at, cell) in self.fixed.into_iter().zip(cells) {
            if let Some(cell) = cell {
                self.size += cell.heap_size();
                self.columns[at].resize(self.len);
                self.columns[at].push(&cell);
            }
        }
        self.len += 1;
        self.size += self.row_size;
        is_whole.is_ok()
    }

    /// Decodes `payload` into the columns derived from its schema, and leaves them all null on
    /// failure. Returns whether those columns hold the whole payload without loss.
    fn push_typed(&mut self, version: &Version, payload: &[u8]) -> Result<bool, Misfit> {
        let known = self.plans.iter().position(|(of, _)| Arc::ptr_eq(of, &version.fields));
        let at = known.unwrap_or_else(|| {
            if self.plans.len() == PLANS_MAX {
                self.plans.remove(0);
            }
            self.plans.push((version.fields.clone(), Plan::new(&self.table, version)));
            self.plans.len() - 1
        });
        let plan = &self.plans[at].1;
        let mut writer = Writer::default();
        let written =
            version.decode(payload, |value| writer.row(plan, value, &mut self.columns, self.len));
        match written {
            Ok(_) => self.size += writer.size,
            Err(_) => self.columns.iter_mut().for_each(|column| column.resize(self.len)),
        }
        written.map(|is_whole| is_whole && !writer.is_lossy)
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the approximate size of the rows in bytes. Finish the batch well before 1 GiB.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Takes the rows, in the order in which they were pushed.
    pub fn finish(&mut self) -> Result<RecordBatch, ArrowError> {
        let len = std::mem::take(&mut self.len);
        self.size = 0;
        let arrays: Vec<_> = self.columns.iter_mut().map(|column| column.finish(len)).collect();
        RecordBatch::try_new(self.arrow.clone(), arrays.into_iter().collect::<Result<_, _>>()?)
    }
}

fn attributes_json(attributes: &[(&str, &str)]) -> Option<Cell<'static>> {
    if attributes.is_empty() {
        return None;
    }
    let mut sorted = attributes.to_vec();
    sorted.sort_unstable();
    let mut json = Vec::with_capacity(128);
    serde_json::Serializer::new(&mut json).collect_map(sorted).expect("strings are valid JSON");
    Some(Cell::Bytes(json.into()))
}
