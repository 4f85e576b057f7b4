//! Runs one task for each table. After a failure, the task starts over from the table's offsets.

mod attempt;
mod buffer;
mod context;
mod continuity;
mod ledger;
mod position;
mod reader;
#[cfg(test)]
mod tests;
mod versions;

use crate::broker::Broker;
use crate::catalog::Rest;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::metrics::Metrics;
use crate::table::{Destination, Key};
use attempt::{Attempt, Carried};
use context::{Context, Shared};
use danube_wire::proto::queue::Partition;
use futures::{FutureExt, StreamExt};
use ledger::{Entry, Ledger};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the tables that were not fully exported.
pub async fn run(
    config: Config,
    broker: Broker,
    metrics: &Metrics,
    once: bool,
    stop: &CancellationToken,
) -> Vec<String> {
    let ledger = Ledger(
        config.tables.iter().map(|table| Entry::new(&table.topics, &table.subscription)).collect(),
    )
    .into();
    let crowded = config.tables.iter().map(|_| Default::default()).collect();
    let shared = Arc::new(Shared {
        config,
        broker,
        once,
        stop: stop.clone(),
        ledger,
        crowded,
        started_ms: context::now_ms(),
    });
    let mut tasks = Vec::new();
    for (index, table) in shared.config.tables.iter().enumerate() {
        let name = table.ident.to_string();
        let context = Context::new(Arc::clone(&shared), index, metrics.of_table(name.clone()));
        let span = tracing::error_span!("export", table = %name);
        tasks.push((name, tokio::spawn(export(Arc::new(context)).instrument(span))));
    }
    let mut failed = Vec::new();
    for (name, task) in tasks {
        if !matches!(task.await, Ok(true)) {
            failed.push(name);
        }
    }
    failed
}

/// Exports to one table, retrying with backoff after failures. Returns `true` after a clean
/// shutdown or, with `--once`, after all messages were exported.
async fn export(context: Arc<Context>) -> bool {
    let Shared { config, once, stop, .. } = &*context.shared;
    tracing::info!(topics = context.table().topics.join(", "), "export started");
    let catalog = Arc::new(Rest::new(config, context.table().ident.clone()));
    let mut carried = Carried::default();
    let mut pause = PAUSE_MIN;
    let mut was_refused = false;
    while !stop.is_cancelled() {
        let commits = context.metrics.commits.get();
        let attempt = async {
            let Some(opened) = stop.run_until_cancelled(open(&context, &catalog)).await else {
                return Ok(());
            };
            let (partitions, to) = opened?;
            tokio::select! {
                outcome = Attempt::new(&context, &mut carried, to).run(partitions) => outcome,
                never = catalog.renew_keys() => match never {},
            }
        };
        let outcome = AssertUnwindSafe(attempt).catch_unwind().await;
        context.account(0);
        let Err(error) = outcome.unwrap_or_else(|_| Err(Error::Refused("internal error".into())))
        else {
            return !(*once && stop.is_cancelled());
        };
        context.report(&error);
        if context.metrics.commits.get() > commits || error == Error::Overtaken {
            pause = PAUSE_MIN;
            was_refused = false;
        }
        // A single refusal may be due to credentials that have just expired.
        let is_refused = matches!(error, Error::Refused(_));
        if *once && is_refused && was_refused || stop.is_cancelled() && error != Error::Overtaken {
            return false;
        }
        was_refused = is_refused;
        stop.run_until_cancelled(sleep(pause)).await;
        pause = (pause * 2).min(context.reload_interval());
    }
    !once
}

/// Subscribes to the partitions to export, then opens their Iceberg table. Subscribing first makes
/// the broker retain the messages while the Iceberg catalog is unavailable.
async fn open(context: &Context, catalog: &Arc<Rest>) -> Result<(Vec<Partition>, Destination)> {
    let partitions = context.discover().await?;
    let subscribe = |partition: Partition| async move {
        // Errors are ignored here: the partition's first regular read reports them.
        let subscription = &context.table().subscription;
        if let Ok(Some(response)) = context.shared.broker.read(&partition, subscription, 0, 0).await
        {
            context.observe(Key::of(&partition), &response);
        }
    };
    let all = futures::stream::iter(partitions.clone());
    let all = all.for_each_concurrent(reader::CALLS_IN_FLIGHT_MAX, subscribe);
    // A timeout is harmless: the first regular read of a partition also subscribes to it.
    let _ = timeout(SUBSCRIBE_TIMEOUT, all).await;
    context.measure_lag(0, |_| None);
    Ok((partitions, Destination::open(catalog.clone(), context.table().ident.name()).await?))
}
