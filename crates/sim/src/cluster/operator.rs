//! The operator of the simulated cluster: sets it up, injects faults and makes mistakes.

use super::consensus::{Cluster, commit, current_catalog};
use super::disk::Disk;
use super::machines::{self, add_broker, members};
use super::remote::Store;
use super::world::{Machine, SHARED_STORE, World};
use super::{broker, damage, groups, healing, health, ledger, workload};
use danube_catalog::change::{AssignTopic, ConfigureStorage, LoseBroker, SetBrokerState};
use danube_catalog::{BrokerState, Catalog, Storage, StorageMode};
use danube_core::NodeId;
use std::rc::Rc;

/// How long faults are injected.
const FAULT_PHASE_MS: u64 = 45_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Crash,
    CrashAll,
    Pause,
    Isolate,
    Flakiness,
    FalseAlarm,
    StoreOutage,
    LoseStore,
    LoseMount,
    StallDisk,
    ChangeAddress,
    CreateTopic,
    CreateCompanion,
    MoveTopic,
    Drain,
    PutSnapshotBack,
    PutSnapshotBackTwice,
    CloneDisk,
    ReplaceDisk,
    DeleteObject,
    PutRemoteLogBack,
    RepairDisk,
    SecondCluster,
    RestoreCluster,
    ForceRecovery,
    ForceMove,
    LosePower,
    AllLosePower,
    FailSyncs,
}

impl Action {
    /// Returns whether this action can destroy data, so that the cluster may need an operator
    /// afterwards.
    fn destroys_data(self) -> bool {
        matches!(
            self,
            Action::PutSnapshotBack
                | Action::PutSnapshotBackTwice
                | Action::CloneDisk
                | Action::ReplaceDisk
                | Action::DeleteObject
                | Action::PutRemoteLogBack
                | Action::RepairDisk
                | Action::RestoreCluster
                | Action::ForceRecovery
                | Action::ForceMove
        )
    }
}

/// The actions with their weights. Each history uses about half of them, so that rare combinations
/// are not drowned by the rest.
const ACTIONS: [(Action, usize); 26] = [
    (Action::Crash, 6),
    (Action::CrashAll, 1),
    (Action::Pause, 4),
    (Action::Isolate, 4),
    (Action::Flakiness, 4),
    (Action::FalseAlarm, 6),
    (Action::StoreOutage, 1),
    (Action::LoseStore, 3),
    (Action::LoseMount, 2),
    (Action::StallDisk, 1),
    (Action::ChangeAddress, 1),
    (Action::CreateTopic, 2),
    (Action::CreateCompanion, 3),
    (Action::MoveTopic, 10),
    (Action::Drain, 2),
    (Action::PutSnapshotBack, 4),
    (Action::PutSnapshotBackTwice, 1),
    (Action::CloneDisk, 2),
    (Action::ReplaceDisk, 2),
    (Action::DeleteObject, 3),
    (Action::PutRemoteLogBack, 3),
    (Action::RepairDisk, 2),
    (Action::SecondCluster, 1),
    (Action::RestoreCluster, 1),
    (Action::ForceRecovery, 1),
    (Action::ForceMove, 1),
];

/// The additional operator actions in a simulation run with replicas, and their weights.
const REPLICA_ACTIONS: [(Action, usize); 3] =
    [(Action::LosePower, 6), (Action::AllLosePower, 2), (Action::FailSyncs, 4)];

struct Operator {
    world: Rc<World>,
    snapshots: Vec<Disk>,
}

/// Plays one history and ends it.
pub(super) async fn run(world: Rc<World>) {
    start_cluster(&world, "a").await;
    if world.begins_split {
        groups::split_a_group(&world);
    }
    let end = world.now() + FAULT_PHASE_MS;
    world.spawn(workload::produce(world.clone(), end));
    world.ambushes_until.set(if world.one_in(3) { end - 8_000 } else { 0 });
    world.spawn(health::watch(world.clone()));
    let actions = choose_actions(&world);
    let may_outrun_successor = world.one_in(2);
    if actions.contains(&Action::PutRemoteLogBack) && may_outrun_successor {
        world.rollbacks_until.set(end);
    }
    let gap = world.pick(&[700, 3_000, 3_000, 9_000, 30_000]).expect("there are gaps");
    let mut operator = Operator { world: world.clone(), snapshots: Vec::new() };
    while world.now() < end {
        world.sleep(world.below(if world.one_in(3) { 300 } else { gap })).await;
        let Some(machine) = world.pick(&members(&world)) else { continue };
        operator.snapshots.push(machine.disk.borrow().clone());
        if let Some((action, machine)) = world.pick(&actions).zip(world.pick(&members(&world))) {
            operator.act(action, &machine).await;
        }
    }
    healing::run(&world).await;
}

