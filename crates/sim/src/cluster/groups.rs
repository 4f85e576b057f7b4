//! Placement groups: the creation of companions, the upgrade to the format level that moves groups,
//! and the checks that their members stay together.

use super::consensus::current_catalog;
use super::machines::administer;
use super::world::World;
use danube_catalog::change::{AssignTopic, Change, FinalizeUpgrade, UpdateQueue};
use danube_catalog::{Catalog, Companion, Topic, is_companion_topic};
use danube_core::{TopicId, TopicName};
use std::rc::Rc;

/// How long the simulated operator waits for a topic to be changing its owner, in order to finalize
/// the upgrade at that moment.
const TRANSIT_TIMEOUT_MS: u64 = 15_000;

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

/// Moves one topic of a placement group. At the catalog format level before group moves, that
/// splits the group.
fn move_one_member(world: &World) {
    let catalog = current_catalog(world);
    let grouped = catalog.topics().filter(|(name, _)| members(&catalog, name).len() > 1);
    let Some((_, topic)) = world.pick(&Vec::from_iter(grouped)) else { return };
    let others = catalog.brokers().filter(|(node, _)| *node != topic.owner);
    if let Some((to, _)) = world.pick(&Vec::from_iter(others)) {
        administer(world, AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false });
    }
}

/// Splits a group, and finalizes the upgrade after `delay_ms`, if possible while a topic is
/// changing its owner.
pub(super) async fn finalize_upgrade(world: Rc<World>, delay_ms: u64) {
    move_one_member(&world);
    world.sleep(delay_ms).await;
    let has_transit = || current_catalog(&world).topics().any(|(_, topic)| is_in_transit(topic));
    world.wait_for(TRANSIT_TIMEOUT_MS, || has_transit().then_some(())).await;
    world.sleep(world.below(500)).await;
    administer(&world, FinalizeUpgrade {});
    if current_catalog(&world).moves_groups() && has_transit() {
        world.note("finalized in transit", format_args!(""));
    }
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
    // A move that began before the upgrade was finalized still transfers its topic without the rest
    // of the placement group.
    let is_earlier_move = world.begins_at_old_level && matches!(change, Change::ReleaseTopic(_));
    if !before.moves_groups() || is_earlier_move {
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
    catalog.moves_groups()
        && catalog.topics().any(|(name, topic)| {
            let group = members(catalog, name);
            group.iter().all(has_active_owner)
                && group.iter().any(|member| member.owner != topic.owner)
        })
}
