//! Short scripts for the cases that the simulation has found, which do not depend on a seed.

use super::model::{self, ALL};
use super::node::{Checked, Node, call};
use crate::sim::disk::SimDisk;
use crate::sim::faults::{Crash, Plan};
use crate::sim::history::DIR;
use bytes::Bytes;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::{Epoch, Incarnation, Offset, SubscriptionId, TopicId, WalSyncMode};
use danube_store::{StoreOptions, TopicLog};

/// Opens a store that seals files, but compacts only those that are mostly dead.
fn node(seed: u64) -> Checked<Node> {
    let options = StoreOptions {
        file_bytes_max: 8 << 10,
        large_frame_bytes_min: 0,
        background: false,
        ..StoreOptions::new(DIR, Incarnation(1))
    };
    Node::open(SimDisk::new(seed, false), options)
}

fn topic(node: &Node, id: u32) -> TopicLog {
    node.store.topic(TopicId(id), Epoch(1))
}

fn append(log: &TopicLog, count: usize, sync: WalSyncMode) -> Checked<u64> {
    let payloads = vec![Bytes::from_static(b"message"); count];
    Ok(call(|done| log.append(payloads, sync, done))?.first.0)
}

fn put(node: &Node, id: u32, count: usize) -> Checked<u64> {
    append(&topic(node, id), count, WalSyncMode::FsyncBatch)
}

fn offsets(node: &Node, id: u32) -> Checked<Vec<u64>> {
    Ok(model::read(&topic(node, id), 0, ALL)?.into_keys().collect())
}

fn branch(node: &Node, source: u32, id: u32, end: u64) -> Checked {
    Ok(call(|done| node.store.branch(&topic(node, source), &topic(node, id), Offset(end), done))?)
}

fn restart(node: &mut Node, how: Crash) -> Checked {
    node.stop(how);
    node.start()
}

/// Seals all that the journal has.
fn seal(node: &mut Node) -> Checked {
    restart(node, Crash::Close)?;
    Ok(node.store.run_maintenance()?)
}

/// Replaces the copy of topic `id` at `target` with that of `source`.
fn transfer(source: &Node, target: &Node, id: u32, adopts: bool) -> Checked {
    target.store.delete_topic(TopicId(id));
    let from = topic(source, id);
    let to = topic(target, id);
    if adopts {
        target.adopt(source, &[(from.clone(), to.clone())], Plan::default())?;
    }
    let part = call(|done| from.export_messages(to.end(), usize::MAX, done))?;
    let frames = [part.frames, from.export_state(WalSyncMode::FsyncBatch)].concat();
    Ok(to.import_frames(&frames.into())?)
}

#[test]
fn a_second_power_loss_reuses_no_offset() -> Checked {
    for seed in 0..20 {
        for sync in [WalSyncMode::Async, WalSyncMode::OsCacheFlush] {
            let mut node = node(seed)?;
            let mut last = put(&node, 1, 1)?;
            for _ in 0..3 {
                restart(&mut node, Crash::Power)?;
                let offset = append(&topic(&node, 1), 1, sync)?;
                assert!(offset > last, "seed {seed}: offset {offset} follows {last}");
                last = offset;
            }
        }
    }
    Ok(())
}

#[test]
fn a_power_loss_that_takes_all_writes_since_a_clean_stop_reuses_no_offset() -> Checked {
    for seed in 0..20 {
        let mut node = node(seed)?;
        put(&node, 1, 1)?;
        restart(&mut node, Crash::Close)?;
        let last = append(&topic(&node, 1), 1, WalSyncMode::OsCacheFlush)?;
        restart(&mut node, Crash::Power)?;
        assert!(append(&topic(&node, 1), 1, WalSyncMode::OsCacheFlush)? > last, "seed {seed}");
    }
    Ok(())
}

#[test]
fn a_topic_that_lost_all_messages_and_then_stored_progress_reuses_no_offset() -> Checked {
    for seed in 0..20 {
        let mut node = node(seed)?;
        append(&topic(&node, 1), 1, WalSyncMode::OsCacheFlush)?;
        restart(&mut node, Crash::Power)?;
        node.store.register_topics([TopicId(1)]);
        let step = ProgressStep::Moved { cursor: Offset(0) };
        let seek = vec![ProgressRecord { subscription: SubscriptionId(1), step }];
        call(|done| topic(&node, 1).record(seek, WalSyncMode::FsyncBatch, done))?;
        restart(&mut node, Crash::Close)?;
        node.store.register_topics([TopicId(1)]);
        assert!(append(&topic(&node, 1), 1, WalSyncMode::OsCacheFlush)? > 0, "seed {seed}");
    }
    Ok(())
}

