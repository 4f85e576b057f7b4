//! Republishes dead letters, one batch per RPC.
//!
//! Each replayed dead letter is recorded in the dead-letter topic's journal as progress of a
//! reserved subscription ID, so an interrupted replay resumes where it stopped and filtered-out
//! messages remain for a later replay. The replay's end offset is recorded too, so that messages
//! that are dead-lettered again meanwhile are not included.
//!
//! The caller needs `ManageTopic` and `ReadPayload` on the dead-letter topic, and `Produce` on each
//! target topic. A message's origin attribute grants no permission.
//!
//! Invariant: a dead letter is recorded as replayed only after its copy has reached the target
//! topic's configured durability. After an interruption, at most the current batch is published
//! twice.

mod renamed;

use crate::deps::AdminDeps;
use bytes::Bytes;
use danube_broker_access::guard::Caller;
use danube_broker_topics::scan;
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_core::delivery::{Progress, ProgressRecord, ProgressStep};
use danube_core::failure_cause;
use danube_core::ids::partition_of;
use danube_core::task::attribute::{ANCESTORS, ROOT};
use danube_core::task::{TaskId, lineage};
use danube_core::{
    Delivery, Fault, Offset, ProducerId, SubscriptionId, SubscriptionName, TopicId, TopicName,
    WalSyncMode, WallMs,
};
use danube_store::{ReadLimit, TopicBounds, TopicLog};
use danube_wire::peer::{Copies, CopiesStored};
use danube_wire::proto::{control, danube_admin as proto};
use danube_wire::record::{self, Record, header, retry};
use futures::future::join_all;
use renamed::RenamedQueue;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Maximum number of dead letters in one replay batch.
const BATCH_LEN_MAX: u32 = 100;
/// Maximum size of a replay batch in bytes. The first dead letter may exceed it.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// Maximum number of dead letters that one replay call scans.
const SCAN_LEN_MAX: u64 = 10_000;
/// Longest wait for the caller's publish quota, in milliseconds.
const QUOTA_WAIT_MS_MAX: u64 = 2_000;
/// How long the replay of a single dead letter waits for other replays of its topic.
const GUARD_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits of one log read while scanning dead letters.
const SCAN_READ_LIMIT: ReadLimit = ReadLimit { records_max: 256, bytes_max: 1 << 20 };
/// The reserved subscription whose progress records which dead letters have been replayed.
const REPLAY: SubscriptionId = SubscriptionId::REPLAY;
/// The reserved subscription whose cursor holds the end offset of an unfinished replay, or 0 if
/// there is none.
const REPLAY_END: SubscriptionId = SubscriptionId::REPLAY_END;
/// The name under which the broker publishes replays.
const PRODUCER: &str = "danube-replay";

/// A guard that excludes concurrent replays of one dead-letter topic until it is dropped.
struct ReplayGuard {
    deps: Arc<AdminDeps>,
    topic: TopicId,
}

impl ReplayGuard {
    fn acquire(
        deps: &Arc<AdminDeps>,
        name: &TopicName,
        topic: TopicId,
    ) -> Result<ReplayGuard, Fault> {
        if !deps.state.replaying.lock().insert(topic) {
            return Err(Fault::retry(format!(
                "another replay of `{name}` is in progress; try again in a moment"
            )));
        }
        Ok(ReplayGuard { deps: Arc::clone(deps), topic })
    }

    /// Like [`Self::acquire`], but first waits for the replays in progress.
    async fn wait(
        deps: &Arc<AdminDeps>,
        name: &TopicName,
        topic: TopicId,
    ) -> Result<ReplayGuard, Fault> {
        let deadline = Instant::now() + GUARD_TIMEOUT;
        loop {
            let ended = deps.state.replay_ended.notified();
            let acquired = ReplayGuard::acquire(deps, name, topic);
            if acquired.is_ok() || timeout_at(deadline, ended).await.is_err() {
                return acquired;
            }
        }
    }
}

