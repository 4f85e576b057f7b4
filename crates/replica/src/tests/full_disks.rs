//! Backlogs and other programs fill disks of a limited capacity.
//!
//! Each broker uses its log as the uploader does: it stores WAL chunks, replaces them with a
//! segment, and deletes a segment after storing the acks of its messages.

use super::world::{World, wait_ms};
use bytes::Bytes;
use danube_core::NodeId;
use futures::future::join_all;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use std::sync::Arc;

const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];
const CAPACITY: usize = 20 << 20;
const CHUNK_BYTES: usize = 32 << 10;
const CHUNKS_PER_SEGMENT: usize = 8;
const SEGMENT_BYTES: usize = CHUNKS_PER_SEGMENT * CHUNK_BYTES;
const ACK_BYTES: usize = 4 << 10;
/// How often a write is tried before it counts as stuck.
const ATTEMPTS: usize = 8;

/// One broker's log, with the numbers of its segments that have not been consumed.
struct Log {
    world: Arc<World>,
    owner: NodeId,
    backlog: std::ops::Range<usize>,
    /// Whether the messages of one more segment are still to be uploaded.
    has_accepted: bool,
}

async fn start(seed: u64) -> (Arc<World>, [Log; 3]) {
    let world = World::new(seed);
    for node in NODES {
        world.start(node);
        world.machine(node).disk.device.lock().capacity = Some(CAPACITY);
    }
    wait_ms(20_000).await;
    let logs = NODES.map(|owner| Log {
        world: Arc::clone(&world),
        owner,
        backlog: 0..0,
        has_accepted: false,
    });
    (world, logs)
}

/// Takes all the free space of a disk, as another program would.
fn fill(world: &World, node: NodeId) {
    let disk = world.machine(node).disk;
    let mut device = disk.device.lock();
    device.capacity = Some(device.content.bytes_below("/"));
}

async fn succeeds<T>(attempt: impl AsyncFn() -> object_store::Result<T>) -> Result<T, String> {
    for _ in 1..ATTEMPTS {
        if let Ok(result) = attempt().await {
            return Ok(result);
        }
        wait_ms(500).await;
    }
    attempt().await.map_err(|error| error.to_string())
}

fn segment(number: usize) -> (Path, Bytes) {
    (format!("segment/{number}").into(), vec![number as u8; SEGMENT_BYTES].into())
}

impl Log {
    fn store(&self) -> Arc<dyn ObjectStore> {
        let epoch = self.world.view().recorded_replica_set(self.owner).epoch;
        self.world.machine(self.owner).replicas.store(self.owner, epoch)
    }

    fn accepts_publishes(&self) -> bool {
        !self.world.machine(self.owner).replicas.space().unwrap().room().is_low
    }

    /// Publishes until that is refused or `count` more segments are stored.
    async fn publish(&mut self, count: usize) -> Result<(), String> {
        for _ in 0..count {
            if !self.accepts_publishes() {
                break;
            }
            self.has_accepted = true;
            self.upload().await?;
        }
        Ok(())
    }

    /// Stores the accepted messages. A log is uploaded in order, so acks wait for this.
    async fn upload(&mut self) -> Result<(), String> {
        if !self.has_accepted {
            return Ok(());
        }
        let store = self.store();
        let chunk = |number| Path::from(format!("chunk/{number}"));
        for number in 0..CHUNKS_PER_SEGMENT {
            succeeds(async || store.put(&chunk(number), vec![1; CHUNK_BYTES].into()).await).await?;
            wait_ms(200).await;
        }
        let (name, content) = segment(self.backlog.end);
        succeeds(async || {
            let mut upload = store.put_multipart(&name).await?;
            upload.put_part(content.clone().into()).await?;
            upload.complete().await
        })
        .await?;
        for number in 0..CHUNKS_PER_SEGMENT {
            succeeds(async || store.delete(&chunk(number)).await).await?;
        }
        self.backlog.end += 1;
        self.has_accepted = false;
        Ok(())
    }

    async fn consume(&mut self) -> Result<(), String> {
        self.upload().await?;
        let store = self.store();
        let acks = Path::from("acks");
        while !self.backlog.is_empty() {
            let (name, content) = segment(self.backlog.start);
            assert!(succeeds(async || store.get(&name).await?.bytes().await).await? == content);
            succeeds(async || store.put(&acks, vec![2; ACK_BYTES].into()).await).await?;
            succeeds(async || store.delete(&name).await).await?;
            self.backlog.start += 1;
        }
        succeeds(async || store.delete(&acks).await).await
    }

    async fn assert_drains(&mut self) {
        let backlog = self.backlog.clone();
        assert!(!backlog.is_empty());
        if let Err(why) = self.consume().await {
            let consumed = self.backlog.start - backlog.start;
            panic!("broker {} consumed {consumed} of {}: {why}", self.owner, backlog.len());
        }
    }
}

async fn assert_recovers(world: &World, logs: &mut [Log]) {
    wait_ms(30_000).await;
    for log in logs {
        assert_eq!(world.machine(log.owner).replicas.health().unwrap().problem(), None);
        log.publish(1).await.unwrap();
        assert_eq!(log.backlog.len(), 1, "broker {} accepts publishes again", log.owner);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_that_fills_all_disks_drains() {
    let (world, mut logs) = start(0).await;
    let published = join_all(logs.iter_mut().map(|log| log.publish(usize::MAX))).await;
    join_all(logs.iter_mut().map(Log::assert_drains)).await;
    assert_eq!(published, [Ok(()), Ok(()), Ok(())], "every accepted publish is stored");
    assert_recovers(&world, &mut logs).await;
}

#[tokio::test(start_paused = true)]
async fn disks_that_another_program_fills_drain_after_a_restart() {
    let (world, mut logs) = start(1).await;
    for log in &mut logs {
        log.publish(3).await.unwrap();
    }
    for node in NODES {
        fill(&world, node);
    }
    // The brokers accept more before they notice.
    logs.iter_mut().for_each(|log| log.has_accepted = true);
    NODES.into_iter().for_each(|node| world.kill(node));
    wait_ms(1_000).await;
    NODES.into_iter().for_each(|node| world.start(node));
    wait_ms(20_000).await;
    join_all(logs.iter_mut().map(Log::assert_drains)).await;
    assert!(!logs.iter().any(Log::accepts_publishes));
    for node in NODES {
        world.machine(node).disk.device.lock().capacity = Some(CAPACITY);
    }
    assert_recovers(&world, &mut logs).await;
}

#[tokio::test(start_paused = true)]
async fn one_full_follower_stops_no_log_and_two_stop_only_publishes() {
    let (world, [mut owner, mut first, second]) = start(2).await;
    world.machine(owner.owner).disk.device.lock().capacity = Some(2 * CAPACITY);
    first.publish(2).await.unwrap();
    fill(&world, first.owner);
    // More than the full follower has in reserve.
    owner.publish(26).await.unwrap();
    assert_eq!(owner.backlog.len(), 26);
    first.assert_drains().await;

    fill(&world, second.owner);
    wait_ms(2_000).await;
    assert!(!owner.accepts_publishes());
    owner.assert_drains().await;
    for log in [&first, &second] {
        world.machine(log.owner).disk.device.lock().capacity = Some(CAPACITY);
    }
    assert_recovers(&world, &mut [owner, first, second]).await;
}
