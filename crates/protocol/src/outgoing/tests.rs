//! Tests of batches against a real catalog. The cluster simulation adds faults.

use super::*;
use crate::admission::UploadPhase;
use crate::batch::LogSize;
use danube_catalog::change::{
    AssignTopic, Change, Command, ConfigureStorage, ConfigureTopic, CreateTopic, LEVEL,
    RegisterBroker, UpdateQueue,
};
use danube_catalog::{BrokerAddresses, Catalog, Storage, StorageMode, TopicOverrides};
use danube_core::intent::Persistence;
use danube_core::{
    Delivery, Fault, Incarnation, Intent, NodeId, Offset, Tick, TopicId, TopicName, WallMs,
};

const OWNER: NodeId = NodeId(7);
const TARGET: NodeId = NodeId(8);

/// An owner whose queues each have a dead-letter topic, and are all scheduled to move.
struct Scene {
    view: Catalog,
    moves: MoveQueue,
    queues: Vec<TopicId>,
    now: Tick,
}

impl Scene {
    fn new(queues: usize) -> Scene {
        Scene::with_persistence(queues, Persistence::Tier)
    }

    fn with_persistence(queues: usize, persistence: Persistence) -> Scene {
        let moves = MoveQueue::new(OWNER, Incarnation(0), 64 << 20);
        let mut scene = Scene { view: Catalog::default(), moves, queues: Vec::new(), now: Tick(0) };
        scene.register(OWNER);
        let storage = Storage {
            mode: StorageMode::SharedFs,
            backend: "filesystem".into(),
            root: "/mnt".into(),
            options: Default::default(),
        };
        scene.apply(ConfigureStorage { storage: Some(storage), force: false });
        for number in 0..queues {
            let name = TopicName::parse(&format!("/default/jobs{number}")).unwrap();
            scene.apply(CreateTopic {
                name: name.clone(),
                partitions: None,
                intent: Some(Intent::TaskQueue),
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            });
            scene.queues.push(scene.view.topic(&name).unwrap().id);
            let set = TopicOverrides { persistence: Some(persistence), ..Default::default() };
            scene.apply(ConfigureTopic { topic: name, set, clear: Vec::new() });
        }
        scene.register(TARGET);
        for (_, topic) in scene.view.clone().topics() {
            scene.assign(topic.id, TARGET);
        }
        scene
    }

    fn register(&mut self, node: NodeId) {
        let [broker, admin, http, raft] = Default::default();
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        let register = RegisterBroker { at, level: LEVEL, drained: false };
        self.view.apply(&Command::new(register.into(), WallMs(1)).from_node(node)).unwrap();
    }

    fn apply(&mut self, change: impl Into<Change>) {
        self.view.apply(&Command::new(change.into(), WallMs(1)).from_node(OWNER)).unwrap();
    }

    fn assign(&mut self, topic: TopicId, to: NodeId) {
        let epoch = self.view.topic_by_id(topic).unwrap().1.epoch;
        self.apply(AssignTopic { topic, epoch, to, is_free: false });
        self.moves.schedule(topic);
    }

    fn attempts(&mut self) -> Vec<OutgoingMove> {
        let jobs = self.moves.next_jobs(self.now, &self.view, |_| LogSize::default());
        let attempt = |job| match job {
            Job::Move(attempt) => attempt,
            Job::Adopt(_) => panic!("empty topics have no segments"),
        };
        jobs.into_iter().map(attempt).collect()
    }

    /// Runs the attempts that are due, and returns the number of their catalog changes. An event
    /// that `interfere` returns replaces the success of that effect.
    fn run(&mut self, mut interfere: impl FnMut(&mut Scene, &Effect) -> Option<Event>) -> usize {
        let mut changes = 0;
        for mut attempt in self.attempts() {
            let mut effect = attempt.start(true, UploadPhase::Local, &self.view);
            while !matches!(effect, Effect::Finish) {
                changes += usize::from(matches!(effect, Effect::Release { .. }));
                let event = interfere(self, &effect).unwrap_or_else(|| self.execute(effect));
                effect = attempt.on(event, |_| Offset(0)..Offset(0), &self.view);
            }
            self.moves.finish(Job::Move(attempt), self.now, |_| LogSize::default());
        }
        changes
    }

