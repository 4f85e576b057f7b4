//! Handles the HTTP route `/v1/publish`, which publishes a batch to each of several topics.
//!
//! Invariant: each topic's batch is published by a separate call to the queue service, as if it had
//! been sent to the single-topic route `:batch`.

use super::call::Call;
use super::json::messages::{
    BatchResponse, EntriesRequest, EntriesResponse, EntryResult, PublishEntry,
};
use super::publish::{self, Draft};
use super::response::json_response;
use axum::http::HeaderMap;
use axum::response::Response;
use danube_broker_access::budget::CallBudget;
use danube_broker_access::guard::CallHead;
use danube_broker_topics::in_doubt;
use danube_catalog::access::{Access, of_method};
use danube_core::Fault;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub(super) const RPC: Access = of_method("Queues", "publish");
/// Maximum number of messages in all entries of a request.
const MESSAGES_MAX: usize = 1_000;
/// How long a request waits for its remaining publishes once the first has completed.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

struct Entry {
    /// The topic name from the request, not yet validated.
    topic: String,
    draft: Draft,
}

pub(super) async fn handle(call: Call) -> Result<Response, Fault> {
    let access = &call.backend.access;
    // Before parsing, refuse a caller that may not publish to any topic. Even a small body can
    // exceed the connection's memory limit once parsed, and the response would reveal the list of
    // brokers.
    access.admit_head(&call.credentials, CallHead { call: RPC.call, topic: None }).await?;
    let entries = parse(call.body.json()?, &call.headers)?;
    let budget = CallBudget::of(access, &call.credentials)?;
    let publishes = entries.into_iter().map(|entry| publish_entry(&call, &budget, entry)).collect();
    let results = join_without_stragglers(publishes).await.into_iter().map(|result| match result {
        Ok(response) => EntryResult::Handled(response),
        Err(fault) => EntryResult::Failed { error: fault.into() },
    });
    Ok(json_response(&EntriesResponse { entries: results.collect() }))
}

async fn publish_entry(
    call: &Call,
    budget: &CallBudget,
    entry: Entry,
) -> Result<BatchResponse, Fault> {
    let _memory = budget.count_part()?;
    publish::send(call, &entry.topic, entry.draft).await.map(publish::batch_response)
}

/// Checks the form of the whole request, so that a malformed one stores nothing.
fn parse(request: EntriesRequest, headers: &HeaderMap) -> Result<Vec<Entry>, Fault> {
    let count: usize = request.entries.iter().map(|entry| entry.batch.messages.len()).sum();
    if !(1..=MESSAGES_MAX).contains(&count) {
        return Err(Fault::invalid(format!(
            "the request has {count} messages; give 1 to {MESSAGES_MAX} in all its entries"
        )));
    }
    let mut topics = BTreeSet::new();
    let mut entries = Vec::new();
    for (index, PublishEntry { topic, batch }) in request.entries.into_iter().enumerate() {
        let invalid = |why: &str| Fault::invalid(format!("`entries[{index}]`: {why}"));
        if batch.messages.is_empty() {
            return Err(invalid("the batch has no messages"));
        }
        // Entries run concurrently, so two for one topic would have no order.
        if !topics.insert(topic.clone()) {
            return Err(invalid("an earlier entry has the same topic; give each topic one batch"));
        }
        let draft = publish::from_batch(batch, headers).map_err(|fault| invalid(&fault.message))?;
        entries.push(Entry { topic, draft });
    }
    Ok(entries)
}

/// Runs `calls` concurrently, and returns their results in order. Those that still run
/// [`STRAGGLER_TIMEOUT`] after the first has ended are dropped, as if their client had
/// disconnected, and fail with `Retry`.
async fn join_without_stragglers<T>(
    calls: Vec<impl Future<Output = Result<T, Fault>>>,
) -> Vec<Result<T, Fault>> {
    let mut results: Vec<Option<Result<T, Fault>>> = calls.iter().map(|_| None).collect();
    let numbered = calls.into_iter().enumerate();
    let mut running: FuturesUnordered<_> =
        numbered.map(|(index, call)| async move { (index, call.await) }).collect();
    let mut ended = running.next().await;
    let deadline = Instant::now() + STRAGGLER_TIMEOUT;
    while let Some((index, result)) = ended {
        results[index] = Some(result);
        ended = timeout_at(deadline, running.next()).await.unwrap_or(None);
    }
    let late = || {
        Err(in_doubt::fault(format!(
            "the topic did not respond within {STRAGGLER_TIMEOUT:?} of the first entry's result"
        )))
    };
    results.into_iter().map(|result| result.unwrap_or_else(late)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::FaultKind;
    use serde_json::{Value, json};

    /// Joins calls that take these times, and returns their results and the time of the whole.
    async fn join(durations_ms: &[u64]) -> (Vec<Result<u64, FaultKind>>, u128) {
        let call = |duration_ms: u64| async move {
            tokio::time::sleep(Duration::from_millis(duration_ms)).await;
            Ok(duration_ms)
        };
        let began = Instant::now();
        let results = join_without_stragglers(durations_ms.iter().copied().map(call).collect());
        let kinds = results.await.into_iter().map(|result| result.map_err(|fault| fault.kind));
        (kinds.collect(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_waits_at_most_a_second_for_the_others() {
        assert_eq!(join(&[30, 10, 20]).await, (vec![Ok(30), Ok(10), Ok(20)], 30));
        let late = Err(FaultKind::Retry);
        assert_eq!(
            join(&[15_000, 10, 900, 1_800]).await,
            (vec![late, Ok(10), Ok(900), late], 1_010)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_are_all_slow_are_not_cut_short() {
        assert_eq!(join(&[5_000, 5_500]).await, (vec![Ok(5_000), Ok(5_500)], 5_500));
    }

    fn entry(topic: &str, messages: usize) -> Value {
        json!({"topic": topic, "batch": {"messages": vec![json!({"text": ""}); messages]}})
    }

    fn parsed(entries: &[Value]) -> Result<usize, Fault> {
        let request = crate::body::parse_json(json!({"entries": entries}).to_string().as_bytes())?;
        Ok(parse(request, &HeaderMap::new())?.len())
    }

    #[test]
    fn a_malformed_request_is_refused_whole() {
        assert_eq!(parsed(&[entry("/a/a", 999), entry("no name", 1)]).unwrap(), 2);
        let no_payload = json!({"topic": "/a/b", "batch": {"messages": [{}]}});
        for (entries, expected) in [
            (vec![], "has 0 messages"),
            (vec![entry("/a/a", 1_000), entry("/a/b", 1)], "has 1001 messages"),
            (vec![entry("/a/a", 1), entry("/a/b", 0)], "`entries[1]`: the batch has no messages"),
            (vec![entry("/a/a", 1), entry("/a/a", 1)], "`entries[1]`: an earlier entry"),
            (vec![entry("/a/a", 1), no_payload], "`entries[1]`: `messages[0]`"),
        ] {
            let fault = parsed(&entries).unwrap_err();
            assert_eq!(fault.kind, FaultKind::Invalid);
            assert!(fault.message.contains(expected), "{fault}");
        }
    }
}
