//! The Valkey commands and scripts that write, read and delete a log generation's keys.
//!
//! A full server rejects a script's command that needs memory only if the script has not written
//! yet. The scripts that must work on a full server therefore begin with a removal, and the others
//! with their large write. The script flag `allow-oom` would exclude Redis 6.2.

use super::WriteBufferError;
use super::connection::Server;
use super::keys::{
    PeriodMarker, STREAM_NUMBER, ValkeyKeys, entry_id, first_entry_id_from, parse_entry_id,
};
use crate::catalog_update::CatalogUpdate;
use bytes::Bytes;
use redis::{Cmd, cmd, pipe};

/// The commands that a write buffer's user must be allowed to run.
pub(super) const REQUIRED: &str =
    "EVAL, EXISTS, GET, SET, DEL, EXPIRE, XADD, XTRIM, XRANGE, XREVRANGE and WAIT";
/// Error code that a script returns to a fenced writer.
pub(super) const FENCED: &str = "FENCED";
/// Error code that a script returns if the writer's keys have disappeared.
pub(super) const KEYS_REMOVED: &str = "REMOVED";
/// Expiry of a Valkey key in seconds after its writer has stopped. It is far longer than any
/// failover or restore should take.
const KEY_TTL_SECONDS: u64 = 30 * 86_400;
/// Stream entries read per request.
const ENTRIES_PER_REQUEST: usize = 16;
/// Streams looked up or deleted per request.
const STREAMS_PER_REQUEST: usize = 512;
/// Number of earlier generations whose keys a writer deletes. Older keys are left to expire.
const GENERATIONS_CLEANED: usize = 64;

/// Start of every writer script: names the keys and fails if a successor has set the fence.
const PRELUDE: &str = "
local stream, fence, marker, counter, snapshot, ttl = \
  KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], ARGV[1]
if redis.call('EXISTS', fence) == 1 then
  return redis.error_reply('FENCED another broker has taken over this log')
