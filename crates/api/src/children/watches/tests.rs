//! Runs [`Watches`] against a model of the parents' logs and their children's queue.

use super::*;
use proptest::prelude::*;
use proptest::sample::Index;

const PARENTS: u64 = 3;

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).unwrap()
}

fn parent(task: u64) -> ParentId {
    ParentId { subscription: SubscriptionId(1), task: Offset(task) }
}

/// A step log. Each spawn has one child, and its index is its position less one.
#[derive(Default)]
struct Log {
    rewrites: u64,
    children: Vec<Offset>,
    outcomes: Vec<u32>,
}

impl Log {
    fn stamp(&self) -> Stamp {
        Stamp { oldest: Offset(self.rewrites), outcomes: self.outcomes.len() as u32 }
    }

    fn append(&mut self, append: &Append) -> bool {
        let is_current = append.stamp == self.stamp();
        if is_current {
            self.outcomes.extend(append.outcomes.iter().map(|outcome| outcome.index));
        }
        is_current
    }

    fn load(&self, after: u32) -> Loaded {
        let spawns = (0..).zip(&self.children).skip(after as usize);
        let open = spawns.filter(|(index, _)| !self.outcomes.contains(index));
        let children = open.map(|(index, &offset)| {
            let task = Ok(TaskId { topic: topic("/default/children"), offset });
            (ChildId { index, number: 0 }, OpenChild { name: "ask".into(), task, retry_wait: None })
        });
        Loaded { stamp: self.stamp(), children: children.collect() }
    }
}

enum Job {
    Load(Load),
    Call(Call),
    Append(Append),
}

struct World {
    logs: BTreeMap<ParentId, Log>,
    published: u64,
    /// The children below this offset have ended. Every third is a duplicate of the one before it.
    ended: u64,
    watches: Watches,
    jobs: Vec<Job>,
    /// Appends that have timed out, and may still arrive.
    late: Vec<Append>,
}

impl World {
    fn new() -> World {
        World {
            logs: (0..PARENTS).map(|task| (parent(task), Log::default())).collect(),
            published: 0,
            ended: 0,
            watches: Watches::new(topic("/default/parents")),
            jobs: Vec::new(),
            late: Vec::new(),
        }
    }

    fn log(&mut self, parent: ParentId) -> &mut Log {
        self.logs.get_mut(&parent).unwrap()
    }

    fn spawn(&mut self, parent: ParentId) {
        let offset = Offset(self.published);
        self.published += 1;
        let after = self.log(parent).children.len() as u32;
        self.log(parent).children.push(offset);
        self.watches.read(parent, after);
    }

    fn start_jobs(&mut self) {
        self.jobs.extend(std::iter::from_fn(|| self.watches.next_load()).map(Job::Load));
        self.jobs.extend(std::iter::from_fn(|| self.watches.next_append()).map(Job::Append));
        while let Some(call) = self.watches.next_call() {
            self.jobs.retain(|job| !matches!(job, Job::Call(old) if Some(old.id) == call.replaces));
            self.jobs.push(Job::Call(call));
        }
    }

    fn finish(&mut self, job: Job, fails: bool) {
        match job {
            Job::Load(load) if fails => self.watches.on_load_failed(load),
            Job::Load(load) => {
                let loaded = self.log(load.parent).load(load.after);
                self.watches.on_loaded(load, Some(loaded));
            }
            Job::Call(call) if fails => self.watches.on_call_failed(&call.partition, call.id),
            Job::Call(call) => {
                let finding = |offset: Offset| match offset.0 % 3 {
                    2 => (offset, Finding::DuplicateOf(Offset(offset.0 - 1))),
                    _ => (offset, Finding::Outcome(Box::default())),
                };
                let ended = call.offsets.into_iter().filter(|offset| offset.0 < self.ended);
                self.watches.on_found(&call.partition, call.id, ended.map(finding).collect(), None);
            }
            Job::Append(append) if fails => {
                self.watches.on_appended(append.parent, false);
                self.late.push(append);
            }
            Job::Append(append) => {
                let is_stored = self.log(append.parent).append(&append);
                self.watches.on_appended(append.parent, is_stored);
            }
        }
    }

