//! Holds back the messages whose keys have [moved](danube_core::key_moves) to this partition, until
//! a search of their former partitions finds no earlier message.
//!
//! A search covers the messages that this partition had when it began. One that begins after the
//! producers have had their time to follow covers all later messages too.

use super::{ReliableSubscription, Turn};
use crate::topic::reliable::Completion;
use crate::topic::{TopicDeps, TopicIdentity, TopicRouter};
use crate::wall_time;
use danube_core::delivery::EngineEvent;
use danube_core::key_moves::{EarlierKeys, KeyedMessage, PartitionHistory, RoutingHash};
use danube_core::{Fault, Offset, SubscriptionType, Tick, TopicName};
use danube_wire::record::Record;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// The range of the pause between two searches while messages wait, in milliseconds.
const PAUSE_MS_MIN: u64 = 20;
const PAUSE_MS_MAX: u64 = 500;
/// A pause lasts at least this many times as long as the search before it.
const PAUSE_PER_SEARCH: u64 = 4;
/// The pause after a seek, which reaches the partitions one after another, in milliseconds.
const SEEK_PAUSE_MS: u64 = 1_000;
/// For this many milliseconds after a consumer's first search, its subscription is expected on the
/// partitions that lack it. A consumer of the topic creates it on one partition after another, and
/// a consumer of this partition alone never does.
const SUBSCRIBING_MS: u64 = 10_000;

/// The state of a subscription of one partition.
pub(super) struct MovedKeys {
    route: Weak<dyn TopicRouter>,
    layout: Option<Layout>,
    /// Whether a key that does not belong here may mean that this broker's catalog is behind. It is
    /// false once the catalog has shown that producers choose this partition themselves.
    doubts_catalog: bool,
    /// The messages that were read in this turn and may have to wait.
    read: Vec<(Offset, KeyedMessage)>,
    waiting: BTreeMap<Offset, KeyedMessage>,
    found: Option<Found>,
    search: Option<Search>,
    searches: u64,
    pause_ms: u64,
    /// When the partitions that lack the subscription stop being awaited.
    subscribing_until: Option<Tick>,
}

/// The topic's partitions, as the catalog last showed them.
struct Layout {
    history: PartitionHistory,
    position: u32,
    /// The name of the partition whose creation outdates this.
    next_partition: Option<TopicName>,
}

struct Found {
    earlier: EarlierKeys,
    /// The offset after the messages that the search covers.
    end: Offset,
}

struct Search {
    number: u64,
    starts_at: Tick,
    end: Offset,
    /// Whether it began after the producers' time to follow.
    is_final: bool,
    /// Whether it first waits for the latest catalog.
    catches_up: bool,
    _task: AbortOnDropHandle<()>,
}

impl MovedKeys {
    /// Returns `None` unless the topic is a partition.
    pub(super) fn new(deps: &TopicDeps, topic: &TopicIdentity) -> Option<Box<MovedKeys>> {
        topic.name.partition()?;
        Some(Box::new(MovedKeys {
            route: Weak::clone(&deps.route),
            layout: None,
            doubts_catalog: deps.catalog.in_cluster(),
            read: Vec::new(),
            waiting: BTreeMap::new(),
            found: None,
            search: None,
            searches: 0,
            pause_ms: 0,
            subscribing_until: None,
        }))
    }

    pub(super) fn on_first_consumer(&mut self) {
        self.subscribing_until = None;
    }

    pub(super) fn on_seek(&mut self) {
        self.read.clear();
        self.waiting.clear();
        self.found = None;
        self.search = None;
        self.pause_ms = SEEK_PAUSE_MS;
    }

    /// Follows the catalog. Returns false if keys cannot have moved.
    fn refresh(&mut self, turn: &Turn<'_>) -> bool {
        let view = turn.catalog.view();
        // Brokers of an earlier version cannot answer a search.
        if !view.has_safe_defaults() {
            return false;
        }
        let is_current = |layout: &Layout| {
            layout.next_partition.as_ref().is_none_or(|name| view.topic(name).is_none())
        };
        if !self.layout.as_ref().is_some_and(is_current) {
            let base = turn.topic.name.base();
            let partitions = view.partitions(&base);
            let position = partitions.iter().position(|name| *name == turn.topic.name);
            let last = partitions.last().and_then(TopicName::partition);
            self.layout = position.map(|position| Layout {
                history: view.partition_history(&base),
                position: position as u32,
                next_partition: last.and_then(|(_, index)| base.with_partition(index + 1).ok()),
            });
            self.found = None;
            self.search = None;
        }
        self.layout.as_ref().is_some_and(|layout| self.doubts_catalog || layout.history.0.len() > 1)
    }

    /// Returns whether the message `record` must wait, and remembers it if so.
    fn examine(&mut self, turn: &Turn<'_>, offset: Offset, record: &Record, per_key: bool) -> bool {
        let (Some(layout), Some(key)) = (&self.layout, record.routing_key()) else { return false };
        let key = RoutingHash::of(key);
        let found = self.found.as_ref().filter(|found| offset < found.end);
        let stay = layout.history.latest_stay(key, layout.position);
        let may_wait = match stay {
            None => self.doubts_catalog,
            Some(stay) => stay > 0 && found.is_none_or(|found| !found.earlier.is_empty()),
        };
        if !may_wait {
            return false;
        }
        let stored = turn.log.stored_at(offset, record.publish_time());
        let message = KeyedMessage { key, stored };
        let waits = match found {
            _ if stay.is_none() => true,
            Some(found) => found.earlier.holds_back(message, per_key),
            None => layout.history.stay(key, layout.position, stored) > Some(0),
        };
        if waits {
            self.read.push((offset, message));
        }
        waits
    }

