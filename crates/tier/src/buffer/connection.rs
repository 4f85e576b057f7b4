//! Connects to the servers of a write buffer and learns their role and eviction policy.

use super::keys::ValkeyKeys;
use super::{ValkeyBuffer, WriteBufferError};
use futures::future::BoxFuture;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue, InfoDict,
    IntoConnectionInfo, Pipeline, RedisError, Value, cmd, from_redis_value_ref,
};
use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

/// Timeout for connecting to a Valkey server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a Valkey response, in addition to the replication timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Warning for a server that reveals its eviction policy by neither `INFO` nor `CONFIG GET`.
pub(super) const UNKNOWN_POLICY: &str = "cannot read the write buffer's maxmemory-policy; make \
                                         sure that it is noeviction, or allow the command INFO";

/// A server's part in Valkey replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Primary,
    /// A replica that may be receiving writes from its primary.
    Replica,
    /// A replica that reports having no connection to its primary.
    DetachedReplica,
}

/// An endpoint that cannot be used.
#[derive(Debug, Clone)]
pub(super) struct UnreachableServer {
    /// Host and port, without credentials.
    pub address: String,
    pub cause: String,
    /// Whether the connection was refused. After any other error the server may still be running.
    pub is_stopped: bool,
}

impl UnreachableServer {
    fn new(address: impl fmt::Display, error: &RedisError) -> UnreachableServer {
        UnreachableServer {
            address: address.to_string(),
            cause: error.to_string(),
            is_stopped: error.is_connection_refusal(),
        }
    }
}

impl fmt::Display for UnreachableServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.cause)
    }
}

/// A connection to one Valkey server.
pub(super) struct Server {
    connection: MultiplexedConnection,
    /// Host and port, without credentials.
    pub address: String,
    pub role: Role,
}

impl Server {
    /// Connects to `endpoint`. In Valkey Cluster, follows its redirection to the primary that
    /// serves `keys`.
    pub async fn connect(
        buffer: &ValkeyBuffer,
        endpoint: &str,
        keys: &ValkeyKeys,
    ) -> Result<Server, UnreachableServer> {
        let info = endpoint.into_connection_info();
        let info = info.map_err(|error| UnreachableServer::new("invalid endpoint", &error))?;
        let mut server = Server::connect_directly(buffer, info.clone()).await?;
        let probe = server.connection_query::<()>(cmd("EXISTS").arg(keys.fence())).await;
        // Any other error recurs with the next command, where it is classified.
        let moved = probe.err().filter(|error| error.code() == Some("MOVED"));
        match moved.and_then(|error| redirect(info.addr(), error.redirect_node()?.0)) {
            Some(address) => Server::connect_directly(buffer, info.set_addr(address)).await,
            None => Ok(server),
        }
    }

    fn connect_directly(
        buffer: &ValkeyBuffer,
        info: ConnectionInfo,
    ) -> BoxFuture<'_, Result<Server, UnreachableServer>> {
        Box::pin(async move {
            let config = AsyncConnectionConfig::new()
                .set_connection_timeout(Some(CONNECT_TIMEOUT))
                .set_response_timeout(Some(RESPONSE_TIMEOUT + buffer.replication_timeout));
            let address = info.addr().to_string();
            let opened = async {
                let client = Client::open(info)?;
                let mut connection =
                    client.get_multiplexed_async_connection_with_config(&config).await?;
                Ok((read_role(&mut connection).await?, connection))
            };
            match opened.await {
                Ok((role, connection)) => Ok(Server { connection, address, role }),
                Err(error) => Err(UnreachableServer::new(address, &error)),
            }
        })
    }

    async fn connection_query<T: FromRedisValue>(
        &mut self,
        command: &Cmd,
    ) -> Result<T, RedisError> {
        command.query_async(&mut self.connection).await
    }

    pub async fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, WriteBufferError> {
        Ok(self.connection_query(command).await?)
    }

    /// Sends the commands of a non-empty pipeline in one round trip.
    pub async fn query_all<T: FromRedisValue>(
        &mut self,
        commands: &Pipeline,
    ) -> Result<Vec<T>, WriteBufferError> {
        Ok(commands.query_async(&mut self.connection).await?)
    }

    /// Waits for replicas to confirm this connection's writes, and returns how many did.
    pub async fn wait_for_replicas(
        &mut self,
        buffer: &ValkeyBuffer,
    ) -> Result<u32, WriteBufferError> {
        if buffer.replicas == 0 {
            return Ok(0);
        }
        let timeout_ms = u64::try_from(buffer.replication_timeout.as_millis()).unwrap_or(u64::MAX);
        self.query(cmd("WAIT").arg(buffer.replicas).arg(timeout_ms.max(1))).await
    }

    /// Waits for replicas to confirm this connection's writes. Too few confirmations are an error
    /// only with `fails_closed`.
    pub async fn require_replicas(
        &mut self,
        buffer: &ValkeyBuffer,
    ) -> Result<(), WriteBufferError> {
        let confirmed = self.wait_for_replicas(buffer).await?;
        let required = buffer.guaranteed_replicas();
        if confirmed < required {
            return Err(WriteBufferError::TooFewReplicas { confirmed, required });
        }
        Ok(())
    }

    /// Returns the server's `maxmemory-policy`, or `None` if it does not reveal it. Managed servers
    /// often disable `CONFIG`, and an ACL may deny both commands.
    pub async fn eviction_policy(&mut self) -> Option<String> {
        let info = self.query::<InfoDict>(cmd("INFO").arg("memory")).await;
        if let Some(policy) = info.ok().and_then(|info| info.get("maxmemory_policy")) {
            return Some(policy);
        }
        const NAME: &str = "maxmemory-policy";
        self.query::<HashMap<String, String>>(cmd("CONFIG").arg("GET").arg(NAME))
            .await
            .ok()?
            .remove(NAME)
    }
}

