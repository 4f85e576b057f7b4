//! Faults that the random histories do not reach.

use super::world::{World, wait_ms};
use danube_core::NodeId;
use object_store::{Error, ObjectStore, ObjectStoreExt};
use std::sync::Arc;

const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];
const OWNER: NodeId = NODES[0];

fn store(world: &World) -> Arc<dyn ObjectStore> {
    world.machine(OWNER).replicas.store(OWNER, world.view().recorded_replica_set(OWNER).epoch)
}

/// Starts the brokers that are not running, and checks that the log then gets three copies.
async fn settle(world: &Arc<World>) {
    NODES.into_iter().for_each(|node| world.start(node));
    wait_ms(60_000).await;
    assert_eq!(world.machine(OWNER).replicas.health().unwrap().problem(), None);
}

async fn with_segment() -> Arc<World> {
    let world = World::new(0);
    settle(&world).await;
    let mut upload = store(&world).put_multipart(&"segment".into()).await.unwrap();
    upload.put_part("messages".into()).await.unwrap();
    upload.complete().await.unwrap();
    wait_ms(5_000).await;
    world
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_a_bad_sector_is_rebuilt() {
    let world = with_segment().await;
    world.machine(NODES[1]).disk.device.lock().content.make_unreadable("/replicas/2");
    settle(&world).await;
    assert!(world.machine(NODES[1]).replicas.counters().repairs > 0);
}

#[tokio::test(start_paused = true)]
async fn an_object_outlives_its_majority_only_if_a_replica_has_its_blobs() {
    for (lost_by_owner, survives) in [("/replicas/2/raft", true), ("/replicas/2", false)] {
        let world = with_segment().await;
        for (node, lost) in
            NODES.into_iter().zip([lost_by_owner, "/replicas/2", "/replicas/2/blobs"])
        {
            world.kill(node);
            world.machine(node).disk.device.lock().content.remove_below(lost);
        }
        settle(&world).await;
        match store(&world).get(&"segment".into()).await {
            Ok(found) => assert!(survives && found.bytes().await.unwrap() == "messages"),
            Err(error) => assert!(!survives && matches!(error, Error::NotFound { .. }), "{error}"),
        }
    }
}
