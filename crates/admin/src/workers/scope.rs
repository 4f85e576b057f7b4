//! Decides which topics a list of workers covers: those that the request names and the caller may
//! manage.

use danube_broker_access::pull_source::PullSource;
use danube_broker_access::workers::{PatternMap, Puller, may_consume};
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_catalog::security::{Principal, Target};
use danube_core::{Fault, TopicName, TopicPattern};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The principals of the workers that pull from one pattern. `None` stands for workers that no role
/// bindings restrict.
type Principals = HashSet<Option<Principal>>;

pub(super) struct Scope<'a> {
    view: &'a Catalog,
    /// The principal whose permissions filter the list, or `None` if the caller may see everything.
    viewer: Option<Principal>,
    /// The topic or pattern that the request names. `None` selects all topics.
    requested: Option<PullSource>,
}

impl<'a> Scope<'a> {
    /// # Errors
    /// `Invalid` unless `queue` is empty, a topic's name or a pattern.
    pub(super) fn new(
        view: &'a Catalog,
        viewer: Option<Principal>,
        queue: &str,
    ) -> Result<Scope<'a>, Fault> {
        let requested = if queue.is_empty() { None } else { Some(PullSource::parse(queue)?) };
        Ok(Scope { view, viewer, requested })
    }

    pub(super) fn contains(&self, partition: &TopicName) -> bool {
        let is_requested = match &self.requested {
            None => true,
            Some(PullSource::Topic(name)) => name == partition || *name == partition.base(),
            Some(PullSource::Pattern(pattern)) => pattern.matches(&partition.base()),
        };
        is_requested
            && self.viewer.as_ref().is_none_or(|viewer| {
                self.view.allows(viewer, Permission::ManageTopic, Target::Topic(partition))
            })
    }

    /// Returns the pulling workers that can receive messages from a topic in this scope.
    pub(super) fn select(&self, mut pullers: Vec<Arc<Puller>>) -> Vec<Arc<Puller>> {
        let mut patterns = PatternMap::<Principals>::default();
        for puller in &pullers {
            if let PullSource::Pattern(pattern) = &puller.consumer.source {
                patterns.get_or_default(pattern).insert(puller.consumer.principal.clone());
            }
        }
        let serving = self.serving(&patterns);
        // Cache the result per topic, because many workers share one and a check may visit all its
        // partitions.
        let mut checked = HashMap::new();
        pullers.retain(|puller| match &puller.consumer.source {
            PullSource::Topic(name) => *checked.entry(name.clone()).or_insert_with(|| {
                self.view.partitions(name).iter().any(|partition| self.contains(partition))
            }),
            PullSource::Pattern(pattern) => serving
                .get(pattern)
                .is_some_and(|principals| principals.contains(&puller.consumer.principal)),
        });
        pullers
    }

    /// Returns for each pattern the principals that may consume a matching topic within this scope.
    fn serving(&self, patterns: &PatternMap<Principals>) -> HashMap<TopicPattern, Principals> {
        let mut serving: HashMap<TopicPattern, Principals> = HashMap::new();
        if patterns.is_empty() {
            return serving;
        }
        for (name, _) in self.view.topics().filter(|(name, _)| self.contains(name)) {
            for (pattern, principals) in patterns.matching(&name.base()) {
                let found = serving.entry(pattern.clone()).or_default();
                if found.len() < principals.len() && self.view.pattern_selects(pattern, name) {
                    let may = |own: &&Option<Principal>| may_consume(self.view, own.as_ref(), name);
                    found.extend(principals.iter().filter(may).cloned());
                }
            }
        }
        serving
    }

    /// If `name` is a partition, returns the topic to which it belongs. Otherwise returns `name`.
    pub(super) fn whole_topic(&self, name: &TopicName) -> PullSource {
        let base = name.base();
        let is_partition = self.view.partition_count(&base).is_some();
        PullSource::Topic(if is_partition { base } else { name.clone() })
    }
}
