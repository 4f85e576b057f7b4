//! Producers, and the checks that are made at each acknowledgement.

use super::broker::{Broker, Published};
use super::consensus::{commit, current_catalog};
use super::disk::MessageId;
use super::ledger::Message;
use super::world::World;
use danube_catalog::change::{ConfigureTopic, CreateTopic};
use danube_catalog::{Catalog, TopicOverrides};
use danube_core::intent::Persistence;
use danube_core::{Delivery, Intent, NodeId, TopicName};
use danube_protocol::admission::UPLOAD_LAG_MAX;
use std::rc::Rc;

/// Creates a topic of any intent in `cluster`. Half of them have default settings, and the others
/// name a weaker persistence level. A task queue or event stream comes with its dead-letter topic.
pub(super) fn create_topic(world: &World, cluster: usize) {
    let number = world.new_id();
    let name = TopicName::parse(&format!("/default/t{number}")).expect("a valid name");
    let levels = [None, None, Some(Persistence::WalShipped), Some(Persistence::Wal)];
    let partitions = world.one_in(5).then_some(2);
    let intent = match (world.one_in(3), number.is_multiple_of(2)) {
        (true, true) => Some(Intent::TaskQueue),
        (true, false) => Some(Intent::EventStream),
        (false, true) => Some(Intent::AuditLog),
        (false, false) => None,
    };
    let create = CreateTopic {
        name: name.clone(),
        partitions,
        intent,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    };
    let persistence = world.pick(&levels).flatten();
    let set = TopicOverrides { persistence, ..TopicOverrides::default() };
    let configure = ConfigureTopic { topic: name, set, clear: Vec::new() };
    for change in [create.into(), configure.into()] {
        commit(world, cluster, NodeId::STANDALONE, change).expect("the topic is new");
    }
}

/// Returns the level that a user may expect of the topic `name`: the one that it or its source
/// names, and otherwise `tier`, whatever the catalog has derived.
fn promised_level(view: &Catalog, name: &TopicName) -> Persistence {
    let named =
        |name: &TopicName| view.topic(view.partitions(name).first()?)?.overrides.persistence;
    named(name).or_else(|| named(&name.source_of_dead_letters()?)).unwrap_or(Persistence::Tier)
}

/// Publishes until the time `end`, to every broker that believes it owns a topic.
pub(super) async fn produce(world: Rc<World>, end: u64) {
    while world.now() < end {
        let brokers = super::broker::all(&world);
        if let Some(broker) = world.pick(&brokers) {
            let view = broker.view();
            let owned = view.topics().filter(|(_, topic)| topic.owner == broker.node);
            let owned: Vec<_> = owned.map(|(name, _)| name).collect();
            if let Some(name) = world.pick(&owned) {
                broker.spawn(publish(broker.clone(), name.clone()));
            }
        }
        let longest = if world.one_in(30) { 4_000 } else { 300 };
        world.sleep(world.below(longest)).await;
    }
}

/// Publishes one message, and records it if it is acknowledged.
pub(super) async fn publish(broker: Rc<Broker>, name: TopicName) {
    let world = &broker.world;
    let view = broker.view();
    let Some(topic) = view.topic(&name).filter(|topic| broker.accepts(topic)) else { return };
    let id = world.ledger.borrow().messages.len();
    let level = promised_level(&view, &name);
    let sent_at = world.now();
    let message = Message {
        topic: name.clone(),
        level,
        acknowledged: None,
        is_excused: false,
        is_rolled_back: false,
    };
    world.ledger.borrow_mut().messages.push(message);
    let Some(Published { offset, exposed_ms }) = broker.publish(topic, id).await else { return };
    let at = broker.name();
    world.note(
        "acknowledged",
        format_args!("message {id} of {name} #{} ({level:?}) at {offset} by {at}", topic.id),
    );
    if level == Persistence::WalShipped && u128::from(exposed_ms) > UPLOAD_LAG_MAX.as_millis() {
        world.fail("the upload lag is bounded", format!("{at} is {exposed_ms} ms behind"));
    }
    if broker.is_unsynced(id) {
        world.fail("an acknowledged message is synced", format!("{at} may lose message {id}"));
    }
    record_acknowledgement(&broker, id, offset);
    if level == Persistence::Tier && broker.is_current() {
        let held = broker.messages(topic.id);
        if let Some(missing) = world.ledger.borrow().missing_tier_message(&name, sent_at, &held) {
            world.fail(LOSES_NOTHING, format!("{at} serves {name} without message {missing}"));
        }
    }
}

pub(super) const LOSES_NOTHING: &str = "no message is lost silently";

fn record_acknowledgement(broker: &Broker, id: MessageId, offset: danube_core::Offset) {
    let world = &broker.world;
    let is_foreign = world.clusters.borrow()[broker.cluster].is_foreign;
    let mut ledger = world.ledger.borrow_mut();
    let message = &mut ledger.messages[id];
    if is_foreign && message.level == Persistence::Tier {
        world.fail("storage has one cluster", format!("{} uploaded to it", broker.name()));
    }
    // A broker that the operator has replaced cannot know that, unless it uploads first.
    let is_replaced = !broker.is_current() && message.level != Persistence::Tier;
    message.is_excused |= is_foreign || is_replaced;
    message.acknowledged = Some((world.now(), offset));
}

/// Checks that the topics' owners hold every message that is owed, and the `tier` messages at the
/// offsets with which they were acknowledged.
pub(super) fn check_nothing_is_lost(world: &World) {
    let catalog = current_catalog(world);
    let ledger = world.ledger.borrow();
    for (id, message) in ledger.owed() {
        let held_at = catalog.topic(&message.topic).and_then(|topic| {
            let held = super::broker::serving(world, world.current.get(), topic.owner)?;
            let mut held = held.messages(topic.id).into_iter();
            held.find(|(_, held)| *held == id).map(|(offset, _)| offset)
        });
        if held_at.is_none() {
            return world.fail(LOSES_NOTHING, format!("message {id} is gone: {message:?}"));
        }
        let keeps_offset = message.level == Persistence::Tier && !message.is_rolled_back;
        if keeps_offset && held_at != message.acknowledged.map(|(_, offset)| offset) {
            let what = format!("message {id} is now at {held_at:?}: {message:?}");
            return world.fail("no message is reordered", what);
        }
    }
    if let Some((first, second)) = ledger.reused_offset() {
        world.fail("no offset is used twice", format!("messages {first} and {second} share one"));
    }
}