/// Fails unless `policy` keeps keys when the server is full.
pub(super) fn require_no_eviction(policy: String) -> Result<(), WriteBufferError> {
    match policy.as_str() {
        "noeviction" => Ok(()),
        _ => Err(WriteBufferError::EvictionEnabled(policy)),
    }
}

/// Connects to a write buffer's primaries one after the other. There can be several: a failed
/// primary may return after its replica was promoted.
pub(super) struct PrimarySearch<'a> {
    buffer: &'a ValkeyBuffer,
    keys: &'a ValkeyKeys,
    endpoints: std::slice::Iter<'a, String>,
    skipped: Vec<String>,
    first_error: Option<WriteBufferError>,
}

impl<'a> PrimarySearch<'a> {
    pub fn new(buffer: &'a ValkeyBuffer, keys: &'a ValkeyKeys) -> PrimarySearch<'a> {
        let endpoints = buffer.endpoints.iter();
        PrimarySearch { buffer, keys, endpoints, skipped: Vec::new(), first_error: None }
    }

    pub async fn next(&mut self) -> Option<Server> {
        for endpoint in &mut self.endpoints {
            match Server::connect(self.buffer, endpoint, self.keys).await {
                Ok(server) if server.role == Role::Primary => return Some(server),
                Ok(server) => self.skipped.push(format!("{}: not a primary", server.address)),
                Err(unreachable) => self.skipped.push(unreachable.to_string()),
            }
        }
        None
    }

    /// Records why the last primary cannot be used.
    pub fn reject(&mut self, error: WriteBufferError) {
        self.first_error.get_or_insert(error);
    }

    /// Returns why the first primary was rejected, or else why none was found.
    pub fn into_error(self) -> WriteBufferError {
        self.first_error.unwrap_or_else(|| WriteBufferError::Unreachable(self.skipped.join("; ")))
    }
}

async fn read_role(connection: &mut MultiplexedConnection) -> Result<Role, RedisError> {
    let text = |value: Option<&Value>| from_redis_value_ref::<String>(value?).ok();
    match cmd("ROLE").query_async::<Vec<Value>>(connection).await {
        Ok(reply) => Ok(parse_role(text(reply.first()).as_deref(), text(reply.get(3)).as_deref())),
        Err(error) if error.code().is_none() => Err(error),
        // `ROLE` is in the ACL category `@dangerous`. Every user may send `HELLO`, but its reply
        // lacks the state of the replication link.
        Err(_) => {
            let reply: HashMap<String, Value> = cmd("HELLO").query_async(connection).await?;
            Ok(parse_role(text(reply.get("role")).as_deref(), None))
        }
    }
}

fn parse_role(role: Option<&str>, link_state: Option<&str>) -> Role {
    match (role, link_state) {
        (Some("master" | "primary"), _) => Role::Primary,
        (_, Some("connect" | "connecting")) => Role::DetachedReplica,
        _ => Role::Replica,
    }
}

/// Returns `from` with the host and port of a `MOVED` reply, keeping its TLS settings. An empty
/// host means the same host.
fn redirect(from: &ConnectionAddr, target: &str) -> Option<ConnectionAddr> {
    let (new_host, new_port) = target.rsplit_once(':')?;
    let mut address = from.clone();
    let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) =
        &mut address
    else {
        return None;
    };
    *port = new_port.parse().ok()?;
    if !new_host.is_empty() {
        new_host.clone_into(host);
    }
    Some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_detached_only_if_it_says_so() {
        assert_eq!(parse_role(Some("master"), None), Role::Primary);
        assert_eq!(parse_role(Some("slave"), Some("connect")), Role::DetachedReplica);
        for link_state in [Some("connected"), Some("sync"), Some("handshake"), None] {
            assert_eq!(parse_role(Some("slave"), link_state), Role::Replica);
        }
    }

    #[test]
    fn redirection_keeps_tls_and_defaults_to_the_same_host() {
        let info = "rediss://localhost:1".into_connection_info().expect("a URL");
        for (target, expected) in
            [("127.0.0.1:2", "127.0.0.1:2"), (":2", "localhost:2"), ("::1:2", "::1:2")]
        {
            let address = redirect(info.addr(), target).expect("an address");
            assert!(matches!(address, ConnectionAddr::TcpTls { .. }));
            assert_eq!(address.to_string(), expected);
        }
        assert!(redirect(info.addr(), "localhost").is_none());
    }
}
