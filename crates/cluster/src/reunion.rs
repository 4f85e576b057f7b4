//! Moves this broker's internal companion topics and dead-letter topics to the brokers of their
//! queues. Before version 0.3.0 they changed owner separately, so an interrupted move can have left
//! them behind.

use crate::background::RETRY_DELAY;
use crate::drain;
use danube_broker_node::CatalogClient;

/// Requests a move whenever this broker has topics that are separated from their queue. Never
/// returns.
pub async fn run(catalog: CatalogClient) {
    let node = catalog.node();
    loop {
        catalog.until(|view| !view.plan_reunion(node).is_empty()).await;
        let moves = catalog.view().plan_reunion(node);
        tracing::info!(queues = moves.len(), "moving topics to the brokers of their queues");
        drain::request(&catalog, &moves).await;
        // Avoid a busy loop if the moves are refused or cancelled at once.
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