/// Appends to a topic in a new journal file, seals the earlier files and restarts.
fn put_after_sealed_files(node: &mut Node, id: u32) -> Checked {
    restart(node, Crash::Close)?;
    put(node, id, 1)?;
    node.store.run_maintenance()?;
    restart(node, Crash::Close)
}

#[test]
fn a_branch_or_a_copy_that_ends_in_a_gap_is_not_taken_for_damaged() -> Checked {
    for is_sealed in [false, true] {
        let mut home = node(0)?;
        let mut other = node(1)?;
        put(&home, 1, 1)?;
        if is_sealed {
            seal(&mut home)?;
        }
        home.store.set_min_offsets([(TopicId(1), Offset(100))]);
        put(&home, 1, 1)?;
        branch(&home, 1, 2, 100)?;
        transfer(&home, &other, 2, false)?;
        for node in [&mut other, &mut home] {
            put_after_sealed_files(node, 2)?;
            assert_eq!(offsets(node, 2)?, [0, 100]);
        }
    }
    Ok(())
}

#[test]
fn a_purge_of_the_source_past_the_branch_point_hides_no_message_of_the_branch() -> Checked {
    let mut node = node(0)?;
    put(&node, 1, 5)?;
    let step = ProgressStep::Moved { cursor: Offset(5) };
    let purge = vec![ProgressRecord { subscription: SubscriptionId::PURGED, step }];
    call(|done| topic(&node, 1).record(purge, WalSyncMode::FsyncBatch, done))?;
    branch(&node, 1, 2, 2)?;
    put(&node, 2, 1)?;
    assert_eq!(offsets(&node, 2)?, [2]);
    restart(&mut node, Crash::Close)?;
    assert_eq!(offsets(&node, 2)?, [2]);
    Ok(())
}

#[test]
fn a_branch_that_was_cut_from_the_journal_keeps_its_later_messages() -> Checked {
    let mut node = node(0)?;
    put(&node, 1, 5)?;
    branch(&node, 1, 2, 5)?;
    node.cut_journal()?;
    let offset = put(&node, 2, 1)?;
    restart(&mut node, Crash::Close)?;
    assert_eq!(offsets(&node, 2)?, [offset]);
    Ok(())
}

#[test]
fn a_new_log_opens_after_a_crash_at_any_step_of_an_adoption() -> Checked {
    let mut former = node(0)?;
    put(&former, 1, 5)?;
    seal(&mut former)?;
    for step in 0.. {
        let mut successor = node(step)?;
        successor.disk.schedule(Plan { crash: Some((step, Crash::Kill)), ..Plan::default() });
        let result = transfer(&former, &successor, 1, true);
        if successor.disk.crashed().is_none() {
            return result;
        }
        restart(&mut successor, Crash::Kill)?;
    }
    Ok(())
}

#[test]
fn a_repair_without_checkpoints_keeps_the_messages_of_a_topic_that_returned() -> Checked {
    for (adopts, is_sealed) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut home = node(0)?;
        let mut other = node(1)?;
        put(&home, 1, 3)?;
        // This keeps the file with the earlier copy.
        put(&home, 9, 50)?;
        seal(&mut home)?;
        transfer(&home, &other, 1, false)?;
        put(&other, 1, 3)?;
        seal(&mut other)?;
        transfer(&other, &home, 1, adopts)?;
        branch(&home, 1, 2, 5)?;
        put(&home, 2, 2)?;
        if is_sealed {
            seal(&mut home)?;
        }
        for _ in 0..2 {
            home.repair_without_checkpoints()?;
            assert_eq!(offsets(&home, 1)?, [0, 1, 2, 3, 4, 5], "{adopts} {is_sealed}");
            assert_eq!(offsets(&home, 2)?, [0, 1, 2, 3, 4, 5, 6], "{adopts} {is_sealed}");
        }
    }
    Ok(())
}
