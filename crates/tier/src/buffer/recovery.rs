//! Reads a log generation from all servers of a write buffer, for a restore or a failover.
//!
//! Invariant: every reachable primary is fenced before anything is read, so the former owner
//! cannot acknowledge a write there that the recovery misses.

use super::connection::{Role, Server, UnreachableServer};
use super::keys::{PeriodMarker, ValkeyKeys};
use super::period::{discard_periods, fence_periods, newest_period};
use super::recovery_plan::{BufferSurvey, RecoveryPlan, ServerContent};
use super::{ValkeyBuffer, WriteBufferError};
use crate::remote_store::RemoteStore;
use bytes::Bytes;
use danube_store::{LogRebuilder, RebuildError};
use futures::future::BoxFuture;
use futures::future::join_all;

/// The result of connecting to every endpoint.
#[derive(Default)]
struct Connections {
    servers: Vec<Server>,
    unreachable: Vec<UnreachableServer>,
}

/// A generation that is fenced in the write buffer, and ready to be read.
struct FencedGeneration {
    /// The readable servers, in the order of `survey`.
    servers: Vec<Server>,
    survey: BufferSurvey,
    plan: RecoveryPlan,
}

impl ValkeyBuffer {
    /// Fences `generation` in the write buffer and replays its buffered WAL chunks into
    /// `rebuilder`, which must already hold what `store` has. Returns the buffered catalog snapshot
    /// if the replay added any frames. Fails if acknowledged frames may be missing.
    pub(crate) async fn recover(
        &self,
        store: &RemoteStore,
        location: &str,
        generation: u64,
        rebuilder: &mut LogRebuilder,
    ) -> Result<Option<Bytes>, WriteBufferError> {
        let keys = ValkeyKeys::new(location, generation);
        let fenced = self.fence_generation(store, &keys, rebuilder.next_lsn()).await?;
        let Some(FencedGeneration { mut servers, survey, plan }) = fenced else { return Ok(None) };
        let mut catalog_snapshot = None;
        for index in plan.replay_order {
            let server = &mut servers[index];
            let before = rebuilder.next_lsn();
            for stream in &survey.reachable[index].streams {
                replay_stream(server, stream, rebuilder).await?;
            }
            if rebuilder.next_lsn() > before {
                match server.get(keys.catalog_snapshot()).await? {
                    Some(newer) => catalog_snapshot = Some(newer),
                    None => tracing::warn!(
                        server = server.address,
                        "the write buffer has lost its catalog snapshot; topics created after the \
                         last upload may be missing"
                    ),
                }
            }
        }
        if rebuilder.next_lsn() < plan.required_end {
            let from = rebuilder.next_lsn();
            let last = plan.required_end - 1;
            return Err(WriteBufferError::Incomplete { from, last });
        }
        Ok(catalog_snapshot)
    }

    /// Fences `generation` in the write buffer. Returns the buffered catalog snapshot if the buffer
    /// has frames at or beyond `uploaded_end`, where the log in `store` ends.
    ///
    /// # Errors
    /// Fails if acknowledged frames or their catalog snapshot may be missing.
    pub async fn recover_catalog_snapshot(
        &self,
        store: &RemoteStore,
        location: &str,
        generation: u64,
        uploaded_end: u64,
    ) -> Result<Option<Bytes>, WriteBufferError> {
        let keys = ValkeyKeys::new(location, generation);
        let fenced = self.fence_generation(store, &keys, uploaded_end).await?;
        let Some(FencedGeneration { mut servers, survey, plan }) =
            fenced.filter(|fenced| fenced.plan.required_end > uploaded_end)
        else {
            return Ok(None);
        };
        let mut complete = plan.replay_order;
        complete.retain(|index| survey.reachable[*index].end >= Some(plan.required_end));
        if complete.is_empty() {
            let from = uploaded_end;
            let last = plan.required_end - 1;
            return Err(WriteBufferError::Incomplete { from, last });
        }
        for index in complete.into_iter().rev() {
            if let Some(snapshot) = servers[index].get(keys.catalog_snapshot()).await? {
                return Ok(Some(snapshot));
            }
        }
        Err(WriteBufferError::SnapshotLost)
    }

    /// Returns whether `generation` may have acknowledged frames at or beyond `end` from a write
    /// buffer, according to its period records in `store`.
    ///
    /// # Errors
    /// Fails if the records cannot be read.
    pub async fn is_needed(
        store: &RemoteStore,
        generation: u64,
        end: u64,
    ) -> Result<bool, WriteBufferError> {
        let period = newest_period(store, generation).await?;
        Ok(period.is_some_and(|period| !period.is_covered_by(end)))
    }

    /// Gives up the frames of `generation` that only the write buffer has, so that later recoveries
    /// succeed without the buffer.
    ///
    /// # Errors
    /// Fails if the period records in `store` cannot be written.
    pub async fn discard(store: &RemoteStore, generation: u64) -> Result<(), WriteBufferError> {
        discard_periods(store, generation).await
    }

