//! Serves the RPCs of `peer.proto` on the client port. The Raft RPC has a port of its own.

mod tunnel;

use crate::backup::LocalLogBackup;
use crate::gateway::pullers;
use crate::health::HealthMonitor;
use crate::inspect::Inspector;
use crate::load::LoadManager;
use crate::partitions::Partitions;
use crate::peer_guard::PeerGuard;
use crate::reports;
use crate::storage_checks::StorageChecks;
use crate::transfer::Transfers;
use danube_broker_access::budget::{PeerAccount, PeerPort};
use danube_broker_topics::Topics;
use danube_core::Fault;
use danube_wire::peer::peer_server::Peer;
use danube_wire::peer::{
    AdoptedPart, BackupProgress, BackupStep, Copies, CopiesStored, Empty, FormerCopyPart,
    FormerCopyRequest, InspectRequest, InspectResponse, LoadReport, LogPart, LogParts,
    LogVerification, OffloadedSegments, PartTaken, PartitionCall, PartitionResult, PartsTaken,
    PullerReport, ReportRequest, SegmentOffer, SegmentsAdopted, StorageProbe, StorageProbeResult,
    StorageReport, Tunnelled, UnusableFolders, VerifiedPart, WaitForUploadRequest,
};
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::status::to_status;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service that handles RPCs from other brokers.
pub struct PeerService<S> {
    pub topics: Arc<Topics>,
    pub transfers: Arc<Transfers>,
    pub load: Arc<LoadManager>,
    pub inspector: Arc<Inspector>,
    pub partitions: Arc<Partitions>,
    pub storage_checks: Arc<StorageChecks>,
    pub health: Arc<HealthMonitor>,
    pub log_backup: Arc<LocalLogBackup>,
    /// Serves the client calls that arrive through a tunnel.
    pub clients: S,
    /// Cancelled at shutdown, which closes the streams of forwarded calls (tunnels).
    pub stopping: CancellationToken,
}

impl<S: ProducerService + ConsumerService + Clone> PeerService<S> {
    /// Returns the routes of the service, which only callers that pass `guard` reach.
    pub fn into_router(self, guard: PeerGuard) -> axum::Router {
        let pause = Arc::clone(&self.log_backup.pause);
        pause.hold_responses(guard.protect(PeerPort::Client, self))
    }
}

#[tonic::async_trait]
impl<S: ProducerService + ConsumerService + Clone> Peer for PeerService<S> {
    async fn take(&self, request: Request<LogPart>) -> Result<Response<PartTaken>, Status> {
        respond(self.transfers.receive_part(request.into_inner()).await)
    }

    async fn take_many(&self, request: Request<LogParts>) -> Result<Response<PartsTaken>, Status> {
        respond(self.transfers.receive_parts(request.into_inner()).await)
    }

    async fn adopt(
        &self,
        request: Request<SegmentOffer>,
    ) -> Result<Response<SegmentsAdopted>, Status> {
        respond(Arc::clone(&self.transfers).adopt_offered(request.into_inner()).await)
    }

    async fn verify_adopted(
        &self,
        request: Request<AdoptedPart>,
    ) -> Result<Response<VerifiedPart>, Status> {
        respond(Arc::clone(&self.transfers).verify_adopted(request.into_inner()).await)
    }

    async fn read_former_copy(
        &self,
        request: Request<FormerCopyRequest>,
    ) -> Result<Response<FormerCopyPart>, Status> {
        respond(self.transfers.read_former_copy(request.into_inner()).await)
    }

    async fn ping(&self, _: Request<Empty>) -> Result<Response<Empty>, Status> {
        Ok(Response::new(Empty {}))
    }

    async fn publish(&self, request: Request<Copies>) -> Result<Response<CopiesStored>, Status> {
        respond(self.topics.publish_local_copies(request.into_inner()).await)
    }

    async fn back_up(
        &self,
        request: Request<BackupStep>,
    ) -> Result<Response<BackupProgress>, Status> {
        respond(self.log_backup.run_step(request.into_inner()).await)
    }

    async fn load(&self, _: Request<ReportRequest>) -> Result<Response<LoadReport>, Status> {
        Ok(Response::new(reports::encode_load(&self.load.measure())))
    }

    async fn away(&self, _: Request<ReportRequest>) -> Result<Response<OffloadedSegments>, Status> {
        respond(
            self.storage_checks.offloaded_segments().await.map(|count| OffloadedSegments { count }),
        )
    }

    async fn verify_log(&self, _: Request<Empty>) -> Result<Response<LogVerification>, Status> {
        respond(self.storage_checks.verify_log().await)
    }

    async fn check_folders(&self, _: Request<Empty>) -> Result<Response<UnusableFolders>, Status> {
        respond(self.storage_checks.unusable_folders().await.map(|folders| UnusableFolders {
            causes: folders.into_iter().map(|(owner, cause)| (owner.0, cause)).collect(),
        }))
    }

    async fn check_storage(&self, _: Request<Empty>) -> Result<Response<StorageReport>, Status> {
        Ok(Response::new(self.health.report().await))
    }

    async fn wait_for_upload(
        &self,
        request: Request<WaitForUploadRequest>,
    ) -> Result<Response<Empty>, Status> {
        respond(self.health.wait_for_own_upload(request.into_inner()).await.map(|()| Empty {}))
    }

    async fn probe_storage(
        &self,
        request: Request<StorageProbe>,
    ) -> Result<Response<StorageProbeResult>, Status> {
        Ok(Response::new(self.storage_checks.run_probe_step(request.into_inner()).await))
    }

    async fn inspect(
        &self,
        request: Request<InspectRequest>,
    ) -> Result<Response<InspectResponse>, Status> {
        respond(self.inspector.inspect_local(request.into_inner()).await)
    }

    async fn partition(
        &self,
        request: Request<PartitionCall>,
    ) -> Result<Response<PartitionResult>, Status> {
        let (_, extensions, call) = request.into_parts();
        self.partitions.serve(call, extensions.get::<PeerAccount>()).await.map(Response::new)
    }

    async fn apply_catalog(&self, _: Request<Empty>) -> Result<Response<Empty>, Status> {
        respond(self.partitions.apply_catalog().await.map(|()| Empty {}))
    }

    async fn report_pullers(
        &self,
        request: Request<PullerReport>,
    ) -> Result<Response<Empty>, Status> {
        respond(pullers::receive(&self.partitions.gateway, request.into_inner()).map(|()| Empty {}))
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<Tunnelled>>,
    ) -> Result<Response<BoxStream<Tunnelled>>, Status> {
        let responses = tunnel::serve_calls(self.clients.clone(), self.stopping.clone(), request);
        Ok(Response::new(Box::pin(responses)))
    }
}

fn respond<T>(result: Result<T, Fault>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|fault| to_status(&fault))
}