/// Returns the operator actions that one simulation run uses, each repeated as often as its weight.
fn choose_actions(world: &World) -> Vec<Action> {
    let mut enabled: Vec<_> = ACTIONS.into_iter().filter(|_| world.one_in(2)).collect();
    if world.has_replicas {
        // Destroy no data in half of the runs. Only such a run shows that a power loss needs no
        // operator.
        let may_destroy = world.one_in(2);
        enabled.retain(|(action, _)| {
            *action != Action::LoseMount && (may_destroy || !action.destroys_data())
        });
        enabled.extend(REPLICA_ACTIONS.into_iter().filter(|_| !world.one_in(4)));
    }
    enabled.into_iter().flat_map(|(action, weight)| vec![action; weight]).collect()
}

/// Starts three brokers whose catalog names the shared storage, and creates topics on them.
async fn start_cluster(world: &Rc<World>, name: &str) {
    let cluster = world.clusters.borrow().len();
    let new = Cluster::new(name.to_owned(), Rc::new(Catalog::default()));
    world.clusters.borrow_mut().push(Cluster { is_foreign: cluster > 0, ..new });
    let backend = "filesystem".into();
    let root = "/mnt".into();
    let storage =
        Storage { mode: StorageMode::SharedFs, backend, root, options: Default::default() };
    let configure = ConfigureStorage { storage: Some(storage), force: false };
    commit(world, cluster, NodeId::STANDALONE, configure.into()).expect("the storage is valid");
    let size = if cluster == 0 { 3 } else { 1 };
    (0..size).for_each(|_| drop(add_broker(world, cluster)));
    let has_started =
        || (world.clusters.borrow()[cluster].catalog().brokers().count() == size).then_some(());
    if world.wait_for(FAULT_PHASE_MS, has_started).await.is_some() {
        (0..3).for_each(|_| workload::create_topic(world, cluster));
    }
}

impl Operator {
    async fn act(&self, action: Action, machine: &Rc<Machine>) {
        let world = &self.world;
        let longest = world.pick(&[1_000, 8_000, 8_000, 45_000]).expect("there are durations");
        let cluster = world.current.get();
        let node = machine.node();
        let until = world.now() + world.below(longest);
        let index = machine.index;
        world
            .note("operator", format_args!("{action:?} on {cluster}/{node}@{index} until {until}"));
        world.disturbances.borrow_mut().extend([world.now(), until]);
        match action {
            Action::Crash => machine.crash(until),
            Action::CrashAll => members(world).iter().for_each(|machine| machine.crash(until)),
            Action::LosePower => world.lose_power(machine, until),
            Action::AllLosePower => {
                members(world).iter().for_each(|machine| world.lose_power(machine, until));
            }
            Action::FailSyncs => machine.syncs_fail_until.set(until),
            Action::Pause => machine.lifeline.borrow().iter().for_each(|process| {
                process.paused_until.set(process.paused_until.get().max(until));
            }),
            Action::Isolate => machine.isolated_until.set(until),
            Action::Flakiness => world.flaky_until.set(until),
            Action::FalseAlarm => machines::administer(world, LoseBroker { broker: node }),
            Action::StoreOutage => {
                members(world).iter().for_each(|machine| machine.store_down_until.set(until))
            }
            Action::LoseStore => machine.store_down_until.set(until),
            Action::LoseMount => {
                world.stores.borrow_mut().push(Store::default());
                machine.wrong_mount.set((world.stores.borrow().len() - 1, until));
            }
            Action::StallDisk => machine.disk_stalled_until.set(until),
            Action::ChangeAddress => {
                machine.address.set(world.new_id() as u32);
                machine.crash(world.now());
            }
            Action::CreateTopic if has_leader(world) => workload::create_topic(world, cluster),
            Action::CreateCompanion => groups::create_companion(world),
            Action::MoveTopic => self.move_topic(node),
            Action::Drain => self.drain(node, until),
            Action::PutSnapshotBack => self.put_snapshot_back(machine),
            Action::PutSnapshotBackTwice => self.put_snapshot_back_twice(machine).await,
            Action::CloneDisk => machines::clone_disk(world, machine),
            Action::ReplaceDisk => machines::replace_disk(world, machine),
            Action::DeleteObject => self.delete_object(node),
            Action::PutRemoteLogBack => damage::put_remote_log_back(world, machine, until),
            Action::RepairDisk => damage::repair_disk(world, machine, until),
            Action::SecondCluster if self.is_claimed() && world.clusters.borrow().len() < 3 => {
                let world = world.clone();
                self.world.spawn(async move { start_cluster(&world, &format!("b{until}")).await });
            }
            Action::RestoreCluster if world.clusters.borrow().len() < 3 => {
                machines::restore_cluster(world).await;
            }
            Action::ForceRecovery if world.clusters.borrow().len() < 3 => {
                machines::force_recovery(world, machine);
            }
            Action::ForceMove => machines::force_move(world, node),
            Action::CreateTopic
            | Action::SecondCluster
            | Action::RestoreCluster
            | Action::ForceRecovery => {}
        }
    }

    fn is_claimed(&self) -> bool {
        !self.world.stores.borrow()[SHARED_STORE].claims.is_empty()
    }

