//! What only the owner of a topic knows, for calls that are about many topics and so cannot be handed on.
//!
//! Law: the answer is the owner's, or there is none; this broker's log says nothing of a topic that is not its own.

use super::peers;
use crate::scan;
use crate::topics::Topics;
use danube_core::{Delivery, Fault, Offset, Position, TopicName};
use danube_wire::peer::{INSPECT, Inspect, Inspected};

/// The offset of a position within what the topic keeps; without one, where the topic has new subscriptions start.
pub(crate) async fn offset(
    topics: &Topics,
    name: &TopicName,
    position: Option<Position>,
) -> Result<Offset, Fault> {
    let position = position.map(|position| position.to_string());
    let asked = Inspect { topic: name.to_string(), position, with_clients: false };
    Ok(Offset(ask(topics, name, asked).await?.offset))
}

/// Its messages and clients.
pub(crate) async fn usage(topics: &Topics, name: &TopicName) -> Result<Inspected, Fault> {
    ask(topics, name, Inspect { topic: name.to_string(), position: None, with_clients: true }).await
}

async fn ask(topics: &Topics, name: &TopicName, asked: Inspect) -> Result<Inspected, Fault> {
    let owner = topics.meta.view().topic(name).map(|topic| topic.owner);
    match owner.filter(|owner| *owner != topics.meta.node()) {
        Some(owner) => {
            let told = peers::call(topics, owner, INSPECT, asked).await;
            told.map_err(|fault| {
                Fault::retry(format!("topic `{name}`: {}; try again", fault.message))
            })
        }
        None => tell(topics, asked).await,
    }
}

/// Answers for a topic of this broker.
pub(super) async fn tell(topics: &Topics, asked: Inspect) -> Result<Inspected, Fault> {
    let name = TopicName::parse(&asked.topic)?;
    topics.learn_of(&name).await;
    let (view, mut told) = (topics.meta.view(), Inspected::default());
    let topic =
        view.topic(&name).ok_or_else(|| Fault::not_found(format!("topic `{name}` not found")))?;
    if topic.delivery == Delivery::Reliable {
        let log = scan::log_of(topics, &name, topic)?;
        let wanted = match asked.position.as_deref().map(Position::parse).transpose()? {
            Some(position) => scan::locate(&log, position).await?,
            None => topics.start(&name).unwrap_or_default(),
        };
        let bounds = log.bounds();
        (told.offset, told.messages) = (wanted.clamp(bounds.start, bounds.next).0, log.count());
    }
    if asked.with_clients {
        let found = topics.describe(&name).await?;
        told.producers = found.producers as u64;
        for known in found.subscriptions {
            let connected = known.consumers.iter().filter(|it| it.connected).count();
            told.backlog.insert(known.name.to_string(), known.backlog);
            told.consumers.insert(known.name.to_string(), connected as u64);
        }
    }
    Ok(told)
}
