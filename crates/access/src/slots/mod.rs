//! Decides which connections stay open when a listener runs short of file descriptors.
//!
//! A connection begins as a *newcomer*, which counts against its network and can be evicted. Its
//! first admitted call *establishes* it, and from then on it counts against its caller's share.
//! Probes remain newcomers.
//!
//! Invariant: a new connection always gets a slot, if necessary by evicting an older one that has
//! had no call admitted yet. So stalled or greedy callers cannot lock out a health probe or an
//! administrator, even from the same address. An established connection is never evicted.

mod newcomers;
mod socket;

pub(crate) use socket::Socket;

use crate::shares::{Holder, Permit, Pool, network};
use danube_core::Fault;
use newcomers::Newcomers;
use parking_lot::Mutex;
use socket::SharedStream;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::net::TcpStream;

/// A new connection may use the capacity reserved for operators while fewer than this many
/// connections await their first admitted call.
const RESERVED_NEWCOMERS: usize = 4;
/// The memory charged for a connection that is not established yet. It covers an idle connection of
/// any kind, so a probe needs no more.
pub(crate) const NEWCOMER_LEN: u64 = 512 << 10;
/// A listener's slot count divided by this is the limit on connections that this broker opens to
/// other brokers for callers. Such connections are optional, and each also takes a slot at the
/// other broker, outside any caller's share.
const OUTGOING_DIVISOR: u64 = 16;

/// The pool for the buffers of a listener's connections.
#[derive(Clone)]
pub(crate) struct BufferMemory {
    pub(crate) pool: Pool,
    /// Whether the broker requires authentication. This listener may still allow connections
    /// without a token.
    pub(crate) is_secured: bool,
}

#[cfg(test)]
impl BufferMemory {
    /// Returns a pool of the default size that no other listener uses.
    pub(crate) fn separate(is_secured: bool) -> BufferMemory {
        let resource = crate::shares::Resource::ConnectionBytes;
        BufferMemory { pool: Pool::new(resource, resource.default_limit()), is_secured }
    }
}

/// The connection slot and the memory that an open connection has reserved.
struct Permits {
    slot: Permit,
    memory: Permit,
    /// The size of the connection's buffers. Until its first call is admitted, `memory` may reserve
    /// more than this.
    buffers_len: u64,
}

/// The slot and the memory of a connection that this broker has opened to another for a caller.
pub struct OutgoingSlot {
    _outgoing: Permit,
    _slot: Permit,
    _memory: Permit,
}

/// The connection slots of one listener.
pub(crate) struct Slots {
    name: &'static str,
    pool: Pool,
    /// Limits the part of `pool` that outgoing connections use.
    outgoing: Pool,
    memory: BufferMemory,
    /// Whether the listener requires tokens. Until its first admitted call, a connection then
    /// counts against the small share of an unauthenticated network.
    requires_token: bool,
    /// The pool of slots that takes over a connection once its first call is admitted. `None` if
    /// connections stay in this pool.
    established: Option<Arc<Slots>>,
    newcomers: Mutex<Newcomers<Arc<Slot>>>,
    next_number: AtomicU64,
    refused: AtomicU64,
}

/// Which of a listener's connection slots a caller may use once its first call is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Only the slots within the caller's own share.
    Tenant,
    /// The caller's own share of slots, plus those reserved for operators. One slot is always left
    /// for new connections.
    Administrator,
}

/// One open connection's entry in its listener's [`Slots`].
pub(crate) struct Slot {
    slots: Arc<Slots>,
    network: IpAddr,
    /// The connection's sequence number, in the order of arrival.
    number: u64,
    stream: SharedStream,
    /// The connection's reserved listener slot and buffer memory. `None` once it is closed.
    permits: Mutex<Option<Permits>>,
    is_established: AtomicBool,
    is_evicted: AtomicBool,
}

