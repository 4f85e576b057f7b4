//! Builds the broker overview: totals, problems that need attention, and a page of topics with
//! statistics.
//!
//! The overview makes one pass over the catalog. It reads the gauges that loaded topics last
//! published, without waking their actors, and reads the progress of unloaded topics from the log.
//! It queries queue depth only for topics with a backlog, and further details only for the few that
//! appear to need attention.

mod attention;
mod depth;
mod health;
pub(super) mod list;
pub(super) mod merge;
mod oldest;

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_broker_topics::SubscriptionDepth;
use danube_broker_topics::topic::TopicGaugeSnapshot;
use danube_catalog as catalog;
use danube_core::delivery::Depth;
use danube_core::name::PARTITION_INFIX;
use danube_core::{
    Delivery, Fault, NamespaceName, Offset, SubscriptionName, TopicName, TopicPattern,
};
use danube_store::{StoreStats, TopicBounds, TopicLog};
use danube_wire::proto::control::{self, Figures, TaskTimes, TopicFigures};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// Maximum number of rows per page.
const ROWS_MAX: u32 = 500;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::OverviewRequest,
) -> Result<control::OverviewResponse, Fault> {
    let order = OverviewOrder::parse(&request.sort)?;
    let namespace = match request.namespace.as_str() {
        "" => None,
        name => Some(NamespaceName::parse(name)?),
    };
    // In a cluster, each broker must also return all rows that precede the page.
    let limit_max = if deps.catalog.in_cluster() { merge::ROWS_PER_BROKER_MAX } else { ROWS_MAX };
    if request.limit > limit_max {
        return Err(Fault::invalid(format!(
            "cannot list `{}` topics in one request; the maximum is {limit_max}",
            request.limit
        )));
    }
    let view = deps.catalog.view();
    let health = health::items(deps, &caller, &view).await;
    let mut parts = Vec::new();
    for (name, topic) in view.topics() {
        tokio::task::consume_budget().await;
        if merge::is_reported_here(deps, &caller, topic)
            && view.topic_role(name) != catalog::TopicRole::Companion
            && caller.may_see_topic(&deps.access, &view, name)
        {
            parts.push(PartitionSnapshot::capture(deps, &view, name, topic));
        }
    }
    let search = TopicSearch::parse(&request.search)?;
    let is_found = |part: &PartitionSnapshot<'_>| {
        let in_namespace = namespace.as_ref().is_none_or(|filter| part.base.namespace() == *filter);
        in_namespace && search.matches(part)
    };
    let has_rows = request.limit > 0 || matches!(search, TopicSearch::Pattern(_));
    let memory = deps.access.shares().read_budget(caller.holder()).reserve().await?;
    depth::measure(deps, &view, &mut parts, |_| true, |part| has_rows && is_found(part)).await;
    let oldest = oldest::find(deps, &parts).await;
    drop(memory);
    let found: Vec<&PartitionSnapshot<'_>> = parts.iter().filter(|part| is_found(part)).collect();
    let fleet = match &search {
        TopicSearch::Pattern(pattern) => {
            group_row(pattern.to_string(), &found).map(OverviewRow::into_proto)
        }
        TopicSearch::All | TopicSearch::Text(_) | TopicSearch::Partition(_) => None,
    };
    let mut rows = rows(&found, &search);
    order.sort(&mut rows);
    let found = rows.len() as u64;
    let mut rows = rows.into_iter().skip(request.skip as usize);
    let mut page: Vec<_> =
        rows.by_ref().take(request.limit as usize).map(OverviewRow::into_proto).collect();
    if deps.catalog.in_cluster() {
        // Only the merged row of a partitioned topic shows whether it belongs on the page.
        let partial = rows.filter(|row| row.is_partial).take(limit_max as usize - page.len());
        page.extend(partial.map(OverviewRow::into_proto));
    }
    let (attention, attention_total) = attention::collect(deps, &parts, health).await;
    let stats = visible_log_stats(deps, &caller, &view);
    Ok(control::OverviewResponse {
        broker_id: deps.catalog.node().to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: deps.started_at.0,
        now: Clock::wall().0,
        total: Some(sum(parts.iter())),
        topics: count(parts.iter().filter(|part| part.source.is_none())).into(),
        attention,
        attention_total,
        oldest,
        found,
        rows: page,
        log_files: stats.files + stats.segments,
        log_bytes: stats.bytes + stats.segment_bytes,
        cache_bytes: stats.cache_bytes,
        log_failures: stats.failures,
        fleet,
    })
}

