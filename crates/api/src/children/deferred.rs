//! Special handling for deferred tasks, which are published when their parent has ended. The parent
//! can no longer react to a refused publish, so they stay pending until their queue accepts them.

use super::family::Family;
use danube_core::delivery::task_log::ParentEnd;
use danube_core::task::attribute;
use danube_core::{Delivery, Fault, Intent, TopicName};
use danube_wire::proto::stream::Message;

/// Creates the target queue of deferred tasks again, if it has expired or was deleted since they
/// were recorded.
pub(super) async fn ensure_queue(family: &Family, target: &TopicName) -> Result<(), Fault> {
    let deps = &family.deps;
    let is_missing = || deps.catalog.view().partitions(target).is_empty();
    if !is_missing() {
        return Ok(());
    }
    let created = deps.topics.create(target, Delivery::Reliable, Some(Intent::TaskQueue)).await;
    // Ignore an error if the topic exists now: loading it fails if another broker has become its
    // owner.
    if is_missing() { created.map(drop) } else { Ok(()) }
}

/// Takes a deferred task out of its parent's tree, and tells it how the parent has ended.
pub(super) fn release(task: &mut Message, parent: &str, end: ParentEnd) {
    for name in [attribute::PARENT, attribute::ROOT, attribute::ANCESTORS] {
        task.attributes.remove(name);
    }
    task.attributes.insert(attribute::DEFERRED_BY.to_owned(), parent.to_owned());
    task.attributes.insert(attribute::PARENT_END.to_owned(), end.state().to_string());
    // Let the target queue set the publish time, from which the task's wait and its deduplication
    // window count.
    task.publish_time = 0;
}
