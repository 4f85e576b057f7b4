//! Writes the rows of one Iceberg commit as Parquet files. Each file holds rows of one table
//! partition. A partition gets no file if it has no rows, and can get several, for example when its
//! file is closed early to limit memory or the number of open files.

use crate::error::{Error, Result};
use arrow_array::RecordBatch;
use iceberg::arrow::RecordBatchPartitionSplitter;
use iceberg::spec::{DataContentType, DataFile, Datum, PartitionKey, PrimitiveLiteral, Struct};
use iceberg::table::Table;
use iceberg::writer::CurrentFileStatus;
use iceberg::writer::file_writer::location_generator::{
    DefaultLocationGenerator, LocationGenerator,
};
use iceberg::writer::file_writer::{
    FileWriter, FileWriterBuilder, ParquetWriter, ParquetWriterBuilder,
};
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use std::collections::HashMap;

/// Maximum number of open Parquet files for one table. Each day needs its own file, and producers
/// set the publish time, so the rows of one commit can span any number of days.
const OPEN_FILES_MAX: usize = 32;
/// Estimated memory, in bytes, for one column's dictionary and compressor in an open Parquet file.
const COLUMN_OVERHEAD: u64 = 128 << 10;
/// Maximum estimated memory, in bytes, for the dictionaries and compressors of a table's open
/// Parquet files. A file may exceed this limit if it is the only open one.
const OVERHEAD_MAX: u64 = 64 << 20;
/// Maximum length, in bytes, of a column's lower or upper bound in an Iceberg manifest. Longer
/// bounds are left out.
const BOUND_LEN_MAX: usize = 256;

#[derive(Default)]
pub struct Files {
    /// The open Parquet writers with their table partitions. The most recently used is last.
    open: Vec<(PartitionKey, ParquetWriter)>,
    pub closed: Vec<DataFile>,
}

impl Files {
    /// Appends rows that have the current schema of `table`.
    pub async fn write(&mut self, table: &Table, rows: RecordBatch) -> Result<()> {
        let schema = table.metadata().current_schema().clone();
        let spec = table.metadata().default_partition_spec().clone();
        let parts = if spec.fields().is_empty() {
            vec![(PartitionKey::new((*spec).clone(), schema, Struct::empty()), rows)]
        } else {
            RecordBatchPartitionSplitter::try_new_with_computed_values(schema, spec)?
                .split(&rows)?
        };
        for (key, rows) in parts {
            let known = self.open.iter().position(|(of, _)| {
                of.data() == key.data() && of.schema().schema_id() == key.schema().schema_id()
            });
            let mut writer = match known {
                Some(at) => self.open.remove(at).1,
                None => create(table, &key).await?,
            };
            writer.write(&rows).await?;
            self.open.push((key, writer));
            while self.open.len() > OPEN_FILES_MAX
                || self.open.len() > 1 && self.overhead() > OVERHEAD_MAX
            {
                self.close(0).await?;
            }
        }
        Ok(())
    }

    /// Returns the estimated memory of the open Parquet files, in bytes. The dictionaries and
    /// compressors of the most recently used file are left out, because closing that file would
    /// only open another.
    pub fn buffered(&self) -> u64 {
        self.encoded() + self.overhead() - self.open.last().map_or(0, |(key, _)| overhead(key))
    }

    fn overhead(&self) -> u64 {
        self.open.iter().map(|(key, _)| overhead(key)).sum()
    }

    fn encoded(&self) -> u64 {
        self.open.iter().map(|(_, writer)| writer.current_written_size() as u64).sum()
    }

    pub fn size(&self) -> u64 {
        self.encoded() + self.closed.iter().map(DataFile::file_size_in_bytes).sum::<u64>()
    }

    /// Uploads the open files.
    pub async fn close_all(&mut self) -> Result<()> {
        while !self.open.is_empty() {
            self.close(0).await?;
        }
        Ok(())
    }

    async fn close(&mut self, at: usize) -> Result<()> {
        let (key, writer) = self.open.remove(at);
        for mut file in writer.close().await? {
            let incomplete =
                |error| Error::Refused(format!("cannot describe a data file: {error}"));
            file.content(DataContentType::Data);
            file.partition(key.data().clone()).partition_spec_id(key.spec().spec_id());
            let full = file.build().map_err(incomplete)?;
            file.lower_bounds(short(full.lower_bounds())).upper_bounds(short(full.upper_bounds()));
            self.closed.push(file.build().map_err(incomplete)?);
        }
        Ok(())
    }
}

fn overhead(key: &PartitionKey) -> u64 {
    u64::from(key.schema().highest_field_id().unsigned_abs()) * COLUMN_OVERHEAD
}

async fn create(table: &Table, key: &PartitionKey) -> Result<ParquetWriter> {
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_max_row_group_bytes(Some(32 << 20))
        // Do not truncate statistics: the `iceberg` crate skips a row group's truncated min or max,
        // which makes the file's column bounds wrong.
        .set_statistics_truncate_length(None)
        .set_column_statistics_enabled("payload".into(), EnabledStatistics::None)
        .set_column_dictionary_enabled("payload".into(), false)
        .set_column_dictionary_enabled("offset".into(), false);
    let name = format!("part-{}.parquet", uuid::Uuid::now_v7());
    let path = DefaultLocationGenerator::new(table.metadata())?.generate_location(Some(key), &name);
    let builder = ParquetWriterBuilder::new(properties.build(), key.schema().clone());
    Ok(builder.build(table.file_io().new_output(path)?).await?)
}

fn short(bounds: &HashMap<i32, Datum>) -> HashMap<i32, Datum> {
    let mut bounds = bounds.clone();
    bounds.retain(|_, bound| match bound.literal() {
        PrimitiveLiteral::String(text) => text.len() <= BOUND_LEN_MAX,
        PrimitiveLiteral::Binary(bytes) => bytes.len() <= BOUND_LEN_MAX,
        _ => true,
    });
    bounds
}