/// All topics share the log, so its sizes would show a tenant the traffic of the others.
fn visible_log_stats(deps: &AdminDeps, caller: &Caller, view: &catalog::Catalog) -> StoreStats {
    let stats = deps.store.stats();
    if caller.may_see_broker_usage(&deps.access, view) {
        stats
    } else {
        StoreStats { failures: stats.failures, ..StoreStats::default() }
    }
}

/// A snapshot of the state of one topic partition.
struct PartitionSnapshot<'a> {
    name: &'a TopicName,
    /// The partitioned topic's name, or `name` for an unpartitioned topic.
    base: TopicName,
    /// The topic's partition count, or 0 if it is unpartitioned.
    partitions: u32,
    /// For a dead-letter topic, its source topic if that still exists.
    source: Option<TopicName>,
    holds_dead_letters: bool,
    /// Whether the whole topic is paused.
    is_paused: bool,
    topic: &'a catalog::Topic,
    /// The partition's log, or `None` for a `NonReliable` topic or one whose state is unknown.
    log: Option<TopicLog>,
    bounds: TopicBounds,
    gauges: TopicGaugeSnapshot,
    /// The depth of each subscription. Empty until the partition is [measured](depth::measure).
    depths: Vec<SubscriptionDepth>,
    is_loaded: bool,
    /// Whether another broker owns the partition, so that its state is unknown here.
    is_unknown: bool,
}

impl<'a> PartitionSnapshot<'a> {
    fn capture(
        deps: &AdminDeps,
        view: &catalog::Catalog,
        name: &'a TopicName,
        topic: &'a catalog::Topic,
    ) -> PartitionSnapshot<'a> {
        let parent =
            name.partition().and_then(|(base, _)| Some((view.partition_count(&base)?, base)));
        let (partitions, base) = parent.unwrap_or_else(|| (0, name.clone()));
        let exists =
            |name: &TopicName| view.topic(name).is_some() || view.partition_count(name).is_some();
        let source = base.source_of_dead_letters().filter(exists);
        let is_unknown = deps.catalog.in_cluster() && topic.owner != deps.catalog.node();
        let has_log = topic.delivery == Delivery::Reliable && !is_unknown;
        let log = has_log.then(|| deps.store.topic(topic.id, topic.epoch));
        let empty = TopicBounds { start: Offset(0), next: Offset(0) };
        let bounds = log.as_ref().map_or(empty, TopicLog::bounds);
        let loaded = deps.topics.if_loaded(topic.id).filter(|_| !is_unknown);
        let mut gauges = match (&loaded, &log) {
            (Some(handle), _) => handle.gauges().read(deps.clock.now()),
            (None, Some(log)) => {
                unloaded_gauges(log, bounds, topic, deps.topics.dormant_count(topic.id))
            }
            (None, None) => TopicGaugeSnapshot::default(),
        };
        let is_loaded = loaded.is_some();
        if has_log {
            let pullers = deps.access.workers().coverage().counts(view, name);
            count_pullers(&mut gauges, topic, &pullers, is_loaded);
        }
        PartitionSnapshot {
            name,
            base,
            partitions,
            source,
            holds_dead_letters: view.topic_role(name) == catalog::TopicRole::DeadLetters,
            is_paused: view.pause(name).is_some_and(|pause| pause.since.is_some()),
            topic,
            log,
            bounds,
            gauges,
            depths: Vec::new(),
            is_loaded,
            is_unknown,
        }
    }

    /// Returns the number of dead letters that have not been replayed.
    fn pending_dead_letters(&self) -> u64 {
        let Some(log) = self.log.as_ref().filter(|_| self.holds_dead_letters) else { return 0 };
        danube_broker_topics::scan::pending_dead_letters(log)
    }
}

