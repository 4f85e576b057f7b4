//! Faults that the random histories do not reach.

use super::world::{World, wait_ms};
use danube_catalog::change::{LoseBroker, RemoveBroker, UpdateReplication};
use danube_core::NodeId;
use object_store::{Error, ObjectStore, ObjectStoreExt};
use std::sync::Arc;

const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];
const OWNER: NodeId = NODES[0];
const LEARNER: NodeId = NodeId(5);
const CHUNK_BYTES: usize = 10_000;
const CHUNK_FILLER: u8 = 7;

fn store(world: &World) -> Arc<dyn ObjectStore> {
    world.machine(OWNER).replicas.store(OWNER, world.view().recorded_replica_set(OWNER).epoch)
}

/// Starts the brokers that are not running, and checks that the log then gets three copies.
async fn settle(world: &Arc<World>) {
    NODES.into_iter().for_each(|node| world.start(node));
    wait_ms(60_000).await;
    assert_eq!(world.machine(OWNER).replicas.health().unwrap().problem(), None);
}

async fn put_segment(world: &World, name: &str) {
    let mut upload = store(world).put_multipart(&name.into()).await.unwrap();
    upload.put_part("messages".into()).await.unwrap();
    upload.complete().await.unwrap();
}

async fn with_segment() -> Arc<World> {
    let world = World::scripted();
    settle(&world).await;
    put_segment(&world, "segment").await;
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
            kill_and_remove(&world, node, lost);
        }
        settle(&world).await;
        match store(&world).get(&"segment".into()).await {
            Ok(found) => assert!(survives && found.bytes().await.unwrap() == "messages"),
            Err(error) => assert!(!survives && matches!(error, Error::NotFound { .. }), "{error}"),
        }
    }
}

/// Stores an object in the Raft log that is larger than the rest of that log.
async fn put_chunk(world: &World) {
    store(world).put(&"chunk".into(), vec![CHUNK_FILLER; CHUNK_BYTES].into()).await.unwrap();
}

/// Waits until a learner has the chunk. It fetches the segment, and then votes, 500 ms later.
async fn until_chunk_is_on(world: &World, node: NodeId) {
    // The size of the log shows nothing, because a file has its full size from its first entry on.
    let disk = world.machine(node).disk;
    let stored = || disk.device.lock().content.count_below("/replicas/2/raft", CHUNK_FILLER);
    for _ in 0..6_000 {
        wait_ms(10).await;
        if stored() >= CHUNK_BYTES {
            return wait_ms(50).await;
        }
    }
    panic!("broker {node} has not copied the log");
}

/// Kills a voter, whose place [`LEARNER`] then takes after 30 s.
fn replace_with_learner(world: &Arc<World>, voter: NodeId) {
    world.start(LEARNER);
    world.kill(voter);
    world.apply(OWNER, LoseBroker { broker: voter }).unwrap();
}

fn kill_and_remove(world: &World, node: NodeId, lost: &str) {
    world.kill(node);
    world.machine(node).disk.device.lock().content.remove_below(lost);
}