    fn crash(&mut self) {
        self.watches = Watches::new(topic("/default/parents"));
        self.jobs.clear();
        (0..PARENTS).for_each(|task| self.watches.read(parent(task), 0));
    }

    fn finish_all(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            self.finish(job, false);
        }
        self.start_jobs();
    }
}

#[test]
fn children_that_come_one_by_one_share_few_calls() {
    let mut world = World::new();
    for number in 0..2_500 {
        world.spawn(parent(number % PARENTS));
        let load = world.watches.next_load().unwrap();
        world.finish(Job::Load(load), false);
        world.start_jobs();
        assert!(world.jobs.len() <= PARTIAL_CALLS + 2);
    }
    let watched = world.jobs.iter().map(|job| match job {
        Job::Call(call) => call.offsets.len(),
        Job::Load(_) | Job::Append(_) => 0,
    });
    assert_eq!(watched.sum::<usize>(), 2_500);

    (0..PARENTS).for_each(|task| world.watches.abandon(parent(task)));
    world.finish_all();
    assert!(world.watches.is_idle() && world.watches.targets.is_empty() && world.jobs.is_empty());
}

#[test]
fn a_retried_parent_waits_a_while_for_a_child_that_died_before_its_retry() {
    let mut watches = Watches::new(topic("/default/parents"));
    let mut loaded = Log { children: vec![Offset(0), Offset(1)], ..Log::default() }.load(0);
    let wait = RetryWait { from: WallMs(10), until: WallMs(20) };
    loaded.children.values_mut().for_each(|child| child.retry_wait = Some(wait));
    watches.on_loaded(Load { parent: parent(0), after: 0 }, Some(loaded));
    // The first child died at 5, and the second at 15.
    let find_dead = |watches: &mut Watches| -> Vec<u32> {
        let call = watches.next_call().unwrap();
        let dead = call.offsets.iter().map(|&offset| {
            (offset, Finding::Dead { outcome: Box::default(), since: WallMs(5 + 10 * offset.0) })
        });
        watches.on_found(&call.partition, call.id, dead.collect(), None);
        assert!(watches.next_call().is_none());
        let Some(append) = watches.next_append() else { return Vec::new() };
        watches.on_appended(append.parent, true);
        append.outcomes.iter().map(|outcome| outcome.index).collect()
    };
    assert_eq!(find_dead(&mut watches), [1]);
    assert_eq!(watches.check_dead_children(WallMs(19)), [parent(0)]);
    assert!(find_dead(&mut watches).is_empty());
    watches.check_dead_children(WallMs(20));
    assert_eq!(find_dead(&mut watches), [0]);
    assert!(watches.is_idle());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn every_child_gets_exactly_one_outcome(
        events in prop::collection::vec((0..20_u8, 0..PARENTS, any::<Index>()), 0..200),
    ) {
        let mut world = World::new();
        for (event, task, pick) in events {
            match event {
                0..=3 => world.spawn(parent(task)),
                4..=5 => world.ended = world.published.min(world.ended + task + 1),
                6 => world.crash(),
                7 => world.watches.rotate(),
                8 => {
                    world.log(parent(task)).rewrites += 1;
                    world.watches.read(parent(task), 0);
                }
                9 if !world.late.is_empty() => {
                    let append = world.late.swap_remove(pick.index(world.late.len()));
                    world.log(append.parent).append(&append);
                }
                _ if !world.jobs.is_empty() => {
                    let job = world.jobs.swap_remove(pick.index(world.jobs.len()));
                    world.finish(job, event < 12);
                }
                _ => {}
            }
            world.start_jobs();
        }
        world.ended = world.published;
        (0..30).for_each(|_| world.finish_all());
        prop_assert!(world.jobs.is_empty() && world.watches.is_idle());
        prop_assert!(world.watches.targets.is_empty() && world.watches.open_children() == 0);
        for mut log in world.logs.into_values() {
            log.outcomes.sort_unstable();
            prop_assert_eq!(log.outcomes, Vec::from_iter(0..log.children.len() as u32));
        }
    }
}
