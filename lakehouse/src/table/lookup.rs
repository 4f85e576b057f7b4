//! Finds the row of one message in a table.

use crate::error::Result;
use crate::rows::PUBLISH_TIME;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use danube_wire::proto::queue::Stored;
use futures::TryStreamExt;
use iceberg::expr::Reference;
use iceberg::spec::Datum;
use iceberg::table::Table;

/// Returns whether `table` has a row for the message `stored`. The row must match in topic and
/// offset, and in publish time and payload unless those columns are null.
pub async fn has_row(table: &Table, topic: &str, stored: &Stored) -> Result<bool> {
    let message = stored.message.clone().unwrap_or_default();
    let offset = Reference::new("offset").equal_to(Datum::long(stored.offset.cast_signed()));
    let filter = Reference::new("topic").equal_to(Datum::string(topic)).and(offset);
    let scan = table.scan().select([PUBLISH_TIME, "payload"]).with_filter(filter);
    let mut batches = scan.with_data_file_concurrency_limit(1).build()?.to_arrow().await?;
    while let Some(rows) = batches.try_next().await? {
        let times = rows.column(0).as_primitive_opt::<TimestampMicrosecondType>();
        let payloads = rows.column(1).as_binary_opt::<i64>();
        for (time, payload) in times.into_iter().flatten().zip(payloads.into_iter().flatten()) {
            if time.is_none_or(|micros| micros / 1_000 == message.publish_time.cast_signed())
                && payload.is_none_or(|payload| payload == &message.payload[..])
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
