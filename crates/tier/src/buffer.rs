//! The write buffer: a Valkey server that holds journal writes until they reach the object store.
//!
//! WAL chunks are appended to a Valkey stream as soon as they are written, each after the catalog
//! snapshot that it depends on. After every reconnect, all data that the object store lacks is sent
//! again to a new stream and the older streams are deleted. A successor sets a fence key to block
//! the former owner, then replays the streams in order.
//!
//! Invariant: a write reported as durable is in the object store, or on the Valkey primary and the
//! required number of replicas.

use crate::objects::random_write_id;
use crate::progress::{CatalogSnapshotFn, UploadProgress};
use bytes::Bytes;
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use danube_store::{LogRebuilder, MaintenanceError, RebuildError, WalChunk, WalReader};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, RedisError, Value, cmd};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// Size limit of one WAL chunk sent to the write buffer.
const CHUNK_BYTES: usize = 1 << 20;
/// Stream entries read per request, and old streams deleted per generation in one cleanup.
const PAGE_SIZE: usize = 16;
/// Timeout for connecting to a Valkey server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a Valkey response, in addition to the replication timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before reconnecting to Valkey after an error.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// How often entries that have reached the object store are trimmed from the stream.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// Expiry of a Valkey key in seconds since its last write. It is far longer than any failover or
/// restore should take.
const KEY_TTL_SECONDS: u64 = 30 * 86_400;
/// Error code that the append script returns to a fenced writer.
const FENCED: &str = "FENCED";
/// Lua script that appends a stream entry, or sets the catalog snapshot if the entry id is empty.
/// It fails if a successor has set the fence key.
const APPEND_SCRIPT: &str = "if redis.call('EXISTS', KEYS[2]) == 1 then \
                   return redis.error_reply('FENCED another broker has taken over this log') end \
                   if ARGV[1] == '' then redis.call('SET', KEYS[1], ARGV[2]) \
                   else redis.call('XADD', KEYS[1], ARGV[1], 'cut', ARGV[2]) end \
                   return redis.call('EXPIRE', KEYS[1], ARGV[3])";

/// Connection and replication settings of a Valkey write buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct ValkeyBuffer {
    /// Server URLs (`redis://host:port` or `rediss://`). Writes go to the one that is the primary.
    pub endpoints: Vec<String>,
    /// Number of Valkey replicas that must confirm a write.
    pub replicas: u32,
    /// How long to wait for Valkey replicas to confirm a write.
    pub replication_timeout: Duration,
    /// Whether writes fail when the write buffer is unavailable or too few replicas confirm. If
    /// `false`, they are acknowledged with local durability only.
    pub fails_closed: bool,
}

/// Omits the endpoints, which may contain passwords.
impl fmt::Debug for ValkeyBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValkeyBuffer").field("replicas", &self.replicas).finish_non_exhaustive()
    }
}

