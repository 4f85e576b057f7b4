//! Applies a table's `write.*` properties to the data files. No I/O.
//!
//! An unusable value is logged and ignored, because any valid Parquet file is a correct result.

use crate::error::Result;
use iceberg::spec::{Datum, PartitionKey, PrimitiveLiteral, PrimitiveType, TableMetadata};
use iceberg::writer::file_writer::location_generator::{
    DefaultLocationGenerator, LocationGenerator, ObjectStorageLocationGenerator,
};
use parquet::basic::{BrotliLevel, Compression, GzipLevel, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use std::collections::HashMap;
use std::num::NonZeroUsize;

const DEFAULT_ROW_GROUP_LEN: usize = 32 << 20;
/// Maximum length, in bytes, of a column's lower or upper bound in an Iceberg manifest. Longer
/// bounds are left out.
const BOUND_LEN_MAX: usize = 256;

/// The statistics that an Iceberg manifest stores for a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metrics {
    None,
    Counts,
    /// Value counts, and lower and upper bounds truncated to this many characters or bytes.
    Truncate(usize),
    Full,
}

#[derive(Clone, Copy)]
pub enum Side {
    Lower,
    Upper,
}

impl Metrics {
    fn parse(text: &str) -> Option<Metrics> {
        match text {
            "none" => Some(Metrics::None),
            "counts" => Some(Metrics::Counts),
            "full" => Some(Metrics::Full),
            _ => positive(text.strip_prefix("truncate(")?.strip_suffix(')')?).map(Self::Truncate),
        }
    }

    /// Returns the bound to store for a column whose lowest or highest value is `value`.
    pub fn bound(self, side: Side, value: &Datum) -> Option<Datum> {
        let len = match self {
            Metrics::None | Metrics::Counts => return None,
            Metrics::Truncate(len) => len,
            Metrics::Full => usize::MAX,
        };
        match (value.data_type(), value.literal()) {
            (PrimitiveType::String, PrimitiveLiteral::String(text)) => {
                let bound = truncate(text, len, side)?;
                (bound.len() <= BOUND_LEN_MAX).then(|| Datum::string(bound))
            }
            (_, PrimitiveLiteral::Binary(bytes)) if bytes.len() > len.min(BOUND_LEN_MAX) => None,
            _ => Some(value.clone()),
        }
    }
}

/// Shortens `text` to `len` characters so that it is still a lower or upper bound, as `side` says.
fn truncate(text: &str, len: usize, side: Side) -> Option<String> {
    let Some((end, _)) = text.char_indices().nth(len) else { return Some(text.into()) };
    let mut prefix = text[..end].to_owned();
    if let Side::Upper = side {
        let last = prefix.pop()?;
        prefix.push(char::from_u32(u32::from(last) + 1)?);
    }
    Some(prefix)
}

/// Returns Iceberg's metrics mode, by field id, for each column of a partition's new data files.
pub fn metrics(table: &TableMetadata, key: &PartitionKey) -> HashMap<i32, Metrics> {
    let default = get(table, "write.metadata.metrics.default", Metrics::parse);
    let of_column = |id| {
        let name = key.schema().name_by_field_id(id)?;
        let own = get(table, &format!("write.metadata.metrics.column.{name}"), Metrics::parse);
        Some((id, own.or(default)?))
    };
    (1..=key.schema().highest_field_id()).filter_map(of_column).collect()
}

/// Returns the size in bytes at which a data file is closed.
pub fn target_file_len(table: &TableMetadata) -> usize {
    get(table, "write.target-file-size-bytes", positive).unwrap_or(usize::MAX)
}

pub fn location(table: &TableMetadata, key: &PartitionKey, name: &str) -> Result<String> {
    if get(table, "write.object-storage.enabled", |text| text.parse().ok()) == Some(true) {
        Ok(ObjectStorageLocationGenerator::new(table)?.generate_location(Some(key), name))
    } else {
        Ok(DefaultLocationGenerator::new(table)?.generate_location(Some(key), name))
    }
}

pub fn parquet(table: &TableMetadata) -> WriterProperties {
    let row_group_len = get(table, "write.parquet.row-group-size-bytes", positive);
    let mut builder = WriterProperties::builder()
        .set_compression(compression(table))
        .set_max_row_group_bytes(Some(row_group_len.unwrap_or(DEFAULT_ROW_GROUP_LEN)))
        // Do not truncate statistics: the `iceberg` crate skips a row group's truncated min or max,
        // which makes the file's column bounds wrong.
        .set_statistics_truncate_length(None)
        .set_column_statistics_enabled("payload".into(), EnabledStatistics::None)
        .set_column_dictionary_enabled("payload".into(), false)
        .set_column_dictionary_enabled("offset".into(), false);
    if let Some(len) = get(table, "write.parquet.page-size-bytes", positive) {
        builder = builder.set_data_page_size_limit(len);
    }
    if let Some(rows) = get(table, "write.parquet.page-row-limit", positive) {
        builder = builder.set_data_page_row_count_limit(rows);
    }
    if let Some(len) = get(table, "write.parquet.dict-size-bytes", positive) {
        builder = builder.set_dictionary_page_size_limit(len);
    }
    builder.build()
}

fn compression(table: &TableMetadata) -> Compression {
    let level = "write.parquet.compression-level";
    let zstd = || {
        let level = get(table, level, |text| ZstdLevel::try_new(text.parse().ok()?).ok());
        Compression::ZSTD(level.unwrap_or_default())
    };
    let codec = |name: &str| match name {
        "zstd" => Some(zstd()),
        "gzip" => {
            let level = get(table, level, |text| GzipLevel::try_new(text.parse().ok()?).ok());
            Some(Compression::GZIP(level.unwrap_or_default()))
        }
        "brotli" => {
            let level = get(table, level, |text| BrotliLevel::try_new(text.parse().ok()?).ok());
            Some(Compression::BROTLI(level.unwrap_or_default()))
        }
        "snappy" => Some(Compression::SNAPPY),
        // Not `lz4`: Iceberg's Java and Python libraries write different formats under that name,
        // and DuckDB cannot read the deprecated one of Java.
        "lz4_raw" => Some(Compression::LZ4_RAW),
        "uncompressed" => Some(Compression::UNCOMPRESSED),
        _ => None,
    };
    get(table, "write.parquet.compression-codec", codec).unwrap_or_else(zstd)
}

/// Parses the value of a property, in lower case.
fn get<T>(table: &TableMetadata, name: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    let value = table.properties().get(name)?;
    let parsed = parse(&value.trim().to_ascii_lowercase());
    if parsed.is_none() {
        tracing::warn!(?name, ?value, "ignoring a table property with an unsupported value");
    }
    parsed
}

fn positive(text: &str) -> Option<usize> {
    text.parse().ok().map(NonZeroUsize::get)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_truncated_bound_still_bounds(text: String, len in 1..8_usize) {
            let lower = truncate(&text, len, Side::Lower).unwrap();
            prop_assert!(lower <= text && lower.chars().count() <= len);
            if let Some(upper) = truncate(&text, len, Side::Upper) {
                prop_assert!(upper >= text && upper.chars().count() <= len);
            }
        }
    }
}
