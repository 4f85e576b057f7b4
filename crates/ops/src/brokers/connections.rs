//! `brokers connections`: lists the clients connected to a broker.

use crate::admin_client::AdminClient;
use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{Table, one_line, time};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{Connection, ListConnectionsRequest};
use schemars::JsonSchema;
use serde::Serialize;

const LIMIT_DEFAULT: u32 = 100;

/// List the clients connected to this broker, those with the most messages in flight first
#[derive(Debug, clap::Args)]
pub struct Connections {
    /// Show only clients that publish to or consume from this topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Maximum number of connections to show
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = LIMIT_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=1_000)
    )]
    limit: u32,
}

/// The client connections of a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ConnectionList {
    /// Sorted by messages in flight (most first), then by connection time (oldest first).
    connections: Vec<ClientConnection>,
    /// Number of matching connections, including those beyond the limit.
    total: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ClientConnection {
    /// Remote address and port.
    address: String,
    /// The name that the client reports for itself; empty if it reports none.
    client: String,
    /// Protocol in use: `native`, `compatible`, `administration` or `http`. Empty before the first
    /// call.
    wire: String,
    /// The principal in the client's token; empty if authentication is off.
    principal: String,
    /// When the client connected, in milliseconds since the Unix epoch.
    since: u64,
    /// Messages delivered to the client and not yet acknowledged. Up to about a second out of date.
    in_flight: u64,
    /// Topics that the client publishes to; may be truncated.
    publishes: Vec<String>,
    /// Total number of topics that the client publishes to.
    publishes_total: u64,
    /// Subscriptions that the client consumes; may be truncated.
    consumes: Vec<ConsumedSubscription>,
    /// Total number of subscriptions that the client consumes.
    consumes_total: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ConsumedSubscription {
    topic: String,
    subscription: String,
}

impl Operation for Connections {
    type Output = ConnectionList;
    const SPEC: Spec = Spec {
        path: ("brokers", "connections"),
        access: access::of("/danube.control.v1.Control/ListConnections"),
        effect: Effect::Read,
        example: "--topic /default/jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<ConnectionList, OpError> {
        let topic = self.topic.as_deref().map(topic_name).transpose()?;
        let topic = topic.map(|topic| topic.to_string());
        let request = ListConnectionsRequest { topic, limit: self.limit };
        let mut control = admin.control().await?;
        let response = call(control.list_connections(request)).await;
        let response =
            response.map_err(|status| channel::error("failed to list connections", &status))?;
        let connections = response.connections.into_iter().map(ClientConnection::from).collect();
        Ok(ConnectionList { connections, total: response.total })
    }
}

impl From<Connection> for ClientConnection {
    fn from(wire: Connection) -> ClientConnection {
        let consumes = wire.consumes.into_iter();
        let consumes = consumes.map(|consumed| ConsumedSubscription {
            topic: consumed.topic,
            subscription: consumed.subscription,
        });
        ClientConnection {
            address: wire.address,
            client: wire.client,
            wire: wire.wire,
            principal: wire.principal,
            since: wire.since,
            in_flight: wire.in_flight,
            publishes: wire.publishes,
            publishes_total: wire.publishes_total,
            consumes: consumes.collect(),
            consumes_total: wire.consumes_total,
        }
    }
}

impl Output for ConnectionList {
    fn text(&self) -> String {
        let mut table = Table::new(&[
            "FROM",
            "PRINCIPAL",
            "SINCE",
            "PROTOCOL",
            "CLIENT",
            "IN FLIGHT",
            "PUBLISHES TO",
            "CONSUMES",
        ]);
        for connection in &self.connections {
            let consumes = connection.consumes.iter();
            let consumes =
                consumes.map(|consumed| format!("{} of {}", consumed.subscription, consumed.topic));
            table.row([
                connection.address.clone(),
                or_dash(&connection.principal),
                time(connection.since),
                or_dash(&connection.wire),
                or_dash(&one_line(&connection.client)),
                connection.in_flight.to_string(),
                join_truncated(connection.publishes.clone(), connection.publishes_total),
                join_truncated(consumes.collect(), connection.consumes_total),
            ]);
        }
        table.render()
    }

    fn notes(&self) -> Vec<String> {
        let shown = self.connections.len() as u64;
        let total = self.total;
        let more = format!("{shown} of {total} connections are shown; --limit shows more");
        (shown < total).then_some(more).into_iter().collect()
    }
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

fn join_truncated(names: Vec<String>, total: u64) -> String {
    match total.saturating_sub(names.len() as u64) {
        0 => or_dash(&names.join(", ")),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::control;
    use expect_test::expect;

    #[test]
    fn truncated_lists_show_the_remaining_count() {
        let worker = ClientConnection::from(Connection {
            address: "10.0.0.7:4711".into(),
            client: "tonic/0.14\n".into(),
            wire: "native".into(),
            principal: "worker".into(),
            since: 1_796_040_000_250,
            in_flight: 12,
            consumes: vec![control::Consumed {
                topic: "/default/jobs".into(),
                subscription: "workers".into(),
            }],
            consumes_total: 3,
            ..Connection::default()
        });
        let silent = ClientConnection::from(Connection {
            address: "10.0.0.8:1".into(),
            ..Connection::default()
        });
        let connected = ConnectionList { connections: vec![worker, silent], total: 9 };
        expect![[r#"
            FROM           PRINCIPAL  SINCE                     PROTOCOL  CLIENT        IN FLIGHT  PUBLISHES TO  CONSUMES
            10.0.0.7:4711  worker     2026-11-30T12:00:00.250Z  native    tonic/0.14\n  12         -             workers of /default/jobs and 2 more
            10.0.0.8:1     -          1970-01-01T00:00:00.000Z  -         -             0          -             -"#]].assert_eq(&connected.text());
        expect!["2 of 9 connections are shown; --limit shows more"]
            .assert_eq(&connected.notes().join("\n"));
    }
}