/// Corrects the consumer count to include each pulling worker. The gauges count all pull requests
/// of a subscription as at most one consumer or, if the topic is not loaded, each waiting request
/// as one.
fn count_pullers(
    gauges: &mut TopicGaugeSnapshot,
    topic: &catalog::Topic,
    pullers: &HashMap<SubscriptionName, u64>,
    is_loaded: bool,
) {
    let sums = &mut gauges.sums;
    let counted = if is_loaded { sums.pull_consumers } else { sums.consumers };
    sums.consumers += pullers.values().sum::<u64>().saturating_sub(counted);
    if topic.subscriptions.keys().all(|subscription| pullers.contains_key(subscription)) {
        sums.unattended = 0;
    }
}

/// Computes the gauges of an unloaded topic from its log.
fn unloaded_gauges(
    log: &TopicLog,
    bounds: TopicBounds,
    topic: &catalog::Topic,
    consumers: u64,
) -> TopicGaugeSnapshot {
    let mut gauges = TopicGaugeSnapshot::default();
    gauges.sums.consumers = consumers;
    for subscription in topic.subscriptions.values() {
        let progress = log.subscription(subscription.id, subscription.start);
        gauges.sums.subscriptions += 1;
        let backlog = progress.backlog(bounds.next);
        gauges.sums.backlog += backlog;
        gauges.sums.unattended += u64::from(backlog > 0);
        gauges.sums.blocked += progress.failures().filter(|(_, a)| a.blocked).count() as u64;
    }
    gauges
}

fn sum<'a, 'b: 'a>(parts: impl Iterator<Item = &'a PartitionSnapshot<'b>>) -> Figures {
    let mut figures = Figures::default();
    let mut depth = Depth::default();
    for PartitionSnapshot { log, gauges, depths, is_unknown, .. } in parts {
        depth = depth + depths.iter().map(|one| one.depth).sum();
        figures.unknown_partitions += u64::from(*is_unknown);
        figures.in_per_s += gauges.published_rate as f64 / 1_000.0;
        figures.out_per_s += gauges.finished_rate as f64 / 1_000.0;
        figures.backlog += gauges.sums.backlog;
        figures.in_flight += gauges.sums.in_flight;
        figures.waiting += gauges.sums.waiting;
        figures.blocked += gauges.sums.blocked;
        figures.subscriptions += gauges.sums.subscriptions;
        figures.consumers += gauges.sums.consumers;
        figures.producers += gauges.producers;
        figures.task_times = TaskTimes::sum(figures.task_times, gauges.sums.task_times);
        figures.messages += log.as_ref().map_or(0, TopicLog::count);
    }
    figures.depth = Some(depth.into());
    figures
}

/// Counts the topics among `parts`. A partitioned topic counts once.
fn count<'a, 'b: 'a>(parts: impl Iterator<Item = &'a PartitionSnapshot<'b>>) -> u32 {
    let is_first = |name: &TopicName| name.partition().is_some_and(|(_, index)| index == 0);
    let topics = parts.filter(|part| part.partitions == 0 || is_first(part.name));
    u32::try_from(topics.count()).unwrap_or(u32::MAX)
}

/// An overview row: one topic with all its partitions, one partition, or a group of topics.
struct OverviewRow<'a> {
    name: String,
    topic: &'a catalog::Topic,
    topics: u32,
    partitions: u32,
    figures: Figures,
    dead_letters: u64,
    is_paused: bool,
    /// Whether other brokers report further partitions for this row.
    is_partial: bool,
}

