//! Remove a topic with all its partitions, subscriptions and messages. Its dead letters go along if there are
//! none; else they stay: they are a topic of their own, and may be the only copy of something.

use crate::context::Context;
use crate::guard::Caller;
use danube_catalog::Catalog;
use danube_catalog::change::DeleteTopic;
use danube_core::{Fault, TopicName};
use danube_wire::proto::danube_admin as proto;
use std::sync::Arc;

pub(super) async fn call(
    context: &Arc<Context>,
    caller: Caller,
    request: proto::TopicRequest,
) -> Result<proto::TopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let letters = own_letters(&context.meta.view(), &name);
    let change = DeleteTopic { name: name.clone() };
    // From here on nobody loads it again; then whoever has it loaded lets go.
    context.change_by(change, &caller).await?;
    tracing::info!(topic = %name, "deleted");
    if let Some(letters) = letters
        && context.topics.remove_if_empty(&letters, caller.by("")).await?
    {
        tracing::info!(topic = %letters, "deleted, as there were no dead letters");
    }
    Ok(proto::TopicResponse { success: true })
}

/// The topic that was made for the dead letters of this one alone.
fn own_letters(view: &Catalog, name: &TopicName) -> Option<TopicName> {
    let partitions = view.partitions(name);
    let first = view.topic(partitions.first()?)?;
    first
        .dead_letter_topic(name)
        .filter(|letters| name.dead_letter().is_ok_and(|own| own == *letters))
}
