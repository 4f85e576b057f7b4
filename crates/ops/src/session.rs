//! A broker's admin port, for as long as one call or one program needs it.
//!
//! Law: nothing is connected before the first request is ready, so that wrong arguments are told
//! first; then one connection serves them all.

use crate::channel;
use crate::error::{ErrorKind, OpError};
use danube_wire::connect::{self, Channel, Credentials, Token};
use danube_wire::proto::control::WhoAmIRequest;
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::danube_admin::broker_admin_client::BrokerAdminClient;
use danube_wire::proto::danube_admin::cluster_admin_client::ClusterAdminClient;
use danube_wire::proto::danube_admin::namespace_admin_client::NamespaceAdminClient;
use danube_wire::proto::danube_admin::security_admin_client::SecurityAdminClient;
use danube_wire::proto::danube_admin::topic_admin_client::TopicAdminClient;
use danube_wire::proto::danube_schema::schema_registry_client::SchemaRegistryClient;
use danube_wire::proto::task::tasks_client::TasksClient;
use std::sync::OnceLock;
use tokio::sync::OnceCell;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, transport};

/// Bytes of one answer: a peek at messages of any size.
const ANSWER_LEN_MAX: usize = 64 << 20;

/// In which a broker reads who asks.
const ACTOR_HEADER: &str = "x-danube-actor";

/// A broker's admin port.
#[derive(Debug, Default)]
pub struct Session {
    /// `None` for who is in the broker's own process.
    endpoint: Option<String>,
    /// The address to try if `endpoint` does not serve administration.
    fallback: Option<String>,
    /// Set to `fallback` once the connection goes there.
    fallback_in_use: OnceLock<String>,
    credentials: Credentials,
    /// Who uses it, for the histories that brokers keep.
    actor: Option<MetadataValue<Ascii>>,
    channel: OnceCell<Channel>,
}

impl Session {
    /// The admin port at `endpoint`, for whom `credentials` name; nothing is connected yet.
    pub fn new(endpoint: String, credentials: Credentials) -> Session {
        Session { endpoint: Some(endpoint), credentials, ..Session::default() }
    }

    /// The broker at the other end of `channel`, for whom `token` names.
    pub fn inside(channel: transport::Channel, token: Option<&str>) -> Session {
        let channel = connect::over(channel, token.map(Token::fixed));
        Session { channel: OnceCell::new_with(Some(channel)), ..Session::default() }
    }

    /// Connects to `fallback` instead if the endpoint is unreachable or serves only clients.
    #[must_use]
    pub fn with_fallback(self, fallback: &str) -> Session {
        Session { fallback: Some(fallback.to_owned()), ..self }
    }

    /// Returns the fallback address if the session is connected to it.
    pub fn fallback_in_use(&self) -> Option<&str> {
        self.fallback_in_use.get().map(String::as_str)
    }

    /// Says who uses it; a name that no header can carry is left out.
    #[must_use]
    pub fn acting_as(self, name: &str) -> Session {
        Session { actor: name.parse().ok().filter(|_| !name.is_empty()), ..self }
    }

    /// A request that says who asks.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(actor) = &self.actor {
            request.metadata_mut().insert(ACTOR_HEADER, actor.clone());
        }
        request
    }

    /// The connection to the broker that is asked.
    pub(crate) async fn channel(&self) -> Result<Channel, OpError> {
        self.channel.get_or_try_init(|| self.connect()).await.cloned()
    }

    /// Connects to the endpoint or to the fallback. If neither works, the error is the endpoint's.
    async fn connect(&self) -> Result<Channel, OpError> {
        let endpoint = self.endpoint.as_deref().unwrap_or_default();
        let first = channel::connect(endpoint, &self.credentials).await;
        let Some(fallback) = &self.fallback else { return first };
        let is_useless = match &first {
            Ok(channel) => !serves_administration(channel.clone()).await,
            Err(error) => error.kind == ErrorKind::Unreachable,
        };
        // The port is popular with other gRPC servers, so accepting a connection is not enough.
        if is_useless
            && let Ok(second) = channel::connect(fallback, &self.credentials).await
            && serves_administration(second.clone()).await
        {
            self.fallback_in_use.get_or_init(|| fallback.clone());
            return Ok(second);
        }
        first
    }

    /// A connection to another broker of the same cluster, where this one says that it is. From inside one,
    /// that is the one there is.
    pub(crate) async fn channel_to(&self, url: &str) -> Result<Channel, OpError> {
        match &self.endpoint {
            Some(endpoint) => {
                channel::connect(url, &self.credentials.clone().beyond(endpoint)).await
            }
            None => self.channel().await,
        }
    }

    /// The product's own operators' service.
    ///
    /// # Errors
    /// As [`channel::connect`]; so for the others.
    pub async fn control(&self) -> Result<ControlClient, OpError> {
        Ok(ControlClient::new(self.channel().await?).max_decoding_message_size(ANSWER_LEN_MAX))
    }

    /// The service for tasks.
    pub async fn tasks(&self) -> Result<TasksClient, OpError> {
        Ok(TasksClient::new(self.channel().await?).max_decoding_message_size(ANSWER_LEN_MAX))
    }

    /// The compatible topic service.
    pub async fn topics(&self) -> Result<TopicAdminClient, OpError> {
        Ok(TopicAdminClient::new(self.channel().await?))
    }

    /// The compatible schema registry.
    pub async fn schemas(&self) -> Result<SchemaRegistryClient, OpError> {
        let client = SchemaRegistryClient::new(self.channel().await?);
        Ok(client.max_decoding_message_size(ANSWER_LEN_MAX))
    }

    /// The compatible namespace service.
    pub async fn namespaces(&self) -> Result<NamespaceAdminClient, OpError> {
        Ok(NamespaceAdminClient::new(self.channel().await?))
    }

    /// The compatible cluster service.
    pub async fn cluster(&self) -> Result<ClusterAdminClient, OpError> {
        Ok(ClusterAdminClient::new(self.channel().await?))
    }

    /// The compatible broker service.
    pub async fn brokers(&self) -> Result<BrokerAdminClient, OpError> {
        Ok(BrokerAdminClient::new(self.channel().await?))
    }

    /// The compatible service for roles, bindings and tokens.
    ///
    /// # Errors
    /// As [`channel::connect`].
    pub async fn security(&self) -> Result<SecurityAdminClient, OpError> {
        let client = SecurityAdminClient::new(self.channel().await?);
        Ok(client.max_decoding_message_size(ANSWER_LEN_MAX))
    }
}

/// Asks a question that every caller may ask. A refusal also shows that the service is there.
async fn serves_administration(channel: Channel) -> bool {
    let answer = channel::call(ControlClient::new(channel).who_am_i(WhoAmIRequest {})).await;
    !answer.is_err_and(|status| status.code() == Code::Unimplemented)
}
