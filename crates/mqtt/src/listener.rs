//! Starts and stops the listener.

use crate::backend::Backend;
use crate::connection::{self, Shared};
use crate::options::MqttOptions;
use danube_broker_access::connections::LimitedListener;
use danube_broker_telemetry::metrics::MqttResult;
use danube_core::Fault;
use futures::StreamExt;
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::DropGuard;

/// How long shutdown waits for the messages already received to be stored and acknowledged.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A running MQTT listener. It holds the broker's services until it is dropped, which also stops
/// the listener.
pub struct MqttServer {
    address: SocketAddr,
    shared: Arc<Shared>,
    _stop: DropGuard,
}

/// The status of a listener. The message counters start at zero when the listener starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MqttStatus {
    pub address: SocketAddr,
    pub connections: u64,
    pub stored: u64,
    /// Number of messages that were dropped because their MQTT topic matched no topic mapping.
    pub unmapped: u64,
    /// Number of messages that were invalid, were not authorized or could not be stored.
    pub refused: u64,
    /// Why a message was last refused.
    pub last_error: Option<String>,
}

impl MqttServer {
    /// Starts serving MQTT on `listener`, with TLS if the broker has it. A standalone broker first
    /// creates the topics that MQTT messages are mapped to. A cluster may have no quorum yet, so
    /// there each topic is created for its first message.
    ///
    /// # Errors
    /// `Invalid` if [`MqttOptions::check`] rejects the options, or `Precondition` if a mapped topic
    /// is `NonReliable`, which means that it stores no messages.
    pub fn start(
        listener: TcpListener,
        options: &MqttOptions,
        backend: Backend,
    ) -> BoxFuture<'_, Result<MqttServer, Fault>> {
        Box::pin(async move {
            options.check()?;
            let address = listener.local_addr().map_err(|error| {
                Fault::internal(format!("the MQTT listener has no address: {error}"))
            })?;
            let tls = backend.access.security().tls.as_ref().map(|tls| {
                let mut config = Arc::unwrap_or_clone(tls.config());
                // Disable ALPN, because devices offer `mqtt`, a vendor's protocol name or nothing.
                config.alpn_protocols.clear();
                Arc::new(config)
            });
            let listener = LimitedListener::new(listener, &backend.client_slots, tls);
            let shared = Arc::new(Shared::new(options, backend)?);
            shared.ingest.store.prepare_topics().await?;
            shared.tasks.spawn(accept(listener.with_small_buffers(), Arc::clone(&shared)));
            Ok(MqttServer { address, _stop: shared.stopping.clone().drop_guard(), shared })
        })
    }

    pub fn status(&self) -> MqttStatus {
        use MqttResult::{DeadLettered, Denied, Failed, Invalid, Stored, Unmapped};
        let stats = self.shared.ingest.store.stats();
        let count = |result| stats.messages(result);
        MqttStatus {
            address: self.address,
            connections: stats.connections(),
            stored: count(Stored),
            unmapped: count(Unmapped),
            refused: [Invalid, DeadLettered, Denied, Failed].into_iter().map(count).sum(),
            last_error: self.shared.ingest.store.last_error(),
        }
    }

    /// Stops the listener: stops reading, acknowledges the messages already received and
    /// disconnects the devices. Call this before the broker stops serving publishes.
    pub async fn stop(&self) {
        self.shared.stopping.cancel();
        self.shared.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.shared.tasks.wait()).await.is_err() {
            tracing::warn!("stopping before all MQTT messages were acknowledged");
        }
    }
}

async fn accept(listener: LimitedListener, shared: Arc<Shared>) {
    let mut incoming = pin!(listener.stream().take_until(shared.stopping.cancelled()));
    while let Some(Ok(stream)) = incoming.next().await {
        shared.tasks.spawn(connection::serve(stream, Arc::clone(&shared)));
    }
    shared.clients.stop();
}
