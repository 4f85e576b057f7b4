//! Completes, in a restored log, the branches that its broker was creating when it failed.

use danube_catalog::{Catalog, Topic};
use danube_core::{Epoch, Fault, Offset};
use danube_store::Store;
use std::sync::mpsc::sync_channel;

/// Gives `topic` its source's messages, if it is a branch that `log` does not have yet. Blocks on
/// disk I/O.
///
/// # Errors
/// The source is damaged, or the log refuses the write. Without `accepts_loss`, also if neither the
/// log nor the catalog has the source, which may have been a branch of any topic.
pub(crate) fn complete(
    log: &Store,
    view: &Catalog,
    topic: &Topic,
    accepts_loss: bool,
) -> Result<(), Fault> {
    let id = topic.id;
    // The branch's source may itself be a branch that the restored log lacks.
    let mut missing = Vec::new();
    let mut next = Some(topic);
    while let Some(topic) = next.filter(|topic| !log.has_topic(topic.id))
        && let Some(branch) = topic.branch_of.as_ref().filter(|branch| branch.end > Offset(0))
    {
        missing.push((topic, branch));
        next = view.topic_by_id(branch.id).map(|(_, source)| source);
        if next.is_none() && !log.has_topic(branch.id) && !accepts_loss {
            let name = view.topic_by_id(id).map(|(name, _)| name.to_string());
            return Err(Fault::precondition(format!(
                "branch `{}` would lack the messages of `{}`, which was deleted before the branch \
                 was uploaded",
                name.unwrap_or_else(|| id.to_string()),
                branch.source
            )));
        }
    }
    for (topic, branch) in missing.into_iter().rev() {
        let source = log.topic(branch.id, Epoch(0));
        if let Some(damage) = source.damage() {
            return Err(Fault::internal(damage.to_string()));
        }
        let (tx, rx) = sync_channel(1);
        let target = log.topic(topic.id, topic.epoch);
        log.branch(&source, &target, branch.end, move |branched| drop(tx.send(branched)));
        rx.recv().map_err(|_| Fault::retry("the restored log is closed"))??;
    }
    Ok(())
}
