//! A write buffer: a Valkey server that has what was journaled until the shared store has it.
//!
//! Each log has streams of its own there, one for each time that it was begun, with the same cuts of the journal that a
//! store gets, but as soon as they are written. When the server is another one than before, or was away, all that the
//! store lacks is sent again into a new stream; then the earlier ones go. What has to be known beside the journal is there
//! before the cuts that need it. An heir first forbids its former owner to add anything, then reads all in order. What this
//! leaves to others: the journal, and what topics promise.
//!
//! Law: what is called safe is with the server and as many of its replicas as was asked for, or in the store.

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

/// Bytes at which a cut ends though more is there.
const CUT_LEN: usize = 1 << 20;
/// Entries that are read at a time.
const PAGE: usize = 16;
/// How long a connection may take, and an answer beside the time for replicas.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before it is tried again, and between two looks at what the store has by now.
const PAUSE: Duration = Duration::from_millis(500);
const TRIM_PAUSE: Duration = Duration::from_secs(1);
/// What nobody adds to goes by itself after this time, in seconds: long after somebody has gone on with the log.
const KEPT_S: u64 = 30 * 86_400;
/// What the server says to who adds something and may not.
const FENCED: &str = "FENCED";
/// Adds an entry, or writes down what is beside the journal, unless an heir has forbidden it.
const ADD: &str = "if redis.call('EXISTS', KEYS[2]) == 1 then \
                   return redis.error_reply('FENCED another broker has gone on with this log') end \
                   if ARGV[1] == '' then redis.call('SET', KEYS[1], ARGV[2]) \
                   else redis.call('XADD', KEYS[1], ARGV[1], 'cut', ARGV[2]) end \
                   return redis.call('EXPIRE', KEYS[1], ARGV[3])";

/// Where a buffer is, and what it is to do before a write is safe.
#[derive(Clone, PartialEq, Eq)]
pub struct Buffer {
    /// Servers, as `redis://host:port` or `rediss://`; whichever is the primary is written to.
    pub endpoints: Vec<String>,
    /// How many replicas must have a write.
    pub replicas: u32,
    /// How long they may take.
    pub patience: Duration,
    /// Whether writes are refused where they do not; else they are accepted as they are.
    pub refuses: bool,
}

/// Endpoints may have passwords.
impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer").field("replicas", &self.replicas).finish_non_exhaustive()
    }
}

/// Why a buffer is of no use at the moment.
#[derive(Debug, thiserror::Error)]
pub enum BufferError {
    /// No server can be written to.
    #[error("no write buffer can be reached: {0}")]
    Away(String),
    /// It does not keep what it gets.
    #[error(
        "the write buffer may throw away what it has: its maxmemory-policy is {0}; set it to noeviction"
    )]
    Forgets(String),
    /// Too few replicas have what was written.
    #[error("{has} of {wanted} replicas of the write buffer had a write in time")]
    Replicas {
        /// So many have.
        has: u32,
        /// So many should.
        wanted: u32,
    },
    /// The server refuses.
    #[error("the write buffer refuses: {0}")]
    Refused(#[from] RedisError),
    /// The log has another owner.
    #[error("another broker has gone on with this log, so the write buffer takes no more of it")]
    Fenced,
    /// The journal cannot be read.
    #[error("the journal cannot be sent to the write buffer: {0}")]
    Journal(#[from] TendError),
    /// What it has cannot be taken.
    #[error("what the write buffer has does not go on where the shared store ends: {0}")]
    Content(#[from] RebuildError),
    /// There is no log any more.
    #[error("the log is closed")]
    Closed,
}

/// The names of a log's keys, all on one server also where there are many.
#[derive(Debug, Clone)]
struct Keys(String);

impl Keys {
    /// Those of log `run` at `place`.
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
    /// A connection to the primary.
    async fn connect(&self) -> Result<MultiplexedConnection, BufferError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIMEOUT))
            .set_response_timeout(Some(ANSWER_TIMEOUT + self.patience));
        let mut why = "none is named".to_owned();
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
                Ok(_) => why = "none of them is a primary".to_owned(),
                Err(error) => why = error.to_string(),
            }
        }
        Err(BufferError::Away(why))
    }

    /// Whether there is a primary that keeps what it gets.
    ///
    /// # Errors
    /// See [`BufferError`].
    pub async fn try_out(&self) -> Result<(), BufferError> {
        let mut server = self.connect().await?;
        let mut asked = cmd("CONFIG");
        asked.arg("GET").arg("maxmemory-policy");
        // Servers that others run may keep their configuration to themselves.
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

    /// Ends what log `run` at `place` has there, and adds that to `new`; what has to be known beside it, if it was more
    /// than there was.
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

/// Fills a buffer with what a log journals, as long as the shared store lacks it.
pub struct Buffering {
    buffer: Buffer,
    keys: Keys,
    /// Those of the log before, which nobody needs once a restore begins with this one.
    former: Keys,
    beside: Beside,
    shipped: watch::Receiver<Shipped>,
    told: watch::Sender<Option<String>>,
}

impl Buffering {
    /// For log `run` at `place`, of which `shipped` says how far the store has it. `told` hears what is wrong, if
    /// anything is.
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

    /// Goes on, whatever the server says, until it may not: then why. `cutter` cuts from a frame on.
    pub async fn run(mut self, cutter: impl Fn(u64) -> Option<Cutter>) -> BufferError {
        // Only who goes on from the store learns there that there is a buffer.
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
                // Nothing may be acknowledged as it is, whatever the profile says: its topic may be another broker's.
                cutter.hand_over();
                return error;
            }
            let why = error.to_string();
            tracing::warn!(why, "the write buffer is of no use now");
            self.told.send_replace(Some(why));
            cutter.leave(!self.buffer.refuses);
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends what `cutter` has, and what comes, until that fails.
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
                // After the cut, and before it in the buffer: what it speaks of is known there.
                (cutter, cut, beside(is_first && number == 0))
            });
            // It is not cancelled.
            let (same, cut, beside) = cut.await.expect("cutting a journal ends");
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
                    // All that the store lacks is in this one.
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

    /// Adds an entry with this id to a stream, or puts the value of a key.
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

    /// Waits until as many replicas as must have what was written.
    async fn wait(&self, server: &mut MultiplexedConnection) -> Result<(), BufferError> {
        let Buffer { replicas, patience, refuses, .. } = self.buffer;
        let has = wait(server, replicas, patience).await?;
        if has < replicas && refuses {
            return Err(BufferError::Replicas { has, wanted: replicas });
        }
        Ok(())
    }

    /// Removes streams before `turn`, and what there is of the log before.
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

    /// Removes what the store has.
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

/// How many replicas have all that was written here.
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