    fn execute(&mut self, effect: Effect) -> Event {
        match effect {
            Effect::Begin => Event::Begun(Vec::new()),
            Effect::StopTopics { .. } => Event::TopicsStopped { slow: Vec::new() },
            Effect::SendState => Event::StateSent(Vec::new()),
            Effect::Release { release, .. } => {
                self.apply(release);
                Event::Released(Ok(()))
            }
            Effect::Cancel(change) => {
                self.apply(*change);
                Event::Cancelled
            }
            Effect::SendMessages { .. } | Effect::Finish => panic!("unexpected {effect:?}"),
        }
    }

    fn remaining(&self) -> usize {
        self.view.topics_owned_by(OWNER).count()
    }
}

#[test]
fn thousands_of_topics_share_a_release() {
    let mut scene = Scene::new(1_100);
    assert_eq!(scene.run(|_, _| None), 2);
    assert_eq!(scene.remaining(), 0);
    assert!(scene.attempts().is_empty());
    assert_eq!(scene.moves.next_due(scene.now), None);
}

#[test]
fn a_refused_member_keeps_its_group_back_until_the_backoff_ends() {
    let mut scene = Scene::new(3);
    let dead_letters = scene.view.move_unit(scene.queues[1])[1].1.id;
    let refusal = Event::StateSent(vec![(dead_letters, Err(Fault::retry("no space")))]);
    scene.run(|_, effect| matches!(effect, Effect::SendState).then(|| refusal.clone()));
    assert_eq!(scene.remaining(), 2);
    assert!(scene.attempts().is_empty());

    scene.now = scene.moves.next_due(scene.now).unwrap();
    assert_eq!(scene.now, Tick(0).after_ms(250));
    assert_eq!([scene.run(|_, _| None), scene.remaining()], [1, 0]);
}

/// Returns the delays in milliseconds after failed attempts, one for each of the `offsets` at which
/// the target lets an attempt begin. For `None`, the target does not respond.
fn delays_after_attempts_from(offsets: &[Option<u64>]) -> Vec<u64> {
    let mut scene = Scene::new(1);
    let queue = scene.queues[0];
    let delay_after = |offset: &Option<u64>| {
        scene.run(|_, effect| match (effect, offset) {
            (Effect::Begin, Some(offset)) => Some(Event::Begun(vec![(queue, Ok(Offset(*offset)))])),
            (Effect::StopTopics { .. }, _) => None,
            _ => Some(Event::Failed(Fault::retry("connection reset"))),
        });
        assert!(scene.attempts().is_empty());
        let failed_at = scene.now;
        scene.now = scene.moves.next_due(failed_at).unwrap();
        scene.now.0 - failed_at.0
    };
    offsets.iter().map(delay_after).collect()
}

#[test]
fn a_copy_that_begins_again_is_not_delayed_while_it_makes_progress() {
    // The target discards the first copy if the response to its last part is lost.
    let offsets = [0, 100, 200, 0, 20, 40, 60, 80].map(Some);
    assert_eq!(delays_after_attempts_from(&offsets), [250, 250, 250, 500, 1_000, 250, 250, 250]);
}

#[test]
fn the_backoff_grows_while_the_target_keeps_no_more_of_the_copy() {
    let stalled = [Some(20), None, Some(20), Some(20), None, Some(20), None];
    let discarded = [Some(0); 7];
    // A discarded copy begins again after the segments that the target has adopted.
    let adopted_again = [20, 0, 20, 0, 20, 0, 20].map(Some);
    for offsets in [stalled, discarded, adopted_again] {
        let expected = [250, 500, 1_000, 2_000, 4_000, 8_000, 10_000];
        assert_eq!(delays_after_attempts_from(&offsets), expected, "{offsets:?}");
    }
}

#[test]
fn a_new_move_does_not_wait_for_the_backoff_of_an_earlier_one() {
    let mut scene = Scene::new(1);
    scene.run(|_, _| Some(Event::Failed(Fault::retry("no response"))));
    scene.assign(scene.queues[0], OWNER);
    scene.assign(scene.queues[0], TARGET);
    assert_eq!([scene.run(|_, _| None), scene.remaining()], [1, 0]);
}

#[test]
fn a_group_that_is_slow_to_stop_moves_by_itself() {
    let mut scene = Scene::new(3);
    let stopped = Event::TopicsStopped { slow: scene.queues[..2].to_vec() };
    let slow = |_: &mut Scene, effect: &Effect| {
        matches!(effect, Effect::StopTopics { waits_for_all: false }).then(|| stopped.clone())
    };
    assert_eq!([scene.run(slow), scene.remaining()], [1, 4]);
    scene.now = scene.now.after_ms(250);
    assert_eq!([scene.run(slow), scene.remaining()], [2, 0]);
}

