//! The listener's settings.

use crate::mapping::TopicMapping;
use danube_core::{Fault, NamespaceName, TopicName};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

/// The default and highest `max_payload_size`, in bytes. It leaves space for attributes within the
/// broker's message size limit.
const PAYLOAD_LEN_MAX: usize = 3 << 20;

/// The `mqtt.*` keys of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MqttOptions {
    /// The address that the broker binds for [`MqttServer::start`](crate::MqttServer::start).
    pub listener: SocketAddr,
    /// The name of this edge broker, which is also the namespace of the topics that it forwards to
    /// a cluster. `None` if the broker is not an edge.
    pub edge_name: Option<NamespaceName>,
    pub max_payload_size: usize,
    /// Maximum number of connections of a single tenant, and also of disconnected sessions that are
    /// kept. See [`connection_limit`](Self::connection_limit).
    pub max_connections: usize,
    /// Whether SUBSCRIBE succeeds. Nothing is ever delivered.
    pub grant_subscriptions: bool,
    /// The mappings from MQTT topic filters to broker topics. The first that matches a message
    /// applies. If the list is empty, all messages go to the topic `ingest`.
    pub topic_mappings: Vec<TopicMapping>,
    /// Whether a message that matches no mapping is acknowledged and dropped, instead of being
    /// stored in the topic `unmapped`.
    pub drop_unmapped: bool,
}

impl Default for MqttOptions {
    fn default() -> MqttOptions {
        MqttOptions {
            listener: (Ipv4Addr::LOCALHOST, 1883).into(),
            edge_name: None,
            max_payload_size: PAYLOAD_LEN_MAX,
            max_connections: 10_000,
            grant_subscriptions: false,
            topic_mappings: Vec::new(),
            drop_unmapped: false,
        }
    }
}

impl MqttOptions {
    /// Validates the MQTT settings: the payload and connection limits, and the topic mappings. An
    /// edge broker may map only to the topics that it forwards to its cluster.
    ///
    /// # Errors
    /// `Invalid`, naming the configuration key.
    pub fn check(&self) -> Result<(), Fault> {
        if !(1..=PAYLOAD_LEN_MAX).contains(&self.max_payload_size) {
            return Err(Fault::invalid(format!(
                "mqtt.max_payload_size is `{}`; give 1 to {PAYLOAD_LEN_MAX}",
                self.max_payload_size
            )));
        }
        if self.max_connections == 0 {
            return Err(Fault::invalid("mqtt.max_connections is `0`; give at least 1"));
        }
        let Some(edge) = &self.edge_name else { return self.check_schemas() };
        match self.topic_mappings.iter().find(|mapping| mapping.topic().namespace() != *edge) {
            Some(mapping) => Err(Fault::invalid(format!(
                "mqtt.topic_mappings: danube_topic `{}` is outside `/{edge}/`, so it would not be \
                 forwarded",
                mapping.topic()
            ))),
            None => Ok(()),
        }
    }

    /// Checks that all mappings to one topic have the same schema settings. Except on an edge
    /// broker, the topic itself validates messages, and a topic has only one schema subject.
    fn check_schemas(&self) -> Result<(), Fault> {
        let mut schemas = BTreeMap::new();
        for mapping in &self.topic_mappings {
            if *schemas.entry(mapping.topic()).or_insert(mapping.schema()) != mapping.schema() {
                return Err(Fault::invalid(format!(
                    "mqtt.topic_mappings: the mappings to `{}` differ in schema_subject or \
                     validation_policy",
                    mapping.topic()
                )));
            }
        }
        Ok(())
    }

    /// Returns the limit on the MQTT connections of all tenants together. It is a third above
    /// `max_connections`, so that a single tenant's share is `max_connections`.
    pub fn connection_limit(&self) -> u64 {
        let connections = self.max_connections as u64;
        connections + connections / 3
    }

    /// Returns the edge broker's name, or `default` if this broker is not an edge.
    pub(crate) fn node_id(&self) -> &str {
        self.edge_name.as_ref().map_or("default", NamespaceName::as_str)
    }

    /// Returns the configured topic mappings. If there are none, returns one that maps every MQTT
    /// topic to the topic `ingest`.
    ///
    /// # Errors
    /// `Invalid` if the edge broker's namespace cannot have topics.
    pub fn mappings(&self) -> Result<Vec<TopicMapping>, Fault> {
        if !self.topic_mappings.is_empty() {
            return Ok(self.topic_mappings.clone());
        }
        Ok(vec![self.catch_all("ingest")?])
    }

    /// Returns the mapping for the messages that match none of [`mappings`](Self::mappings), if
    /// there can be such messages and they are to be stored.
    pub(crate) fn fallback_mapping(&self) -> Result<Option<TopicMapping>, Fault> {
        if self.drop_unmapped || self.topic_mappings.is_empty() {
            return Ok(None);
        }
        self.catch_all("unmapped").map(Some)
    }

    fn catch_all(&self, topic: &str) -> Result<TopicMapping, Fault> {
        TopicMapping::catch_all(TopicName::parse(&format!("/{}/{topic}", self.node_id()))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_maps_only_into_its_namespace() {
        let mapping = TopicMapping::new("#", TopicName::parse("/plant2/a").unwrap()).unwrap();
        let options = |edge: Option<&str>| MqttOptions {
            edge_name: edge.map(|name| NamespaceName::parse(name).unwrap()),
            topic_mappings: vec![mapping.clone()],
            ..MqttOptions::default()
        };
        assert_eq!((options(None).check(), options(Some("plant2")).check()), (Ok(()), Ok(())));
        assert!(options(Some("plant")).check().unwrap_err().message.contains("outside `/plant/`"));
    }

    #[test]
    fn the_default_connection_limits_agree() {
        let shared = danube_broker_access::shares::Resource::MqttConnections.default_limit();
        assert_eq!(MqttOptions::default().connection_limit(), shared);
    }

    #[test]
    fn limits_out_of_range_are_refused() {
        for (max_payload_size, max_connections) in [(0, 1), (PAYLOAD_LEN_MAX + 1, 1), (1, 0)] {
            let options = MqttOptions { max_payload_size, max_connections, ..Default::default() };
            assert!(options.check().is_err());
        }
    }
}
