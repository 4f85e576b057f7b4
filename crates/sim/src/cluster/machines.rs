//! Operator actions that add, replace or give up machines and clusters.

use super::broker::{StoreClient, supervise};
use super::consensus::{Cluster, Member, commit, current_catalog};
use super::disk::Disk;
use super::ledger::{self, is_off_disk, is_restorable};
use super::remote::StoredClaim;
use super::world::{Machine, SHARED_STORE, World};
use danube_catalog::Catalog;
use danube_catalog::change::{Change, ForceMove};
use danube_core::NodeId;
use danube_protocol::claim::{Claimant, Refusal};
use std::rc::Rc;

/// Returns the machines of the current cluster.
pub(super) fn members(world: &World) -> Vec<Rc<Machine>> {
    let cluster = &world.clusters.borrow()[world.current.get()];
    cluster.members.values().filter_map(|member| member.machine.clone()).collect()
}

/// Commits a change in the current cluster, if that has a leader.
pub(super) fn administer(world: &World, change: impl Into<Change>) {
    let leader = world.clusters.borrow()[world.current.get()].leader;
    if let Some(leader) = leader {
        let _ = commit(world, world.current.get(), leader, change.into());
    }
}

/// Starts a voter with `disk` on a new machine, which takes over the node's address.
fn start_machine(world: &Rc<World>, disk: Disk) -> Rc<Machine> {
    let cluster = disk.cluster;
    let node = NodeId(disk.node);
    let index = world.machines.borrow().len();
    let machine = Rc::new(Machine { index, disk: disk.into(), ..Machine::default() });
    world.machines.borrow_mut().push(machine.clone());
    let cluster = &mut world.clusters.borrow_mut()[cluster];
    let replaced = cluster.members.insert(node, Member::voter(machine.clone(), world.now()));
    cluster.replaced.extend(replaced.and_then(|member| member.broker));
    world.spawn(supervise(world.clone(), machine.clone()));
    machine
}

pub(super) fn add_broker(world: &Rc<World>, cluster: usize) -> Rc<Machine> {
    start_machine(world, Disk { cluster, node: world.new_id(), ..Disk::default() })
}

/// Switches a machine off for good. Its broker stays a member without a vote.
fn retire(world: &World, machine: &Machine) {
    machine.kill();
    machine.down_until.set(u64::MAX);
    world.clusters.borrow_mut()[machine.cluster()]
        .members
        .insert(machine.node(), Member::default());
}

/// Starts a copy of the machine's disk elsewhere, while the original may go on running.
pub(super) fn clone_disk(world: &Rc<World>, machine: &Machine) {
    let cluster = machine.cluster();
    let node = machine.node();
    // Joining is refused while a broker with the same id responds.
    if !world.clusters.borrow()[cluster].members[&node].is_reachable(world.now()) {
        world.has_destroyed_data.set(true);
        let disk = machine.disk.borrow().clone();
        start_machine(world, disk).destroyed.replace(machine.destroyed.take());
    }
}

/// Gives the machine's broker an empty disk, with which it joins under a new id.
pub(super) fn replace_disk(world: &Rc<World>, machine: &Machine) {
    world.has_destroyed_data.set(true);
    ledger::excuse_destroyed(world, &machine.disk.borrow().frames);
    ledger::excuse_destroyed(world, &machine.destroyed.borrow());
    retire(world, machine);
    add_broker(world, machine.cluster());
}

/// Accepts the loss of what remote storage lacks of an unreachable broker's topics.
pub(super) fn force_move(world: &World, broker: NodeId) {
    let catalog = current_catalog(world);
    // Do not force a move while any broker lacks the shared storage mount. If that broker took
    // over, it would find no data, a loss that an operator has no reason to accept.
    let is_mounted =
        members(world).iter().all(|machine| machine.store(world.now()) == SHARED_STORE);
    if is_mounted && catalog.broker(broker).is_some_and(|entry| entry.unreachable_since.is_some()) {
        world.has_destroyed_data.set(true);
        ledger::excuse(world, |id, message| {
            catalog.topic(&message.topic).is_some_and(|topic| topic.owner == broker)
                && !is_restorable(world, &catalog, id, message)
        });
        administer(world, ForceMove { broker, topic: None });
    }
}

/// Restores the cluster from remote storage on new machines. The old ones go on running.
pub(super) async fn restore_cluster(world: &Rc<World>) {
    let client = StoreClient::new(world, &Rc::default());
    let Ok(Some(previous)) = client.claim().await else { return };
    let name = format!("{}+{}", previous.cluster, world.new_id());
    world.has_destroyed_data.set(true);
    let mut previous = Some(previous);
    let mut accepts_loss = false;
    let catalog = loop {
        let (claimant, first) =
            Claimant::restore(&name, previous.as_ref().map(StoredClaim::as_claim));
        let claimant = claimant.accepting_loss(accepts_loss);
        match client
            .run_claimant(claimant, first, previous.clone(), None, &Catalog::default())
            .await
        {
            Ok(Ok(Some(catalog))) => break catalog,
            // There is nothing to restore.
            Ok(Ok(None)) => return world.finish(),
            Ok(Err(refusal)) => accepts_loss |= refusal == Refusal::Damaged,
            Err(_) => {}
        }
        // The operator runs the command again.
        previous = client.claim().await.ok().flatten().or(previous);
    };
    if accepts_loss {
        ledger::excuse(world, |id, message| !is_restorable(world, &catalog, id, message));
    }
    let cluster = supersede(world, name, Rc::new(catalog));
    (0..3).for_each(|_| drop(add_broker(world, cluster)));
}

/// Makes the machine's broker the only voter of a new cluster, although the others may still run.
pub(super) fn force_recovery(world: &Rc<World>, machine: &Machine) {
    let disk = machine.disk.borrow().clone();
    let (name, catalog) = {
        let old = &world.clusters.borrow()[disk.cluster];
        (format!("{}+{}", old.name, world.new_id()), old.history[disk.applied].clone())
    };
    if catalog.storage().is_none() || catalog.broker(machine.node()).is_none() {
        return;
    }
    world.has_destroyed_data.set(true);
    ledger::excuse_destroyed(world, &machine.destroyed.borrow());
    retire(world, machine);
    let cluster = supersede(world, name, catalog);
    start_machine(world, Disk { cluster, applied: 0, ..disk });
    (0..2).for_each(|_| drop(add_broker(world, cluster)));
}

/// Replaces the simulated cluster with a new one that starts from `catalog`. Messages that were not
/// guaranteed to be in remote storage may now be lost.
fn supersede(world: &World, name: String, catalog: Rc<Catalog>) -> usize {
    world.note("cluster superseded", format_args!("by {name}"));
    let before = current_catalog(world);
    // A move that the new catalog lacks takes a message back to a log that may not have it yet.
    ledger::excuse(world, |id, message| {
        let knows_topic = catalog.topic(&message.topic).is_some();
        message.is_rolled_back
            || !is_off_disk(world, &before, id, message)
            || (knows_topic && !is_off_disk(world, &catalog, id, message))
    });
    let mut clusters = world.clusters.borrow_mut();
    clusters.push(Cluster::new(name, catalog));
    world.current.set(clusters.len() - 1);
    world.disturbances.borrow_mut().push(world.now());
    world.current.get()
}
