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

/// Maximum number of journal objects that a broker uploads to the object store concurrently.
const IN_FLIGHT_MAX: usize = 4;

/// A unique id of one upload. It is stored in the object, so that the writer can recognize its own
/// object by reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub u128);

/// A request that the caller must send to the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectRequest {
    /// Create the object with this number, unless it already exists.
    Create(u64),
    /// Read the object with this number to find out who wrote it.
    Read(u64),
}

/// The object store's response to a conditional create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreateOutcome {
    /// The object was created.
    Created,
    /// The object store reports that the object already exists.
    Exists,
    /// The outcome is unknown, for example after a timeout.
    Unknown,
}

/// What an object in a broker's uploaded log contains: journal data or a fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectContent {
    /// Journal data uploaded by the log's owner.
    Batch(WriteId),
    /// A marker written by the broker that takes over after a failover. It ends the log, so that
    /// the previous owner cannot append to it.
    Fence,
}

/// The reason why a broker has stopped uploading its log to the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UploadStop {
    /// Another broker has taken over after a failover and has fenced the log against further
    /// uploads.
    Fenced,
    /// Another writer created the object with this number. This should be impossible, because
    /// object names include the owner's incarnation.
    Foreign(u64),
}

/// Tracks a broker's consecutively numbered log uploads, and the highest number up to which all of
/// them are in the object store.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UploadTracker {
    /// Sequence number of the most recently started upload.
    last: u64,
    /// All objects up to and including this number are stored.
    stored: u64,
    /// The uploads numbered above `stored`, each with a flag that is set once its object exists.
    in_flight: BTreeMap<u64, (WriteId, bool)>,
    stop_reason: Option<UploadStop>,
}

impl UploadTracker {
    /// Returns the number that the next uploaded object will get.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// Returns whether another upload may start.
    pub fn has_capacity(&self) -> bool {
        self.stop_reason.is_none() && self.in_flight.len() < IN_FLIGHT_MAX
    }

    /// Starts the next upload and returns its create request, or `None` if no upload may start now.
    pub fn start_upload(&mut self, id: WriteId) -> Option<ObjectRequest> {
        if !self.has_capacity() {
            return None;
        }
        self.last += 1;
        self.in_flight.insert(self.last, (id, false));
        Some(ObjectRequest::Create(self.last))
    }

    /// Handles the response to creating object `number`, and returns the follow-up request, if any.
    pub fn on_create(&mut self, number: u64, outcome: CreateOutcome) -> Option<ObjectRequest> {
        match outcome {
            CreateOutcome::Created => self.mark_created(number),
            CreateOutcome::Exists | CreateOutcome::Unknown => {
                return self.is_pending(number).then_some(ObjectRequest::Read(number));
            }
        }
        None
    }

    /// Handles the result of reading object `number`, and returns the follow-up request, if any.
    pub fn on_read(&mut self, number: u64, found: Option<ObjectContent>) -> Option<ObjectRequest> {
        if !self.is_pending(number) {
            return None;
        }
        let own = self.in_flight[&number].0;
        match found {
            None => return Some(ObjectRequest::Create(number)),
            Some(ObjectContent::Batch(id)) if id == own => self.mark_created(number),
            Some(ObjectContent::Batch(_)) => self.stop_reason = Some(UploadStop::Foreign(number)),
            Some(ObjectContent::Fence) => self.stop_reason = Some(UploadStop::Fenced),
        }
        None
    }

    /// Returns whether the upload numbered `number` is still unconfirmed. Always `false` once
    /// uploading has stopped.
    fn is_pending(&self, number: u64) -> bool {
        self.stop_reason.is_none() && self.in_flight.get(&number).is_some_and(|(_, exists)| !exists)
    }

    fn mark_created(&mut self, number: u64) {
        if self.stop_reason.is_some() {
            return;
        }
        if let Some((_, exists)) = self.in_flight.get_mut(&number) {
            *exists = true;
        }
        while let Some(first) = self.in_flight.first_entry().filter(|first| first.get().1) {
            self.stored = *first.key();
            first.remove();
        }
    }

    /// Returns the highest object number up to which every upload is in the object store. Publishes
    /// contained in those objects may be acknowledged.
    pub fn stored(&self) -> u64 {
        self.stored
    }

    /// Returns why uploads have stopped, or `None` if they continue.
    pub fn stop_reason(&self) -> Option<UploadStop> {
        self.stop_reason
    }
}

/// Fences a failed broker's uploaded log during failover: searches for the first unused object
/// number and creates a fence object there, so that the failed broker can append nothing more.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogFencer {
    at: u64,
    is_fenced: bool,
}

impl LogFencer {
    /// Starts fencing after object number `last_stored`, which is known to exist. Returns the first
    /// request to send.
    pub fn after(last_stored: u64) -> (LogFencer, ObjectRequest) {
        let at = last_stored + 1;
        (LogFencer { at, is_fenced: false }, ObjectRequest::Create(at))
    }

    /// Handles the response to creating the fence, and returns the follow-up request, if any.
    pub fn on_create(&mut self, outcome: CreateOutcome) -> Option<ObjectRequest> {
        self.is_fenced |= outcome == CreateOutcome::Created;
        (!self.is_fenced).then_some(ObjectRequest::Read(self.at))
    }

    /// Handles the result of reading the object at the number where the fence was to be created.
    /// Returns the next create request, or `None` if the log is already fenced there.
    pub fn on_read(&mut self, found: Option<ObjectContent>) -> Option<ObjectRequest> {
        match found {
            None => {}
            Some(ObjectContent::Batch(_)) => self.at += 1,
            // Another successor's fence serves equally well.
            Some(ObjectContent::Fence) => self.is_fenced = true,
        }
        (!self.is_fenced).then_some(ObjectRequest::Create(self.at))
    }

    /// Returns the object number of the fence, or `None` until it exists. Only objects below that
    /// number are part of the log.
    pub fn fence_number(&self) -> Option<u64> {
        self.is_fenced.then_some(self.at)
    }
}

#[cfg(test)]
mod tests;
