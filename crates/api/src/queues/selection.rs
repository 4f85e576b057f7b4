//! The topics that a pull from a pattern or a partitioned topic covers, as a ring in name order.

use danube_catalog::{Catalog, Topic};
use danube_core::position::check_start_in_many;
use danube_core::{
    Delivery, Fault, Position, SubscriptionName, SubscriptionType, TopicName, TopicPattern,
};

/// A selection of up to this many topics is simply listed again after a catalog change. That is
/// cheaper than examining all the changes of a failover.
const RELISTED_MAX: usize = 256;

type Entries<'a> = Box<dyn Iterator<Item = (&'a TopicName, &'a Topic)> + 'a>;

pub(super) struct Selection {
    source: Source,
    /// What all selected names begin with.
    prefix: String,
    /// Completes `prefix` to the lowest name that can be selected.
    lowest: Option<&'static str>,
    /// Set if the client attaches to the topics on which this subscription has one active consumer.
    split_by: Option<SubscriptionName>,
}

enum Source {
    Pattern(TopicPattern),
    Partitioned(TopicName),
}

impl Selection {
    pub(super) fn parse(text: &str) -> Result<Selection, Fault> {
        let Some((fixed, _)) = text.split_once('*') else {
            let base = TopicName::parse(text)?;
            let prefix = format!("{base}-part-");
            let source = Source::Partitioned(base);
            return Ok(Selection { source, prefix, lowest: Some(""), split_by: None });
        };
        let pattern = TopicPattern::parse(text)?;
        let fixed = fixed.trim_end_matches('/');
        let (prefix, lowest) = match pattern.namespace() {
            _ if TopicName::parse(fixed).is_ok() => (fixed.to_owned(), Some("")),
            // `-` is the lowest character that a name may have.
            Some(namespace) => (format!("/{namespace}/"), Some("-")),
            None => (String::new(), None),
        };
        Ok(Selection { source: Source::Pattern(pattern), prefix, lowest, split_by: None })
    }

    /// Keeps a pattern's pulls from the topics on which `subscription` is exclusive or failover.
    /// All pulls count as one consumer, so they would not keep its order.
    pub(super) fn split_by(&mut self, subscription: &SubscriptionName) {
        self.split_by = Some(subscription.clone());
    }

    /// Returns whether a pull leaves out this topic, if it is selected.
    pub(super) fn leaves_out(&self, topic: &Topic) -> bool {
        let stored = self.split_by.as_ref().and_then(|name| topic.subscriptions.get(name));
        let has_one_consumer = stored.is_some_and(|stored| {
            matches!(stored.kind, SubscriptionType::Exclusive | SubscriptionType::Failover)
        });
        self.is_pattern() && (topic.delivery != Delivery::Reliable || has_one_consumer)
    }

    pub(super) fn is_pattern(&self) -> bool {
        matches!(self.source, Source::Pattern(_))
    }

    pub(super) fn pattern(&self) -> Option<&TopicPattern> {
        match &self.source {
            Source::Pattern(pattern) => Some(pattern),
            Source::Partitioned(_) => None,
        }
    }

    /// Checks that a new `subscription` can begin at `start` in all selected topics. The position
    /// has no effect on an existing one, so a topic that grows does not end its workers' pulls.
    pub(super) fn check_start(
        &self,
        view: &Catalog,
        subscription: &SubscriptionName,
        start: Option<Position>,
    ) -> Result<(), Fault> {
        match (&self.source, start) {
            (Source::Pattern(pattern), _) => check_start_in_many(pattern.as_str(), start),
            (Source::Partitioned(base), Some(start @ Position::Offset(_))) => {
                let has_it = |name: &TopicName| view.subscription(name, subscription).is_some();
                if view.partitions(base).iter().all(has_it) {
                    return Ok(());
                }
                view.check_position(base, start)
            }
            (Source::Partitioned(_), _) => Ok(()),
        }
    }

    /// Yields all topics, including the non-reliable ones, from which a pattern cannot pull.
    pub(super) fn all<'a>(&'a self, view: &'a Catalog) -> impl Iterator<Item = &'a TopicName> {
        self.after(view, None).map(|(name, _)| name).filter(move |name| self.contains(view, name))
    }