    /// Fences a generation and plans its recovery. Returns `None` if the object store, which has
    /// the log up to `uploaded_end`, is known to have every acknowledged frame.
    fn fence_generation<'a>(
        &'a self,
        store: &'a RemoteStore,
        keys: &'a ValkeyKeys,
        uploaded_end: u64,
    ) -> BoxFuture<'a, Result<Option<FencedGeneration>, WriteBufferError>> {
        Box::pin(async move {
            let mut connections = self.connect_all(keys).await;
            let fenced = self.fence_primaries(&mut connections.servers, keys).await;
            fence_periods(store, keys.generation).await?;
            // Read the record after fencing, so that no later period can begin unnoticed.
            let period = newest_period(store, keys.generation).await?;
            if period.is_some_and(|period| period.is_covered_by(uploaded_end)) {
                return Ok(None);
            }
            fenced?;
            let (servers, survey) = connections.survey(keys).await?;
            let plan = survey.plan(self, period, uploaded_end)?;
            Ok(Some(FencedGeneration { servers, survey, plan }))
        })
    }

    /// Returns the log sequence number after the last frame that any reachable server holds for
    /// `generation`, or `None` if they hold none. Neither fences nor writes.
    ///
    /// # Errors
    /// Fails if no server can be read.
    pub async fn buffered_end(
        &self,
        location: &str,
        generation: u64,
    ) -> Result<Option<u64>, WriteBufferError> {
        let keys = ValkeyKeys::new(location, generation);
        let (_, survey) = self.connect_all(&keys).await.survey(&keys).await?;
        survey.require_reachable()?;
        Ok(survey.reachable.iter().filter_map(|server| server.end).max())
    }

    async fn connect_all(&self, keys: &ValkeyKeys) -> Connections {
        let mut attempts = Vec::new();
        for endpoint in &self.endpoints {
            attempts.push(Server::connect(self, endpoint, keys));
        }
        let mut connections = Connections::default();
        for attempt in join_all(attempts).await {
            match attempt {
                Ok(server) => connections.servers.push(server),
                Err(unreachable) => connections.unreachable.push(unreachable),
            }
        }
        connections
    }

    async fn fence_primaries(
        &self,
        servers: &mut [Server],
        keys: &ValkeyKeys,
    ) -> Result<(), WriteBufferError> {
        for server in servers {
            if server.role == Role::Primary {
                server.fence(keys).await?;
                // Let the fence survive a later promotion. Too few replicas are no error: a
                // primary that has just been promoted has none.
                server.wait_for_replicas(self).await?;
            }
        }
        Ok(())
    }
}

impl Connections {
    /// Reads what each server holds, and returns the servers in the order of the survey. A replica
    /// that cannot be read, for example while it loads a snapshot, counts as unreachable.
    async fn survey(
        self,
        keys: &ValkeyKeys,
    ) -> Result<(Vec<Server>, BufferSurvey), WriteBufferError> {
        let mut survey = BufferSurvey { reachable: Vec::new(), unreachable: self.unreachable };
        let mut readable = Vec::new();
        for mut server in self.servers {
            match read_content(&mut server, keys).await {
                Ok(content) => {
                    survey.reachable.push(content);
                    readable.push(server);
                }
                Err(error) if server.role == Role::Primary => return Err(error),
                Err(error) => survey.unreachable.push(UnreachableServer {
                    address: server.address,
                    cause: error.to_string(),
                    is_stopped: false,
                }),
            }
        }
        Ok((readable, survey))
    }
}

async fn read_content(
    server: &mut Server,
    keys: &ValkeyKeys,
) -> Result<ServerContent, WriteBufferError> {
    // Read the fence first: on a replica, it vouches only for what is read after it.
    let is_fenced = server.get(keys.fence()).await?.is_some();
    let marker = server.get(keys.marker()).await?;
    let marker = marker.and_then(|bytes| PeriodMarker::decode(str::from_utf8(&bytes).ok()?));
    let streams = server.list_streams(keys).await?;
    let mut end = None;
    for stream in &streams {
        end = end.max(server.stream_end(stream).await?);
    }
    Ok(ServerContent {
        address: server.address.clone(),
        role: server.role,
        is_fenced,
        marker,
        streams,
        end,
    })
}

/// Appends the frames of `stream` that continue the log. Stops at a gap, which another stream may
/// fill; the caller checks how far the log reaches in the end.
async fn replay_stream(
    server: &mut Server,
    stream: &str,
    rebuilder: &mut LogRebuilder,
) -> Result<(), WriteBufferError> {
    loop {
        let from = rebuilder.next_lsn();
        for chunk in server.read_chunks(stream, from).await? {
            match rebuilder.append_chunk(&chunk) {
                Err(RebuildError::Missing { .. }) => return Ok(()),
                appended => appended?,
            }
        }
        if rebuilder.next_lsn() == from {
            return Ok(());
        }
    }
}
