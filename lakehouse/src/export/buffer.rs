//! The rows that have been read and not yet committed.

use super::versions::Versions;
use crate::error::{Error, Result};
use crate::rows::{Batch, Message};
use crate::table::{Destination, Files, Key, Mark, conflict};
use danube_wire::proto::queue::ExportResponse;
use std::collections::BTreeMap;

/// Rows are encoded as Parquet when they have this many bytes, or when a read ends.
const BATCH_SIZE_MAX: usize = 8 << 20;

#[derive(Default)]
pub struct Buffer {
    pub files: Files,
    /// The offset and hash of the last buffered message of each topic partition.
    pub marks: BTreeMap<Key, Mark>,
    pub rows: u64,
    pub error_rows: u64,
    /// An empty row batch that is kept for reuse, and the id of the table schema it was built for.
    batch: Option<(Batch, i32)>,
}

impl Buffer {
    /// Adds one row for each message. After an error, the buffer must not be committed.
    pub async fn push(
        &mut self,
        to: &Destination,
        key: Key,
        topic: &str,
        response: &ExportResponse,
        versions: &Versions,
    ) -> Result<()> {
        let Some(last) = response.messages.last() else { return Ok(()) };
        let (mut batch, schema) = match self.batch.take() {
            Some(kept) if kept.1 == to.schema().schema_id() => kept,
            _ => (Batch::new(to.schema()).map_err(conflict)?, to.schema().schema_id()),
        };
        let mut attributes = Vec::new();
        let empty = Default::default();
        for stored in &response.messages {
            let message = stored.message.as_ref().unwrap_or(&empty);
            attributes.clear();
            attributes.extend(message.attributes.iter().map(|(name, value)| (&**name, &**value)));
            let row = Message {
                topic,
                offset: stored.offset,
                publish_time_ms: message.publish_time,
                producer_name: &message.producer_name,
                routing_key: message.routing_key.as_deref(),
                schema_id: message.schema_id,
                schema_version: message.schema_version,
                attributes: &attributes,
                payload: &message.payload,
            };
            self.error_rows += u64::from(!batch.push(&row, versions.typing(response, stored)));
            if batch.size() >= BATCH_SIZE_MAX {
                self.encode(to, &mut batch).await?;
            }
        }
        if !batch.is_empty() {
            self.encode(to, &mut batch).await?;
        }
        self.marks.insert(key, Mark::of(last));
        self.batch = Some((batch, schema));
        Ok(())
    }

    async fn encode(&mut self, to: &Destination, batch: &mut Batch) -> Result<()> {
        self.rows += batch.len() as u64;
        let rows =
            batch.finish().map_err(|why| Error::Refused(format!("cannot build rows: {why}")))?;
        self.files.write(&to.table, rows).await
    }
}