    /// Lazily yields the topics after `after` up to and including `last`, wrapping around at the
    /// end. `None` is the position before the first topic. Equal positions give the whole ring.
    pub(super) fn between<'a>(
        &'a self,
        view: &'a Catalog,
        after: Option<&'a TopicName>,
        last: Option<&'a TopicName>,
    ) -> impl Iterator<Item = (&'a TopicName, &'a Topic)> {
        let wraps = after >= last;
        let head =
            self.after(view, after).take_while(move |(name, _)| wraps || Some(*name) <= last);
        let tail = self.after(view, None).take_while(move |(name, _)| wraps && Some(*name) <= last);
        head.chain(tail).filter(move |(name, topic)| self.can_pull(view, name, topic))
    }

    /// Returns whether the selected topics that pass `is_allowed` may differ between two catalog
    /// versions. Changes to their owners, to permissions or to the set of dead brokers also count.
    /// The cost grows with the number of catalog changes.
    pub(super) fn may_differ(
        &self,
        before: &Catalog,
        now: &Catalog,
        is_allowed: impl Fn(&TopicName) -> bool,
    ) -> bool {
        if now.is_unchanged_since(before) {
            return false;
        }
        let mut brokers = before.brokers().chain(now.brokers());
        if before.security_changes() != now.security_changes()
            || brokers.any(|(id, _)| before.is_declared_dead(id) != now.is_declared_dead(id))
            || self.after(now, None).nth(RELISTED_MAX).is_none()
        {
            return true;
        }
        let owner = |view: &Catalog, id| {
            let (name, topic) = view.topic_by_id(id)?;
            (self.can_pull(view, name, topic) && is_allowed(name)).then_some(topic.owner)
        };
        now.reselected_since(before)
            .is_none_or(|ids| ids.into_iter().any(|id| owner(before, id) != owner(now, id)))
    }

    fn can_pull(&self, view: &Catalog, name: &TopicName, topic: &Topic) -> bool {
        !self.leaves_out(topic) && self.contains(view, name)
    }

    fn after<'a>(&'a self, view: &'a Catalog, after: Option<&'a TopicName>) -> Entries<'a> {
        let seek = after.and_then(|name| name.as_str().strip_prefix(self.prefix.as_str()));
        let Some(seek) = seek.or(self.lowest) else { return Box::new(view.topics()) };
        let entries = view.topics_with_prefix(self.prefix.clone(), seek);
        Box::new(entries.skip_while(move |(name, _)| Some(*name) == after))
    }

    fn contains(&self, view: &Catalog, name: &TopicName) -> bool {
        match &self.source {
            Source::Partitioned(base) => name.base() == *base,
            Source::Pattern(pattern) => view.pattern_selects(pattern, name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{Change, Command, CreateTopic, DeleteTopic};
    use danube_core::WallMs;

    fn name(text: &str) -> TopicName {
        TopicName::parse(text).expect("well formed")
    }

    fn create(topic: &str) -> Change {
        let create = CreateTopic {
            name: name(topic),
            partitions: None,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        create.into()
    }

    fn changed(catalog: &Catalog, change: Change) -> Catalog {
        let mut catalog = catalog.clone();
        catalog.apply(&Command::new(change, WallMs(1))).expect("applied");
        catalog
    }

    #[test]
    fn a_large_selection_is_listed_again_only_if_a_change_concerns_it() {
        let mut before = Catalog::default();
        for index in 0..2 * RELISTED_MAX {
            before = changed(&before, create(&format!("/default/jobs/q{index}")));
        }
        let selection = Selection::parse("/default/jobs/*").expect("well formed");
        let denied = name("/default/jobs/denied");
        let differs = |change| {
            selection.may_differ(&before, &changed(&before, change), |name| *name != denied)
        };
        assert!(!differs(create("/default/other")));
        assert!(!differs(create("/default/jobs/denied")));
        assert!(differs(create("/default/jobs/new")));
        assert!(differs(DeleteTopic { name: name("/default/jobs/q7") }.into()));
    }
}
