//! The protocol for uploading a log to the object store, and for fencing it on failover.
//!
//! The owner uploads its journal as immutable, consecutively numbered objects. Several uploads may
//! be in flight, and an object counts as stored once it and all earlier ones exist. A successor
//! creates a fence object at the first missing number. The owner, which may still be running, can
//! then never create that object, so none of its later objects count.
//!
//! The response to a conditional create is ambiguous: "already exists" may refer to the writer's
//! own earlier attempt or be spurious, and a request that timed out may have succeeded. Only
//! reading the object decides. The caller performs the requests and retries.
//!
//! Invariant: every object that the owner considers stored is numbered below every successor's
//! fence, regardless of the order and timing of responses.

use std::collections::BTreeMap;

/// Maximum number of concurrent object uploads per log owner.
const UNDER_WAY_MAX: usize = 4;

/// A unique id of one upload. It is stored in the object, so that the writer can recognize its own
/// object by reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub u128);

/// A request that the caller must send to the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ask {
    /// Create the object with this number, unless it already exists.
    Create(u64),
    /// Read the object with this number to find out who wrote it.
    Look(u64),
}

/// The object store's response to a conditional create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Created {
    /// The object was created.
    Yes,
    /// The object store reports that the object already exists.
    Exists,
    /// The outcome is unknown, for example after a timeout.
    Silence,
}

/// The kind of object found at a number in the uploaded log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    /// Journal data uploaded by the log's owner.
    Batch(WriteId),
    /// A fence, written by a successor to end the log.
    Fence,
}

/// The reason why a log's owner has stopped uploading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// A successor has fenced the log and taken over.
    Fenced,
    /// Another writer created the object with this number. This should be impossible, because
    /// object names include the owner's incarnation.
    Foreign(u64),
}

/// Tracks the owner's numbered uploads, and the highest number up to which all are stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shipper {
    /// Number of the most recently started upload.
    last: u64,
    /// All objects up to and including this number are stored.
    stored: u64,
    /// The uploads numbered above `stored`, each with a flag that is set once its object exists.
    under_way: BTreeMap<u64, (WriteId, bool)>,
    end: Option<End>,
}

impl Shipper {
    /// Returns the number that the next uploaded object will get.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// Returns whether another upload may start.
    pub fn has_room(&self) -> bool {
        self.end.is_none() && self.under_way.len() < UNDER_WAY_MAX
    }

    /// Starts the next upload and returns its create request, or `None` if no upload may start now.
    pub fn ship(&mut self, id: WriteId) -> Option<Ask> {
        if !self.has_room() {
            return None;
        }
        self.last += 1;
        self.under_way.insert(self.last, (id, false));
        Some(Ask::Create(self.last))
    }

    /// Handles the response to creating object `number`, and returns the follow-up request, if any.
    pub fn created(&mut self, number: u64, said: Created) -> Option<Ask> {
        match said {
            Created::Yes => self.is_there(number),
            Created::Exists | Created::Silence => {
                return self.open(number).then_some(Ask::Look(number));
            }
        }
        None
    }

    /// Handles the result of reading object `number`, and returns the follow-up request, if any.
    pub fn looked(&mut self, number: u64, found: Option<Object>) -> Option<Ask> {
        if !self.open(number) {
            return None;
        }
        let own = self.under_way[&number].0;
        match found {
            None => return Some(Ask::Create(number)),
            Some(Object::Batch(id)) if id == own => self.is_there(number),
            Some(Object::Batch(_)) => self.end = Some(End::Foreign(number)),
            Some(Object::Fence) => self.end = Some(End::Fenced),
        }
        None
    }

    /// Returns whether the outcome of upload `number` is still needed.
    fn open(&self, number: u64) -> bool {
        self.end.is_none() && self.under_way.get(&number).is_some_and(|(_, is_there)| !is_there)
    }

    fn is_there(&mut self, number: u64) {
        if self.end.is_some() {
            return;
        }
        if let Some((_, is_there)) = self.under_way.get_mut(&number) {
            *is_there = true;
        }
        while let Some(first) = self.under_way.first_entry().filter(|first| first.get().1) {
            self.stored = *first.key();
            first.remove();
        }
    }

    /// Returns the number up to which all objects are stored. Writes in those objects may be
    /// acknowledged.
    pub fn stored(&self) -> u64 {
        self.stored
    }

    /// Returns why uploads have stopped, or `None` if they continue.
    pub fn end(&self) -> Option<End> {
        self.end
    }
}

/// The state of a successor that is fencing the previous owner's log: it searches for the first
/// free object number and creates a fence there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Heir {
    at: u64,
    is_sealed: bool,
}

impl Heir {
    /// Starts fencing after object number `last_stored`, which is known to exist. Returns the first
    /// request to send.
    pub fn after(known: u64) -> (Heir, Ask) {
        let at = known + 1;
        (Heir { at, is_sealed: false }, Ask::Create(at))
    }

    /// Handles the response to creating the fence, and returns the follow-up request, if any.
    pub fn created(&mut self, said: Created) -> Option<Ask> {
        self.is_sealed |= said == Created::Yes;
        (!self.is_sealed).then_some(Ask::Look(self.at))
    }

    /// Handles the result of reading the object at the fence's intended number, and returns the
    /// follow-up request, if any.
    pub fn looked(&mut self, found: Option<Object>) -> Option<Ask> {
        match found {
            None => {}
            Some(Object::Batch(_)) => self.at += 1,
            // Another successor's fence serves equally well.
            Some(Object::Fence) => self.is_sealed = true,
        }
        (!self.is_sealed).then_some(Ask::Create(self.at))
    }

    /// Returns the number of the fence once it exists. Only the owner's objects below that number
    /// are part of the log.
    pub fn sealed(&self) -> Option<u64> {
        self.is_sealed.then_some(self.at)
    }
}

#[cfg(test)]
mod tests;