impl Slots {
    pub(crate) fn new(
        name: &'static str,
        capacity: u64,
        requires_token: bool,
        established: Option<Arc<Slots>>,
        memory: BufferMemory,
    ) -> Arc<Slots> {
        let pool = Pool::of_connections(capacity);
        // Without tokens, all clients behind one proxy count as one caller, so allow a larger
        // share.
        let pool = if requires_token { pool } else { pool.with_larger_lone_share() };
        Arc::new(Slots {
            name,
            pool,
            outgoing: Pool::of_connections(capacity / OUTGOING_DIVISOR),
            memory,
            requires_token,
            established,
            newcomers: Mutex::default(),
            next_number: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        })
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn requires_token(&self) -> bool {
        self.requires_token
    }

    pub(crate) fn open(&self) -> u64 {
        self.pool.status().used
    }

    /// Returns how many connections were refused or evicted.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Gives a slot to a connection that was just accepted. Closes it if there is none.
    pub(crate) fn admit(self: &Arc<Slots>, stream: TcpStream, from: IpAddr) -> Option<Socket> {
        let mut newcomers = self.newcomers.lock();
        let may_use_reserve = newcomers.len() < RESERVED_NEWCOMERS;
        let take = |pool: &Pool, requires_token: bool, amount: u64| {
            let own = pool.account(&Holder::unidentified(from, requires_token));
            match own.take_if_free(amount) {
                None if may_use_reserve => pool.account(&Holder::Operator).take_if_free(amount),
                permit => permit,
            }
        };
        let slot = take(&self.pool, self.requires_token, 1);
        let memory = take(&self.memory.pool, self.memory.is_secured, NEWCOMER_LEN);
        let mut permits =
            slot.zip(memory).map(|(slot, memory)| Permits { slot, memory, buffers_len: 0 });
        if permits.is_none() {
            self.count_refusal();
            permits = newcomers.evict().and_then(|evicted| evicted.evict());
        }
        let slot = Arc::new(Slot {
            slots: Arc::clone(self),
            network: network(from),
            number: self.next_number.fetch_add(1, Relaxed),
            permits: Mutex::new(Some(permits?)),
            stream: SharedStream::new(stream),
            is_established: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
        });
        newcomers.insert(slot.network, slot.number, Arc::clone(&slot));
        Some(Socket::new(slot))
    }

    /// Takes a slot and its memory for a connection that this broker opens for `holder`.
    pub(crate) fn take_outgoing(&self, holder: &Holder) -> Option<OutgoingSlot> {
        Some(OutgoingSlot {
            _outgoing: self.outgoing.account(holder).take_if_free(1)?,
            _slot: self.pool.account(holder).take_if_free(1)?,
            _memory: self.memory.pool.account(holder).take_if_free(NEWCOMER_LEN)?,
        })
    }

    fn count_refusal(&self) {
        // Log only the first refusal, because refused clients keep retrying.
        if self.refused.fetch_add(1, Relaxed) == 0 {
            tracing::warn!(
                address = self.name,
                max = self.pool.status().capacity,
                "connection limit reached at this address by a caller that has its whole share; \
                 to accept more, raise the limit of open files (`ulimit -n`, LimitNOFILE), \
                 or limits.connection_bytes if that is used up. \
                 danube_connections_refused_total counts refused connections"
            );
        }
    }

    /// Returns whether a slot would remain for new connections if one more were established.
    fn has_spare_slot(&self) -> bool {
        let newcomers = self.newcomers.lock().len() as u64;
        let status = self.pool.status();
        status.used.saturating_sub(newcomers) + 1 < status.capacity
    }
}

impl Slot {
    pub(crate) fn is_established(&self) -> bool {
        self.is_established.load(Relaxed)
    }

