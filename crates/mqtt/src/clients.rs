//! The registry of sessions by client id. It enforces the connection limit, and lets a new
//! connection take over a session.
//!
//! After a connection has ended, its task keeps the session until that expires or is interrupted.
//! The connection limit also bounds the number of these offline sessions.

use crate::packet::Reason;
use crate::session::PacketIds;
use danube_broker_telemetry::metrics::Metrics;
use parking_lot::Mutex;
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
    /// the session's state through `handover`, or drops that sender.
    Takeover { resumes: bool, handover: oneshot::Sender<PacketIds> },
    /// The listener is stopping, or the session was evicted because too many are offline.
    End,
}

pub(crate) struct Clients {
    connections_max: usize,
    metrics: Arc<Metrics>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// Each session's registration number, and the channel that interrupts its task. Dropping the
    /// sender means [`Interrupt::End`].
    sessions: HashMap<ClientKey, (u64, oneshot::Sender<Interrupt>)>,
    /// The sessions without a connection, by registration number. A session gets a new number when
    /// it disconnects, so the first has been offline the longest.
    offline: BTreeMap<u64, ClientKey>,
    last_number: u64,
    is_stopped: bool,
}

impl Table {
    fn connections(&self) -> usize {
        self.sessions.len() - self.offline.len()
    }
}

impl Clients {
    pub(crate) fn new(connections_max: usize, metrics: Arc<Metrics>) -> Arc<Clients> {
        Arc::new(Clients { connections_max, metrics, table: Mutex::default() })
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
        resumes: bool,
    ) -> Result<(Registration, Option<PacketIds>), Reason> {
        let (sender, receiver) = oneshot::channel();
        let (handover, previous) = oneshot::channel();
        let number = self.change(|table| {
            let current = table.sessions.get(&key);
            let replaces = current.is_some_and(|(number, _)| !table.offline.contains_key(number));
            if table.is_stopped {
                return Err(Reason::Unavailable);
            } else if !replaces && table.connections() >= self.connections_max {
                return Err(Reason::QuotaExceeded);
            }
            table.last_number += 1;
            if let Some((number, task)) =
                table.sessions.insert(key.clone(), (table.last_number, sender))
            {
                table.offline.remove(&number);
                let _ = task.send(Interrupt::Takeover { resumes, handover });
            }
            Ok(table.last_number)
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
            let session = table.sessions.get_mut(&self.key);
            let Some((number, _)) = session.filter(|(number, _)| *number == self.number) else {
                return;
            };
            table.last_number += 1;
            *number = table.last_number;
            self.number = table.last_number;
            table.offline.insert(self.number, self.key.clone());
        });
    }

    /// Makes room to keep this session after its disconnect: if there are more offline sessions
    /// than the connection limit, evicts the one that has been offline the longest.
    pub(crate) fn keep(&self) {
        self.clients.change(|table| {
            if table.offline.len() > self.clients.connections_max
                && let Some((_, oldest)) = table.offline.pop_first()
            {
                table.sessions.remove(&oldest);
            }
        });
    }

    /// Passes the session to the connection that resumes it, if there is one.
    pub(crate) fn hand_over(mut self, unreleased: PacketIds) {
        if let Some(Interrupt::Takeover { resumes: true, handover }) = self.interrupt.take() {
            let _ = handover.send(unreleased);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.change(|table| {
            if table.sessions.get(&self.key).is_some_and(|(number, _)| *number == self.number) {
                table.sessions.remove(&self.key);
                table.offline.remove(&self.number);
            }
        });
    }
}
