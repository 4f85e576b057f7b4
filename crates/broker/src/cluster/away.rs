//! Files of the brokers' logs that are in the shared store only: those that have left a disk, and those that an heir has
//! not fetched yet.
//!
//! Law: the log is given another store, or none, only once every broker has said that it has no such file.

use super::peers;
use crate::topics::Topics;
use danube_core::{Fault, NodeId};
use danube_wire::peer::{AWAY, Letter};
use futures::future::try_join_all;

/// Refuses to do without the present store while any broker needs it, or cannot be asked.
pub(crate) async fn check_none(topics: &Topics) -> Result<(), Fault> {
    let view = topics.meta.view();
    let own = topics.meta.node();
    let others = view.brokers().map(|(node, _)| node).filter(|node| *node != own);
    let asked: Vec<_> = others.chain([own]).map(|node| check(topics, node)).collect();
    try_join_all(asked).await.map(drop)
}

async fn check(topics: &Topics, node: NodeId) -> Result<(), Fault> {
    let told = match node == topics.meta.node() {
        true => tell(topics, Letter::default()).await?,
        false => peers::call(topics, node, AWAY, Letter::default()).await.map_err(|fault| {
            Fault::precondition(format!(
                "{}, and may have older messages in the present store only; bring it back, or remove it from the cluster",
                fault.message
            ))
        })?,
    };
    match serde_json::from_slice::<u64>(&told.body).map_err(|it| Fault::internal(it.to_string()))? {
        0 => Ok(()),
        count => Err(Fault::precondition(format!(
            "{count} files of older messages of broker {node} are in the present store only; they come back, given room, \
             after danube ctl cluster wal --clear-retention, and with storage.local_bytes_max 0"
        ))),
    }
}

/// Answers for this broker.
pub(super) async fn tell(topics: &Topics, _: Letter) -> Result<Letter, Fault> {
    let count = topics.storage.files_away(&topics.options.log_dir())?;
    Ok(Letter { body: count.to_string().into() })
}
