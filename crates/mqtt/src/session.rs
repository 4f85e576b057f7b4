//! The protocol of one connection after CONNECT, as a state machine without I/O or a clock.
//!
//! Invariants: publishes are acknowledged in order of arrival, and none is acknowledged after one
//! whose failure ends the connection. A session finishes only when it knows the outcome of every
//! publish, so that the client's next connection cannot overtake them or store a QoS 2 message
//! again.

mod packet_ids;
#[cfg(test)]
mod tests;

use crate::packet::{Connect, Publish, Qos, Reason, Reply, Request, UNANSWERED_MAX, Version, Will};
use danube_core::Tick;
pub(crate) use packet_ids::PacketIds;
use std::collections::VecDeque;

/// The sequence number of a publish within its connection. Later publishes have higher numbers.
pub(crate) type Ticket = u64;

/// The result of handling a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Stored,
    /// No mapping matches the message, and `mqtt.drop_unmapped` has it dropped.
    Unmapped,
    /// The message failed schema validation, and was dropped.
    Invalid,
    /// The message failed schema validation, and was stored in the dead-letter topic.
    DeadLettered,
    Denied,
    TooLarge,
    Malformed,
    TopicAlias,
    /// The client has resent a message that can never be stored, after being disconnected for it.
    /// The message is answered and dropped, so that the client stops resending it.
    Dropped,
    Failed,
}

impl Outcome {
    fn reason(self) -> Reason {
        match self {
            Outcome::Stored | Outcome::DeadLettered => Reason::Success,
            Outcome::Unmapped => Reason::NoMatchingSubscribers,
            Outcome::Invalid => Reason::InvalidPayload,
            Outcome::Denied => Reason::NotAuthorized,
            Outcome::TooLarge => Reason::TooLarge,
            Outcome::Malformed => Reason::Malformed,
            Outcome::TopicAlias => Reason::InvalidTopicAlias,
            Outcome::Dropped => Reason::ImplementationSpecific,
            Outcome::Failed => Reason::QuotaExceeded,
        }
    }

    fn is_accepted(self) -> bool {
        matches!(self, Outcome::Stored | Outcome::DeadLettered | Outcome::Unmapped)
    }

    /// Returns whether this outcome of a publish closes the connection, which is the only way to
    /// make an MQTT client resend. After an invalid or denied publish, the connection stays open if
    /// the ack can carry an error code.
    pub(crate) fn ends_connection(self, is_refusable: bool) -> bool {
        match self {
            Outcome::Invalid | Outcome::Denied => !is_refusable,
            Outcome::Dropped => false,
            _ => !self.is_accepted(),
        }
    }
}

/// A received publish that the session passes to its caller for storage.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Submission {
    pub(crate) ticket: Ticket,
    pub(crate) publish: Publish,
    /// Whether the publish's ack can carry an error code, which needs MQTT 5 and QoS 1 or 2.
    pub(crate) is_refusable: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The caller must store this publish, and pass the outcome to [`Session::complete`].
    Store(Submission),
    Send(Reply),
}

#[derive(Debug, Clone, Copy)]
enum Unanswered {
    Publish(Qos, Option<Outcome>),
    /// A repeat of a QoS 2 publish, which is answered like the original.
    Repeat(u16, Outcome),
    Release(u16, Reason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The connection is closing: no more packets are read, but pending acks are still sent. The
    /// reason code is `None` if the client has ended the connection.
    Draining(Option<Reason>),
    /// A publish has failed without an ack. No later ack is sent, and the connection closes.
    Silent(Reason),
}

/// The state of a session that remains after its connection has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    /// Why the listener closed the connection, or `None` if the client did.
    pub(crate) reason: Option<Reason>,
    pub(crate) unreleased: PacketIds,
    pub(crate) will: Option<Box<Will>>,
    pub(crate) expiry_s: u32,
}

pub(crate) struct Session {
    version: Version,
    phase: Phase,
    grants_subscriptions: bool,
    keep_alive_s: u16,
    expiry_s: u32,
    last_input_at: Tick,
    will: Option<Box<Will>>,
    /// The packet ids of the QoS 2 publishes that were not refused and whose PUBREL has not
    /// arrived.
    unreleased: PacketIds,
    unanswered: VecDeque<Unanswered>,
    /// The sequence number of the oldest packet in the `unanswered` queue.
    first: Ticket,
}

