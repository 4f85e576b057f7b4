//! Creates a generation's numbered log objects, and sends the requests that the state machine in
//! `danube-core` asks for until each is committed.

use super::chunk_queue::{PendingSync, QueuedObject};
use super::error::UploadError;
use crate::fence_record::FenceWatch;
use crate::objects::{RETRY_DELAY, create, generation_prefix, identify_object, log_object_path};
use crate::pacing::JournalMark;
use crate::remote_store::RemoteStore;
use danube_core::upload::{CreateOutcome, ObjectContent, ObjectRequest, UploadStop, UploadTracker};
use danube_store::AppendError;
use object_store::PutPayload;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Response to an object store request, with the number of the object concerned.
pub(super) enum UploadResponse {
    Created(u64, CreateOutcome),
    Found(u64, Option<ObjectContent>),
    /// The generation is recorded as fenced, whatever the response was.
    Fenced,
    /// The object's frames could not be synced locally, whatever the response was.
    NotSynced(AppendError),
}

/// A log object whose upload has started.
pub(super) struct InFlightObject {
    pub payload: PutPayload,
    /// For a WAL chunk: the log sequence number of the first frame after it.
    pub end: Option<u64>,
    /// Once this object is committed, the journal up to this position is in the object store.
    pub covers_until: Option<JournalMark>,
    pub started: Instant,
}

/// The uploads of log objects that are in flight. Dropping it aborts their requests.
pub(super) struct ObjectWriter {
    store: RemoteStore,
    generation: u64,
    sequencer: UploadTracker,
    fence_watch: Arc<FenceWatch>,
    in_flight: BTreeMap<u64, InFlightObject>,
    /// Object store requests in flight. They run as tasks, so that they proceed while the next WAL
    /// chunk is read.
    requests: JoinSet<UploadResponse>,
}

impl ObjectWriter {
    pub(super) fn new(store: RemoteStore, generation: u64) -> ObjectWriter {
        ObjectWriter {
            fence_watch: Arc::new(FenceWatch::new(store.clone(), generation)),
            store,
            generation,
            sequencer: UploadTracker::default(),
            in_flight: BTreeMap::new(),
            requests: JoinSet::new(),
        }
    }

    /// Returns the number that the next object gets.
    pub(super) fn next_number(&self) -> u64 {
        self.sequencer.next()
    }

    /// Returns the number of the last committed object.
    pub(super) fn stored(&self) -> u64 {
        self.sequencer.stored()
    }

    /// Returns whether another upload may start.
    pub(super) fn has_capacity(&self) -> bool {
        self.sequencer.has_capacity()
    }

    pub(super) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut InFlightObject> {
        self.in_flight.values_mut().next_back()
    }

    /// Starts to upload `object` under the [next number](Self::next_number).
    pub(super) fn start_upload(&mut self, object: QueuedObject) {
        let QueuedObject { id, payload, span, covers_until, sync } = object;
        let number = self.sequencer.next();
        let end = span.map(|span| span.end);
        self.in_flight
            .insert(number, InFlightObject { payload, end, covers_until, started: Instant::now() });
        let request = self.sequencer.start_upload(id);
        self.spawn_request(request, Duration::ZERO, sync);
    }

    /// Waits for a response. Returns `None` at once if no request is in flight. Cancel safe.
    pub(super) async fn next_response(&mut self) -> Option<UploadResponse> {
        let response = self.requests.join_next().await?;
        Some(response.expect("an object store request task does not panic"))
    }

    /// Sends the request that follows from `response`, if any. Returns the objects that are newly
    /// committed, by number.
    pub(super) fn on_response(
        &mut self,
        response: UploadResponse,
    ) -> Result<BTreeMap<u64, InFlightObject>, UploadError> {
        let (request, delay) = match response {
            UploadResponse::Created(number, response) => {
                (self.sequencer.on_create(number, response), Duration::ZERO)
            }
            UploadResponse::Found(number, found) => {
                let delay = if found.is_none() { RETRY_DELAY } else { Duration::ZERO };
                (self.sequencer.on_read(number, found), delay)
            }
            UploadResponse::Fenced => {
                return Err(UploadError::Fenced(generation_prefix(self.generation)));
            }
            UploadResponse::NotSynced(error) => return Err(UploadError::NotSynced(error)),
        };
        self.spawn_request(request, delay, None);
        match self.sequencer.stop_reason() {
            Some(UploadStop::Fenced) => {
                return Err(UploadError::Fenced(generation_prefix(self.generation)));
            }
            Some(UploadStop::Foreign(number)) => {
                return Err(UploadError::Foreign(log_object_path(self.generation, number)));
            }
            None => {}
        }
        let uncommitted = self.in_flight.split_off(&(self.sequencer.stored() + 1));
        Ok(std::mem::replace(&mut self.in_flight, uncommitted))
    }

    /// Sends `request`, and holds its response back until `sync` has succeeded. An object is
    /// committed only after a response of its own, so a committed chunk is on the local disk.
    fn spawn_request(
        &mut self,
        request: Option<ObjectRequest>,
        after: Duration,
        sync: Option<PendingSync>,
    ) {
        let Some(request) = request else { return };
        let (ObjectRequest::Create(number) | ObjectRequest::Read(number)) = request;
        let Some(InFlightObject { payload, .. }) = self.in_flight.get(&number) else { return };
        let store = self.store.clone();
        let at = log_object_path(self.generation, number);
        let payload = payload.clone();
        let fence_watch = Arc::clone(&self.fence_watch);
        self.requests.spawn(async move {
            // Even a zero sleep would wait for the timer's next millisecond tick.
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            let response = async {
                let response = match request {
                    ObjectRequest::Create(_) => {
                        UploadResponse::Created(number, create(&store, &at, payload).await)
                    }
                    ObjectRequest::Read(_) => {
                        UploadResponse::Found(number, identify_object(&store, &at).await)
                    }
                };
                let Some(sync) = sync else { return response };
                match sync.await.unwrap_or(Err(AppendError::Closed)) {
                    Ok(()) => response,
                    Err(error) => UploadResponse::NotSynced(error),
                }
            };
            fence_watch.unless_fenced(response).await.unwrap_or(UploadResponse::Fenced)
        });
    }
}