impl Drop for ReplayGuard {
    fn drop(&mut self) {
        self.deps.state.replaying.lock().remove(&self.topic);
        self.deps.state.replay_ended.notify_waiters();
    }
}

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::ReplayDeadLettersRequest,
) -> Result<control::ReplayDeadLettersResponse, Fault> {
    let plan = ReplayPlan::parse(deps, caller, request)?;
    // Run the batch in its own task, so that published messages are still recorded as replayed if
    // the client disconnects and this future is dropped.
    let batch = tokio::spawn(plan.run(Arc::clone(deps)));
    batch.await.map_err(|error| Fault::internal(format!("the replay was interrupted: {error}")))?
}

/// Maximum number of dead letters that one compatible API call replays.
const COMPATIBLE_LEN_MAX: u32 = 1_000;
const COMPATIBLE_LEN_DEFAULT: u32 = 100;

/// Serves the compatible API's replay RPC, which names the source topic, by running [`call`] batch
/// by batch.
pub(super) async fn compatible(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::ReplayDlqRequest,
) -> Result<proto::ReplayDlqResponse, Fault> {
    let source = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let dlq = match &request.dlq_topic {
        Some(named) => TopicName::parse(named)?,
        None => deps.catalog.view().resolve_dead_letter_topic(&source, Some(&subscription)),
    };
    let max = match request.max_messages {
        0 => COMPATIBLE_LEN_DEFAULT,
        requested => requested.min(COMPATIBLE_LEN_MAX),
    };
    let mut batch = control::ReplayDeadLettersRequest {
        name: source.to_string(),
        dead_letter_topic: Some(dlq.to_string()),
        subscription: Some(subscription.to_string()),
        from: Some(request.start_offset),
        ..control::ReplayDeadLettersRequest::default()
    };
    let mut replayed = 0;
    let mut last = 0;
    loop {
        batch.limit = max - replayed;
        let response = call(deps, caller.clone(), batch.clone()).await?;
        for candidate in &response.letters {
            if let Some(why) = &candidate.error {
                return Err(Fault::precondition(format!(
                    "{replayed} dead letters of `{dlq}` were replayed, but the one at offset {} \
                     failed: {why}",
                    candidate.offset
                )));
            }
            replayed += 1;
            last = candidate.offset;
        }
        if response.next >= response.end {
            break;
        }
        batch.from = Some(response.next);
        batch.end = Some(response.end);
        if replayed >= max {
            call(deps, caller, control::ReplayDeadLettersRequest { close: true, ..batch }).await?;
            break;
        }
    }
    Ok(proto::ReplayDlqResponse {
        success: true,
        source_dlq_topic: dlq.to_string(),
        target_topic: source.to_string(),
        replayed_count: replayed,
        last_replayed_offset: last,
    })
}

/// The validated parameters of one replay call.
struct ReplayPlan {
    caller: Caller,
    dlq: TopicName,
    id: TopicId,
    sync: WalSyncMode,
    log: TopicLog,
    /// The partitions to publish to instead of each message's original topic.
    to: Option<Vec<TopicName>>,
    /// Restricts the replay to messages that failed in this topic or one of its partitions.
    origin: Option<TopicName>,
    renamed: RenamedQueue,
    subscription: Option<SubscriptionName>,
    filters: BTreeMap<String, String>,
    limit: usize,
    from: Option<Offset>,
    end: Option<Offset>,
    dry_run: bool,
    again: bool,
    close: bool,
    /// Restricts the replay to a single dead letter.
    only: Option<SingleDeadLetter>,
    /// Whether to mark the dead letters as replayed without publishing them.
    discard: bool,
    /// Whether the new tasks begin without the steps of the failed ones.
    from_start: bool,
}

/// A single dead letter selected by offset, with an optional replacement payload.
struct SingleDeadLetter {
    offset: Offset,
    payload: Option<Bytes>,
    /// Whether to skip the dead letter if it was already replayed.
    once: bool,
}

