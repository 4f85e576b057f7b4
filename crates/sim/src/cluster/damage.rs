//! Simulated operator actions that remove acknowledged messages from either the local or the remote
//! copy of a log.

use super::broker;
use super::consensus::current_catalog;
use super::disk::Frame;
use super::ledger;
use super::remote::{Body, RemoteLog, Rollback};
use super::world::{Machine, SHARED_STORE, World};

/// Damages one message on the machine's disk, and runs `danube doctor --repair` on it.
pub(super) fn repair_disk(world: &World, machine: &Machine, until: u64) {
    let frames = machine.disk.borrow().frames.clone();
    let messages = (0..frames.len()).filter(|at| matches!(frames[*at], Frame::Message { .. }));
    let Some(at) = world.pick(&messages.collect::<Vec<_>>()) else { return };
    machine.crash(until);
    world.has_destroyed_data.set(true);
    world.note("disk repaired", format_args!("frame {at}: {:?}", frames[at]));
    let remote =
        world.stores.borrow()[SHARED_STORE].logs.get(&machine.node()).map(|log| log.restore());
    if remote.is_none_or(|remote| remote.frames.get(at) != Some(&frames[at])) {
        ledger::excuse(
            world,
            |id, _| matches!(frames[at], Frame::Message { id: held, .. } if held == id),
        );
    }
    machine.destroyed.borrow_mut().push(frames[at]);
    let mut disk = machine.disk.borrow_mut();
    disk.frames[at] = Frame::Removed;
    disk.is_repaired = true;
}

/// Kills a broker, and removes the last objects of its remote log without a trace. This simulates a
/// majority of replicas losing their latest writes.
pub(super) fn put_remote_log_back(world: &World, machine: &Machine, until: u64) {
    let node = machine.node();
    let recorded_end = current_catalog(world).uploaded_end_of(node);
    let is_serving = broker::serving(world, machine.cluster(), node).is_some();
    // Skip a broker whose disk was cloned. Its original would keep writing at the old end of the
    // remote log, and miss a fence written at the new end.
    if broker::all(world).iter().filter(|broker| broker.node == node).count() > 1 {
        return;
    }
    let mut stores = world.stores.borrow_mut();
    let Some(log) = stores[SHARED_STORE].logs.get_mut(&node) else { return };
    let Some((&(generation, last), _)) = log.objects.last_key_value() else { return };
    let claim = log.objects.get(&(generation, 0)).map(|claim| (generation, claim.id));
    let is_own = machine.disk.borrow().ownership.claims.last() == claim.as_ref();
    let is_fenced =
        log.objects.range((generation, 0)..).any(|(_, at)| matches!(at.body, Body::Fence));
    let before = log.restore();
    if !is_serving || !is_own || is_fenced || before.is_damaged || last < 2 {
        return;
    }
    machine.crash(until);
    world.has_destroyed_data.set(true);
    let longest = if world.one_in(2) { last - 1 } else { (last - 1).min(3) };
    let first_lost = last - world.below(longest);
    log.objects.split_off(&(generation, first_lost));
    log.marker =
        log.marker.filter(|marker| (marker.generation, marker.objects) < (generation, first_lost));
    let kept = log.restore().frames.len();
    world.note("remote log put back", format_args!("{node} to {kept}, recorded {recorded_end}"));
    let recorded_end = (recorded_end as usize).min(before.frames.len()).max(kept);
    let unrecorded = &before.frames[recorded_end..];
    let is_noticed = kept < recorded_end;
    if is_noticed {
        let rollback = Rollback { recorded_end, unrecorded: unrecorded.to_vec() };
        log.rollbacks.insert(generation, rollback);
    }
    drop(stores);
    ledger::roll_back(world, &before.frames[kept..], is_noticed);
    // Tell the checker to accept the loss of frames that are neither on the local disk nor below
    // the log end in the catalog, because no broker could detect it.
    let disk = machine.disk.borrow();
    let gone = unrecorded.iter().copied().filter(|frame| !disk.frames.contains(frame));
    ledger::excuse_rolled_back(world, &gone.collect::<Vec<_>>());
}

/// Updates the checker's expectations after a delayed upload to a rolled-back remote log. If the
/// log now reaches the end recorded in the catalog, brokers can no longer detect that later frames
/// were lost.
pub(super) fn note_late_write(world: &World, log: &RemoteLog, generation: u64) {
    let Some(rollback) = log.rollbacks.get(&generation) else { return };
    let is_current = log.checkpoints.keys().next_back() == Some(&generation);
    if is_current && log.restore().frames.len() >= rollback.recorded_end {
        ledger::roll_back(world, &rollback.unrecorded, false);
    }
}