end
";
/// Keeps the stream if it belongs to this period and otherwise creates an empty one. Returns the
/// id of its last entry.
const OPEN: &str = "
redis.call('XTRIM', stream, 'MINID', ARGV[2])
if string.sub(redis.call('GET', marker) or '', 1, #ARGV[3]) ~= ARGV[3] then \
  redis.call('DEL', stream) end
if redis.call('EXISTS', stream) == 0 then \
  redis.call('XADD', stream, 'MAXLEN', 0, '0-1', 'cut', '') end
redis.call('EXPIRE', stream, ttl)
redis.call('SET', marker, ARGV[4], 'EX', ttl)
redis.call('SET', counter, ARGV[5], 'EX', ttl)
local last = redis.call('XREVRANGE', stream, '+', '-', 'COUNT', 1)[1]
return last and last[1] or false
";
const SET_CATALOG_SNAPSHOT: &str = "return redis.call('SET', snapshot, ARGV[2], 'EX', ttl)";
/// Appends a catalog delta to the stored snapshot. Rewrites the whole value if the Valkey user's
/// ACL does not allow `APPEND`.
const APPEND_CATALOG_DELTA: &str = "
if redis.call('EXISTS', snapshot) == 0 then
  return redis.error_reply('REMOVED a key of this log has disappeared')
end
if type(redis.pcall('APPEND', snapshot, ARGV[2])) == 'number' then
  return redis.status_reply('OK')
end
return redis.call('SET', snapshot, redis.call('GET', snapshot) .. ARGV[2], 'EX', ttl)
";
/// Fails if a key has disappeared. Appending to a new stream would leave a gap.
const REQUIRE_KEYS: &str = "
if redis.call('EXISTS', stream, marker, counter) < 3 then
  return redis.error_reply('REMOVED a key of this log has disappeared')
end
";
const APPEND: &str = "
redis.call('XADD', stream, ARGV[2], 'cut', ARGV[3])
return redis.call('SET', marker, ARGV[4], 'EX', ttl)
";
const TRIM_AND_RENEW: &str = "
for _, key in ipairs({stream, marker, counter, snapshot}) do redis.call('EXPIRE', key, ttl) end
return redis.call('XTRIM', stream, 'MINID', ARGV[2])
";
const FENCE_WHEN_FULL: &str = "redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[1], 1)";

/// A stream entry: its id, and its field names and values in turn.
type StreamEntry = (String, Vec<Bytes>);

fn writer_script(keys: &ValkeyKeys, parts: &[&str]) -> Cmd {
    let mut script = cmd("EVAL");
    script
        .arg(PRELUDE.to_owned() + &parts.concat())
        .arg(5)
        .arg(keys.stream(STREAM_NUMBER))
        .arg(keys.fence())
        .arg(keys.marker())
        .arg(keys.stream_counter())
        .arg(keys.catalog_snapshot())
        .arg(KEY_TTL_SECONDS);
    script
}

impl Server {
    /// Opens the period's stream, even on a full server, and returns the log sequence number at
    /// which to continue it. The object store must have all frames below `uploaded_end`.
    pub async fn open_stream(
        &mut self,
        keys: &ValkeyKeys,
        marker: PeriodMarker,
        uploaded_end: u64,
    ) -> Result<u64, WriteBufferError> {
        let mut open = writer_script(keys, &[OPEN]);
        open.arg(first_entry_id_from(uploaded_end))
            .arg(marker.prefix())
            .arg(marker.encode())
            .arg(STREAM_NUMBER);
        let last: Option<String> = self.query(&open).await?;
        Ok(last.as_deref().and_then(parse_entry_id).unwrap_or(uploaded_end))
    }

    pub async fn update_catalog(
        &mut self,
        keys: &ValkeyKeys,
        update: &CatalogUpdate,
    ) -> Result<(), WriteBufferError> {
        let (script, bytes) = match update {
            CatalogUpdate::Snapshot(bytes) => (SET_CATALOG_SNAPSHOT, bytes),
            CatalogUpdate::Delta(bytes) => (APPEND_CATALOG_DELTA, bytes),
        };
        self.query(writer_script(keys, &[script]).arg(bytes.as_slice())).await
    }

    /// Appends a WAL chunk that ends before `end`, and sets `marker` in the same step.
    pub async fn append_chunk(
        &mut self,
        keys: &ValkeyKeys,
        marker: PeriodMarker,
        end: u64,
        chunk: &[u8],
    ) -> Result<(), WriteBufferError> {
        let mut append = writer_script(keys, &[REQUIRE_KEYS, APPEND]);
        self.query(append.arg(entry_id(end)).arg(chunk).arg(marker.encode())).await
    }

    /// Removes the WAL chunks that the object store has. Needs no open stream.
    pub async fn trim(
        &mut self,
        keys: &ValkeyKeys,
        uploaded_end: u64,
    ) -> Result<(), WriteBufferError> {
        let stream = keys.stream(STREAM_NUMBER);
        let first_kept = first_entry_id_from(uploaded_end);
        self.query(cmd("XTRIM").arg(stream).arg("MINID").arg(first_kept)).await
    }

    /// Trims the open stream, checks that its keys still exist and postpones their expiry.
    pub async fn trim_and_renew(
        &mut self,
        keys: &ValkeyKeys,
        uploaded_end: u64,
    ) -> Result<(), WriteBufferError> {
        let mut script = writer_script(keys, &[REQUIRE_KEYS, TRIM_AND_RENEW]);
        self.query(script.arg(first_entry_id_from(uploaded_end))).await
    }

    /// Deletes the data of the generations before that of `keys`. Their fences stay.
    pub async fn delete_earlier_generations(
        &mut self,
        keys: &ValkeyKeys,
    ) -> Result<(), WriteBufferError> {
        let earlier: Vec<ValkeyKeys> = keys.earlier().take(GENERATIONS_CLEANED).collect();
        if earlier.is_empty() {
            return Ok(());
        }
        let mut lookups = pipe();
        for keys in &earlier {
            lookups.cmd("GET").arg(keys.stream_counter());
        }
        let stream_counts: Vec<Option<u64>> = self.query_all(&lookups).await?;
        for (keys, stream_count) in earlier.iter().zip(stream_counts) {
            if let Some(stream_count) = stream_count {
                self.delete_generation(keys, stream_count).await?;
            }
        }
        Ok(())
    }

    /// Deletes a generation's keys except its fence. The stream counter goes last, so that an
    /// interrupted deletion can be repeated.
    pub async fn delete_generation(
        &mut self,
        keys: &ValkeyKeys,
        stream_count: u64,
    ) -> Result<(), WriteBufferError> {
        for streams in stream_pages(keys, stream_count) {
            self.query::<()>(cmd("DEL").arg(streams)).await?;
        }
        let others = vec![keys.catalog_snapshot(), keys.marker(), keys.stream_counter()];
        self.query(cmd("DEL").arg(others)).await
    }

    /// Blocks all further writes of the generation on this primary, even if it is full.
    pub async fn fence(&mut self, keys: &ValkeyKeys) -> Result<(), WriteBufferError> {
        match self.query(cmd("SET").arg(keys.fence()).arg(1)).await {
            Err(WriteBufferError::Full) => {
                self.query(cmd("EVAL").arg(FENCE_WHEN_FULL).arg(1).arg(keys.fence())).await
            }
            result => result,
        }
    }

    pub async fn get(&mut self, key: String) -> Result<Option<Bytes>, WriteBufferError> {
        self.query(cmd("GET").arg(key)).await
    }

    /// Returns the names of the generation's existing streams, oldest first.
    pub async fn list_streams(
        &mut self,
        keys: &ValkeyKeys,
    ) -> Result<Vec<String>, WriteBufferError> {
        let stream_count: Option<u64> = self.query(cmd("GET").arg(keys.stream_counter())).await?;
        let mut existing = Vec::new();
        // The first stream may have outlived its counter.
        for streams in stream_pages(keys, stream_count.unwrap_or(STREAM_NUMBER)) {
            let mut lookups = pipe();
            for stream in &streams {
                lookups.cmd("EXISTS").arg(stream);
            }
            let found: Vec<bool> = self.query_all(&lookups).await?;
            existing.extend(
                streams.into_iter().zip(found).filter_map(|(name, found)| found.then_some(name)),
            );
        }
        Ok(existing)
    }

    /// Returns the log sequence number after the last frame in `stream`, or `None` if it is empty.
    pub async fn stream_end(&mut self, stream: &str) -> Result<Option<u64>, WriteBufferError> {
        let last: Vec<StreamEntry> =
            self.query(cmd("XREVRANGE").arg(stream).arg("+").arg("-").arg("COUNT").arg(1)).await?;
        Ok(last.first().and_then(|(id, _)| parse_entry_id(id)))
    }

    /// Returns the next few WAL chunks of `stream` that have frames at or beyond `from`.
    pub async fn read_chunks(
        &mut self,
        stream: &str,
        from: u64,
    ) -> Result<Vec<Bytes>, WriteBufferError> {
        let mut read = cmd("XRANGE");
        read.arg(stream)
            .arg(first_entry_id_from(from))
            .arg("+")
            .arg("COUNT")
            .arg(ENTRIES_PER_REQUEST);
        let entries: Vec<StreamEntry> = self.query(&read).await?;
        Ok(entries.into_iter().filter_map(|(_, fields)| fields.into_iter().nth(1)).collect())
    }
}

/// Returns the names of streams 1 to `stream_count`, in groups for one request each.
fn stream_pages(keys: &ValkeyKeys, stream_count: u64) -> impl Iterator<Item = Vec<String>> {
    (1..=stream_count).step_by(STREAMS_PER_REQUEST).map(move |first| {
        (first..=stream_count).take(STREAMS_PER_REQUEST).map(|number| keys.stream(number)).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_name_every_stream_once() {
        let keys = ValkeyKeys::new("a", 1);
        for count in [0, 1, 512, 513, 1_500] {
            let expected: Vec<String> = (1..=count).map(|number| keys.stream(number)).collect();
            assert_eq!(stream_pages(&keys, count).flatten().collect::<Vec<_>>(), expected);
        }
    }
}