impl ReplayPlan {
    fn parse(
        deps: &Arc<AdminDeps>,
        caller: Caller,
        request: control::ReplayDeadLettersRequest,
    ) -> Result<ReplayPlan, Fault> {
        let name = TopicName::parse(&request.name)?;
        let given = request.dead_letter_topic.as_deref().map(TopicName::parse).transpose()?;
        let subscription = request.subscription.as_deref();
        let subscription = subscription.map(SubscriptionName::parse).transpose()?;
        let view = deps.catalog.view();
        let dlq = match given {
            Some(dlq) => dlq,
            None => view.resolve_dead_letter_topic(&name, subscription.as_ref()),
        };
        caller.check(&deps.access, Permission::ManageTopic, &dlq)?;
        if !request.discard {
            caller.check(&deps.access, Permission::ReadPayload, &dlq)?;
        }
        let origin = (dlq != name).then(|| name.base());
        let Some(topic) = view.topic(&dlq) else {
            // Returns a not-found error for a missing topic. Otherwise the topic is partitioned.
            deps.catalog.partitions(&dlq)?;
            return Err(Fault::precondition(format!(
                "topic `{dlq}` has partitions; replay them one by one"
            )));
        };
        let to = request.to.as_deref().map(TopicName::parse).transpose()?;
        let to = to.map(|to| deps.catalog.partitions(&to)).transpose()?;
        if to.as_ref().is_some_and(|to| to.contains(&dlq)) {
            return Err(Fault::invalid(format!(
                "the dead letters of `{dlq}` cannot be replayed to `{dlq}`; name another \
                 topic"
            )));
        }
        if request.payload.is_some() && request.offset.is_none() {
            return Err(Fault::invalid(
                "a replacement payload applies to a single dead letter; specify its offset",
            ));
        }
        // An SQS move task discards each batch that it has moved as one range.
        let is_range = request.from.is_some() && request.end.is_some();
        let is_selected = request.offset.is_some() || is_range;
        if request.discard && (!is_selected || request.payload.is_some()) {
            return Err(Fault::invalid(
                "discard applies to a single, unmodified dead letter; specify its offset",
            ));
        }
        let payload = request.payload.map(Bytes::from);
        let quota = deps
            .access
            .quotas()
            .publish_rate()
            .filter(|_| caller.token().is_some() && !request.dry_run && !request.discard);
        let batch_len_max = quota.map_or(BATCH_LEN_MAX, |rate| rate.min(BATCH_LEN_MAX));
        Ok(ReplayPlan {
            caller,
            discard: request.discard,
            from_start: request.from_start,
            only: request.offset.map(|offset| SingleDeadLetter {
                offset: Offset(offset),
                payload,
                once: request.once,
            }),
            id: topic.id,
            sync: topic.wal_sync_mode(),
            log: deps.topics.log_of(&dlq, topic)?,
            renamed: RenamedQueue::find(&view, origin.as_ref(), &dlq),
            dlq,
            to,
            origin,
            subscription,
            filters: request.filters.into_iter().collect(),
            limit: request.limit.clamp(1, batch_len_max) as usize,
            from: request.from.map(Offset),
            end: request.end.map(Offset),
            dry_run: request.dry_run,
            again: request.again,
            close: request.close,
        })
    }

    async fn run(self, deps: Arc<AdminDeps>) -> Result<control::ReplayDeadLettersResponse, Fault> {
        let _guard = if self.dry_run {
            None
        } else if self.only.is_some() || self.discard {
            Some(ReplayGuard::wait(&deps, &self.dlq, self.id).await?)
        } else {
            Some(ReplayGuard::acquire(&deps, &self.dlq, self.id)?)
        };
        if self.close {
            self.record(vec![(REPLAY_END, ProgressStep::Moved { cursor: Offset(0) })]).await?;
            return Ok(control::ReplayDeadLettersResponse::default());
        }
        let budget = deps.access.shares().read_budget(self.caller.holder());
        let _memory = budget.keeping(BATCH_BYTES_MAX).reserve().await?;
        let mut batch = match &self.only {
            Some(only)
                if only.once
                    && self.log.subscription(REPLAY, Offset(0)).is_finished(only.offset) =>
            {
                // The record of the earlier replay may not be durable yet.
                self.record(Vec::new()).await?;
                return Ok(control::ReplayDeadLettersResponse {
                    replayed_before: 1,
                    ..Default::default()
                });
            }
            Some(only) => self.read_single(&deps, only.offset).await?,
            None => {
                let (done, end) = self.begin().await?;
                self.scan_batch(&deps, &done, end).await?
            }
        };
        if !self.dry_run {
            self.take_quota(&deps, &batch.letters).await?;
            self.publish(&deps, &mut batch.letters).await;
            self.record_replayed(&deps, &batch).await?;
        }
        let letters = batch.letters.into_iter().map(|candidate| candidate.report).collect();
        Ok(control::ReplayDeadLettersResponse { letters, ..batch.response })
    }