/// Why the write buffer cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WriteBufferError {
    #[error("the write buffer is unreachable: {0}")]
    Unreachable(String),
    #[error("the write buffer may evict data: its maxmemory-policy is {0}; set it to noeviction")]
    EvictionEnabled(String),
    #[error(
        "only {confirmed} of {required} replicas of the write buffer confirmed a write in time"
    )]
    TooFewReplicas { confirmed: u32, required: u32 },
    #[error("a write buffer command failed: {0}")]
    Refused(#[from] RedisError),
    #[error("this log was fenced by another broker; the write buffer rejects further writes")]
    Fenced,
    #[error("failed to read the journal for the write buffer: {0}")]
    Journal(#[from] MaintenanceError),
    #[error("the data in the write buffer does not continue the log in the object store: {0}")]
    Content(#[from] RebuildError),
    #[error("the log is closed")]
    Closed,
}

/// Valkey key names of one log generation. They share a hash tag, so Valkey Cluster keeps them on
/// one node.
#[derive(Debug, Clone)]
struct ValkeyKeys(String);

impl ValkeyKeys {
    fn new(location: &str, generation: u64) -> ValkeyKeys {
        ValkeyKeys(format!(
            "danube:{{{:016x}}}:{generation}",
            fnv1a_64(FNV_OFFSET_BASIS, location.as_bytes())
        ))
    }

    fn stream_counter(&self) -> String {
        format!("{}:turns", self.0)
    }

    fn fence(&self) -> String {
        format!("{}:fence", self.0)
    }

    fn catalog_snapshot(&self) -> String {
        format!("{}:beside", self.0)
    }

    fn stream(&self, stream_number: u64) -> String {
        format!("{}:{stream_number}", self.0)
    }
}

impl ValkeyBuffer {
    /// Connects to the first endpoint that is a Valkey primary.
    async fn connect(&self) -> Result<MultiplexedConnection, WriteBufferError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIMEOUT))
            .set_response_timeout(Some(RESPONSE_TIMEOUT + self.replication_timeout));
        let mut why = "no endpoint is configured".to_owned();
        for endpoint in &self.endpoints {
            let opened = async {
                let client = Client::open(endpoint.as_str())?;
                let mut server =
                    client.get_multiplexed_async_connection_with_config(&config).await?;
                let role: Value = query(&mut server, cmd("ROLE")).await?;
                Ok::<_, RedisError>((server, role))
            };
            match opened.await {
                Ok((server, Value::Array(role))) if is_text(role.first(), b"master") => {
                    return Ok(server);
                }
                Ok(_) => why = "no endpoint is a primary".to_owned(),
                Err(error) => why = error.to_string(),
            }
        }
        Err(WriteBufferError::Unreachable(why))
    }

    /// Checks that a Valkey primary is reachable and does not evict keys. With `fails_closed`, also
    /// checks that enough replicas respond.
    ///
    /// # Errors
    /// Returns the first check that failed.
    pub async fn check(&self) -> Result<(), WriteBufferError> {
        let mut server = self.connect().await?;
        let mut command = cmd("CONFIG");
        command.arg("GET").arg("maxmemory-policy");
        // Managed servers may disable `CONFIG`; the eviction check is then skipped.
        let reply: Result<Vec<String>, _> = query(&mut server, command).await;
        let policy = reply.ok().and_then(|reply| reply.into_iter().nth(1));
        if let Some(policy) = policy.filter(|policy| policy != "noeviction") {
            return Err(WriteBufferError::EvictionEnabled(policy));
        }
        let confirmed =
            wait_for_replicas(&mut server, self.replicas, self.replication_timeout).await?;
        if confirmed < self.replicas && self.fails_closed {
            return Err(WriteBufferError::TooFewReplicas { confirmed, required: self.replicas });
        }
        Ok(())
    }

    /// Fences `generation` in the write buffer and replays its buffered WAL chunks into `new`.
    /// Returns the buffered catalog snapshot if the replay added any frames.
    pub(crate) async fn recover(
        &self,
        location: &str,
        generation: u64,
        new: &mut LogRebuilder,
    ) -> Result<Option<Bytes>, WriteBufferError> {
        let (keys, mut server) = (ValkeyKeys::new(location, generation), self.connect().await?);
        let before = new.next_lsn();
        let mut fence = cmd("SET");
        fence.arg(keys.fence()).arg(1);
        query::<()>(&mut server, fence).await?;
        let stream_count: Option<u64> = query(&mut server, get(&keys.stream_counter())).await?;
        for stream_number in 1..=stream_count.unwrap_or(0) {
            let mut from = "-".to_owned();
            loop {
                let mut read = cmd("XRANGE");
                read.arg(keys.stream(stream_number))
                    .arg(&from)
                    .arg("+")
                    .arg("COUNT")
                    .arg(PAGE_SIZE);
                let page: Vec<(String, Vec<Bytes>)> = query(&mut server, read).await?;
                let Some((last, _)) = page.last() else { break };
                from = format!("({last}");
                for chunk in page.iter().filter_map(|(_, fields)| fields.get(1)) {
                    new.append_chunk(chunk)?;
                }
            }
        }
        if new.next_lsn() == before {
            return Ok(None);
        }
        Ok(query(&mut server, get(&keys.catalog_snapshot())).await?)
    }
}

/// Streams journal writes to the Valkey write buffer and trims them once the object store has them.
pub struct ValkeyWriter {
    buffer: ValkeyBuffer,
    keys: ValkeyKeys,
    /// Keys of the previous generation, which are obsolete once this generation has a remote
    /// checkpoint.
    former: ValkeyKeys,
    catalog_snapshot: CatalogSnapshotFn,
    progress: watch::Receiver<UploadProgress>,
    error_tx: watch::Sender<Option<String>>,
}