    fn move_topic(&self, to: NodeId) {
        let catalog = current_catalog(&self.world);
        let topics: Vec<_> = catalog.topics().collect();
        let Some((name, _)) = self.world.pick(&topics) else { return };
        if catalog.broker(to).is_some_and(|broker| broker.accepts_topics()) {
            let group = topics.iter().filter(|(other, _)| catalog.moves_with(name, other));
            // Sometimes request the move of only one topic, like an interrupted command.
            let count = if self.world.one_in(3) { 1 } else { topics.len() };
            for (_, topic) in group.take(count) {
                let assign =
                    AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false };
                machines::administer(&self.world, assign);
            }
        }
    }

    /// Moves all topics off a broker, and activates it again at the time `until`.
    fn drain(&self, broker: NodeId, until: u64) {
        let world = self.world.clone();
        let catalog = current_catalog(&self.world);
        let set_state = move |state| SetBrokerState { broker, state, reason: String::new() };
        machines::administer(&world, set_state(BrokerState::Draining));
        let owned = || catalog.topics().filter(|(_, topic)| topic.owner == broker);
        let targets = catalog.choose_successors(broker, owned().map(|(name, _)| name));
        for ((_, topic), to) in owned().zip(targets.unwrap_or_default()) {
            let assign = AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false };
            machines::administer(&world, assign);
        }
        self.world.spawn(async move {
            world.sleep(until - world.now()).await;
            machines::administer(&world, set_state(BrokerState::Active));
        });
    }

    /// Replaces the machine's disk with a copy of any age, taken while the broker ran or not.
    fn put_snapshot_back(&self, machine: &Machine) {
        let world = &self.world;
        let now = machine.disk.borrow().clone();
        let own = self
            .snapshots
            .iter()
            .filter(|disk| (disk.cluster, disk.node) == (now.cluster, now.node));
        let own: Vec<&Disk> = own.collect();
        let Some(snapshot) = (if world.one_in(2) { own.last().copied() } else { world.pick(&own) })
        else {
            return;
        };
        self.put_back(machine, snapshot.clone());
    }

    /// Rolls a broker's disk back twice. After the first rollback, the remote log is unreachable,
    /// so the broker cannot tell that its disk is outdated. The second rollback undoes what it has
    /// written since.
    async fn put_snapshot_back_twice(&self, machine: &Machine) {
        const STEP_MS: u64 = 3_000;
        let world = &self.world;
        let first = machine.disk.borrow().clone();
        machine.isolated_until.set(world.now() + STEP_MS);
        world.sleep(STEP_MS).await;
        self.put_back(machine, first);
        machine.store_down_until.set(world.now() + 2 * STEP_MS);
        world.wait_for(STEP_MS, || broker::serving(world, machine.cluster(), machine.node())).await;
        let second = machine.disk.borrow().clone();
        world.sleep(STEP_MS).await;
        self.put_back(machine, second);
        machine.store_down_until.set(0);
        world.disturbances.borrow_mut().push(world.now());
    }

    fn put_back(&self, machine: &Machine, mut snapshot: Disk) {
        let world = &self.world;
        let now = machine.disk.borrow().clone();
        if world.has_replicas && world.one_in(2) {
            // Simulate a disk snapshot that was taken below the page cache, and so can lack
            // unsynced writes.
            world.cut_power(&mut snapshot);
        }
        machine.crash(world.now());
        world.has_destroyed_data.set(true);
        // The catalog knows the log's end as of a moment ago. Only a loss after that may be silent.
        let recorded_end = current_catalog(world).log_end_of(machine.node()) as usize;
        let kept =
            now.frames.iter().zip(&snapshot.frames).take_while(|(now, then)| now == then).count();
        machine.destroyed.borrow_mut().extend(&now.frames[kept..]);
        let unrecorded = now.frames.get(kept.max(recorded_end)..).unwrap_or_default();
        ledger::excuse_destroyed(world, unrecorded);
        ledger::excuse_rolled_back(world, unrecorded);
        world.note(
            "snapshot put back",
            format_args!("{kept} of {} frames are kept", now.frames.len()),
        );
        machine.disk.replace(snapshot);
    }

    /// Deletes an object whose existence the store has recorded. Nothing can show the loss of one
    /// that was uploaded a moment ago.
    fn delete_object(&self, node: NodeId) {
        let world = &self.world;
        let mut stores = self.world.stores.borrow_mut();
        let Some(log) = stores[SHARED_STORE].logs.get_mut(&node) else { return };
        let Some(marker) = log.marker else { return };
        world.has_destroyed_data.set(true);
        let number = if world.one_in(3) { marker.objects } else { world.below(marker.objects + 1) };
        world.note("object deleted", format_args!("{node}/{}/{number}", marker.generation));
        match number {
            0 => drop(log.checkpoints.remove(&marker.generation)),
            _ => drop(log.objects.remove(&(marker.generation, number))),
        }
    }
}

fn has_leader(world: &World) -> bool {
    let cluster = &world.clusters.borrow()[world.current.get()];
    cluster.leader.is_some()
        && cluster.catalog().brokers().any(|(_, broker)| broker.accepts_topics())
}
