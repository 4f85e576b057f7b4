//! The calls to the broker. Any broker of a cluster answers for all topics.

use crate::config;
use crate::error::{Error, Result};
use danube_wire::connect::{Channel, ConnectError, Connector, Credentials, Token};
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::queue::{ExportRequest, ExportResponse, ListPartitionsRequest, Partition};
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::schemas_client::SchemasClient;
use danube_wire::proto::stream::{GetSchemaRequest, GetSchemaResponse};
use std::path::Path;
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::{Code, Response, Status};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Broker {
    address: String,
    subscription: String,
    connector: Connector,
    channel: OnceCell<Channel>,
}

impl Broker {
    /// Checks the files of the credentials. The token is read again for every call.
    pub fn new(config: &config::Broker) -> std::result::Result<Broker, String> {
        let mut credentials = Credentials::default();
        if let Some(path) = &config.ca_file {
            credentials.ca = Some(read_file("ca_file", path)?.into());
        }
        if let Some(path) = config.token_file.clone() {
            read_file("token_file", &path)?;
            credentials.token = Some(Token::renewed(move || read_file("token_file", &path)));
        }
        let connector = Connector { client: "danube-lakehouse", credentials, ..Default::default() };
        connector.check(&config.address).map_err(|error| format!("broker: {error}"))?;
        let (address, subscription) = (config.address.clone(), config.subscription.clone());
        Ok(Broker { address, subscription, connector, channel: OnceCell::new() })
    }

    pub async fn partitions(&self, topic: &str) -> Result<Vec<Partition>> {
        let request = ListPartitionsRequest { topic: topic.into() };
        let listed = answer(self.queues().await?.list_partitions(request)).await?;
        Ok(listed.unwrap_or_default().partitions)
    }

    /// Reads up to `max` messages, and creates the subscription if it is missing. Returns `None` if
    /// the partition was deleted.
    pub async fn read(
        &self,
        of: &Partition,
        from: u64,
        max: u32,
    ) -> Result<Option<ExportResponse>> {
        answer(self.queues().await?.export(ExportRequest { from, max, ..self.request(of) })).await
    }

    /// Moves the subscription, and returns its new position.
    pub async fn hold(&self, of: &Partition, offset: u64) -> Result<Option<u64>> {
        let request = ExportRequest { hold: Some(offset), ..self.request(of) };
        Ok(answer(self.queues().await?.export(request)).await?.map(|response| response.cursor))
    }

    pub async fn schema(&self, id: u64, version: Option<u32>) -> Result<Option<GetSchemaResponse>> {
        let client = SchemasClient::new(self.channel().await?);
        let request = GetSchemaRequest { which: Some(Which::SchemaId(id)), version };
        answer(client.max_decoding_message_size(usize::MAX).get_schema(request)).await
    }

    fn request(&self, partition: &Partition) -> ExportRequest {
        let (partition, subscription) = (Some(partition.clone()), self.subscription.clone());
        ExportRequest { partition, subscription, ..ExportRequest::default() }
    }

    async fn queues(&self) -> Result<QueuesClient> {
        Ok(QueuesClient::new(self.channel().await?).max_decoding_message_size(REQUEST_LEN_MAX))
    }

    async fn channel(&self) -> Result<Channel> {
        let channel = self.channel.get_or_try_init(|| self.connector.connect(&self.address)).await;
        channel.cloned().map_err(|error| match error {
            ConnectError::Unreachable { .. } => Error::Unavailable(error.to_string()),
            _ => Error::Refused(error.to_string()),
        })
    }
}

fn read_file(key: &str, path: &Path) -> std::result::Result<String, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("broker.{key}: cannot read `{}`: {error}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').into())
}

/// Returns `None` for `NOT_FOUND`.
async fn answer<T>(
    call: impl Future<Output = std::result::Result<Response<T>, Status>>,
) -> Result<Option<T>> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Err(status)) if status.code() == Code::NotFound => Ok(None),
        Ok(response) => Ok(Some(response?.into_inner())),
        Err(_) => Err(Error::Unavailable(format!("broker: no answer within {CALL_TIMEOUT:?}"))),
    }
}