impl ValkeyWriter {
    /// Creates the write buffer writer for a log generation. `progress` reports how far the object
    /// store has the log. `error_tx` receives the current error, or `None` while the write buffer
    /// is healthy.
    pub fn new(
        buffer: ValkeyBuffer,
        (location, generation): (&str, u64),
        catalog_snapshot: CatalogSnapshotFn,
        progress: watch::Receiver<UploadProgress>,
        error_tx: watch::Sender<Option<String>>,
    ) -> ValkeyWriter {
        let [keys, former] =
            [generation, generation - 1].map(|generation| ValkeyKeys::new(location, generation));
        ValkeyWriter { buffer, keys, former, catalog_snapshot, progress, error_tx }
    }

    /// Streams the journal to Valkey, reconnecting after errors, until the log is fenced or closed,
    /// and returns that error. `wal_reader` opens a reader at a given log sequence number.
    pub async fn run(mut self, wal_reader: impl Fn(u64) -> Option<WalReader>) -> WriteBufferError {
        // A successor learns of the write buffer from the catalog snapshot in the object store, so
        // wait until one has been uploaded.
        let started_at = Instant::now();
        let is_uploaded =
            |progress: &UploadProgress| progress.safe_at.is_some_and(|at| at > started_at);
        if self.progress.wait_for(is_uploaded).await.is_err() {
            return WriteBufferError::Closed;
        }
        loop {
            let from = self.progress.borrow().end;
            let Some(wal_reader) = wal_reader(from) else { return WriteBufferError::Closed };
            let (wal_reader, error) = self.stream_chunks(wal_reader).await;
            if matches!(error, WriteBufferError::Fenced) {
                // Acknowledge nothing, even with `fails_closed` off: the topic may now belong to
                // another broker.
                wal_reader.hand_over();
                return error;
            }
            let why = error.to_string();
            tracing::warn!(why, "the write buffer is unavailable; retrying");
            self.error_tx.send_replace(Some(why));
            wal_reader.stop_and_complete_waiters(!self.buffer.fails_closed);
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Connects, starts a new stream and appends WAL chunks to it until an error occurs.
    async fn stream_chunks(&self, mut wal_reader: WalReader) -> (WalReader, WriteBufferError) {
        let opened = async {
            let mut server = self.buffer.connect().await?;
            let mut next = cmd("INCR");
            next.arg(self.keys.stream_counter());
            let stream_number: u64 = query(&mut server, next).await?;
            self.await_replication(&mut server).await?;
            Ok::<_, WriteBufferError>((server, stream_number))
        };
        let (mut server, stream_number) = match opened.await {
            Ok(opened) => opened,
            Err(error) => return (wal_reader, error),
        };
        let flush_requested = Arc::new(Notify::new());
        let notifier = Arc::clone(&flush_requested);
        wal_reader.on_waiter(move || notifier.notify_one());
        let (mut number, mut is_first, mut trimmed) = (0, true, Instant::now());
        let mut interval = tokio::time::interval(TRIM_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let catalog_snapshot = Arc::clone(&self.catalog_snapshot);
            let chunk = tokio::task::spawn_blocking(move || {
                let chunk = wal_reader.next_chunk(number, random_write_id().0, CHUNK_BYTES);
                // Take the catalog snapshot after reading the chunk and store it before the chunk,
                // so that it covers every topic in the chunk.
                (wal_reader, chunk, catalog_snapshot(is_first && number == 0))
            });
            // The blocking task is never cancelled.
            let (returned_reader, chunk, catalog_snapshot) =
                chunk.await.expect("the WAL reader task does not panic");
            wal_reader = returned_reader;
            let snapshot_result = match catalog_snapshot {
                Some(catalog_snapshot) => {
                    self.add(&mut server, self.keys.catalog_snapshot(), "", catalog_snapshot).await
                }
                None => Ok(()),
            };
            let result = match chunk {
                _ if snapshot_result.is_err() => snapshot_result,
                Err(error) => Err(error.into()),
                Ok(Some(chunk)) => {
                    number += 1;
                    let WalChunk { bytes, end, .. } = chunk;
                    let (stream, id) = (self.keys.stream(stream_number), format!("{end}-0"));
                    match self.add(&mut server, stream, &id, bytes).await {
                        Ok(()) => self
                            .await_replication(&mut server)
                            .await
                            .inspect(|()| wal_reader.mark_restorable(end)),
                        failed => failed,
                    }
                }
                Ok(None) if is_first => {
                    // The new stream now holds everything that the object store lacks.
                    is_first = false;
                    self.error_tx.send_replace(None);
                    self.delete_old_streams(&mut server, stream_number).await
                }
                Ok(None) => {
                    tokio::select! {
                        () = flush_requested.notified() => {}
                        _ = interval.tick() => {}
                    }
                    Ok(())
                }
            };
            let result = match result {
                Ok(()) if trimmed.elapsed() >= TRIM_INTERVAL => {
                    trimmed = Instant::now();
                    self.trim(&mut server, stream_number).await
                }
                result => result,
            };
            if let Err(error) = result {
                return (wal_reader, error);
            }
        }
    }

    /// Appends an entry to the stream at `key`, or sets `key` if `id` is empty. Fails if the
    /// generation is fenced.
    async fn add(
        &self,
        server: &mut MultiplexedConnection,
        key: String,
        id: &str,
        bytes: Vec<u8>,
    ) -> Result<(), WriteBufferError> {
        let mut add = cmd("EVAL");
        add.arg(APPEND_SCRIPT)
            .arg(2)
            .arg(key)
            .arg(self.keys.fence())
            .arg(id)
            .arg(bytes)
            .arg(KEY_TTL_SECONDS);
        let added: Result<(), RedisError> = query(server, add).await;
        added.map_err(|error| match error.code() {
            Some(FENCED) => WriteBufferError::Fenced,
            _ => error.into(),
        })
    }

    /// Waits for Valkey replicas to confirm earlier writes. Too few confirmations are an error only
    /// with `fails_closed`.
    async fn await_replication(
        &self,
        server: &mut MultiplexedConnection,
    ) -> Result<(), WriteBufferError> {
        let ValkeyBuffer { replicas, replication_timeout, fails_closed, .. } = self.buffer;
        let confirmed = wait_for_replicas(server, replicas, replication_timeout).await?;
        if confirmed < replicas && fails_closed {
            return Err(WriteBufferError::TooFewReplicas { confirmed, required: replicas });
        }
        Ok(())
    }

    /// Deletes this generation's streams before `stream_number` and the data keys of the previous
    /// generation.
    async fn delete_old_streams(
        &self,
        server: &mut MultiplexedConnection,
        stream_number: u64,
    ) -> Result<(), WriteBufferError> {
        let former: Option<u64> = query(server, get(&self.former.stream_counter())).await?;
        let earlier = (1..stream_number)
            .rev()
            .take(PAGE_SIZE)
            .map(|stream_number| self.keys.stream(stream_number));
        let former = (1..=former.unwrap_or(0))
            .rev()
            .take(PAGE_SIZE)
            .map(|number| self.former.stream(number));
        let others = [self.former.catalog_snapshot(), self.former.stream_counter()];
        let mut remove = cmd("DEL");
        for key in earlier.chain(former).chain(others) {
            remove.arg(key);
        }
        Ok(query::<()>(server, remove).await?)
    }

    /// Trims the stream entries that the object store already has.
    async fn trim(
        &self,
        server: &mut MultiplexedConnection,
        stream_number: u64,
    ) -> Result<(), WriteBufferError> {
        let end = self.progress.borrow().end;
        let mut trim = cmd("XTRIM");
        trim.arg(self.keys.stream(stream_number))
            .arg("MINID")
            .arg(format!("{}-0", end.saturating_add(1)));
        Ok(query::<()>(server, trim).await?)
    }
}

fn get(key: &str) -> Cmd {
    let mut get = cmd("GET");
    get.arg(key);
    get
}

/// Runs Valkey's `WAIT` and returns how many replicas have confirmed this connection's writes.
async fn wait_for_replicas(
    server: &mut MultiplexedConnection,
    replicas: u32,
    replication_timeout: Duration,
) -> Result<u32, RedisError> {
    if replicas == 0 {
        return Ok(0);
    }
    let mut wait = cmd("WAIT");
    wait.arg(replicas)
        .arg(u64::try_from(replication_timeout.as_millis()).unwrap_or(u64::MAX).max(1));
    query(server, wait).await
}

async fn query<T: FromRedisValue>(
    server: &mut MultiplexedConnection,
    command: Cmd,
) -> Result<T, RedisError> {
    command.query_async(server).await
}

fn is_text(value: Option<&Value>, text: &[u8]) -> bool {
    match value {
        Some(Value::BulkString(bytes)) => bytes == text,
        Some(Value::SimpleString(found)) => found.as_bytes() == text,
        _ => false,
    }
}