/// Builds one row per topic, including its dead-letter count. Without a search, all topics created
/// from one template share a row. A partition search gives one row per partition.
fn rows<'a>(parts: &[&'a PartitionSnapshot<'a>], search: &TopicSearch) -> Vec<OverviewRow<'a>> {
    let is_all = matches!(search, TopicSearch::All);
    let by_partition = matches!(search, TopicSearch::Partition(_));
    let shown: HashSet<&TopicName> = parts.iter().map(|part| &part.base).collect();
    let mut rows = Vec::with_capacity(parts.len());
    let mut by_template: BTreeMap<&TopicPattern, Vec<&PartitionSnapshot<'_>>> = BTreeMap::new();
    let mut partitioned: BTreeMap<&TopicName, Vec<&PartitionSnapshot<'_>>> = BTreeMap::new();
    let mut dead_letter_counts: HashMap<&str, u64> = HashMap::new();
    for part in parts {
        let source = part.source.as_ref().filter(|source| shown.contains(source));
        match (&part.topic.template, source) {
            (Some(template), _) if is_all => by_template.entry(template).or_default().push(part),
            (_, Some(source)) => {
                *dead_letter_counts.entry(source.as_str()).or_default() +=
                    part.pending_dead_letters()
            }
            _ if part.partitions > 0 && !by_partition => {
                partitioned.entry(&part.base).or_default().push(part);
            }
            _ => rows.extend(row(part.name.to_string(), &[part])),
        }
    }
    rows.extend(partitioned.into_iter().filter_map(|(name, parts)| row(name.to_string(), &parts)));
    for row in &mut rows {
        row.dead_letters += dead_letter_counts.get(row.name.as_str()).copied().unwrap_or(0);
    }
    rows.extend(
        by_template.into_iter().filter_map(|(name, parts)| group_row(name.to_string(), &parts)),
    );
    rows
}

/// Builds one row that aggregates a group of topics.
fn group_row<'a>(name: String, parts: &[&'a PartitionSnapshot<'a>]) -> Option<OverviewRow<'a>> {
    // Dead-letter topics do not count toward the group's size.
    let queues = parts.iter().copied().filter(|part| !part.holds_dead_letters);
    let topics = if queues.clone().next().is_some() { count(queues) } else { 1 };
    Some(OverviewRow { topics, partitions: 0, is_paused: false, ..row(name, parts)? })
}

fn row<'a>(name: String, parts: &[&'a PartitionSnapshot<'a>]) -> Option<OverviewRow<'a>> {
    let mut figures = sum(parts.iter().copied());
    // Each partition has every subscription, and a producer and a consumer attach to each.
    let max_of =
        |of: fn(&TopicGaugeSnapshot) -> u64| parts.iter().map(|part| of(&part.gauges)).max();
    figures.subscriptions = max_of(|gauges| gauges.sums.subscriptions).unwrap_or(0);
    figures.consumers = max_of(|gauges| gauges.sums.consumers).unwrap_or(0);
    figures.producers = max_of(|gauges| gauges.producers).unwrap_or(0);
    // Count only the dead letters in `<topic>-dlq`, because a custom dead-letter topic may be
    // shared by the topics of many rows.
    let default_named = parts.iter().filter(|part| part.name.is_dead_letter());
    let dead_letters = default_named.map(|part| part.pending_dead_letters()).sum();
    let PartitionSnapshot { topic, partitions, base, is_paused, .. } = parts.first()?;
    let is_partial = name == base.as_str() && parts.len() < *partitions as usize;
    Some(OverviewRow {
        name,
        topic,
        topics: 0,
        partitions: *partitions,
        figures,
        dead_letters,
        is_paused: *is_paused,
        is_partial,
    })
}

/// The overview's filter on topic names.
enum TopicSearch {
    All,
    /// Matches topics whose lowercased name contains this text.
    Text(String),
    /// Matches partitions whose lowercased name contains this text.
    Partition(String),
    Pattern(TopicPattern),
}

impl TopicSearch {
    fn parse(text: &str) -> Result<TopicSearch, Fault> {
        Ok(match text {
            "" => TopicSearch::All,
            pattern if pattern.contains('*') => TopicSearch::Pattern(TopicPattern::parse(pattern)?),
            text => match text.to_lowercase() {
                text if text.contains(PARTITION_INFIX) => TopicSearch::Partition(text),
                text => TopicSearch::Text(text),
            },
        })
    }

