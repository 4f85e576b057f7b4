//! The registry of sessions by client id. It enforces the connection limit, and lets a new
//! connection take over a session.
//!
//! After a connection has ended, its task keeps the session until that expires or is interrupted.
//! The number of these offline sessions is limited too. The holder (a principal, or a client
//! network without authentication) that has the most of them loses one first, so that it cannot
//! evict the sessions of others.

use crate::packet::{Reason, Refusal};
use crate::session::PacketIds;
use danube_broker_access::shares::{Holder, Permit, Pool};
use danube_broker_telemetry::metrics::Metrics;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// Identifies a session: the principal, which is empty without authentication, and the client id.
/// One principal therefore cannot end or resume the sessions of another.
pub(crate) type ClientKey = (Box<str>, Arc<str>);

/// The reason why a connection's task must give up its MQTT session.
enum Interrupt {
    /// A new connection has the same client id. The new connection waits until the old task sends
    /// the session's state through `reply`, or drops that sender.
    Takeover { resumes: bool, reply: oneshot::Sender<PacketIds> },
    /// The listener is stopping, or the session was evicted because too many are offline.
    End,
}

pub(crate) struct Clients {
    connections: Pool,
    offline_max: usize,
    metrics: Arc<Metrics>,
    table: Mutex<Table>,
}

struct Entry {
    /// The session's registration number, which is reassigned when its client disconnects.
    number: u64,
    holder: Holder,
    /// The session's part of the connection limit; `None` while it is offline.
    connection: Option<Permit>,
    /// Interrupts the session's task. Dropping it means [`Interrupt::End`].
    task: oneshot::Sender<Interrupt>,
}

#[derive(Default)]
struct Table {
    sessions: HashMap<ClientKey, Entry>,
    /// The offline sessions of each principal or client network, by registration number. The first
    /// has been offline the longest.
    offline: HashMap<Holder, BTreeMap<u64, ClientKey>>,
    offline_count: usize,
    last_number: u64,
    is_stopped: bool,
}

impl Table {
    fn connections(&self) -> usize {
        self.sessions.len() - self.offline_count
    }

    fn remove(&mut self, key: &ClientKey) -> Option<Entry> {
        let entry = self.sessions.remove(key)?;
        if let Some(offline) = self.offline.get_mut(&entry.holder)
            && offline.remove(&entry.number).is_some()
        {
            self.offline_count -= 1;
            if offline.is_empty() {
                self.offline.remove(&entry.holder);
            }
        }
        Some(entry)
    }

    /// Returns the oldest offline session of the principal or client network that has the most
    /// offline sessions.
    fn next_to_evict(&self) -> Option<ClientKey> {
        let largest = self
            .offline
            .values()
            .max_by_key(|sessions| (sessions.len(), Reverse(sessions.keys().next())))?;
        largest.values().next().cloned()
    }
}

impl Clients {
    pub(crate) fn new(
        connections: Pool,
        offline_max: usize,
        metrics: Arc<Metrics>,
    ) -> Arc<Clients> {
        Arc::new(Clients { connections, offline_max, metrics, table: Mutex::default() })
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.metrics.mqtt().set_connections(table.connections() as u64);
        result
    }

    /// Registers a connection, and waits for the client's previous connection to end. If the
    /// session is resumed, also returns the ids of its QoS 2 publishes that still await PUBREL. A
    /// client can replace its own connection even at the connection limit.
    pub(crate) async fn connect(
        self: &Arc<Clients>,
        key: ClientKey,
        holder: Holder,
        resumes: bool,
    ) -> Result<(Registration, Option<PacketIds>), Refusal> {
        let (sender, receiver) = oneshot::channel();
        let (reply, previous) = oneshot::channel();
        let account = self.connections.account(&holder);
        let number = self.change(|table| {
            if table.is_stopped {
                return Err(Refusal::from(Reason::Unavailable));
            }
            let replaced = table.sessions.get_mut(&key);
            let connection = match replaced.and_then(|entry| entry.connection.take()) {
                Some(connection) => connection,
                None => account.try_take(1).map_err(Refusal::exhausted)?,
            };
            if let Some(previous) = table.remove(&key) {
                let _ = previous.task.send(Interrupt::Takeover { resumes, reply });
            }
            table.last_number += 1;
            let number = table.last_number;
            let entry = Entry { number, holder, connection: Some(connection), task: sender };
            table.sessions.insert(key.clone(), entry);
            Ok(number)
        })?;
        let registration =
            Registration { clients: Arc::clone(self), key, number, receiver, interrupt: None };
        Ok((registration, previous.await.ok()))
    }

    /// Signals every session's task to end, and refuses new sessions.
    pub(crate) fn stop(&self) {
        self.change(|table| *table = Table { is_stopped: true, ..Table::default() });
    }
}

/// A guard with which a connection's task owns an MQTT client id. Dropping the guard removes the
/// session from the registry.
pub(crate) struct Registration {
    clients: Arc<Clients>,
    key: ClientKey,
    number: u64,
    receiver: oneshot::Receiver<Interrupt>,
    interrupt: Option<Interrupt>,
}

impl Registration {
    /// Polls for a signal that the session must end, such as a takeover or a shutdown. Returns the
    /// reason code for the DISCONNECT packet.
    pub(crate) fn poll_interrupt(&mut self, context: &mut Context<'_>) -> Poll<Reason> {
        if self.interrupt.is_none() {
            let received = ready!(Pin::new(&mut self.receiver).poll(context));
            self.interrupt = Some(received.unwrap_or(Interrupt::End));
        }
        Poll::Ready(match self.interrupt {
            Some(Interrupt::Takeover { .. }) => Reason::TakenOver,
            _ => Reason::ShuttingDown,
        })
    }

    pub(crate) fn is_resumed(&self) -> bool {
        matches!(self.interrupt, Some(Interrupt::Takeover { resumes: true, .. }))
    }

    /// Marks the session as offline, so that it no longer counts against the connection limit.
    pub(crate) fn disconnect(&mut self) {
        self.clients.change(|table| {
            let entry = table.sessions.get_mut(&self.key);
            let Some(entry) = entry.filter(|entry| entry.number == self.number) else { return };
            table.last_number += 1;
            self.number = table.last_number;
            entry.number = self.number;
            entry.connection = None;
            let offline = table.offline.entry(entry.holder.clone()).or_default();
            offline.insert(self.number, self.key.clone());
            table.offline_count += 1;
        });
    }

    /// Evicts an offline session if there are too many to keep this one after its disconnect.
    pub(crate) fn keep(&self) {
        self.clients.change(|table| {
            if table.offline_count > self.clients.offline_max
                && let Some(key) = table.next_to_evict()
            {
                table.remove(&key);
            }
        });
    }

    /// Passes the session to the connection that resumes it, if there is one.
    pub(crate) fn pass_on(mut self, unreleased: PacketIds) {
        if let Some(Interrupt::Takeover { resumes: true, reply }) = self.interrupt.take() {
            let _ = reply.send(unreleased);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.change(|table| {
            if table.sessions.get(&self.key).is_some_and(|entry| entry.number == self.number) {
                table.remove(&self.key);
            }
        });
    }
}