async fn assert_nothing_is_lost(world: &World) {
    for (name, len) in [("chunk", CHUNK_BYTES), ("segment", "messages".len())] {
        let found = store(world).get(&name.into()).await.unwrap();
        assert_eq!(found.bytes().await.unwrap().len(), len);
    }
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_lacks_a_segment_does_not_replace_the_voter_that_has_its_chunk() {
    let world = with_segment().await;
    put_chunk(&world).await;
    wait_ms(1_000).await;
    replace_with_learner(&world, NODES[1]);
    put_segment(&world, "segment of the chunk").await;
    store(&world).delete(&"chunk".into()).await.unwrap();
    until_chunk_is_on(&world, LEARNER).await;
    for node in [OWNER, NODES[2]] {
        kill_and_remove(&world, node, "/replicas/2");
    }
    settle(&world).await;
    assert_nothing_is_lost(&world).await;
}

/// Returns a group whose [`LEARNER`] was killed before it could replace the dead `NODES[2]`.
async fn with_killed_learner() -> Arc<World> {
    let world = with_segment().await;
    put_chunk(&world).await;
    replace_with_learner(&world, NODES[2]);
    until_chunk_is_on(&world, LEARNER).await;
    world.kill(LEARNER);
    world
}

/// Leaves only a voter that has the chunk, and a restarted learner in whose log a segment has
/// replaced that chunk.
async fn lose_majority_with_restarted_learner(has_snapshot: bool, has_segment: bool) -> Arc<World> {
    let world = with_killed_learner().await;
    store(&world).delete(&"segment".into()).await.unwrap();
    if has_snapshot {
        for _ in 0..5 {
            put_chunk(&world).await;
        }
    }
    world.start(NODES[2]);
    wait_ms(5_000).await;
    world.kill(NODES[1]);
    // This object keeps the later entries out of the snapshot.
    store(&world).put(&"next chunk".into(), vec![8; 1_000].into()).await.unwrap();
    put_segment(&world, "segment of the chunk").await;
    store(&world).delete(&"chunk".into()).await.unwrap();
    // Without a majority, the owner sends its log to the learner but cannot promote it.
    kill_and_remove(&world, NODES[2], "/replicas/2");
    world.start(LEARNER);
    wait_ms(10_000).await;
    world.kill(LEARNER);
    if !has_segment {
        kill_and_remove(&world, LEARNER, "/replicas/2/blobs");
    }
    kill_and_remove(&world, OWNER, "/replicas/2");
    // An append that is still in transit would make the restarted voter delete its chunk.
    wait_ms(1_000).await;
    world.start(LEARNER);
    settle(&world).await;
    world
}

#[tokio::test(start_paused = true)]
async fn a_restarted_learner_that_lacks_a_segment_does_not_found_the_group() {
    let world = lose_majority_with_restarted_learner(true, false).await;
    let chunk = store(&world).get(&"chunk".into()).await.unwrap();
    assert_eq!(chunk.bytes().await.unwrap().len(), CHUNK_BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_learner_that_has_its_segments_founds_the_group() {
    let world = lose_majority_with_restarted_learner(false, true).await;
    let segment = store(&world).get(&"segment of the chunk".into()).await.unwrap();
    assert_eq!(segment.bytes().await.unwrap(), "messages");
}

#[tokio::test(start_paused = true)]
async fn a_group_that_waits_for_a_dead_learner_names_the_remedy_that_ends_the_wait() {
    let world = with_killed_learner().await;
    world.apply(OWNER, LoseBroker { broker: LEARNER }).unwrap();
    for node in [OWNER, NODES[2]] {
        kill_and_remove(&world, node, "/replicas/2");
        world.start(node);
    }
    wait_ms(60_000).await;
    let problem = world.machine(OWNER).replicas.health().unwrap().problem().unwrap();
    assert!(problem.contains("waits for broker 5, which may have the only copy"), "{problem}");
    assert!(problem.contains("cluster remove-node --node-id 5"), "{problem}");
    world.apply(OWNER, RemoveBroker { broker: LEARNER }).unwrap();
    // No failure detector runs here, which would end its time as a dead broker.
    world.register(NODES[2]);
    settle(&world).await;
    assert_nothing_is_lost(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_leaving_member_stays_until_the_founder_has_its_blobs() {
    let world = with_segment().await;
    let leaving = NODES[1];
    let founder = NODES[2];
    replace_with_learner(&world, leaving);
    put_chunk(&world).await;
    until_chunk_is_on(&world, LEARNER).await;
    kill_and_remove(&world, OWNER, "/replicas/2");
    kill_and_remove(&world, leaving, "/replicas/2/raft");
    kill_and_remove(&world, founder, "/replicas/2/blobs");
    settle(&world).await;
    assert_nothing_is_lost(&world).await;
    assert_eq!(world.view().recorded_replica_set(OWNER).members, [OWNER, founder, LEARNER].into());
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_loses_its_log_gives_way_to_a_learner_that_has_copied_it() {
    let world = with_segment().await;
    put_chunk(&world).await;
    wait_ms(1_000).await;
    let founder = NODES[1];
    for node in [OWNER, NODES[2]] {
        kill_and_remove(&world, node, "/replicas/2");
        world.start(node);
    }
    until_chunk_is_on(&world, NODES[2]).await;
    assert_eq!(world.view().recorded_replica_set(OWNER).founder, Some(founder));
    kill_and_remove(&world, founder, "/replicas/2/raft");
    settle(&world).await;
    assert_nothing_is_lost(&world).await;
}

/// Turns replication off and on again, without the brokers `down`. The owner crashes
/// after `calls` disk operations and restarts. Returns `None` if it had founded the group by then.
async fn interrupt_founding(calls: usize, down: &[NodeId]) -> Option<Arc<World>> {
    let world = World::scripted();
    let replicate = |is_enabled| {
        world.apply(OWNER, UpdateReplication::Enabled { is_enabled, force: true }).unwrap();
    };
    NODES.into_iter().for_each(|node| world.start(node));
    down.iter().for_each(|node| world.kill(*node));
    wait_ms(1_000).await;
    replicate(false);
    wait_ms(1_000).await;
    let disk = world.machine(OWNER).disk;
    disk.device.lock().calls_left = Some(calls);
    replicate(true);
    wait_ms(400).await;
    let is_formed = world.view().replica_set(OWNER).is_some_and(|set| set.founder.is_none());
    if disk.is_alive() || is_formed {
        NODES.into_iter().for_each(|node| world.kill(node));
        return None;
    }
    world.start(OWNER);
    wait_ms(2_000).await;
    Some(world)
}

#[tokio::test(start_paused = true)]
async fn after_an_interrupted_founding_a_group_accepts_writes_only_with_a_majority() {
    for (down, has_majority) in [(&NODES[2..], true), (&NODES[1..], false)] {
        let mut calls = 0;
        while let Some(world) = interrupt_founding(calls, down).await {
            let written = store(&world).put(&"chunk".into(), "messages".into()).await;
            assert_eq!(written.is_ok(), has_majority, "after {calls} calls: {written:?}");
            NODES.into_iter().for_each(|node| world.kill(node));
            calls += 1;
        }
        assert!(calls > 10, "the founding took only {calls} disk operations");
    }
}