    /// Returns the progress of earlier replays and this replay's end offset. With `again`, progress
    /// is reset on the first call only, so an interrupted replay can still resume.
    async fn begin(&self) -> Result<(Progress, ReplayEnd), Fault> {
        let next = self.log.bounds().next;
        let progress_of = |id| self.log.subscription(id, Offset(0));
        if let Some(end) = self.end {
            let done =
                if self.again && self.dry_run { Progress::default() } else { progress_of(REPLAY) };
            return Ok((done, ReplayEnd { at: end.min(next), resumed: false }));
        }
        let open = progress_of(REPLAY_END).cursor().min(next);
        if open > Offset(0) && !self.again {
            return Ok((progress_of(REPLAY), ReplayEnd { at: open, resumed: true }));
        }
        if !self.dry_run {
            let mut steps = vec![(REPLAY_END, ProgressStep::Moved { cursor: next })];
            if self.again {
                steps.push((REPLAY, ProgressStep::Moved { cursor: Offset(0) }));
            }
            self.record(steps).await?;
        }
        let done = if self.again { Progress::default() } else { progress_of(REPLAY) };
        Ok((done, ReplayEnd { at: next, resumed: false }))
    }

    /// Reads the dead letter at `offset` as a batch of one.
    async fn read_single(
        &self,
        deps: &Arc<AdminDeps>,
        offset: Offset,
    ) -> Result<ReplayBatch, Fault> {
        let one = ReadLimit { records_max: 1, bytes_max: SCAN_READ_LIMIT.bytes_max };
        let read = scan::read(&self.log, offset, one).await?;
        let found = read.records.into_iter().find(|(at, _)| *at == offset);
        let candidate =
            found.and_then(|(at, stored)| ReplayCandidate::read(self, deps, at, stored));
        let candidate = candidate.ok_or_else(|| {
            let TopicBounds { start, next } = self.log.bounds();
            Fault::not_found(format!(
                "topic `{}` has no such dead letter at offset {offset}; its offsets range \
                 from {start} up to {next}",
                self.dlq
            ))
        })?;
        Ok(ReplayBatch { letters: vec![candidate], ..ReplayBatch::default() })
    }

