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
use std::error::Error as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::{Code, Response, Status};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Broker {
    addresses: Vec<(String, OnceCell<Channel>)>,
    /// The index in `addresses` of the broker that currently receives the calls.
    current: AtomicUsize,
    subscription: String,
    connector: Connector,
}

impl Broker {
    /// Creates a client without connecting, and checks that the CA file and the token file are
    /// readable. The token file is read again for every call.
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
        let mut addresses = Vec::new();
        for address in config.addresses() {
            connector.check(address).map_err(|error| format!("broker: {error}"))?;
            addresses.push((address.into(), OnceCell::new()));
        }
        let subscription = config.subscription.clone();
        Ok(Broker { addresses, current: AtomicUsize::new(0), subscription, connector })
    }

    pub async fn partitions(&self, topic: &str) -> Result<Vec<Partition>> {
        let request = ListPartitionsRequest { topic: topic.into() };
        let listed = self.call(|to| async { queues(to).list_partitions(request).await }).await?;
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
        self.export(ExportRequest { from, max, ..self.request(of) }).await
    }

    /// Moves the exporter's subscription on a partition to `offset`, or to the nearest stored
    /// offset. Returns the new position, or `None` if the partition was deleted.
    pub async fn hold(&self, of: &Partition, offset: u64) -> Result<Option<u64>> {
        let request = ExportRequest { hold: Some(offset), ..self.request(of) };
        Ok(self.export(request).await?.map(|response| response.cursor))
    }

    pub async fn schema(&self, id: u64, version: Option<u32>) -> Result<Option<GetSchemaResponse>> {
        let client = |to| SchemasClient::new(to).max_decoding_message_size(usize::MAX);
        let request = GetSchemaRequest { which: Some(Which::SchemaId(id)), version };
        self.call(|to| async move { client(to).get_schema(request).await }).await
    }

    fn request(&self, partition: &Partition) -> ExportRequest {
        let partition = Some(partition.clone());
        let subscription = self.subscription.clone();
        ExportRequest { partition, subscription, ..ExportRequest::default() }
    }

    async fn export(&self, request: ExportRequest) -> Result<Option<ExportResponse>> {
        self.call(|to| async { queues(to).export(request).await }).await
    }

    /// Sends an RPC to the current broker, and maps `NOT_FOUND` to `None`. If that broker does not
    /// answer, later calls go to the next configured address.
    async fn call<T, F>(&self, send: impl FnOnce(Channel) -> F) -> Result<Option<T>>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let at = self.current.load(Relaxed);
        let (address, channel) = &self.addresses[at];
        let error = match channel.get_or_try_init(|| self.connector.connect(address)).await {
            Ok(channel) => match tokio::time::timeout(CALL_TIMEOUT, send(channel.clone())).await {
                Ok(Ok(response)) => return Ok(Some(response.into_inner())),
                Ok(Err(status)) if status.code() == Code::NotFound => return Ok(None),
                // Only transport errors have a `source`, so the broker itself sent this status.
                Ok(Err(status)) if status.source().is_none() => return Err(status.into()),
                Ok(Err(status)) => status.into(),
                Err(_) => Error::Unavailable(format!("broker: no answer within {CALL_TIMEOUT:?}")),
            },
            Err(error @ ConnectError::Unreachable { .. }) => Error::Unavailable(error.to_string()),
            Err(error) => Error::Refused(error.to_string()),
        };
        // Of the calls that fail together, only the first moves on.
        let _ =
            self.current.compare_exchange(at, (at + 1) % self.addresses.len(), Relaxed, Relaxed);
        Err(error)
    }
}

fn queues(channel: Channel) -> QueuesClient {
    QueuesClient::new(channel).max_decoding_message_size(REQUEST_LEN_MAX)
}

fn read_file(key: &str, path: &Path) -> std::result::Result<String, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("broker.{key}: cannot read `{}`: {error}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').into())
}
