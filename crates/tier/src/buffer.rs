//! The write buffer: a Valkey server that holds journal writes until they reach the object store.
//!
//! WAL chunks are appended to a Valkey stream as soon as they are written, each after the catalog
//! snapshot that it depends on. After every reconnect, all data that the object store lacks is sent
//! again to a new stream and the older streams are deleted. A successor sets a fence key to block
//! the former owner, then replays the streams in order.
//!
//! Invariant: a write reported as durable is in the object store, or on the Valkey primary and the
//! required number of replicas.

use crate::objects::random;
use crate::progress::{Beside, Shipped};
use bytes::Bytes;
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use danube_store::{Cut, Cutter, Rebuild, RebuildError, TendError};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, RedisError, Value, cmd};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// Size limit of one WAL chunk sent to the write buffer.
const CUT_LEN: usize = 1 << 20;
/// Stream entries read per request, and old streams deleted per generation in one cleanup.
const PAGE: usize = 16;
/// Timeout for connecting to a Valkey server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a Valkey response, in addition to the replication timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before reconnecting to Valkey after an error.
const PAUSE: Duration = Duration::from_millis(500);
/// How often entries that have reached the object store are trimmed from the stream.
const TRIM_PAUSE: Duration = Duration::from_secs(1);
/// Expiry of a Valkey key in seconds since its last write. It is far longer than any failover or
/// restore should take.
const KEPT_S: u64 = 30 * 86_400;
/// Error code that the append script returns to a fenced writer.
const FENCED: &str = "FENCED";
/// Lua script that appends a stream entry, or sets the catalog snapshot if the entry id is empty.
/// It fails if a successor has set the fence key.
const ADD: &str = "if redis.call('EXISTS', KEYS[2]) == 1 then \
                   return redis.error_reply('FENCED another broker has gone on with this log') end \
                   if ARGV[1] == '' then redis.call('SET', KEYS[1], ARGV[2]) \
                   else redis.call('XADD', KEYS[1], ARGV[1], 'cut', ARGV[2]) end \
                   return redis.call('EXPIRE', KEYS[1], ARGV[3])";

/// Connection and replication settings of a Valkey write buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct Buffer {
    /// Server URLs (`redis://host:port` or `rediss://`). Writes go to the one that is the primary.
    pub endpoints: Vec<String>,
    /// Number of Valkey replicas that must confirm a write.
    pub replicas: u32,
    /// How long to wait for Valkey replicas to confirm a write.
    pub patience: Duration,
    /// Whether writes fail when the write buffer is unavailable or too few replicas confirm. If
    /// `false`, they are acknowledged with local durability only.
    pub refuses: bool,
}

/// Omits the endpoints, which may contain passwords.
impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValkeyBuffer").field("replicas", &self.replicas).finish_non_exhaustive()
    }
}