    /// Scans the dead-letter topic until the batch is full, or the scan limit or the replay's end
    /// is reached.
    async fn scan_batch(
        &self,
        deps: &Arc<AdminDeps>,
        done: &Progress,
        ReplayEnd { at: end, resumed }: ReplayEnd,
    ) -> Result<ReplayBatch, Fault> {
        let bounds = self.log.bounds();
        let first = self.from.unwrap_or_default().max(bounds.start);
        let mut batch = ReplayBatch::default();
        let mut next = first;
        let mut bytes = 0;
        'full: while next < end && self.log.count_in(first..next) < SCAN_LEN_MAX {
            let read = scan::read(&self.log, next, SCAN_READ_LIMIT).await?;
            if read.records.is_empty() {
                next = end;
                break;
            }
            for (offset, stored) in read.records {
                if offset >= end || batch.letters.len() >= self.limit {
                    next = offset;
                    break 'full;
                }
                if done.is_finished(offset) {
                    batch.response.replayed_before += 1;
                    continue;
                }
                let len = stored.len();
                match ReplayCandidate::read(self, deps, offset, stored) {
                    None => batch.response.not_matching += 1,
                    Some(_) if bytes + len > BATCH_BYTES_MAX && !batch.letters.is_empty() => {
                        next = offset;
                        break 'full;
                    }
                    Some(candidate) => {
                        bytes += len;
                        batch.letters.push(candidate);
                    }
                }
            }
            next = read.next;
        }
        batch.response.next = next.min(end).0;
        batch.response.end = end.0;
        batch.response.resumed = resumed;
        batch.response.later = self.log.count_in(end..bounds.next);
        Ok(batch)
    }

    /// Checks whether a dead letter matches the replay's origin, subscription and attribute
    /// filters.
    fn matches(&self, record: &Record) -> bool {
        let from = record.attribute(header::ORIGINAL_SUBSCRIPTION);
        let origin = || TopicName::parse(record.attribute(header::ORIGINAL_TOPIC)?).ok();
        self.origin.as_ref().is_none_or(|filter| origin().is_some_and(|of| of.base() == *filter))
            && self.subscription.as_ref().is_none_or(|filter| from == Some(filter.as_str()))
            && self.filters.iter().all(|(key, value)| {
                let cause = || record.attribute(header::FAILURE_REASON).map(failure_cause::of);
                record.attribute(key) == Some(value.as_str())
                    || key == failure_cause::FILTER_KEY && cause().as_ref() == Some(value)
            })
    }

    /// Checks that a restore has not already given the task of a dead letter another run, unless
    /// the caller insists on this dead letter.
    fn check_not_undone(
        &self,
        view: &Catalog,
        record: &Record,
        offset: Offset,
    ) -> Result<(), Fault> {
        let insists = self.only.as_ref().is_some_and(|only| !only.once);
        match record.failed_task() {
            Some(task) if !insists && view.is_failure_undone(&task, &self.dlq, offset) => {
                Err(Fault::precondition(format!(
                    "`{task}` was restored from a backup that precedes this failure, so a replay \
                     would run it twice; discard the dead letter, or insist with danube ctl \
                     topics replay-dlq {} --offset {offset}",
                    self.dlq
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the partition to republish a dead letter to. It must be `Reliable`, and the caller
    /// must have `Produce` on it.
    fn target(
        &self,
        deps: &AdminDeps,
        record: &Record,
        offset: Offset,
    ) -> Result<TopicName, Fault> {
        let name = match &self.to {
            Some(partitions) => {
                // Route as clients do: by key, or round-robin for messages without a key.
                let count = partitions.len();
                let round_robin = usize::try_from(offset.0 % count as u64).unwrap_or(0);
                let index =
                    record.routing_key().map_or(round_robin, |key| partition_of(key, count));
                // Only in its own partition is a task linked to its retry.
                let own = record.failed_task().map(|task| task.topic);
                own.filter(|own| partitions.contains(own))
                    .unwrap_or_else(|| partitions[index].clone())
            }
            None => {
                let origin = record.attribute(header::ORIGINAL_TOPIC).ok_or_else(|| {
                    Fault::precondition(format!(
                        "the dead letter has no `{}`, so its source topic is unknown; name a \
                         topic with --to",
                        header::ORIGINAL_TOPIC
                    ))
                })?;
                TopicName::parse(origin)?
            }
        };
        self.caller.check(&deps.access, Permission::Produce, &name)?;
        match deps.catalog.view().topic(&name).map(|topic| topic.delivery) {
            Some(Delivery::Reliable) => Ok(name),
            Some(Delivery::NonReliable) => Err(Fault::precondition(format!(
                "topic `{name}` is NonReliable and could lose the message; name a Reliable topic \
                 with --to"
            ))),
            None => Err(Fault::not_found(format!(
                "topic `{name}` does not exist; create it, or name another with --to"
            ))),
        }
    }

    /// Counts the batch against the caller's publish quota. A batch is at most one second's worth,
    /// so the replay waits for the quota and is refused only if the caller overdraws it elsewhere.
    async fn take_quota(&self, deps: &AdminDeps, letters: &[ReplayCandidate]) -> Result<(), Fault> {
        let count = letters.iter().filter(|candidate| candidate.publish.is_some()).count() as u64;
        let Some(claims) = self.caller.token().filter(|_| count > 0) else { return Ok(()) };
        let wait_ms = deps.access.quotas().publish_wait_ms(&claims.principal, deps.clock.now());
        if (1..=QUOTA_WAIT_MS_MAX).contains(&wait_ms) {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
        deps.access.quotas().publish(&claims.principal, deps.clock.now(), count)
    }

    /// Publishes the batch in order within each partition, waits for every result, and stores each
    /// error on its dead letter.
    async fn publish(&self, deps: &Arc<AdminDeps>, letters: &mut [ReplayCandidate]) {
        let view = deps.catalog.view();
        let node = deps.catalog.node();
        let mut by_target: BTreeMap<TopicName, Vec<&mut ReplayCandidate>> = BTreeMap::new();
        for candidate in letters {
            if let Some((target, _)) = &candidate.publish {
                by_target.entry(target.clone()).or_default().push(candidate);
            }
        }
        let mut partitions = Vec::with_capacity(by_target.len());
        for (target, mut letters) in by_target {
            // Concurrent RPCs to another broker can be reordered, so send those one at a time.
            let is_local = view.topic(&target).is_none_or(|entry| entry.owner == node);
            let concurrency = if is_local { BATCH_LEN_MAX as usize } else { 1 };
            partitions.push(async move {
                for chunk in letters.chunks_mut(concurrency) {
                    let publishes: Vec<_> = chunk
                        .iter()
                        .map(|candidate| candidate.publish(deps, &self.caller))
                        .collect();
                    let outcomes = join_all(publishes).await;
                    for (candidate, outcome) in chunk.iter_mut().zip(outcomes) {
                        match outcome {
                            Ok(stored) => candidate.report_stored(&stored),
                            Err(fault) => candidate.report.error = Some(fault.message),
                        }
                    }
                }
            });
        }
        join_all(partitions).await;
    }

    /// Records which dead letters were replayed, and clears the stored end offset once it is
    /// reached.
    async fn record_replayed(
        &self,
        deps: &Arc<AdminDeps>,
        batch: &ReplayBatch,
    ) -> Result<(), Fault> {
        let published = batch.letters.iter().filter(|candidate| candidate.report.error.is_none());
        let offsets = published.map(|candidate| Offset(candidate.report.offset));
        let mut steps: Vec<(SubscriptionId, ProgressStep)> = offsets
            .map(|first| (REPLAY, ProgressStep::Finished { first, end: first.next() }))
            .collect();
        // Replaying a single dead letter, or discarding some, must not end an interrupted replay.
        if self.only.is_none() && !self.discard && batch.response.next >= batch.response.end {
            steps.push((REPLAY_END, ProgressStep::Moved { cursor: Offset(0) }));
        }
        self.record(steps).await?;
        // Make the topic recount its pending dead letters.
        if let Ok(Some(dlq)) = deps.topics.get_by_id(self.id).await {
            dlq.log_grew();
        }
        Ok(())
    }

    async fn record(&self, steps: Vec<(SubscriptionId, ProgressStep)>) -> Result<(), Fault> {
        let (tx, recorded) = oneshot::channel();
        let progress = |(subscription, step)| ProgressRecord { subscription, step };
        self.log.record(steps.into_iter().map(progress).collect(), self.sync, move |result| {
            let _ = tx.send(result);
        });
        let recorded = recorded.await.map_err(|_| Fault::retry("the log is closing; try again"))?;
        recorded.map_err(|error| {
            Fault::new(
                error.kind(),
                format!(
                    "cannot record the replay progress of `{}`, so these dead letters will \
                     be replayed again: {error}",
                    self.dlq
                ),
            )
        })
    }
}

/// The offset at which a replay stops.
#[derive(Clone, Copy)]
struct ReplayEnd {
    at: Offset,
    /// Whether the end offset was stored by an earlier, interrupted replay.
    resumed: bool,
}

/// The dead letters that one replay call selected, and the response being built.
#[derive(Default)]
struct ReplayBatch {
    letters: Vec<ReplayCandidate>,
    response: control::ReplayDeadLettersResponse,
}

/// A dead letter selected for replay, with its entry in the response.
struct ReplayCandidate {
    report: control::ReplayedLetter,
    /// The target topic and the message to publish, or `None` if the dead letter is discarded or
    /// cannot be replayed.
    publish: Option<(TopicName, ReplayMessage)>,
}

impl ReplayCandidate {
    /// Prepares a stored dead letter for replay. Returns `None` if it does not match the filters.
    fn read(
        plan: &ReplayPlan,
        deps: &Arc<AdminDeps>,
        offset: Offset,
        stored: Bytes,
    ) -> Option<ReplayCandidate> {
        let mut report =
            control::ReplayedLetter { offset: offset.0, ..control::ReplayedLetter::default() };
        let record = match Record::parse(stored) {
            Ok(record) => record,
            Err(error) => {
                report.error = Some(format!("cannot read the dead letter: {error}"));
                return Some(ReplayCandidate { report, publish: None });
            }
        };
        let view = deps.catalog.view();
        let record = plan.renamed.update(&view, &record).unwrap_or(record);
        if !plan.matches(&record) {
            return None;
        }
        let owned = |key| record.attribute(key).map(str::to_owned);
        // The producer's time can precede the queue's creation, which would make the id look
        // reused. Only the dead letters of earlier releases rely on it.
        let stored_at = if retry::predates_unique_ids(|name| record.attribute(name)) {
            plan.log.stored_at(offset, record.publish_time())
        } else {
            *plan.log.stored_between(offset).end()
        };
        let mut replayed =
            ReplayMessage::from_dead_letter(&view, &record, &plan.dlq, offset, stored_at);
        if let Some(payload) = plan.only.as_ref().and_then(|only| only.payload.clone()) {
            replayed.message.payload = payload;
            replayed.needs_validation = true;
        }
        if plan.from_start {
            replayed.message.attributes.remove(header::ORIGINAL_STEPS);
        }
        report.key = record.routing_key().map(str::to_owned);
        report.subscription = owned(header::ORIGINAL_SUBSCRIPTION);
        report.reason = owned(header::FAILURE_REASON);
        report.replay_count = replayed.count;
        if plan.discard {
            return Some(ReplayCandidate { report, publish: None });
        }
        let target = plan
            .check_not_undone(&view, &record, offset)
            .and_then(|()| plan.target(deps, &record, offset));
        match target.and_then(|to| replayed.check_not_cancelled(&view, &to).map(|()| to)) {
            Ok(to) => {
                let origin =
                    owned(header::ORIGINAL_TOPIC).and_then(|name| TopicName::parse(&name).ok());
                replayed.needs_validation |= origin.is_none_or(|origin| origin.base() != to.base());
                if !plan.caller.may_consume(&deps.access, &view, &to) {
                    retry::forget_foreign_state(&mut replayed.message.attributes, &to);
                }
                report.has_expired_steps =
                    !plan.from_start && has_steps_elsewhere(&view, &record, &to);
                report.to = to.to_string();
                Some(ReplayCandidate { report, publish: Some((to, replayed)) })
            }
            Err(fault) => {
                report.error = Some(fault.message);
                Some(ReplayCandidate { report, publish: None })
            }
        }
    }

    async fn publish(&self, deps: &Arc<AdminDeps>, caller: &Caller) -> Result<CopiesStored, Fault> {
        // Nothing to publish: the dead letter is discarded, or its error is already recorded.
        let Some((to, replayed)) = &self.publish else { return Ok(CopiesStored::default()) };
        let topic = deps.topics.id_of(to)?;
        let record = record::encode_trusted(ProducerId::derive(topic, PRODUCER), &replayed.message);
        let producer = Some(PRODUCER.to_owned());
        let is_edited = replayed.needs_validation;
        let copies = Copies {
            topic: topic.0,
            records: vec![record],
            producer,
            is_edited,
            principal: caller.principal(),
            ..Copies::default()
        };
        deps.topics.publish_copies(copies).await
    }

    /// Reports the id of the new message, unless a broker of an earlier release has stored it.
    fn report_stored(&mut self, stored: &CopiesStored) {
        let Some((to, _)) = &self.publish else { return };
        let id = |offset| TaskId { topic: to.clone(), offset: Offset(offset) }.to_string();
        self.report.new_task = stored.first_offset.map(id);
        self.report.has_expired_steps |= stored.has_expired_steps;
    }
}

/// Returns whether the task of a dead letter recorded steps in another queue than `to`, such as a
/// deleted one of the same name.
fn has_steps_elsewhere(view: &Catalog, record: &Record, to: &TopicName) -> bool {
    let location = record.attribute(header::ORIGINAL_STEPS).and_then(|text| text.split_once(':'));
    let queue = location.and_then(|(queue, _)| queue.parse().ok().map(TopicId));
    queue.zip(view.topic(to)).is_some_and(|(queue, target)| queue != target.original_id())
}

/// The message that is published when a dead letter is replayed.
struct ReplayMessage {
    message: danube_wire::proto::danube::StreamMessage,
    count: u32,
    /// Whether the payload needs schema validation because it was edited or goes to a different
    /// topic.
    needs_validation: bool,
}

impl ReplayMessage {
    /// Builds the message to republish. Keeps the producer's data and the origin attributes,
    /// removes the failure attributes, and increments the replay count.
    fn from_dead_letter(
        view: &Catalog,
        record: &Record,
        dlq: &TopicName,
        offset: Offset,
        stored_at: WallMs,
    ) -> ReplayMessage {
        let mut message = record.to_message(dlq, "", offset, None);
        let attributes = &mut message.attributes;
        for name in [header::POISON_POLICY, header::DELIVERY_ATTEMPT, header::FAILURE_REASON] {
            attributes.remove(name);
        }
        let before = attributes.get(header::REPLAY_COUNT).and_then(|count| count.parse().ok());
        let count = before.unwrap_or(0_u32).saturating_add(1);
        attributes.insert(header::REPLAY_COUNT.to_owned(), count.to_string());
        attributes.insert(header::REPLAYED_FROM.to_owned(), dlq.to_string());
        attributes.insert(header::REPLAYED_FROM_DLQ.to_owned(), dlq.to_string());
        retry::continue_task(
            attributes,
            |topic| view.runs_tasks(topic),
            |id| view.is_id_reused(id, stored_at),
        );
        ReplayMessage { message, count, needs_validation: false }
    }

    /// Checks that the message would not be cancelled as soon as it is stored in `to`.
    fn check_not_cancelled(&self, view: &Catalog, to: &TopicName) -> Result<(), Fault> {
        let lists = [ROOT, ANCESTORS].map(|name| self.message.attributes.get(name));
        let [root, ancestors] = lists.map(|list| list.map(String::as_str));
        let names = root.into_iter().chain(lineage::ids(ancestors.unwrap_or_default()));
        let Some(tombstone) = view.cancellation(to, names) else { return Ok(()) };
        Err(Fault::precondition(format!(
            "`{}` was cancelled, so a copy of this dead letter would never run; submit a new task",
            tombstone.root.escape_debug()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::danube::StreamMessage;

    fn dead_letter(attributes: &[(&str, &str)]) -> Record {
        let attributes =
            attributes.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let message = StreamMessage {
            payload: "p".into(),
            publish_time: 7,
            producer_name: "maker".into(),
            attributes,
            schema_id: Some(3),
            schema_version: Some(2),
            routing_key: Some("k".into()),
            ..StreamMessage::default()
        };
        Record::parse(record::encode_trusted(ProducerId(1), &message)).expect("a valid record")
    }

    #[test]
    fn replay_keeps_origin_increments_count_and_removes_failure_attributes() {
        let dlq = TopicName::parse("/default/jobs-dlq").expect("well formed");
        let first = dead_letter(&[
            ("colour", "blue"),
            ("x-original-topic", "/default/jobs"),
            ("x-original-topic-offset", "5"),
            ("x-original-subscription", "workers"),
            ("x-poison-policy", "dead_letter"),
            ("x-delivery-attempt", "6"),
            ("x-failure-reason", "broken"),
        ]);
        let view = Catalog::default();
        let replayed = ReplayMessage::from_dead_letter(&view, &first, &dlq, Offset(0), WallMs(0));
        let attributes: Vec<(&str, &str)> =
            replayed.message.attributes.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        assert_eq!(
            attributes,
            [
                ("colour", "blue"),
                ("x-danube-replayed-from-dlq", "/default/jobs-dlq"),
                ("x-danube-replayed-subscription", "workers"),
                ("x-original-subscription", "workers"),
                ("x-original-topic", "/default/jobs"),
                ("x-original-topic-offset", "5"),
                ("x-replay-count", "1"),
                ("x-replayed-from", "/default/jobs-dlq"),
            ]
        );
        let kept = &replayed.message;
        assert_eq!((kept.schema_id, kept.schema_version), (Some(3), Some(2)));
        assert_eq!(kept.routing_key.as_deref(), Some("k"));
        assert_eq!((kept.publish_time, kept.producer_name.as_str()), (7, "maker"));
        let again = ReplayMessage::from_dead_letter(
            &view,
            &dead_letter(&[("x-replay-count", "4")]),
            &dlq,
            Offset(0),
            WallMs(0),
        );
        assert_eq!(again.count, 5);
    }
}