    /// Returns whether the connection was closed to make room for a newer one.
    pub(crate) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Relaxed)
    }

    /// Counts the connection against the share of `holder`, unless it is established already.
    ///
    /// # Errors
    /// `Exhausted` if `holder` has used up its share. The connection can then still be evicted.
    pub(crate) fn establish(&self, holder: &Holder, priority: Priority) -> Result<(), Fault> {
        if self.is_established() {
            return Ok(());
        }
        let target = self.slots.established.as_ref().unwrap_or(&self.slots);
        let may_use_reserve = priority == Priority::Administrator && target.has_spare_slot();
        let mut newcomers = self.slots.newcomers.lock();
        let mut permits = self.permits.lock();
        let Some(permits) = permits.as_mut().filter(|_| !self.is_established()) else {
            return Ok(());
        };
        let memory = &self.slots.memory.pool;
        let mut buffers = memory.account(holder).try_take(permits.buffers_len);
        if buffers.is_err() && may_use_reserve {
            buffers = memory.account(&Holder::Operator).try_take(permits.buffers_len);
        }
        let buffers = buffers?;
        let mut moved = permits.slot.try_move(&target.pool.account(holder));
        if moved.is_err() && may_use_reserve {
            moved = permits.slot.try_move(&target.pool.account(&Holder::Operator));
        }
        moved.inspect_err(|_| target.count_refusal())?;
        permits.memory = buffers;
        newcomers.remove(self.network, self.number);
        self.is_established.store(true, Relaxed);
        Ok(())
    }

    /// Protects another broker's connection from eviction, unless that would leave no slot for new
    /// connections. The connection is never refused.
    pub(crate) fn establish_as_broker(&self) {
        if self.is_established() || !self.slots.has_spare_slot() {
            return;
        }
        let mut newcomers = self.slots.newcomers.lock();
        if let Some(permits) = self.permits.lock().as_mut() {
            // Charging the connection to the operator's account cannot fail: that account may use a
            // whole pool, and the connection's previous charge is released.
            let _ = permits.slot.try_move(&self.slots.pool.account(&Holder::Operator));
            let _ = permits.memory.try_move(&self.slots.memory.pool.account(&Holder::Operator));
        }
        newcomers.remove(self.network, self.number);
        self.is_established.store(true, Relaxed);
    }

    /// Records that the connection's buffers have grown to `len` bytes.
    ///
    /// # Errors
    /// `Exhausted` if the client has used up its share of the memory. The caller must close the
    /// connection.
    pub(crate) fn grow_buffers(&self, len: u64) -> Result<(), Fault> {
        let mut permits = self.permits.lock();
        let Some(permits) = permits.as_mut() else { return Ok(()) };
        permits.buffers_len = len;
        permits.memory.try_grow_to(len)
    }

    pub(crate) fn limit_unsent(&self) {
        self.stream.limit_unsent();
    }

    /// Closes the connection and frees its slot. Its pending reads and writes fail.
    pub(crate) fn close(&self) {
        // Leave the list of evictable connections first, so that none is listed without its
        // permits.
        if !self.is_established() {
            self.slots.newcomers.lock().remove(self.network, self.number);
        }
        self.stream.close();
        *self.permits.lock() = None;
    }

    /// Closes a connection that was taken from the list of evictable ones, and returns its permits
    /// for a new connection.
    fn evict(&self) -> Option<Permits> {
        self.is_evicted.store(true, Relaxed);
        self.stream.close();
        let mut permits = self.permits.lock().take()?;
        permits.memory.shrink_to(NEWCOMER_LEN);
        Some(Permits { buffers_len: 0, ..permits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::Resource;
    use danube_catalog::security::Principal;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    /// Returns the accepted end and the client's end of a new connection.
    pub(super) async fn connect(slots: &Arc<Slots>) -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        (slots.admit(stream, from.ip()).expect("a newcomer gets a slot"), client)
    }

    /// Establishes connections until one is refused.
    async fn fill(slots: &Arc<Slots>, name: &str, priority: Priority) -> Vec<Socket> {
        let holder = Holder::Principal(Principal::parse(name).unwrap());
        let mut established = Vec::new();
        loop {
            let (socket, _) = connect(slots).await;
            if let Err(fault) = socket.slot().establish(&holder, priority) {
                assert!(fault.message.contains("`ulimit -n`"), "{fault}");
                return established;
            }
            established.push(socket);
        }
    }

    #[test]
    fn outgoing_connections_leave_most_slots_to_clients() {
        let slots = Slots::new("test", 1_024, false, None, BufferMemory::separate(false));
        let take = |number: u8| slots.take_outgoing(&Holder::Network([10, 0, 0, number].into()));
        let of_one: Vec<_> = (0..200).filter_map(|_| take(0)).collect();
        let of_others: Vec<_> = (1..200).filter_map(take).collect();
        assert_eq!((of_one.len(), of_others.len(), slots.open()), (48, 12, 60));
    }

    #[tokio::test]
    async fn a_newcomer_replaces_the_oldest_stalled_one() {
        let slots = Slots::new("test", 64, true, None, BufferMemory::separate(true));
        let mut stalled = Vec::new();
        for _ in 0..9 {
            stalled.push(connect(&slots).await);
        }
        let evicted: Vec<_> =
            stalled.iter().map(|(socket, _)| socket.slot().is_evicted()).collect();
        assert_eq!(evicted, [&[true][..], &[false; 8]].concat());
        let (socket, client) = &mut stalled[0];
        assert!(socket.read_u8().await.is_err());
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        assert_eq!((slots.open(), slots.refused()), (8, 1));
        drop(stalled);
        assert_eq!((slots.open(), slots.newcomers.lock().len()), (0, 0));
    }

    #[tokio::test]
    async fn buffers_count_against_the_network_and_then_against_the_caller() {
        let pool = Pool::new(Resource::ConnectionBytes, 32 * NEWCOMER_LEN);
        let memory = BufferMemory { pool: pool.clone(), is_secured: true };
        let slots = Slots::new("test", 1_024, true, None, memory);
        let mut newcomers = Vec::new();
        for _ in 0..5 {
            newcomers.push(connect(&slots).await);
        }
        assert!(newcomers[0].0.slot().is_evicted());
        assert_eq!(pool.status().used, 4 * NEWCOMER_LEN);
        let (socket, _client) = newcomers.pop().unwrap();
        drop(newcomers);

        let ann = Holder::Principal(Principal::parse("user:ann").unwrap());
        socket.slot().grow_buffers(1_000).unwrap();
        socket.slot().establish(&ann, Priority::Tenant).unwrap();
        assert_eq!(pool.status().used, 1_000);
        socket.slot().grow_buffers(24 * NEWCOMER_LEN).unwrap();
        assert!(socket.slot().grow_buffers(25 * NEWCOMER_LEN).is_err());

        let (further, _client) = connect(&slots).await;
        further.slot().grow_buffers(1_000).unwrap();
        let refusal = further.slot().establish(&ann, Priority::Tenant).unwrap_err();
        assert!(refusal.message.contains("limits.connection_bytes"), "{refusal}");
        further.slot().establish(&ann, Priority::Administrator).unwrap();
        drop((socket, further));
        assert_eq!(pool.status().used, 0);
    }

    #[tokio::test]
    async fn tenants_leave_slots_for_administrators_and_those_for_probes() {
        let slots = Slots::new("test", 64, true, None, BufferMemory::separate(true));
        let greedy = fill(&slots, "user:ann", Priority::Tenant).await;
        let quiet = fill(&slots, "user:bob", Priority::Tenant).await;
        let administrators = fill(&slots, "user:root", Priority::Administrator).await;
        assert_eq!([greedy.len(), quiet.len(), administrators.len()], [48, 4, 11]);
        let (broker, _client) = connect(&slots).await;
        broker.slot().establish_as_broker();
        assert!(!broker.slot().is_established());
        let _probes = [connect(&slots).await, connect(&slots).await];
        assert!(greedy.iter().all(|socket| !socket.slot().is_evicted()));
        assert_eq!(slots.open(), 64);
    }
}
