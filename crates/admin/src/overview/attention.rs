//! Finds the problems that need an operator's attention in topics: damage, blocked messages,
//! backlogs without consumers, parked tasks and pending dead letters.
//!
//! To bound the cost, only a limited number of topics whose gauges suggest a problem are queried.

use super::PartitionSnapshot;
use crate::deps::AdminDeps;
use danube_broker_access::push::explain_wait;
use danube_broker_topics::topic::{SubscriptionDescription, TopicGaugeSnapshot};
use danube_catalog::{Catalog, Pause, ProblemKind};
use danube_core::delivery::{Depth, FailingMessage, OverdueHandler};
use danube_core::position::Rfc3339;
use danube_core::text::shell_flag;
use danube_core::{Intent, SubscriptionName, TopicName, WallMs};
use danube_wire::proto::control::Attention;
use futures::future::join_all;
use std::cmp::Reverse;
use std::sync::Arc;

/// Maximum number of attention items in a response.
const ATTENTION_ITEMS_MAX: usize = 50;
/// Number of failed delivery attempts from which a message is reported.
const ATTEMPTS_MIN: u32 = 3;

/// Adds an attention item to `items` for each problem of the partitions `parts`. Returns only the
/// most urgent items, with the total number.
pub(super) async fn collect(
    deps: &Arc<AdminDeps>,
    parts: &[PartitionSnapshot<'_>],
    mut items: Vec<Attention>,
) -> (Vec<Attention>, u64) {
    let mut suspects: Vec<&PartitionSnapshot<'_>> = Vec::new();
    let view = deps.catalog.view();
    for part in parts {
        if let Some(damage) = part.log.as_ref().and_then(danube_store::TopicLog::damage) {
            items.push(attention_item(
                "damaged",
                part,
                &damage.to_string(),
                part.gauges.sums.backlog,
            ));
        }
        match part.pending_dead_letters() {
            0 => {}
            count => {
                items.push(attention_item("dead_letters", part, &dead_letters_text(count), count))
            }
        }
        items.extend(held_tasks(part));
        items.extend(failing_publish(deps, part));
        items.extend(overdue_handlers(part));
        items.extend(parked_tasks(part));
        items.extend(without_first_worker(part));
        items.extend(stalled_webhooks(deps, &view, part));
        items.extend(pauses(&view, part));
        let may_hide_problem = !part.is_paused || part.gauges.sums.blocked > 0;
        if problem_score(&part.gauges) > 0
            && !part.topic.subscriptions.is_empty()
            && may_hide_problem
        {
            suspects.push(part);
        }
    }
    suspects.sort_by_key(|part| Reverse((problem_score(&part.gauges), part.gauges.sums.backlog)));
    let rest = suspects.split_off(suspects.len().min(ATTENTION_ITEMS_MAX));
    let certain = rest.iter().filter(|part| problem_score(&part.gauges) > 1).count();
    for found in join_all(suspects.into_iter().map(|part| inspect_subscriptions(deps, part))).await
    {
        items.extend(found.into_iter().filter(|item| !is_caused_by_webhook(deps, &view, item)));
    }
    items.retain(|item| !is_caused_by_pause(&view, item));
    let total = (items.len() + certain) as u64;
    keep_most_urgent(&mut items);
    (items, total)
}

/// Sorts the items by urgency, health problems first, and drops those that exceed a response.
pub(super) fn keep_most_urgent(items: &mut Vec<Attention>) {
    items.sort_by_cached_key(|item| {
        let health = ProblemKind::from_code(&item.code).filter(|_| item.topic.is_empty());
        let object = (item.broker_id.clone(), item.topic.clone());
        (
            !item.topic.is_empty(),
            health.is_none(),
            health,
            rank(&item.code),
            Reverse(item.needs_answer),
            Reverse(item.backlog),
            object,
        )
    });
    items.truncate(ATTENTION_ITEMS_MAX);
}

/// Returns an attention item if tasks of the partition are parked for an answer or a signal. It
/// omits what the tasks ask for, because reading that requires `ReadPayload`.
fn parked_tasks(part: &PartitionSnapshot<'_>) -> Option<Attention> {
    let Depth { parked, self_resuming, needs_answer, .. } =
        part.depths.iter().map(|one| one.depth).sum();
    let count = parked.saturating_sub(self_resuming);
    let why = parked_text(needs_answer, count.saturating_sub(needs_answer))?;
    let next = Some(format!("danube ctl tasks list --topic {} --needs-input", part.base));
    Some(Attention { next, needs_answer, ..attention_item("awaiting_answer", part, &why, count) })
}

fn parked_text(for_answer: u64, for_signal: u64) -> Option<String> {
    let waiting = |count: u64| match count {
        1 => "1 parked task is waiting".to_owned(),
        _ => format!("{count} parked tasks are waiting"),
    };
    Some(match (for_answer, for_signal) {
        (0, 0) => return None,
        (0, _) => format!("{} for a signal", waiting(for_signal)),
        (_, 0) => format!("{} for an answer", waiting(for_answer)),
        _ => format!("{} for an answer, and {for_signal} for a signal", waiting(for_answer)),
    })
}

/// Returns an attention item if tasks are on hold because their workflow code has changed. It omits
/// each task's reason, because reading that requires `ReadPayload`.
fn held_tasks(part: &PartitionSnapshot<'_>) -> Option<Attention> {
    let count: u64 = part.depths.iter().map(|one| one.depth.held).sum();
    let why = match count {
        0 => return None,
        1 => "1 task is held, because its code has left its recorded steps".to_owned(),
        _ => format!("{count} tasks are held, because their code has left their recorded steps"),
    };
    let next = Some(format!(
        "roll back or fix the workers' code, or accept the change; see danube ctl tasks list \
         --topic {} --state held",
        part.base
    ));
    Some(Attention { next, ..attention_item("held", part, &why, count) })
}

/// Returns an attention item for each subscription that waits for a handler past its time limit.
/// The gauges do not show that, because other subscriptions or keys may go on.
fn overdue_handlers(part: &PartitionSnapshot<'_>) -> Vec<Attention> {
    let Some(log) = part.log.as_ref().filter(|_| part.is_loaded) else { return Vec::new() };
    let items = part.topic.subscriptions.iter().filter_map(|(name, record)| {
        let (overdue, backlog) = log.read_subscription(record.id, record.start, |progress| {
            Some((progress.tasks().overdue_handler()?, progress.backlog(part.bounds.next)))
        })?;
        Some(Attention {
            subscription: Some(name.to_string()),
            next: Some(OverdueHandler::REMEDY.to_owned()),
            ..attention_item(OverdueHandler::CODE, part, &overdue.to_string(), backlog)
        })
    });
    items.collect()
}

/// Returns an attention item if child tasks or deferred tasks cannot be published.
fn failing_publish(deps: &AdminDeps, part: &PartitionSnapshot<'_>) -> Option<Attention> {
    let (offset, reason) = deps.topics.spawn_board().failing_publish(part.topic.id, ..)?;
    let task = format!("{}@{offset}", part.name);
    let why = format!("task `{task}`: {reason}");
    let next = Some(format!("danube ctl tasks get {task}"));
    Some(Attention { next, ..attention_item("publish_failing", part, &why, 0) })
}

/// Returns an attention item if tasks are ready in a queue to which no worker has subscribed.
fn without_first_worker(part: &PartitionSnapshot<'_>) -> Option<Attention> {
    let depth = part.depths.iter().find(|one| one.subscription.is_none())?.depth;
    let why = no_worker_text(depth.unattended) + ", and the queue has no subscription";
    let next = "start a worker for this queue, or check its name in the code that submits to it";
    (depth.unattended > 0).then(|| Attention {
        next: Some(next.to_owned()),
        ..attention_item("no_worker", part, &why, depth.total())
    })
}

fn no_worker_text(ready: u64) -> String {
    match ready {
        1 => "no worker: 1 task is ready".to_owned(),
        _ => format!("no worker: {ready} tasks are ready"),
    }
}

/// Drops a warning about a missing consumer if no message could be delivered anyway, as when an
/// autoscaler has stopped the workers of a queue whose tasks are all delayed.
fn check_against_depth(part: &PartitionSnapshot<'_>, item: Attention) -> Option<Attention> {
    let counted = part.depths.iter().find(|one| {
        one.subscription.as_ref().map(|name| name.as_str()) == item.subscription.as_deref()
    });
    let Some(counted) = counted.filter(|_| item.code == "no_consumer") else { return Some(item) };
    let depth = counted.depth;
    match depth.unattended {
        0 if depth.blocked == 0 && depth.retrying == 0 => None,
        ready @ 1.. if part.topic.has_task_intent() => {
            let next = "start a worker for this subscription, or remove it if nothing uses it";
            Some(Attention { why: no_worker_text(ready), next: Some(next.to_owned()), ..item })
        }
        _ => Some(item),
    }
}

/// Returns an attention item for each pause of a topic or its subscriptions. Only the first
/// partition reports them.
fn pauses(view: &Catalog, part: &PartitionSnapshot<'_>) -> Vec<Attention> {
    let is_first = |_: &&Pause| view.partitions(&part.name.base()).first() == Some(part.name);
    let Some(pause) = view.pause(part.name).filter(is_first) else { return Vec::new() };
    let item = |subscription: Option<&SubscriptionName>, since: WallMs| {
        let topic = part.name.base();
        let flag = subscription.map(|name| shell_flag("subscription", name.as_str()));
        let next = format!("danube ctl topics resume {topic} {}", flag.unwrap_or_default());
        Attention {
            code: "paused".to_owned(),
            topic: topic.to_string(),
            subscription: subscription.map(ToString::to_string),
            why: format!("delivery has been paused since {}", Rfc3339(since)),
            next: Some(next.trim_end().to_owned()),
            ..Attention::default()
        }
    };
    let own = pause.subscriptions.iter().map(|(name, since)| item(Some(name), *since));
    pause.since.map(|since| item(None, since)).into_iter().chain(own).collect()
}

/// Returns whether `item` only warns that a paused topic or subscription has no consumer.
fn is_caused_by_pause(view: &Catalog, item: &Attention) -> bool {
    let is_paused = || {
        let partition = TopicName::parse(&item.topic).ok()?;
        let pause = view.pause(&partition)?;
        let Some(name) = &item.subscription else { return Some(pause.since.is_some()) };
        Some(pause.covers(&SubscriptionName::parse(name).ok()?))
    };
    matches!(item.code.as_str(), "no_consumer" | "no_worker") && is_paused() == Some(true)
}

/// Returns an item for each webhook of the partition that is paused, suspended or backing off. One
/// without a backlog is reported only for its first partition.
fn stalled_webhooks(
    deps: &AdminDeps,
    view: &Catalog,
    part: &PartitionSnapshot<'_>,
) -> Vec<Attention> {
    let webhooks = part.topic.subscriptions.iter().filter(|(_, record)| record.webhook.is_some());
    let items = webhooks.filter_map(|(name, record)| {
        let progress = part.log.as_ref()?.subscription(record.id, record.start);
        let backlog = progress.backlog(part.bounds.next);
        let stall = deps.push_policy.stall(view, part.name, name, backlog)?;
        let is_first = part.name.partition().is_none_or(|(_, index)| index == 0);
        (backlog > 0 || is_first).then(|| Attention {
            subscription: Some(name.to_string()),
            ..attention_item(stall.code, part, &stall.why, backlog)
        })
    });
    items.collect()
}

/// Returns whether `item` is only a symptom of a stalled webhook, which [`stalled_webhooks`]
/// already reports.
fn is_caused_by_webhook(deps: &AdminDeps, view: &Catalog, item: &Attention) -> bool {
    let stall = || {
        let partition = TopicName::parse(&item.topic).ok()?;
        let subscription = SubscriptionName::parse(item.subscription.as_deref()?).ok()?;
        deps.push_policy.stall(view, &partition, &subscription, item.backlog)
    };
    !matches!(item.code.as_str(), "blocked" | "key_blocked" | "dead_letter_failing")
        && stall().is_some()
}

/// Checks whether tasks wait only because every worker is running some. That is the normal state of
/// a task queue. A worker that hangs shows as expired leases instead.
fn are_workers_busy(subscription: &SubscriptionDescription) -> bool {
    let mut connected = subscription.consumers.iter().filter(|consumer| consumer.connected);
    // Count a pulling worker as busy even with nothing in flight here, because it may be running
    // tasks of other partitions.
    subscription.why_code == "consumers_full"
        && connected.all(|consumer| consumer.in_flight > 0 || consumer.pulls)
}

fn dead_letters_text(count: u64) -> String {
    match count {
        1 => "1 dead letter has not been replayed or discarded".to_owned(),
        _ => format!("{count} dead letters have not been replayed or discarded"),
    }
}

/// Scores how strongly a topic's gauges indicate a problem: 0 is none, 1 is possible, and higher is
/// certain.
fn problem_score(gauges: &TopicGaugeSnapshot) -> u8 {
    let sums = &gauges.sums;
    match () {
        () if sums.blocked > 0 => 4,
        () if sums.unattended > 0 => 3,
        () if sums.dead_lettering > 0 || sums.waiting > 0 => 1,
        () if sums.backlog > 0 && !gauges.is_finishing => 1,
        () => 0,
    }
}

/// Returns the sort rank of a reason code, lowest first, or `None` if it needs no attention.
fn rank(code: &str) -> Option<u8> {
    Some(match code {
        "damaged" => 0,
        "stalled" | "read_failing" => 1,
        "dead_letter_failing" | "publish_failing" | "companion_elsewhere" => 2,
        "key_blocked" | "blocked" | "webhook_paused" | "webhook_suspended" => 3,
        "held" | "failing" | OverdueHandler::CODE | "webhook_backing_off" => 4,
        "no_consumer" | "no_consumer_for_key" | "no_worker" => 5,
        "awaiting_drain" | "consumers_full" | "window_full" | "delayed_full" | "deferred_full"
        | "state_limited" => 6,
        "awaiting_answer" => 7,
        "dead_letters" => 8,
        "paused" => 9,
        _ => return None,
    })
}

fn attention_item(code: &str, part: &PartitionSnapshot<'_>, why: &str, backlog: u64) -> Attention {
    Attention {
        code: code.to_owned(),
        topic: part.name.to_string(),
        why: why.to_owned(),
        backlog,
        ..Attention::default()
    }
}

/// Returns attention items for a partition's subscriptions, from its actor or, if it is not loaded,
/// from the log.
async fn inspect_subscriptions(
    deps: &Arc<AdminDeps>,
    part: &PartitionSnapshot<'_>,
) -> Vec<Attention> {
    let subscription_item = |name: &str, (code, why): (&'static str, String), backlog| Attention {
        subscription: Some(name.to_owned()),
        ..attention_item(code, part, &why, backlog)
    };
    if !part.is_loaded {
        let items = part.topic.subscriptions.iter().filter_map(|(name, subscription)| {
            let progress = part.log.as_ref()?.subscription(subscription.id, subscription.start);
            let blocked = progress.failures().find(|(_, attempts)| attempts.blocked);
            let why = match (progress.backlog(part.bounds.next), blocked) {
                (0, _) => return None,
                (_, Some((offset, attempts))) => {
                    let count = attempts.count;
                    let reason = &attempts.reason;
                    (
                        "blocked",
                        format!("offset {offset} blocks delivery after {count} attempts: {reason}"),
                    )
                }
                (_, None) => {
                    ("no_consumer", "no consumer has connected since the broker started".into())
                }
            };
            Some(subscription_item(name.as_str(), why, progress.backlog(part.bounds.next)))
        });
        return items.filter_map(|item| check_against_depth(part, item)).collect();
    }
    // The topic may be unloading. Skip it; the next overview reports its new state.
    let Ok(handle) = deps.topics.get(part.name).await else { return Vec::new() };
    let Ok(described) = handle.describe().await else { return Vec::new() };
    let intent = part.topic.settings.as_ref().map(|settings| settings.intent);
    let items = described.subscriptions.into_iter().filter_map(|mut subscription| {
        if intent == Some(Intent::TaskQueue) && are_workers_busy(&subscription) {
            subscription.why_code = "awaiting_ack";
        }
        let record = part.topic.subscriptions.get(&subscription.name);
        if record.is_some_and(|record| record.webhook.is_some())
            && !subscription.consumers.iter().any(|consumer| consumer.connected)
            && let Some(why) = explain_wait(subscription.why_code, subscription.in_flight)
        {
            subscription.why = why;
        }
        let why = reason(&subscription)?;
        Some(subscription_item(subscription.name.as_str(), why, subscription.backlog))
    });
    items.filter_map(|item| check_against_depth(part, item)).collect()
}

/// Returns a reason code and an explanation if the subscription needs attention.
fn reason(subscription: &SubscriptionDescription) -> Option<(&'static str, String)> {
    // `overdue_handlers` reports the last of these.
    let yields = matches!(subscription.why_code, "no_consumer" | "paused" | OverdueHandler::CODE);
    if rank(subscription.why_code).is_some() && !yields {
        return Some((subscription.why_code, subscription.why.clone()));
    }
    let describe_failure = |failing: &FailingMessage| {
        let key = failing.key.as_ref().map(|key| format!(" with key `{}`", key.escape_debug()));
        format!(
            "offset {}{} failed {} times: {}",
            failing.offset,
            key.unwrap_or_default(),
            failing.attempts,
            failing.reason
        )
    };
    match subscription.failing.first() {
        Some(first) if first.blocked => {
            Some(("blocked", format!("{}; it blocks delivery", describe_failure(first))))
        }
        _ if subscription.why_code == "no_consumer" => {
            Some(("no_consumer", subscription.why.clone()))
        }
        _ => {
            let repeated =
                subscription.failing.iter().find(|failing| failing.attempts >= ATTEMPTS_MIN);
            repeated.map(|failing| ("failing", describe_failure(failing)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::{Offset, SubscriptionName, SubscriptionType};

    fn description(why_code: &'static str, failing: &[(u32, bool)]) -> SubscriptionDescription {
        let failing =
            failing.iter().zip(0..).map(|(&(attempts, blocked), offset)| FailingMessage {
                offset: Offset(offset),
                key: Some("k\n".into()),
                attempts,
                reason: "no number".into(),
                blocked,
                for_ms: None,
                in_ms: None,
            });
        SubscriptionDescription {
            name: SubscriptionName::parse("s").expect("well formed"),
            kind: SubscriptionType::KeyShared,
            is_ordered: false,
            cursor: Offset(0),
            backlog: 1,
            in_flight: 0,
            waiting_redelivery: 0,
            blocked: 0,
            consumers: Vec::new(),
            window_max: 1,
            unmatched: 0,
            dropped: 0,
            why: "reason from the subscription".into(),
            why_code,
            holdup: None,
            failing: failing.collect(),
        }
    }

    #[test]
    fn subscription_without_consumers_scores_even_if_another_has_consumers() {
        let mut gauges = TopicGaugeSnapshot { is_finishing: true, ..TopicGaugeSnapshot::default() };
        gauges.sums.backlog = 5;
        gauges.sums.consumers = 1;
        assert_eq!(problem_score(&gauges), 0, "consumers are making progress");
        gauges.sums.unattended = 1;
        assert_eq!(problem_score(&gauges), 3);
    }

    #[test]
    fn transient_states_need_no_attention() {
        for code in ["drained", "awaiting_ack", "awaiting_retry", "rate_limited", "fetching", ""] {
            assert_eq!(reason(&description(code, &[])), None, "{code}");
            assert_eq!(
                reason(&description(code, &[(2, false)])),
                None,
                "{code}: a retry may still succeed"
            );
        }
        let repeated = reason(&description("awaiting_retry", &[(1, false), (3, false)]));
        let expected = "offset 1 with key `k\\n` failed 3 times: no number".to_owned();
        assert_eq!(repeated, Some(("failing", expected)));
    }

    #[test]
    fn blocked_message_is_reported_without_consumers() {
        assert_eq!(
            reason(&description("no_consumer", &[])).map(|(code, _)| code),
            Some("no_consumer")
        );
        let blocked = reason(&description("no_consumer", &[(4, true)]));
        let (code, why) = blocked.expect("the subscription needs attention");
        assert_eq!(code, "blocked");
        assert!(why.contains("failed 4 times") && why.ends_with("it blocks delivery"), "{why}");
        let own = reason(&description("key_blocked", &[(4, true)]));
        assert_eq!(
            own,
            Some(("key_blocked", "reason from the subscription".to_owned())),
            "the subscription's own reason takes precedence"
        );
    }

    #[test]
    fn a_queue_that_is_separated_from_a_companion_needs_attention() {
        let found = reason(&description("companion_elsewhere", &[]));
        assert_eq!(found.map(|(code, _)| code), Some("companion_elsewhere"));
        assert!(rank("companion_elsewhere") < rank("no_consumer"));
    }

    #[test]
    fn questions_are_told_from_waits_for_a_signal_and_come_first() {
        assert_eq!(parked_text(0, 0), None);
        assert_eq!(parked_text(0, 60).unwrap(), "60 parked tasks are waiting for a signal");
        assert_eq!(parked_text(2, 0).unwrap(), "2 parked tasks are waiting for an answer");
        let item = |topic: &str, backlog, needs_answer| Attention {
            code: "awaiting_answer".to_owned(),
            topic: topic.to_owned(),
            backlog,
            needs_answer,
            ..Attention::default()
        };
        let mut items = vec![item("/a/chats", 60, 0), item("/a/refunds", 1, 1)];
        keep_most_urgent(&mut items);
        assert_eq!(items[0].topic, "/a/refunds");
    }

    #[test]
    fn reason_codes_are_ranked_by_urgency() {
        let codes =
            ["damaged", "dead_letter_failing", "key_blocked", "no_consumer", "dead_letters"];
        assert!(codes.is_sorted_by_key(|code| rank(code)));
    }
}