    fn matches(&self, part: &PartitionSnapshot<'_>) -> bool {
        match self {
            TopicSearch::All => true,
            TopicSearch::Text(text) => part.base.as_str().to_lowercase().contains(text),
            TopicSearch::Partition(text) => part.name.as_str().to_lowercase().contains(text),
            TopicSearch::Pattern(pattern) => pattern.matches(&part.base),
        }
    }
}

impl OverviewRow<'_> {
    fn into_proto(self) -> TopicFigures {
        TopicFigures {
            name: self.name,
            topics: self.topics,
            partitions: self.partitions,
            delivery: self.topic.delivery.as_str().to_owned(),
            intent: self
                .topic
                .settings
                .as_ref()
                .map(|settings| settings.intent.as_str().to_owned()),
            wal_sync_mode: self.topic.wal_sync_mode().as_str().to_owned(),
            persistence: self.topic.persistence().as_str().to_owned(),
            figures: Some(self.figures),
            dead_letters: self.dead_letters,
            is_paused: self.is_paused,
        }
    }
}

/// The sort order of overview rows.
#[derive(Debug, Clone, Copy)]
enum OverviewOrder {
    Name,
    /// Sorts by one statistic, highest first.
    Statistic(fn(&Figures) -> f64),
}

/// Returns a sort key that puts a topic with no duration after those whose duration is 0.
fn sort_key(ms: Option<u64>) -> f64 {
    ms.map_or(-1.0, |ms| ms as f64)
}

/// Returns the sort key for the time to drain a backlog. It is infinite if messages are ready and
/// none is being finished.
fn drain_order(figures: &Figures) -> f64 {
    match figures.drain_ms() {
        None if figures.depth.is_some_and(|depth| depth.ready > 0) => f64::INFINITY,
        drain_ms => sort_key(drain_ms),
    }
}

impl OverviewOrder {
    fn parse(word: &str) -> Result<OverviewOrder, Fault> {
        Ok(match word {
            "" | "name" => OverviewOrder::Name,
            "backlog" => OverviewOrder::Statistic(|figures| figures.backlog as f64),
            "in" => OverviewOrder::Statistic(|figures| figures.in_per_s),
            "out" => OverviewOrder::Statistic(|figures| figures.out_per_s),
            "blocked" => OverviewOrder::Statistic(|figures| figures.blocked as f64),
            "consumers" => OverviewOrder::Statistic(|figures| figures.consumers as f64),
            "messages" => OverviewOrder::Statistic(|figures| figures.messages as f64),
            "wait" => OverviewOrder::Statistic(|figures| sort_key(figures.wait_ms())),
            "run" => OverviewOrder::Statistic(|figures| sort_key(figures.run_ms())),
            "failures" => {
                OverviewOrder::Statistic(|figures| figures.failure_rate().unwrap_or(-1.0))
            }
            "drain" => OverviewOrder::Statistic(drain_order),
            other => {
                return Err(Fault::invalid(format!(
                    "topics cannot be sorted by `{}`; known are name, backlog, in, out, blocked, \
                     consumers, messages, wait, run, failures, drain",
                    other.escape_debug()
                )));
            }
        })
    }

    fn sort(self, rows: &mut [OverviewRow<'_>]) {
        rows.sort_unstable_by(|a, b| {
            let by_statistic = match self {
                OverviewOrder::Name => std::cmp::Ordering::Equal,
                OverviewOrder::Statistic(of) => of(&b.figures).total_cmp(&of(&a.figures)),
            };
            by_statistic.then_with(|| a.name.cmp(&b.name))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_sort_order_is_rejected_with_the_valid_ones() {
        for word in ["", "name", "backlog", "in", "out", "blocked", "consumers", "messages"] {
            assert!(OverviewOrder::parse(word).is_ok(), "{word}");
        }
        let fault = OverviewOrder::parse("size").expect_err("no such order");
        assert!(fault.message.contains("`size`") && fault.message.contains("backlog"), "{fault}");
    }
}
