//! An index from each topic to the members of its placement group, as groups are formed from
//! [`SPREAD_LEVEL`](crate::SPREAD_LEVEL) on. It is derived from the topics and never stored.
//!
//! Invariant: the index depends only on which topics exist, not on the order of their creation.

use crate::id_map::IdMap;
use crate::topic_table::{NamedTopic, TopicTable};
use crate::{Catalog, Companion, is_companion_topic};
use danube_core::ids::TopicId;
use danube_core::name::TopicName;
use std::sync::Arc;

/// The members of each placement group with more than one topic: the queue, then dead-letter
/// topics, then internal companion topics.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Groups(IdMap<Arc<[TopicId]>>);

impl Groups {
    pub(crate) fn build(topics: &TopicTable) -> Groups {
        let mut keyed: Vec<_> = topics
            .iter()
            .filter_map(|member| Some((key_of(topics, member)?, member.1.id)))
            .collect();
        keyed.sort();
        let mut groups = Groups::default();
        for group in keyed.chunk_by(|one, other| one.0 == other.0) {
            groups.store(topics, group.iter().map(|(_, id)| *id).collect());
        }
        groups
    }

    /// Adds a topic that has just been inserted into `topics`.
    pub(crate) fn add(&mut self, topics: &TopicTable, id: TopicId) {
        let Some(added) = topics.by_id(id) else { return };
        let Some(key) = key_of(topics, added) else { return };
        let is_member = |other: &TopicId| {
            topics.by_id(*other).and_then(|other| key_of(topics, other)).as_ref() == Some(&key)
        };
        let mut members = vec![id];
        if let Some((_, queue)) = Companion::of(added.0) {
            members.extend(self.members(queue));
        } else {
            let others = names_in_group(&key).filter(|name| name != added.0);
            let other = others.filter_map(|name| topics.id_of(&name)).find(is_member);
            members.extend(other.into_iter().flat_map(|other| self.members(other)));
            // A restore may add a queue's internal companion topics before the queue.
            let companions = Companion::ALL.iter().filter_map(|kind| topics.id_of(&kind.topic(id)));
            members.extend(companions.filter(is_member));
        }
        self.store(topics, members);
    }

    pub(crate) fn remove(&mut self, topics: &TopicTable, id: TopicId) {
        let rest = self.members(id).filter(|member| *member != id).collect();
        self.0.remove(id.0);
        self.store(topics, rest);
    }

    /// Returns the members of the placement group of the topic `id`, including `id`.
    pub(crate) fn members(&self, id: TopicId) -> impl Iterator<Item = TopicId> + Clone {
        let several = self.0.get(id.0).map_or(&[][..], |members| members);
        several.iter().copied().chain(several.is_empty().then_some(id))
    }

    fn store(&mut self, topics: &TopicTable, mut members: Vec<TopicId>) {
        if let [only] = members[..] {
            self.0.remove(only.0);
            return;
        }
        let rank =
            |(name, _): NamedTopic<'_>| (is_companion_topic(name), name.base().is_dead_letter());
        members.sort_by_key(|id| (topics.by_id(*id).map(rank), *id));
        let shared: Arc<[TopicId]> = members.into();
        for id in shared.iter() {
            self.0.insert(id.0, Arc::clone(&shared));
        }
    }
}

/// Returns the name that identifies a topic's placement group. A topic whose name is reserved for a
/// queue's companion topic, but that belongs to no queue, is in no group.
fn key_of(topics: &TopicTable, (name, topic): NamedTopic<'_>) -> Option<TopicName> {
    let mut queue = name;
    if let Some((kind, id)) = Companion::of(name)
        && kind.includes(topic)
        && kind.topic(id) == *name
    {
        queue = topics.by_id(id)?.0;
    }
    if is_companion_topic(queue) {
        return None;
    }
    Some(if is_later_partition(queue) { queue.clone() } else { queue.placement_group() })
}

/// Returns the names that the members of the placement group `key` can have, except those of
/// internal companion topics.
pub(crate) fn names_in_group(key: &TopicName) -> impl Iterator<Item = TopicName> {
    let suffixes = ["", "-dlq", "-part-0", "-dlq-part-0"].into_iter();
    suffixes.filter_map(|suffix| TopicName::parse(&[key.as_str(), suffix].concat()).ok())
}

/// Returns whether `name` is a partition other than partition 0.
pub(crate) fn is_later_partition(name: &TopicName) -> bool {
    name.partition().is_some_and(|(_, index)| index > 0)
}

impl Catalog {
    /// Returns the members of a topic's placement group, the queue first. Returns none for an
    /// unknown ID.
    pub(crate) fn group_of(&self, id: TopicId) -> impl Iterator<Item = NamedTopic<'_>> + Clone {
        self.groups.members(id).filter_map(|member| self.topic_by_id(member))
    }

    /// Returns the members of a topic's placement group that have the same owner as it.
    pub(crate) fn unit_of(&self, id: TopicId) -> impl Iterator<Item = NamedTopic<'_>> + Clone {
        let owner = self.topic_by_id(id).map(|(_, topic)| topic.owner);
        self.group_of(id).filter(move |(_, member)| Some(member.owner) == owner)
    }

    /// Returns, in order, the topics that share a group with one of `changed`, now or in `before`.
    pub(crate) fn with_their_groups(&self, before: &Catalog, changed: &[TopicId]) -> Vec<TopicId> {
        let mut all = changed.to_vec();
        for id in changed {
            let members = self.groups.members(*id).chain(before.groups.members(*id));
            all.extend(
                members.filter(|other| other != id && changed.binary_search(other).is_err()),
            );
        }
        all.sort_unstable();
        all.dedup();
        all
    }
}