/// Why the write buffer cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BufferError {
    #[error("the write buffer is unreachable: {0}")]
    Away(String),
    #[error("the write buffer may evict data: its maxmemory-policy is {0}; set it to noeviction")]
    Forgets(String),
    #[error("only {has} of {wanted} replicas of the write buffer confirmed a write in time")]
    Replicas { has: u32, wanted: u32 },
    #[error("a write buffer command failed: {0}")]
    Refused(#[from] RedisError),
    #[error("this log was fenced by another broker; the write buffer rejects further writes")]
    Fenced,
    #[error("failed to read the journal for the write buffer: {0}")]
    Journal(#[from] TendError),
    #[error("the data in the write buffer does not continue the log in the object store: {0}")]
    Content(#[from] RebuildError),
    #[error("the log is closed")]
    Closed,
}

/// Valkey key names of one log generation. They share a hash tag, so Valkey Cluster keeps them on
/// one node.
#[derive(Debug, Clone)]
struct Keys(String);

impl Keys {
    fn new(place: &str, run: u64) -> Keys {
        Keys(format!("danube:{{{:016x}}}:{run}", fnv1a_64(FNV_OFFSET_BASIS, place.as_bytes())))
    }

    fn turns(&self) -> String {
        format!("{}:turns", self.0)
    }

    fn fence(&self) -> String {
        format!("{}:fence", self.0)
    }

    fn beside(&self) -> String {
        format!("{}:beside", self.0)
    }

    fn stream(&self, turn: u64) -> String {
        format!("{}:{turn}", self.0)
    }
}

impl Buffer {
    /// Connects to the first endpoint that is a Valkey primary.
    async fn connect(&self) -> Result<MultiplexedConnection, BufferError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIMEOUT))
            .set_response_timeout(Some(ANSWER_TIMEOUT + self.patience));
        let mut why = "no endpoint is configured".to_owned();
        for endpoint in &self.endpoints {
            let opened = async {
                let client = Client::open(endpoint.as_str())?;
                let mut server =
                    client.get_multiplexed_async_connection_with_config(&config).await?;
                let role: Value = ask(&mut server, cmd("ROLE")).await?;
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
        Err(BufferError::Away(why))
    }

    /// Checks that a Valkey primary is reachable and does not evict keys. With `fails_closed`, also
    /// checks that enough replicas respond.
    ///
    /// # Errors
    /// Returns the first check that failed.
    pub async fn try_out(&self) -> Result<(), BufferError> {
        let mut server = self.connect().await?;
        let mut asked = cmd("CONFIG");
        asked.arg("GET").arg("maxmemory-policy");
        // Managed servers may disable `CONFIG`; the eviction check is then skipped.
        let told: Result<Vec<String>, _> = ask(&mut server, asked).await;
        let policy = told.ok().and_then(|told| told.into_iter().nth(1));
        if let Some(policy) = policy.filter(|policy| policy != "noeviction") {
            return Err(BufferError::Forgets(policy));
        }
        let has = wait(&mut server, self.replicas, self.patience).await?;
        if has < self.replicas && self.refuses {
            return Err(BufferError::Replicas { has, wanted: self.replicas });
        }
        Ok(())
    }

    /// Fences `generation` in the write buffer and replays its buffered WAL chunks into `new`.
    /// Returns the buffered catalog snapshot if the replay added any frames.
    pub(crate) async fn recover(
        &self,
        place: &str,
        run: u64,
        new: &mut Rebuild,
    ) -> Result<Option<Bytes>, BufferError> {
        let (keys, mut server) = (Keys::new(place, run), self.connect().await?);
        let before = new.next();
        let mut fence = cmd("SET");
        fence.arg(keys.fence()).arg(1);
        ask::<()>(&mut server, fence).await?;
        let turns: Option<u64> = ask(&mut server, get(&keys.turns())).await?;
        for turn in 1..=turns.unwrap_or(0) {
            let mut from = "-".to_owned();
            loop {
                let mut read = cmd("XRANGE");
                read.arg(keys.stream(turn)).arg(&from).arg("+").arg("COUNT").arg(PAGE);
                let page: Vec<(String, Vec<Bytes>)> = ask(&mut server, read).await?;
                let Some((last, _)) = page.last() else { break };
                from = format!("({last}");
                for cut in page.iter().filter_map(|(_, fields)| fields.get(1)) {
                    new.take(cut)?;
                }
            }
        }
        if new.next() == before {
            return Ok(None);
        }
        Ok(ask(&mut server, get(&keys.beside())).await?)
    }
}

/// Streams journal writes to the Valkey write buffer and trims them once the object store has them.
pub struct Buffering {
    buffer: Buffer,
    keys: Keys,
    /// Keys of the previous generation, which are obsolete once this generation has a remote
    /// checkpoint.
    former: Keys,
    beside: Beside,
    shipped: watch::Receiver<Shipped>,
    told: watch::Sender<Option<String>>,
}

impl Buffering {
    /// Creates the write buffer writer for a log generation. `progress` reports how far the object
    /// store has the log. `error_tx` receives the current error, or `None` while the write buffer
    /// is healthy.
    pub fn new(
        buffer: Buffer,
        (place, run): (&str, u64),
        beside: Beside,
        shipped: watch::Receiver<Shipped>,
        told: watch::Sender<Option<String>>,
    ) -> Buffering {
        let [keys, former] = [run, run - 1].map(|run| Keys::new(place, run));
        Buffering { buffer, keys, former, beside, shipped, told }
    }

    /// Streams the journal to Valkey, reconnecting after errors, until the log is fenced or closed,
    /// and returns that error. `wal_reader` opens a reader at a given log sequence number.
    pub async fn run(mut self, cutter: impl Fn(u64) -> Option<Cutter>) -> BufferError {
        // A successor learns of the write buffer from the catalog snapshot in the object store, so
        // wait until one has been uploaded.
        let begun = Instant::now();
        let is_known = |shipped: &Shipped| shipped.safe_at.is_some_and(|at| at > begun);
        if self.shipped.wait_for(is_known).await.is_err() {
            return BufferError::Closed;
        }
        loop {
            let from = self.shipped.borrow().end;
            let Some(cutter) = cutter(from) else { return BufferError::Closed };
            let (cutter, error) = self.fill(cutter).await;
            if matches!(error, BufferError::Fenced) {
                // Acknowledge nothing, even with `fails_closed` off: the topic may now belong to
                // another broker.
                cutter.hand_over();
                return error;
            }
            let why = error.to_string();
            tracing::warn!(why, "the write buffer is unavailable; retrying");
            self.told.send_replace(Some(why));
            cutter.leave(!self.buffer.refuses);
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Connects, starts a new stream and appends WAL chunks to it until an error occurs.
    async fn fill(&self, mut cutter: Cutter) -> (Cutter, BufferError) {
        let begun = async {
            let mut server = self.buffer.connect().await?;
            let mut next = cmd("INCR");
            next.arg(self.keys.turns());
            let turn: u64 = ask(&mut server, next).await?;
            self.wait(&mut server).await?;
            Ok::<_, BufferError>((server, turn))
        };
        let (mut server, turn) = match begun.await {
            Ok(begun) => begun,
            Err(error) => return (cutter, error),
        };
        let wanted = Arc::new(Notify::new());
        let ring = Arc::clone(&wanted);
        cutter.when_wanted(move || ring.notify_one());
        let (mut number, mut is_first, mut trimmed) = (0, true, Instant::now());
        let mut interval = tokio::time::interval(TRIM_PAUSE);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let beside = Arc::clone(&self.beside);
            let cut = tokio::task::spawn_blocking(move || {
                let cut = cutter.next(number, random().0, CUT_LEN);
                // Take the catalog snapshot after reading the chunk and store it before the chunk,
                // so that it covers every topic in the chunk.
                (cutter, cut, beside(is_first && number == 0))
            });
            // The blocking task is never cancelled.
            let (same, cut, beside) = cut.await.expect("the WAL reader task does not panic");
            cutter = same;
            let told = match beside {
                Some(beside) => self.add(&mut server, self.keys.beside(), "", beside).await,
                None => Ok(()),
            };
            let done = match cut {
                _ if told.is_err() => told,
                Err(error) => Err(error.into()),
                Ok(Some(cut)) => {
                    number += 1;
                    let Cut { bytes, end, .. } = cut;
                    let (stream, id) = (self.keys.stream(turn), format!("{end}-0"));
                    match self.add(&mut server, stream, &id, bytes).await {
                        Ok(()) => self.wait(&mut server).await.inspect(|()| cutter.safe(end)),
                        refused => refused,
                    }
                }
                Ok(None) if is_first => {
                    // The new stream now holds everything that the object store lacks.
                    is_first = false;
                    self.told.send_replace(None);
                    self.forget(&mut server, turn).await
                }
                Ok(None) => {
                    tokio::select! {
                        () = wanted.notified() => {}
                        _ = interval.tick() => {}
                    }
                    Ok(())
                }
            };
            let done = match done {
                Ok(()) if trimmed.elapsed() >= TRIM_PAUSE => {
                    trimmed = Instant::now();
                    self.trim(&mut server, turn).await
                }
                done => done,
            };
            if let Err(error) = done {
                return (cutter, error);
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
    ) -> Result<(), BufferError> {
        let mut add = cmd("EVAL");
        add.arg(ADD).arg(2).arg(key).arg(self.keys.fence()).arg(id).arg(bytes).arg(KEPT_S);
        let added: Result<(), RedisError> = ask(server, add).await;
        added.map_err(|error| match error.code() {
            Some(FENCED) => BufferError::Fenced,
            _ => error.into(),
        })
    }

    /// Waits for Valkey replicas to confirm earlier writes. Too few confirmations are an error only
    /// with `fails_closed`.
    async fn wait(&self, server: &mut MultiplexedConnection) -> Result<(), BufferError> {
        let Buffer { replicas, patience, refuses, .. } = self.buffer;
        let has = wait(server, replicas, patience).await?;
        if has < replicas && refuses {
            return Err(BufferError::Replicas { has, wanted: replicas });
        }
        Ok(())
    }

    /// Deletes this generation's streams before `stream_number` and the data keys of the previous
    /// generation.
    async fn forget(
        &self,
        server: &mut MultiplexedConnection,
        turn: u64,
    ) -> Result<(), BufferError> {
        let former: Option<u64> = ask(server, get(&self.former.turns())).await?;
        let earlier = (1..turn).rev().take(PAGE).map(|turn| self.keys.stream(turn));
        let former = (1..=former.unwrap_or(0)).rev().take(PAGE).map(|it| self.former.stream(it));
        let others = [self.former.beside(), self.former.turns()];
        let mut remove = cmd("DEL");
        for key in earlier.chain(former).chain(others) {
            remove.arg(key);
        }
        Ok(ask::<()>(server, remove).await?)
    }

    /// Trims the stream entries that the object store already has.
    async fn trim(&self, server: &mut MultiplexedConnection, turn: u64) -> Result<(), BufferError> {
        let end = self.shipped.borrow().end;
        let mut trim = cmd("XTRIM");
        trim.arg(self.keys.stream(turn)).arg("MINID").arg(format!("{}-0", end.saturating_add(1)));
        Ok(ask::<()>(server, trim).await?)
    }
}

fn get(key: &str) -> Cmd {
    let mut get = cmd("GET");
    get.arg(key);
    get
}

/// Runs Valkey's `WAIT` and returns how many replicas have confirmed this connection's writes.
async fn wait(
    server: &mut MultiplexedConnection,
    replicas: u32,
    patience: Duration,
) -> Result<u32, RedisError> {
    if replicas == 0 {
        return Ok(0);
    }
    let mut wait = cmd("WAIT");
    wait.arg(replicas).arg(u64::try_from(patience.as_millis()).unwrap_or(u64::MAX).max(1));
    ask(server, wait).await
}

async fn ask<T: FromRedisValue>(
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
