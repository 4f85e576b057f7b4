//! Placement groups: the creation of companions, groups that an earlier version has split, and the
//! checks that their members stay together.

use super::consensus::{commit, current_catalog};
use super::machines::administer;
use super::world::World;
use danube_catalog::change::{AssignTopic, Change, ReleaseTopic, UpdateQueue};
use danube_catalog::{Catalog, Companion, Topic, is_companion_topic};
use danube_core::{TopicId, TopicName};

fn is_in_transit(topic: &Topic) -> bool {
    topic.moving_to.is_some() || topic.failover.is_some()
}

/// Returns the catalog change that creates one of the companion topics of `queue`: its history or
/// its steps.
pub(super) fn new_companion(world: &World, queue: TopicId) -> UpdateQueue {
    UpdateQueue::keep(if world.one_in(2) { Companion::History } else { Companion::Steps }, queue)
}

/// Creates a companion (internal) topic for a random topic, preferably one that is changing its
/// owner.
pub(super) fn create_companion(world: &World) {
    let catalog = current_catalog(world);
    let queues = catalog.topics().filter(|(name, _)| !is_companion_topic(name));
    let (leaving, staying): (Vec<_>, Vec<_>) = queues.partition(|(_, topic)| is_in_transit(topic));
    if let Some((_, queue)) = world.pick(&leaving).or_else(|| world.pick(&staying)) {
        administer(world, new_companion(world, queue.id));
    }
}

/// Gives a queue a companion on another broker, as a move of an earlier version could leave it.
/// Call it while all topics are empty, because no log is copied.
pub(super) fn split_a_group(world: &World) {
    let catalog = current_catalog(world);
    let Some((_, queue)) = world.pick(&Vec::from_iter(catalog.topics())) else { return };
    let others = catalog.brokers().filter(|(node, _)| *node != queue.owner);
    let Some((to, _)) = world.pick(&Vec::from_iter(others)) else { return };
    administer(world, new_companion(world, queue.id));
    let with_companion = current_catalog(world);
    let Some((_, companion)) = with_companion.companions(queue.id).next() else { return };

    let assign = |to| AssignTopic { topic: queue.id, epoch: queue.epoch, to, is_free: false };
    administer(world, assign(to));
    let release =
        ReleaseTopic { topic: companion.id, epoch: companion.epoch, to: Some(to), move_id: None };
    let _ = commit(world, world.current.get(), queue.owner, release.into());
    administer(world, assign(queue.owner));
}

/// Returns the topics in the placement group of `name`, by a scan that does not rely on the
/// catalog's index.
fn members<'a>(catalog: &'a Catalog, name: &TopicName) -> Vec<&'a Topic> {
    let group = catalog.placement_group(name);
    let members = catalog.topics().filter(|(other, _)| catalog.placement_group(other) == group);
    members.map(|(_, topic)| topic).collect()
}

/// Checks that `change` has not separated two members of a group.
pub(super) fn check_change(world: &World, change: &Change, before: &Catalog, after: &Catalog) {
    if world.begins_split && matches!(change, Change::ReleaseTopic(_)) {
        return;
    }
    let former_owner = |topic: &Topic| before.topic_by_id(topic.id).map(|(_, was)| was.owner);
    let changed = after.topics().filter(|(_, topic)| former_owner(topic) != Some(topic.owner));
    for (name, topic) in changed {
        let mut partners = members(after, name);
        if let (None, Some((_, queue))) = (former_owner(topic), Companion::of(name)) {
            partners.retain(|member| member.id == queue);
            note_new_companion(world, name, partners[0]);
        } else {
            partners.retain(|member| former_owner(member) == former_owner(topic));
        }
        if let Some(apart) = partners.iter().find(|member| member.owner != topic.owner) {
            let detail = format!("{change:?} has separated {name} from #{}", apart.id);
            world.fail("a group changes owner whole", detail);
        }
    }
}

fn note_new_companion(world: &World, name: &TopicName, queue: &Topic) {
    if queue.moving_to.is_some() {
        world.note("companion joins a move", format_args!("{name}"));
    } else if queue.failover.is_some() {
        world.note("companion joins a failover", format_args!("{name}"));
    }
}

/// Returns whether a group is split although it could be reunited on any of its brokers.
pub(super) fn is_reunion_due(catalog: &Catalog) -> bool {
    let has_active_owner =
        |topic: &&Topic| catalog.broker(topic.owner).is_some_and(|owner| owner.accepts_topics());
    catalog.topics().any(|(name, topic)| {
        let group = members(catalog, name);
        group.iter().all(has_active_owner) && group.iter().any(|member| member.owner != topic.owner)
    })
}