impl Session {
    pub(crate) fn new(
        connect: Connect,
        unreleased: PacketIds,
        grants_subscriptions: bool,
        now: Tick,
    ) -> Session {
        Session {
            version: connect.version,
            phase: Phase::Open,
            grants_subscriptions,
            keep_alive_s: connect.keep_alive_s,
            expiry_s: connect.expiry_s,
            last_input_at: now,
            will: connect.will,
            unreleased,
            unanswered: VecDeque::new(),
            first: 0,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    pub(crate) fn wants_input(&self) -> bool {
        self.is_open() && self.unanswered.len() < usize::from(UNANSWERED_MAX)
    }

    pub(crate) fn is_finished(&self) -> bool {
        !self.is_open() && self.unanswered.is_empty()
    }

    /// Records that bytes have arrived from the client, which postpones the keep-alive deadline.
    pub(crate) fn on_input(&mut self, now: Tick) {
        self.last_input_at = now;
    }

    /// Returns the keep-alive deadline, or `None` if keep-alive is off or reading is paused.
    pub(crate) fn deadline(&self) -> Option<Tick> {
        (self.keep_alive_s > 0 && self.wants_input())
            .then(|| self.last_input_at.after_ms(u64::from(self.keep_alive_s) * 1_500))
    }

    /// Begins to close the session, which then reads no more packets. After repeated calls, the
    /// first close reason is kept.
    pub(crate) fn close(&mut self, reason: Option<Reason>) {
        if self.is_open() {
            self.phase = Phase::Draining(reason);
        }
    }

    /// Handles a packet from the client. Call it only while [`wants_input`](Self::wants_input) is
    /// true.
    pub(crate) fn receive(&mut self, request: Request) -> Option<Effect> {
        match request {
            Request::Publish(qos, publish) => return self.publish(qos, publish).map(Effect::Store),
            Request::Subscribe { id, qos } => {
                let granted = qos.into_iter().map(|qos| qos.filter(|_| self.grants_subscriptions));
                let codes = granted.map(|qos| qos.unwrap_or(Reason::Unspecified as u8)).collect();
                return Some(Effect::Send(Reply::SubAck { id, codes }));
            }
            Request::Unsubscribe { id, filters } => {
                return Some(Effect::Send(Reply::UnsubAck { id, filters }));
            }
            Request::Ping => return Some(Effect::Send(Reply::Pong)),
            Request::PubRel(id) => {
                let is_known = self.unreleased.remove(id);
                let reason = if is_known { Reason::Success } else { Reason::PacketIdNotFound };
                self.unanswered.push_back(Unanswered::Release(id, reason));
            }
            Request::Disconnect { expiry_s: Some(1..), .. } if self.expiry_s == 0 => {
                self.close(Some(Reason::ProtocolError));
            }
            Request::Disconnect { keeps_will, expiry_s } => {
                self.will.take_if(|_| !keeps_will);
                self.expiry_s = expiry_s.unwrap_or(self.expiry_s);
                self.close(None);
            }
        }
        None
    }

    fn publish(&mut self, qos: Qos, publish: Publish) -> Option<Submission> {
        if let Qos::Two(id) = qos
            && !self.unreleased.insert(id)
        {
            self.unanswered.push_back(Unanswered::Repeat(id, Outcome::Stored));
            return None;
        }
        let ticket = self.first + self.unanswered.len() as u64;
        self.unanswered.push_back(Unanswered::Publish(qos, None));
        Some(Submission { ticket, publish, is_refusable: self.is_refusable(qos) })
    }

    fn is_refusable(&self, qos: Qos) -> bool {
        self.version == Version::V5 && qos != Qos::Zero
    }

    /// Records the storage outcome of the publish with sequence number `ticket`. Outcomes may come
    /// in any order.
    pub(crate) fn complete(&mut self, ticket: Ticket, outcome: Outcome) {
        let index = ticket.wrapping_sub(self.first) as usize;
        let Some(&Unanswered::Publish(qos, None)) = self.unanswered.get(index) else { return };
        self.unanswered[index] = Unanswered::Publish(qos, Some(outcome));
        if let Qos::Two(id) = qos
            && !outcome.is_accepted()
        {
            self.unreleased.remove(id);
            for later in self.unanswered.range_mut(index..) {
                if matches!(later, Unanswered::Repeat(repeated, _) if *repeated == id) {
                    *later = Unanswered::Repeat(id, outcome);
                }
            }
        }
        if outcome.ends_connection(self.is_refusable(qos)) {
            self.close(Some(outcome.reason()));
        }
    }

    /// Returns the next ack to send, in the order in which the packets arrived. Returns `None` if
    /// no packet is unanswered, or the oldest one still awaits its outcome.
    pub(crate) fn next_reply(&mut self) -> Option<Reply> {
        loop {
            let reply = match *self.unanswered.front()? {
                Unanswered::Publish(qos, outcome) => self.answer(qos, outcome?),
                Unanswered::Repeat(id, outcome) => self.answer(Qos::Two(id), outcome),
                Unanswered::Release(id, reason) => Some(Reply::PubComp(id, reason)),
            };
            self.unanswered.pop_front();
            self.first += 1;
            if reply.is_some() && !matches!(self.phase, Phase::Silent(_)) {
                return reply;
            }
        }
    }

    fn answer(&mut self, qos: Qos, outcome: Outcome) -> Option<Reply> {
        if outcome.ends_connection(self.is_refusable(qos))
            && !matches!(self.phase, Phase::Silent(_))
        {
            self.phase = Phase::Silent(outcome.reason());
        }
        match qos {
            Qos::Zero => None,
            Qos::One(id) => Some(Reply::PubAck(id, outcome.reason())),
            Qos::Two(id) => Some(Reply::PubRec(id, outcome.reason())),
        }
    }

    pub(crate) fn end(self) -> Ended {
        let reason = match self.phase {
            Phase::Open => None,
            Phase::Draining(reason) => reason,
            Phase::Silent(reason) => Some(reason),
        };
        Ended { reason, unreleased: self.unreleased, will: self.will, expiry_s: self.expiry_s }
    }
}
