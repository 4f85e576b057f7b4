//! Encodes and decodes payloads with a registered schema, for the operations that publish or show
//! messages.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_catalog::access::Permission;
use danube_core::SchemaType;
use danube_schema::{AvroJson, PayloadLimits, Schema};
use danube_wire::connect::Channel;
use danube_wire::proto::control::DescribeTopicResponse;
use danube_wire::proto::danube_admin::Empty;
use danube_wire::proto::stream::GetSchemaRequest;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::schemas_client::SchemasClient;
use serde_json::Value;
use std::collections::BTreeMap;
use tonic::Code;

/// Maximum number of older versions that are tried on a message that the latest version refuses.
const OLDER_VERSIONS_MAX: usize = 10;

/// A connection to the client endpoint of the broker that owns a topic.
pub(super) struct ClientPort {
    pub(super) channel: Channel,
    pub(super) address: String,
}

impl ClientPort {
    /// Connects to the owner of the topic's first partition. `context` is the prefix for error
    /// messages.
    pub(super) async fn connect(
        topic: &DescribeTopicResponse,
        admin: &AdminClient,
        context: &str,
    ) -> Result<ClientPort, OpError> {
        if admin.lacks_everywhere(Permission::ManageBroker).await {
            return ClientPort::of_admin_client(admin).await;
        }
        let owner = topic.partitions.first().map(|first| &first.broker_id);
        let mut brokers = admin.brokers().await?;
        let list = call(brokers.list_brokers(Empty {})).await;
        let list = match list {
            Err(status) if status.code() == Code::PermissionDenied => {
                return ClientPort::of_admin_client(admin).await;
            }
            list => list.map_err(|status| channel::error(context, &status))?,
        };
        let owner = list.brokers.into_iter().find(|broker| Some(&broker.broker_id) == owner);
        let address = owner.as_ref().map(|broker| broker.broker_addr.clone()).unwrap_or_default();
        // If one port serves both clients and administration, the connected broker forwards calls
        // to the owner.
        let channel = match owner.filter(|broker| broker.broker_addr != broker.admin_addr) {
            Some(owner) => admin.channel_to(&owner.broker_addr).await?,
            None => admin.channel().await?,
        };
        Ok(ClientPort { channel, address })
    }

    /// Reuses the admin client's connection, for a caller without permission to look up the topic's
    /// owner. The connected broker forwards calls to the owner, except on an admin-only port.
    pub(super) async fn of_admin_client(admin: &AdminClient) -> Result<ClientPort, OpError> {
        Ok(ClientPort { channel: admin.channel().await?, address: String::new() })
    }

    /// Fetches a schema version, or the latest if `version` is `None`, and builds a codec for it.
    pub(super) async fn codec(&self, which: Which, version: Option<u32>) -> Result<Codec, OpError> {
        let context = match &which {
            Which::SchemaId(id) => format!("schema id {id} cannot be used"),
            Which::Subject(subject) => format!("schema of subject `{subject}` cannot be used"),
        };
        let mut schemas = SchemasClient::new(self.channel.clone());
        let found =
            call(schemas.get_schema(GetSchemaRequest { which: Some(which), version })).await;
        let found = found.map_err(|status| channel::error(&context, &status))?;
        let references: BTreeMap<String, Vec<u8>> =
            found.references.into_iter().map(|(name, text)| (name, text.to_vec())).collect();
        let schema =
            Schema::parse_stored(found.schema_type.parse()?, &found.definition, &references)
                .map_err(|error| OpError::refused(format!("{context}: {error}")))?;
        Ok(Codec { id: found.schema_id, version: found.version, subject: found.subject, schema })
    }

    /// Returns the newest version below `latest` that accepts `text`.
    pub(super) async fn older_version_for(
        &self,
        latest: &Codec,
        text: &str,
        form: AvroJson,
    ) -> Option<u32> {
        for version in (1..latest.version).rev().take(OLDER_VERSIONS_MAX) {
            match self.codec(Which::SchemaId(latest.id), Some(version)).await {
                Ok(older) if older.encode(text, form).is_ok() => return Some(version),
                Err(error) if !error.not_found => return None,
                _ => {}
            }
        }
        None
    }
}

/// Encodes and decodes payloads with one registered schema version.
pub(super) struct Codec {
    pub(super) id: u64,
    pub(super) version: u32,
    subject: String,
    schema: Schema,
}

impl Codec {
    /// Returns the payload for `text`. For Avro and Protobuf, `text` is JSON and is encoded. For
    /// other schema types it is only validated.
    pub(super) fn encode(&self, text: &str, form: AvroJson) -> Result<Vec<u8>, OpError> {
        let limits = PayloadLimits::default();
        let payload = match self.schema.kind() {
            SchemaType::Avro | SchemaType::Protobuf => {
                let value: Value = serde_json::from_str(text)
                    .map_err(|error| OpError::usage(format!("the message is not JSON: {error}")))?;
                self.schema.encode_as(&value, form, &limits).map_err(|fault| vec![fault])
            }
            _ => self.schema.validate(text.as_bytes(), &limits).map(|()| text.into()),
        };
        payload.map_err(|faults| {
            let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
            let Codec { version, subject, .. } = self;
            OpError::usage(format!(
                "the message does not fit version {version} of schema `{subject}`: {}",
                faults.join("; ")
            ))
        })
    }

    /// Describes the first value of `payload` that is outside the range of its logical type.
    pub(super) fn range_warning(&self, payload: &[u8]) -> Option<String> {
        let fault = self.schema.first_out_of_range(payload, &PayloadLimits::default())?;
        Some(fault.to_string())
    }

    pub(super) fn decode(&self, payload: &[u8], form: AvroJson) -> Option<Value> {
        self.schema.decode_as(payload, form, &PayloadLimits::default()).ok()
    }
}

/// Parses the value of `--avro-json`.
pub(super) fn avro_json(word: Option<&str>) -> Result<AvroJson, OpError> {
    word.map_or(Ok(AvroJson::Natural), |word| word.parse().map_err(OpError::usage))
}