#[test]
fn a_companion_that_is_created_just_before_the_release_moves_with_its_queue() {
    let mut scene = Scene::new(2);
    scene.run(|scene, effect| {
        if matches!(effect, Effect::Release { .. }) {
            scene.apply(UpdateQueue::KeepHistory { topic: scene.queues[0] });
        }
        None
    });
    assert_eq!(scene.remaining(), 3);
    assert_eq!([scene.run(|_, _| None), scene.remaining()], [1, 0]);
}

#[test]
fn a_release_with_an_unknown_outcome_is_repeated() {
    let mut scene = Scene::new(2);
    let changes = scene.run(|_, effect| {
        let timed_out = Event::Released(Err(Fault::retry("timed out")));
        matches!(effect, Effect::Release { retried: None, .. }).then_some(timed_out)
    });
    assert_eq!([changes, scene.remaining()], [2, 0]);
}

#[test]
fn a_move_to_a_broker_that_is_gone_is_cancelled() {
    let mut scene = Scene::new(2);
    for queue in scene.queues.clone() {
        scene.assign(queue, NodeId(99));
    }
    assert_eq!([scene.run(|_, _| None), scene.remaining()], [0, 4]);
    assert_eq!(scene.view.topics_leaving(OWNER).count(), 0);
}

#[test]
fn without_uploads_a_wal_shipped_queue_waits_only_for_topics_that_do_not_move_with_it() {
    let mut scene = Scene::with_persistence(1, Persistence::WalShipped);
    scene.apply(UpdateQueue::KeepHistory { topic: scene.queues[0] });
    let attempts = scene.attempts();
    assert!(!attempts.iter().any(|one| one.needs_upload(UploadPhase::Ended, &scene.view)));
}

#[test]
fn large_groups_share_one_adoption_and_are_copied_apart_if_it_fails() {
    for (has_succeeded, moves) in [(true, 1), (false, 3)] {
        let mut scene = Scene::new(3);
        let large = |_: &MovingTopic| LogSize { adoptable: 1 << 30, ..LogSize::default() };
        let mut jobs = scene.moves.next_jobs(scene.now, &scene.view, large);
        let Some(Job::Adopt(adoption)) = jobs.pop() else { panic!("nothing is adopted") };
        assert!(jobs.is_empty() && !adoption.seals && adoption.groups.len() == 3);
        scene.moves.finish(Job::Adopt(Adoption { has_succeeded, ..adoption }), scene.now, large);
        let begun = Event::Begun(scene.queues.iter().map(|id| (*id, Ok(Offset(9)))).collect());
        let changes = scene.run(|_, effect| matches!(effect, Effect::Begin).then(|| begun.clone()));
        assert_eq!([changes, scene.remaining()], [moves, 0]);
    }
}

#[test]
fn an_adoption_is_repeated_only_if_the_target_has_lost_it() {
    let mut scene = Scene::new(1);
    let large = |_: &MovingTopic| LogSize { adoptable: 1 << 30, ..LogSize::default() };
    let mut begins = vec![Event::Begun(Vec::new()), Event::Failed(Fault::retry("no response"))];
    let mut adopts = Vec::new();
    for _ in 0..4 {
        let mut job = scene.moves.next_jobs(scene.now, &scene.view, large).remove(0);
        adopts.push(matches!(job, Job::Adopt(_)));
        match &mut job {
            Job::Adopt(adoption) => adoption.has_succeeded = true,
            Job::Move(attempt) => {
                attempt.on(begins.pop().unwrap(), |_| Offset(0)..Offset(9), &scene.view);
            }
        }
        scene.moves.finish(job, scene.now, large);
        scene.now = scene.now.after_ms(1_000);
    }
    assert_eq!(adopts, [true, false, false, true]);
}

#[test]
fn busy_topics_are_stopped_once_the_parts_no_longer_shrink() {
    let mut scene = Scene::new(1);
    let mut attempt = scene.attempts().remove(0);
    attempt.start(true, UploadPhase::Local, &scene.view);
    let mut end = Offset(10);
    let mut effect = attempt.on(Event::Begun(Vec::new()), |_| Offset(0)..end, &scene.view);
    for bytes in [900_000, 500_000, 600_000] {
        let Effect::SendMessages { from, .. } = effect else { panic!("stopped too early") };
        let results = from.iter().map(|(topic, _)| (topic.id, Ok(end))).collect();
        end = end.plus(10);
        let sent = Event::MessagesSent { results, bytes };
        effect = attempt.on(sent, |_| Offset(0)..end, &scene.view);
    }
    assert!(matches!(effect, Effect::StopTopics { .. }));
}