    fn is_misplaced(&self, message: &KeyedMessage) -> bool {
        let layout = self.layout.as_ref();
        layout.is_some_and(|own| own.history.latest_stay(message.key, own.position).is_none())
    }
}

impl ReliableSubscription {
    /// Returns whether the messages of a read must be passed to
    /// [`awaits_partition`](Self::awaits_partition).
    pub(super) fn may_have_moved_keys(&mut self, turn: &Turn<'_>) -> bool {
        self.engine.config().keeps_order()
            && self.moved_keys.as_mut().is_some_and(|moved| moved.refresh(turn))
    }

    pub(super) fn awaits_partition(
        &mut self,
        turn: &Turn<'_>,
        offset: Offset,
        record: &Record,
    ) -> bool {
        let per_key = self.waits_per_key();
        self.moved_keys.as_mut().is_some_and(|moved| moved.examine(turn, offset, record, per_key))
    }

    fn waits_per_key(&self) -> bool {
        self.kind == SubscriptionType::KeyShared && !self.engine.config().is_ordered
    }

    /// Starts a search if messages wait for one.
    pub(in crate::topic::reliable) fn search_earlier_keys(&mut self, turn: &Turn<'_>) {
        let Some(moved) = &mut self.moved_keys else { return };
        let engine = &self.engine;
        let read = moved.read.drain(..).filter(|(offset, _)| engine.awaits_partition(*offset));
        moved.waiting.extend(read);
        if moved.waiting.is_empty() || !engine.members().any_open() {
            return;
        }
        moved.refresh(turn);
        let Some(layout) = moved.layout.as_ref().filter(|_| moved.search.is_none()) else { return };
        let is_final = layout.history.settled_at() < wall_time::time().wall;
        let catches_up =
            moved.doubts_catalog && moved.waiting.values().any(|own| moved.is_misplaced(own));
        let is_subscribing =
            turn.now < *moved.subscribing_until.get_or_insert(turn.now.after_ms(SUBSCRIBING_MS));
        moved.searches += 1;
        let number = moved.searches;
        let pause = Duration::from_millis(moved.pause_ms);
        let route = Weak::clone(&moved.route);
        let catalog = turn.catalog.clone();
        let completions = turn.completions.clone();
        let topic = turn.topic.name.clone();
        let name = self.name.clone();
        let subscription = self.id;
        let search = async move {
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            if catches_up {
                catalog.meta().catch_up().await?;
            }
            let route = route.upgrade().ok_or_else(|| Fault::retry("the broker is stopping"))?;
            route.earlier_keys(&topic, &name, is_subscribing).await.map(Box::new)
        };
        let task = tokio::spawn(async move {
            let result = search.await;
            completions.send(Completion::EarlierKeysFound { subscription, number, result });
        });
        moved.search = Some(Search {
            number,
            starts_at: turn.now.after_ms(moved.pause_ms),
            end: turn.log.end(),
            is_final,
            catches_up,
            _task: AbortOnDropHandle::new(task),
        });
    }

    /// Releases the messages that the search `number` has shown to be first of their keys.
    pub(in crate::topic::reliable) fn earlier_keys_found(
        &mut self,
        turn: &mut Turn<'_>,
        number: u64,
        result: Result<Box<EarlierKeys>, Fault>,
    ) {
        let per_key = self.waits_per_key();
        let Some(moved) = &mut self.moved_keys else { return };
        // This drops the search if partitions were added since it began.
        moved.refresh(turn);
        let Some(search) = moved.search.take_if(|search| search.number == number) else { return };
        let earlier = match result {
            Ok(earlier) => *earlier,
            Err(fault) => {
                tracing::debug!(topic = %turn.topic.name, %fault, "cannot search for moved keys");
                moved.pause_ms = PAUSE_MS_MAX;
                return;
            }
        };
        let mut offsets = Vec::new();
        let mut is_held_back = false;
        for (offset, message) in std::mem::take(&mut moved.waiting) {
            if !self.engine.awaits_partition(offset) {
                continue;
            }
            let is_misplaced = moved.doubts_catalog && moved.is_misplaced(&message);
            let is_covered = if is_misplaced {
                search.catches_up && offset < search.end
            } else {
                search.is_final || offset < search.end
            };
            if is_covered && !earlier.holds_back(message, per_key) {
                moved.doubts_catalog &= !is_misplaced;
                offsets.push(offset);
            } else {
                is_held_back |= is_covered;
                moved.waiting.insert(offset, message);
            }
        }
        moved.pause_ms = if is_held_back {
            let backoff_ms = if offsets.is_empty() { 2 * moved.pause_ms } else { 0 };
            let searched_ms = turn.now.0.saturating_sub(search.starts_at.0);
            backoff_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX).max(PAUSE_PER_SEARCH * searched_ms)
        } else {
            0
        };
        let end = if search.is_final { Offset(u64::MAX) } else { search.end };
        moved.found = Some(Found { earlier, end });
        if !offsets.is_empty() {
            self.step(turn, EngineEvent::PartitionsCaughtUp { offsets });
        }
    }
}
