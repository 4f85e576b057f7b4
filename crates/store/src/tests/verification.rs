//! Tests that corrupt adopted segments are found, and repaired from the former owner's log.

use super::{ALL, files, open, put, read, texts, topic, wait};
use crate::{ExportedFrames, Store, TopicLog, UnreadableMessages};
use danube_core::Offset;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc;

/// Fills topic 7 of `former`, and has the log in `dir` adopt its segments.
fn adopt(former: &Store, dir: &Path) -> Store {
    for number in 0..300 {
        put(&topic(former, 7), &format!("{number} {}", "x".repeat(900)));
    }
    former.rotate_and_wait().unwrap();
    former.seal().unwrap();
    let successor = open(dir);
    let topics = [(topic(former, 7), topic(&successor, 7))];
    let adopted = successor.adopt_segments(former, &topics, |files| {
        files.iter().try_for_each(|(from, to)| std::fs::copy(&from.path, &to.path).map(drop))
    });
    adopted.unwrap();
    successor
}

fn corrupt(dir: &Path, segment: usize, position: u64) {
    let file = std::fs::File::options().write(true).open(&files(dir, "compacted-")[segment]);
    file.unwrap().write_all_at(&[0xa5; 32], position).unwrap();
}

/// Verifies the whole topic, in parts that end within segments.
fn verify(log: &TopicLog) -> Result<(), UnreadableMessages> {
    let mut next = Some(Offset(0));
    while let Some(from) = next {
        next = log.verify_adopted(from, 10_000)?;
    }
    Ok(())
}

fn export(log: &TopicLog, from: Offset) -> io::Result<ExportedFrames> {
    let (tx, rx) = mpsc::sync_channel(1);
    log.export_messages(from, 10_000, move |exported| tx.send(exported).unwrap());
    wait(&rx).map_err(io::Error::other)
}

#[test]
fn corrupt_segments_are_replaced_and_their_stopped_topic_works_again() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let former = open(dirs[0].path());
    let successor = adopt(&former, dirs[1].path());
    assert_eq!(verify(&topic(&successor, 7)), Ok(()));
    // The header of the first frame of one segment, and a payload in another.
    corrupt(dirs[1].path(), 0, 70);
    corrupt(dirs[1].path(), 2, 30_000);
    assert!(read(&topic(&successor, 7), 0, ALL).is_err());
    successor.snapshotter().take().unwrap();
    drop(successor);

    let successor = open(dirs[1].path());
    let log = topic(&successor, 7);
    assert_eq!(successor.stats().topics_damaged, 1);
    for _ in 0..2 {
        let found = verify(&log).unwrap_err();
        assert!(found.is_corrupt, "{found}");
        let fetch = |from| export(&topic(&former, 7), from);
        successor.replace_extent(&log, found.offset, fetch).unwrap();
        assert!(!found.path.exists());
    }
    assert_eq!(verify(&log), Ok(()));
    assert_eq!(successor.stats().topics_damaged, 0);
    for store in [&former, &successor] {
        put(&topic(store, 7), "after");
    }
    drop((log, successor));
    assert!(texts(&topic(&open(dirs[1].path()), 7)) == texts(&topic(&former, 7)));
}

#[test]
fn a_copy_that_lacks_a_message_replaces_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let former = open(dirs[0].path());
    let successor = adopt(&former, dirs[1].path());
    let log = topic(&successor, 7);
    corrupt(dirs[1].path(), 0, 30_000);
    let found = verify(&log).unwrap_err();
    let without_first = |from: Offset| export(&topic(&former, 7), from.max(Offset(1)));
    let refusal = successor.replace_extent(&log, found.offset, without_first).unwrap_err();
    assert!(refusal.to_string().contains("the other copy has only"), "{refusal}");
    assert_eq!(verify(&log), Err(found));
}
