//! A connection to a broker's admin endpoint, with typed clients for its gRPC services.
//!
//! The connection opens on the first request, so that invalid arguments are reported before
//! connection errors. All later requests share it.

use crate::channel;
use crate::error::OpError;
use danube_catalog::access::Permission;
use danube_wire::connect::{self, Channel, Credentials, Token};
use danube_wire::proto::control::WhoAmIRequest;
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::danube_admin::broker_admin_client::BrokerAdminClient;
use danube_wire::proto::danube_admin::cluster_admin_client::ClusterAdminClient;
use danube_wire::proto::danube_admin::namespace_admin_client::NamespaceAdminClient;
use danube_wire::proto::danube_admin::security_admin_client::SecurityAdminClient;
use danube_wire::proto::danube_admin::topic_admin_client::TopicAdminClient;
use danube_wire::proto::danube_schema::schema_registry_client::SchemaRegistryClient;
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::task::tasks_client::TasksClient;
use tokio::sync::OnceCell;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, transport};

/// Maximum size of a response in bytes, large enough to peek at messages of any size.
const RESPONSE_LEN_MAX: usize = 64 << 20;

/// Request header that names the user or tool that makes a change.
const ACTOR_HEADER: &str = "x-danube-actor";

/// A lazily opened connection to a broker's admin endpoint.
#[derive(Debug, Default)]
pub struct AdminClient {
    /// The broker's address; `None` for an in-process client.
    endpoint: Option<String>,
    credentials: Credentials,
    /// Name of the user or tool that the broker records in its change histories.
    actor: Option<MetadataValue<Ascii>>,
    channel: OnceCell<Channel>,
}

impl AdminClient {
    /// Creates a client for the broker at `endpoint`, without connecting yet.
    pub fn new(endpoint: String, credentials: Credentials) -> AdminClient {
        AdminClient { endpoint: Some(endpoint), credentials, ..AdminClient::default() }
    }

    /// Creates a client over an in-process `channel`, authenticated with `token`.
    pub fn in_process(channel: transport::Channel, token: Option<&str>) -> AdminClient {
        let channel = connect::over(channel, token.map(Token::fixed));
        AdminClient { channel: OnceCell::new_with(Some(channel)), ..AdminClient::default() }
    }

    /// Sets the actor name that the broker records for changes. An empty name, or one that is not a
    /// valid header value, is ignored.
    #[must_use]
    pub fn acting_as(self, name: &str) -> AdminClient {
        AdminClient { actor: name.parse().ok().filter(|_| !name.is_empty()), ..self }
    }

    /// Wraps `message` in a request that carries the actor header.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(actor) = &self.actor {
            request.metadata_mut().insert(ACTOR_HEADER, actor.clone());
        }
        request
    }

    /// Returns the connection to the broker, opening it on first use.
    pub(crate) async fn channel(&self) -> Result<Channel, OpError> {
        let endpoint = self.endpoint.as_deref().unwrap_or_default();
        self.channel
            .get_or_try_init(|| channel::connect(endpoint, &self.credentials))
            .await
            .cloned()
    }

    /// Connects to another broker of the same cluster at its advertised `url`. An in-process
    /// client returns its own channel instead.
    pub(crate) async fn channel_to(&self, url: &str) -> Result<Channel, OpError> {
        match &self.endpoint {
            Some(endpoint) => {
                channel::connect(url, &self.credentials.clone().beyond(endpoint)).await
            }
            None => self.channel().await,
        }
    }

    /// Returns a client for the native `Control` admin service.
    ///
    /// # Errors
    /// As [`channel::connect`].
    pub async fn control(&self) -> Result<ControlClient, OpError> {
        Ok(ControlClient::new(self.channel().await?).max_decoding_message_size(RESPONSE_LEN_MAX))
    }

    /// Returns a client for the queue service.
    pub async fn queues(&self) -> Result<QueuesClient, OpError> {
        Ok(QueuesClient::new(self.channel().await?).max_decoding_message_size(RESPONSE_LEN_MAX))
    }

    /// Returns a client for the task service.
    pub async fn tasks(&self) -> Result<TasksClient, OpError> {
        Ok(TasksClient::new(self.channel().await?).max_decoding_message_size(RESPONSE_LEN_MAX))
    }

    /// Returns a client for the topic admin service of the upstream-compatible API.
    pub async fn topics(&self) -> Result<TopicAdminClient, OpError> {
        Ok(TopicAdminClient::new(self.channel().await?))
    }

    /// Returns a client for the schema registry of the upstream-compatible API.
    pub async fn schemas(&self) -> Result<SchemaRegistryClient, OpError> {
        let client = SchemaRegistryClient::new(self.channel().await?);
        Ok(client.max_decoding_message_size(RESPONSE_LEN_MAX))
    }

    /// Returns a client for the namespace admin service of the upstream-compatible API.
    pub async fn namespaces(&self) -> Result<NamespaceAdminClient, OpError> {
        Ok(NamespaceAdminClient::new(self.channel().await?))
    }

    /// Returns a client for the cluster admin service of the upstream-compatible API.
    pub async fn cluster(&self) -> Result<ClusterAdminClient, OpError> {
        Ok(ClusterAdminClient::new(self.channel().await?))
    }

    /// Returns a client for the broker admin service of the upstream-compatible API.
    pub async fn brokers(&self) -> Result<BrokerAdminClient, OpError> {
        Ok(BrokerAdminClient::new(self.channel().await?))
    }

    /// Returns a client for the upstream-compatible API's service for roles, bindings and tokens.
    ///
    /// # Errors
    /// As [`channel::connect`].
    pub async fn security(&self) -> Result<SecurityAdminClient, OpError> {
        let client = SecurityAdminClient::new(self.channel().await?);
        Ok(client.max_decoding_message_size(RESPONSE_LEN_MAX))
    }

    /// Returns whether the caller is known to have `permission` on no resource. An optional call
    /// that needs it is then left out, because the audit log would record its denial.
    pub(crate) async fn lacks_everywhere(&self, permission: Permission) -> bool {
        let Ok(mut control) = self.control().await else { return false };
        let response = channel::call(control.who_am_i(self.request(WhoAmIRequest {}))).await;
        response.is_ok_and(|caller| {
            let mut granted = caller.grants.iter().flat_map(|grant| &grant.permissions);
            caller.principal.is_some()
                && !caller.may_do_everything
                && !granted.any(|name| name == permission.as_str())
        })
    }
}
