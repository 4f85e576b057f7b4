//! `brokers connections`: lists the clients connected to a broker.

use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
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
    #[arg(long, value_name = "COUNT", default_value_t = LIMIT_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: u32,
}

/// The client connections of a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Connected {
    /// Sorted by messages in flight (most first), then by connection time (oldest first).
    connections: Vec<One>,
    /// Number of matching connections, including those beyond the limit.
    total: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct One {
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
    consumes: Vec<Consumed>,
    /// Total number of subscriptions that the client consumes.
    consumes_total: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Consumed {
    topic: String,
    subscription: String,
}

impl Operation for Connections {
    type Output = Connected;
    const SPEC: Spec = Spec {
        path: ("brokers", "connections"),
        access: access::of("/danube.control.v1.Control/ListConnections"),
        effect: Effect::Read,
        example: "--topic /default/jobs",
    };

    async fn run(self, session: &Session) -> Result<Connected, OpError> {
        let topic = self.topic.as_deref().map(topic_name).transpose()?;
        let topic = topic.map(|topic| topic.to_string());
        let request = ListConnectionsRequest { topic, limit: self.limit };
        let mut control = session.control().await?;
        let answer = call(control.list_connections(request)).await;
        let answer =
            answer.map_err(|status| channel::error("failed to list connections", &status))?;
        let connections = answer.connections.into_iter().map(One::from).collect();
        Ok(Connected { connections, total: answer.total })
    }
}

impl From<Connection> for One {
    fn from(wire: Connection) -> One {
        let consumes = wire.consumes.into_iter();
        let consumes =
            consumes.map(|known| Consumed { topic: known.topic, subscription: known.subscription });
        One {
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

impl Output for Connected {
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
        for one in &self.connections {
            let consumes = one.consumes.iter();
            let consumes =
                consumes.map(|known| format!("{} of {}", known.subscription, known.topic));
            table.row([
                one.address.clone(),
                or_none(&one.principal),
                time(one.since),
                or_none(&one.wire),
                or_none(&one_line(&one.client)),
                one.in_flight.to_string(),
                some_of(one.publishes.clone(), one.publishes_total),
                some_of(consumes.collect(), one.consumes_total),
            ]);
        }
        table.render()
    }

    fn notes(&self) -> Vec<String> {
        let (told, total) = (self.connections.len() as u64, self.total);
        let more = format!("{told} of {total} connections are shown; --limit shows more");
        (told < total).then_some(more).into_iter().collect()
    }
}

fn or_none(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

fn some_of(named: Vec<String>, total: u64) -> String {
    match total.saturating_sub(named.len() as u64) {
        0 => or_none(&named.join(", ")),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::control;
    use expect_test::expect;

    #[test]
    fn what_is_not_named_is_counted() {
        let worker = One::from(Connection {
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
        let silent =
            One::from(Connection { address: "10.0.0.8:1".into(), ..Connection::default() });
        let connected = Connected { connections: vec![worker, silent], total: 9 };
        expect![[r#"
            FROM           AS      SINCE                     WIRE    CLIENT        HOLDS  PUBLISHES TO  CONSUMES
            10.0.0.7:4711  worker  2026-11-30T12:00:00.250Z  native  tonic/0.14\n  12     -             workers of /default/jobs and 2 more
            10.0.0.8:1     -       1970-01-01T00:00:00.000Z  -       -             0      -             -"#]].assert_eq(&connected.text());
        expect!["2 of 9 connections are shown; --limit shows more"]
            .assert_eq(&connected.notes().join("\n"));
    }
}
