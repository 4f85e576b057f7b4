//! Plans the moves that take topics off a broker, and decides when each one is requested.
//!
//! A plan lists every topic. A move request names only one topic of each
//! [unit](Catalog::move_unit), which is a set of topics that move together.

#[cfg(test)]
pub(crate) mod tests;

use danube_catalog::change::{AssignTopic, AssignTopics, Change};
use danube_catalog::{Broker, Catalog, OWNER_CHANGES_MAX, Topic, is_companion_topic};
use danube_core::{NodeId, TopicName};
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of topics that move at once at a [fixed](Pace::Fixed) pace.
const FIXED_MOVES_MAX: usize = 64;

/// How many topics move at the same time. Topics that must move together are never split up to keep
/// within that number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    Fixed(usize),
    AllAtOnce,
}

fn assign(topic: &Topic, to: NodeId) -> AssignTopic {
    AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false }
}

fn accepts_topics(view: &Catalog, node: NodeId) -> bool {
    view.broker(node).is_some_and(Broker::accepts_topics)
}

/// Returns the name by which a filter selects a topic. A companion (an internal topic of a task
/// queue) is selected by the name of its placement `group`.
fn listed_as<'a>(name: &'a TopicName, group: &'a TopicName) -> &'a TopicName {
    if is_companion_topic(name) { group } else { name }
}

/// Returns the topic that `planned` moves, unless it was deleted or has changed its owner.
pub fn unmoved<'a>(view: &'a Catalog, planned: &AssignTopic) -> Option<(&'a TopicName, &'a Topic)> {
    view.topic_by_id(planned.topic).filter(|(_, topic)| topic.epoch == planned.epoch)
}

/// Chooses a target for each placement group of `broker` that has a selected member. Returns `None`
/// if there is such a group and no other broker accepts topics.
pub fn plan(
    view: &Catalog,
    broker: NodeId,
    is_selected: impl Fn(&TopicName, &Topic) -> bool,
) -> Option<Vec<AssignTopic>> {
    struct Member<'a> {
        group: TopicName,
        name: &'a TopicName,
        topic: &'a Topic,
    }
    let mut owned: Vec<_> = view
        .topics_owned_by(broker)
        .map(|(name, topic)| Member { group: view.placement_group(name), name, topic })
        .collect();
    owned.sort_by(|a, b| (&a.group, a.name).cmp(&(&b.group, b.name)));
    let mut moves = Vec::new();
    let mut unassigned = Vec::new();
    for members in owned.chunk_by(|a, b| a.group == b.group) {
        let selects =
            |member: &Member<'_>| is_selected(listed_as(member.name, &member.group), member.topic);
        if !members.iter().any(selects) {
            continue;
        }
        // Keep the target of a move that is under way. Choosing another would discard what has been
        // copied.
        let mut targets = members.iter().filter_map(|member| member.topic.moving_to);
        match targets.find(|to| accepts_topics(view, *to)) {
            Some(to) => moves.extend(members.iter().map(|member| assign(member.topic, to))),
            None => unassigned.extend(members),
        }
    }
    let targets = view.choose_successors(broker, unassigned.iter().map(|member| member.name))?;
    moves.extend(unassigned.iter().zip(targets).map(|(member, to)| assign(member.topic, to)));
    Some(moves)
}

/// Returns the assignments that cancel the moves of the selected topics to `broker`.
pub fn refuse_arrivals(
    view: &Catalog,
    broker: NodeId,
    is_selected: impl Fn(&TopicName) -> bool,
) -> Vec<AssignTopic> {
    view.topics_arriving(broker)
        .filter(|(name, _)| is_selected(listed_as(name, &view.placement_group(name))))
        .map(|(_, topic)| assign(topic, topic.owner))
        .collect()
}

/// Returns the catalog changes that request `moves`, each for a bounded number of topics.
pub fn changes(view: &Catalog, moves: &[AssignTopic]) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut batch = Vec::new();
    let mut topics = 0;
    let mut units = BTreeSet::new();
    for planned in moves {
        let unit = view.move_unit(planned.topic);
        if !unit.first().is_some_and(|(_, first)| units.insert(first.id)) {
            continue;
        }
        if topics + unit.len() > OWNER_CHANGES_MAX && !batch.is_empty() {
            changes.push(AssignTopics { moves: std::mem::take(&mut batch) }.into());
            topics = 0;
        }
        topics += unit.len();
        batch.push(*planned);
    }
    if !batch.is_empty() {
        changes.push(AssignTopics { moves: batch }.into());
    }
    changes
}

/// A requested move of a set of topics that move together.
#[derive(Debug)]
struct RunningMove {
    request: AssignTopic,
    topics: usize,
}

impl RunningMove {
    fn is_pending(&self, view: &Catalog) -> bool {
        unmoved(view, &self.request).is_some_and(|(_, topic)| topic.moving_to.is_some())
    }
}

/// Requests each move of a drain plan once, a limited number at a time, and tracks the moves until
/// they end.
#[derive(Debug)]
pub struct PacedMoves {
    /// The number of topics that may move at the same time.
    window: usize,
    waiting: VecDeque<AssignTopic>,
    running: Vec<RunningMove>,
}

impl PacedMoves {
    pub fn new(moves: &[AssignTopic], pace: Pace) -> PacedMoves {
        let window = match pace {
            Pace::Fixed(topics) => topics.clamp(1, FIXED_MOVES_MAX),
            Pace::AllAtOnce => usize::MAX,
        };
        PacedMoves { window, waiting: moves.iter().copied().collect(), running: Vec::new() }
    }

    /// Returns whether every move has finished, or was refused or cancelled.
    pub fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// Returns the topic moves to request now. The catalog `view` must already reflect all earlier
    /// requests.
    pub fn advance(&mut self, view: &Catalog) -> Vec<AssignTopic> {
        if self.waiting.is_empty() {
            // All moves are requested, so it only matters whether any is still pending. Stop at the
            // first one that is.
            while self.running.pop_if(|last| !last.is_pending(view)).is_some() {}
            return Vec::new();
        }
        self.running.retain(|running| running.is_pending(view));
        let mut moving: usize = self.running.iter().map(|running| running.topics).sum();
        let mut requests = Vec::new();
        while let Some(&request) = self.waiting.front() {
            if unmoved(view, &request).is_none() || !accepts_topics(view, request.to) {
                self.waiting.pop_front();
                continue;
            }
            let unit = view.move_unit(request.topic);
            if moving > 0 && moving + unit.len() > self.window {
                break;
            }
            let is_member =
                |next: &mut AssignTopic| unit.iter().any(|(_, member)| member.id == next.topic);
            self.waiting.pop_front();
            while self.waiting.pop_front_if(is_member).is_some() {}
            moving += unit.len();
            self.running.push(RunningMove { request, topics: unit.len() });
            requests.push(request);
        }
        requests
    }
}
