//! Tells the other brokers which workers pull tasks through this broker.
//!
//! A worker of a pattern or a partitioned topic sends no pull requests while it is fully busy. Only
//! the brokers that hold its leases then know that it is alive, yet the others must count it as a
//! consumer too.

use super::Gateway;
use danube_broker_access::pull_source::PullSource;
use danube_broker_access::workers::{PullConsumer, REPORT_VALID_MS};
use danube_catalog::security::Principal;
use danube_core::{Fault, NodeId, SubscriptionName};
use danube_wire::peer::{PullerReport, ReportedPuller};
use danube_wire::unary::Message;
use futures::future::join_all;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The interval at which a changed set of workers is reported.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an unchanged set of workers is reported again, and the timeout of a
/// report.
const REPEAT_INTERVAL: Duration = Duration::from_millis(REPORT_VALID_MS / 3);

/// Reports this broker's pulling workers to the other brokers until the future is dropped. A broker
/// that has none to report sends nothing.
pub async fn keep_reporting(gateway: Arc<Gateway>) {
    let mut reported = HashSet::new();
    let mut repeat_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let current = shared_pullers(&gateway);
        if current != reported || (!current.is_empty() && Instant::now() >= repeat_at) {
            repeat_at = Instant::now() + REPEAT_INTERVAL;
            // A lost report is harmless: the receiving broker gets the next one, or its stale list
            // of workers expires.
            let _ = timeout(REPEAT_INTERVAL, send(&gateway, &current)).await;
            reported = current;
        }
    }
}

/// Returns the live workers of this broker whose topics other brokers may own.
fn shared_pullers(gateway: &Gateway) -> HashSet<Arc<PullConsumer>> {
    let view = gateway.catalog.view();
    let is_local = |source: &PullSource| match source {
        PullSource::Topic(name) => {
            view.topic(name).is_some_and(|topic| topic.owner == gateway.catalog.node())
        }
        PullSource::Pattern(_) => false,
    };
    let pullers = gateway.access.workers().pullers();
    let consumers = pullers.iter().map(|puller| &puller.consumer);
    consumers.filter(|consumer| !is_local(&consumer.source)).cloned().collect()
}

async fn send(gateway: &Gateway, consumers: &HashSet<Arc<PullConsumer>>) {
    let node = gateway.catalog.node();
    let pullers = consumers.iter().map(|consumer| encode(consumer)).collect();
    let report = PullerReport { broker_id: node.0, pullers };
    let brokers: Vec<NodeId> = gateway.catalog.view().brokers().map(|(id, _)| id).collect();
    let mut calls = Vec::new();
    for broker in brokers.into_iter().filter(|broker| *broker != node) {
        let report = report.clone();
        let bytes = report.encoded_len();
        calls.push(gateway.peers.call_with_messages(broker, bytes, |mut peer| async move {
            peer.report_pullers(report).await
        }));
    }
    join_all(calls).await;
}

/// Stores another broker's report.
pub(crate) fn receive(gateway: &Gateway, report: PullerReport) -> Result<(), Fault> {
    let broker = NodeId(report.broker_id);
    if gateway.catalog.view().broker(broker).is_none() {
        return Err(Fault::retry(format!("broker {broker} is not known as a member yet")));
    }
    let consumers = report.pullers.into_iter().map(|puller| decode(puller).map(Arc::new));
    gateway.access.workers().set_report(broker, consumers.collect::<Result<_, _>>()?);
    Ok(())
}

fn encode(consumer: &PullConsumer) -> ReportedPuller {
    ReportedPuller {
        source: consumer.source.to_string(),
        subscription: consumer.subscription.to_string(),
        principal: consumer.principal.as_ref().map(ToString::to_string).unwrap_or_default(),
        identity: consumer.identity.clone(),
        name: consumer.name.clone(),
    }
}

fn decode(puller: ReportedPuller) -> Result<PullConsumer, Fault> {
    let principal = Some(puller.principal.as_str()).filter(|text| !text.is_empty());
    Ok(PullConsumer {
        source: PullSource::parse(&puller.source)?,
        subscription: SubscriptionName::parse(&puller.subscription)?,
        principal: principal.map(Principal::parse).transpose()?,
        identity: puller.identity,
        name: puller.name,
    })
}
