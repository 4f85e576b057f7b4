//! Tests of blobs that are stored as ranges of a hard link to a segment of the broker's own log.

use super::Random;
use super::disk::MemoryDisk;
use crate::blobs::Blobs;
use crate::storage::ReplicaDir;
use crate::storage::record::{self, is_damage, read_all};
use bytes::Bytes;
use danube_store::disk::Disk;
use danube_wire::peer::Blob;
use proptest::collection::vec;
use proptest::prelude::*;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SEGMENT: &str = "/wal/1.log";
const PARTS: [&[u8]; 2] = [b"first part", b"second"];

/// A segment in a log, and a replica that has the same content as blobs.
struct Scene {
    disk: MemoryDisk,
    blobs: Arc<Blobs>,
    parts: Vec<(Blob, Bytes)>,
}

fn open(disk: &MemoryDisk) -> Arc<Blobs> {
    Blobs::open(ReplicaDir { disk: Arc::new(disk.clone()), path: "/2".into() }).unwrap()
}

impl Scene {
    async fn new(contents: &[&[u8]]) -> Scene {
        let disk = MemoryDisk::default();
        record::replace_file(&disk, SEGMENT.as_ref(), &contents.concat()).unwrap();
        let blobs = open(&disk);
        let mut parts = Vec::new();
        for (index, content) in (5..).zip(contents) {
            let checksum = crc32c::crc32c(content);
            let blob = Blob { epoch: 1, index, len: content.len() as u32, checksum };
            let content = Bytes::copy_from_slice(content);
            blobs.write(blob, content.clone()).await.unwrap();
            parts.push((blob, content));
        }
        Scene { disk, blobs, parts }
    }

    async fn linked(contents: &[&[u8]]) -> Scene {
        let scene = Scene::new(contents).await;
        assert!(scene.link().await.unwrap());
        scene
    }

    async fn link(&self) -> io::Result<bool> {
        let blobs = self.parts.iter().map(|(blob, _)| *blob).collect();
        self.blobs.link_segment(SEGMENT.into(), blobs).await
    }

    fn restart(&mut self) {
        self.disk.process = self.disk.device.lock().process;
        self.blobs = open(&self.disk);
    }

    fn files(&self) -> Vec<PathBuf> {
        self.disk.list("/2/blobs".as_ref()).unwrap()
    }

    fn extensions(&self) -> Vec<String> {
        let extension = |path: &PathBuf| path.extension().unwrap_or_default().display().to_string();
        self.files().iter().map(extension).collect()
    }

    fn overwrite(&self, path: &Path, at: u64) {
        let file = self.disk.open(path).unwrap();
        file.write_at(at, &mut [IoSlice::new(b"?")]).unwrap();
    }

    async fn assert_readable(&self) {
        for (blob, content) in &self.parts {
            assert!(self.blobs.read(*blob, 0..content.len()).await.unwrap() == *content);
            assert!(self.blobs.has(blob));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_files_have_the_pinned_bytes() {
    let scene = Scene::linked(&PARTS).await;
    let mut text = String::new();
    for path in scene.files() {
        let bytes = read_all(&*scene.disk.open(&path).unwrap()).unwrap();
        let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
        text += &format!("{} {hex}\n", path.display());
    }
    expect_test::expect_file!["../../../../docs/formats/golden/replica-segment.hex"]
        .assert_eq(&text);
}

#[tokio::test(start_paused = true)]
async fn a_link_outlives_the_logs_file_and_is_deleted_with_its_last_blob() {
    const MIB: usize = 1 << 20;
    let large = Vec::from_iter((0..2 * MIB + 9).map(|at| (at % 251) as u8));
    let mut scene = Scene::linked(&[PARTS[0], &large[..], PARTS[1]]).await;
    assert!(!scene.link().await.unwrap());
    scene.disk.remove(SEGMENT.as_ref()).unwrap();
    scene.restart();
    scene.assert_readable().await;
    for range in [0..0, 3..9, MIB - 1..MIB + 1, MIB..2 * MIB, 2 * MIB + 1..large.len()] {
        let read = scene.blobs.read(scene.parts[1].0, range.clone()).await.unwrap();
        assert!(read == large[range]);
    }
    while let Some((blob, _)) = scene.parts.pop() {
        assert_eq!(scene.extensions(), ["layout", "segment"]);
        scene.blobs.delete(blob).await.unwrap();
        scene.assert_readable().await;
    }
    assert!(scene.files().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_damaged_segment_replaces_no_blob() {
    let content = PARTS.concat();
    for damaged in [&b"first partsecon?"[..], &content[..content.len() - 1], &b""[..]] {
        let scene = Scene::new(&PARTS).await;
        record::replace_file(&scene.disk, SEGMENT.as_ref(), damaged).unwrap();
        assert!(scene.link().await.is_err_and(|error| is_damage(&error)));
        assert_eq!(scene.extensions(), ["", ""]);
        scene.assert_readable().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_replica_links_nothing() {
    let scene = Scene::new(&PARTS).await;
    scene.blobs.stop_linking().await;
    assert!(!scene.link().await.unwrap());
    assert_eq!(scene.extensions(), ["", ""]);
}

#[tokio::test(start_paused = true)]
async fn damage_to_a_linked_segment_is_found_and_a_fetched_blob_takes_over() {
    let mut scene = Scene::linked(&PARTS).await;
    scene.overwrite(SEGMENT.as_ref(), 12);
    let (blob, content) = scene.parts[1].clone();
    assert!(scene.blobs.read(blob, 0..1).await.is_err());
    assert!(scene.blobs.is_damaged(&blob));
    scene.blobs.write(blob, content).await.unwrap();
    scene.restart();
    scene.assert_readable().await;

    record::replace_file(&scene.disk, SEGMENT.as_ref(), &PARTS.concat()).unwrap();
    assert!(scene.link().await.unwrap());
    assert_eq!(scene.extensions(), ["layout", "segment"]);
    scene.assert_readable().await;
}

#[tokio::test(start_paused = true)]
async fn the_blobs_of_a_damaged_layout_are_missing_until_the_segment_is_linked_again() {
    let mut scene = Scene::linked(&PARTS).await;
    scene.overwrite(&scene.files()[0], 12);
    scene.restart();
    assert!(scene.blobs.list().is_empty() && scene.files().is_empty());
    assert!(scene.link().await.unwrap());
    scene.assert_readable().await;
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_at_any_step_loses_no_blob() {
    for seed in 0..20 {
        for calls in 0.. {
            let mut scene = Scene::new(&PARTS).await;
            scene.disk.device.lock().calls_left = Some(calls);
            let is_complete = scene.link().await.is_ok();
            scene.disk.device.lock().calls_left = None;
            scene.disk.device.lock().content.lose_power(&Random::new(seed));
            scene.restart();
            scene.assert_readable().await;
            scene.link().await.unwrap();
            assert_eq!(scene.extensions(), ["layout", "segment"], "{seed} {calls}");
            if is_complete {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_the_blobs_and_no_link() {
    let scene = Scene::new(&PARTS).await;
    scene.disk.device.lock().is_full = true;
    assert!(scene.link().await.is_err());
    assert_eq!(scene.extensions(), ["", ""]);
    scene.assert_readable().await;
}

proptest! {
    #[test]
    fn any_blobs_round_trip_through_a_link(contents in vec(vec(any::<u8>(), 1..50), 1..5)) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let contents = Vec::from_iter(contents.iter().map(Vec::as_slice));
            let mut scene = Scene::linked(&contents).await;
            scene.restart();
            scene.assert_readable().await;
        });
    }
}
