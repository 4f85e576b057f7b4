//! Starts and stops the MQTT listener and the forwarder, and connects the two.
//!
//! Invariant: the forwarder has begun its runs before any listener accepts a message.

use crate::options::BrokerOptions;
use crate::parts::Parts;
use danube_core::secret::redact_url;
use danube_core::{Fault, TopicName};
use danube_edge::{EdgeOptions, EdgeStatus, Forwarder};
use danube_mqtt::{MqttServer, MqttStatus};
use danube_wire::proto::control::{DescribeEdgeResponse, EdgeForwarding, MqttListener};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The MQTT listener and the forwarder. A broker may have either, both or neither.
#[derive(Default)]
pub(crate) struct EdgeServices {
    mqtt: Option<Arc<MqttServer>>,
    forwarding: JoinSet<()>,
}

impl EdgeServices {
    pub(crate) async fn start(
        options: &BrokerOptions,
        parts: &Parts,
        listener: Option<TcpListener>,
    ) -> Result<EdgeServices, Fault> {
        let mut services = EdgeServices::default();
        let mut forwarder = None;
        if let Some(edge) = &options.edge {
            let started = Forwarder::start(edge.clone(), edge_backend(options, parts)).await?;
            services.forwarding.spawn(Arc::clone(&started).run());
            forwarder = Some(started);
        }
        if let Some((listener, mqtt)) = listener.zip(options.mqtt.as_ref()) {
            let backend = mqtt_backend(parts, forwarder.clone());
            services.mqtt = Some(Arc::new(MqttServer::start(listener, mqtt, backend).await?));
        }
        let forwarder = forwarder.as_ref().map(Arc::downgrade).unwrap_or_default();
        let mqtt = services.mqtt.as_ref().map(Arc::downgrade).unwrap_or_default();
        let edge = options.edge.clone();
        let describe = move || DescribeEdgeResponse {
            forwarding: edge
                .as_ref()
                .zip(forwarder.upgrade())
                .map(|(edge, forwarder)| describe_forwarding(edge, forwarder.status())),
            mqtt: mqtt.upgrade().map(|mqtt| describe_mqtt(mqtt.status())),
        };
        parts.admin_deps.describe_edge.get_or_init(|| Box::new(describe));
        Ok(services)
    }

    pub(crate) fn mqtt_address(&self) -> Option<SocketAddr> {
        self.mqtt.as_ref().map(|mqtt| mqtt.status().address)
    }

    /// Must run while the topics still accept messages. The backlog waits for the next start.
    pub(crate) async fn stop(mut self) {
        if let Some(mqtt) = &self.mqtt {
            mqtt.stop().await;
        }
        self.forwarding.shutdown().await;
    }
}

fn edge_backend(options: &BrokerOptions, parts: &Parts) -> danube_edge::Backend {
    danube_edge::Backend {
        catalog: parts.catalog.clone(),
        topics: parts.topics.clone(),
        store: parts.store.clone(),
        metrics: parts.dispatcher.metrics.clone(),
        data_dir: options.data_dir.clone(),
    }
}

fn mqtt_backend(parts: &Parts, forwarder: Option<Arc<Forwarder>>) -> danube_mqtt::Backend {
    danube_mqtt::Backend {
        queues: parts.queues.clone(),
        catalog: parts.catalog.clone(),
        topics: parts.topics.clone(),
        access: parts.access.clone(),
        metrics: parts.dispatcher.metrics.clone(),
        client_slots: parts.connections.clients.clone(),
        admission: forwarder.map(|forwarder| Arc::new(ForwarderAdmission(forwarder)) as _),
    }
}

struct ForwarderAdmission(Arc<Forwarder>);

impl danube_mqtt::EdgeAdmission for ForwarderAdmission {
    fn check_capacity(&self, topic: &TopicName) -> Result<(), Fault> {
        self.0.check_capacity(topic)
    }

    fn check_payload(&self, subject: &str, payload: &[u8]) -> Result<(), Fault> {
        self.0.check_payload(subject, payload)
    }
}

fn describe_forwarding(options: &EdgeOptions, status: EdgeStatus) -> EdgeForwarding {
    EdgeForwarding {
        edge_name: options.name.to_string(),
        cluster_url: redact_url(&options.cluster_url),
        max_bytes: options.max_bytes,
        connected: status.connected,
        backlog: status.backlog,
        backlog_bytes: status.backlog_bytes,
        oldest_ms: status.oldest_ms,
        last_error: status.last_error,
        forwarded: status.forwarded,
        dropped: status.dropped,
        dead_lettered: status.dead_lettered,
    }
}

fn describe_mqtt(status: MqttStatus) -> MqttListener {
    let MqttStatus { address, connections, stored, unmapped, refused, last_error } = status;
    MqttListener {
        address: address.to_string(),
        connections,
        stored,
        unmapped,
        refused,
        last_error,
    }
}
