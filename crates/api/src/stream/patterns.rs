//! Matches the topic patterns of a stream's consumers against existing and newly created topics.
//!
//! Topic IDs increase with creation, so each pattern examines each topic once, however often the
//! catalog changes. Only a restore adds topics under earlier IDs, which it has reserved.
//!
//! Invariant: a topic is matched at most once per consumer, even if several of its patterns match.
//! If the consumer later leaves the topic, the client must rejoin it by name.

use danube_catalog::Catalog;
use danube_core::{Fault, TopicId, TopicName, TopicPattern};
use std::ops::Range;

/// Maximum number of topic patterns in one stream.
const PATTERNS_MAX: usize = 1_000;

/// The topic patterns that a stream's consumers subscribe to.
#[derive(Default)]
pub(super) struct Patterns {
    subscriptions: Vec<PatternSubscription>,
}

struct PatternSubscription {
    consumer: u32,
    pattern: TopicPattern,
    /// ID of the first topic that has not been compared with the pattern yet.
    next: TopicId,
    /// The IDs that the catalog had reserved for topics being restored from a backup, when it was
    /// last searched for topics that match the pattern.
    reserved: Range<TopicId>,
    /// Topic IDs below `next` that must be compared with the pattern again, because a restore may
    /// have since created topics with them.
    restored: Vec<TopicId>,
    /// Topics with this ID or a higher one were created after the consumer subscribed to the
    /// pattern.
    first_new_topic: TopicId,
    /// Topics with this ID or a higher one were created after the pattern was first followed, also
    /// on an earlier stream.
    followed_from: TopicId,
    /// Whether matching waits until the pattern is recorded in the catalog.
    awaits_record: bool,
    /// Number of unfinished joins of topics that existed when the consumer subscribed.
    joining: usize,
    /// Whether the client was notified that all initially matching topics are joined.
    is_confirmed: bool,
}

/// A topic that matches a consumer's pattern and that the consumer should join.
pub(super) struct PatternMatch {
    pub(super) consumer: u32,
    pub(super) topic: TopicName,
    pub(super) pattern: TopicPattern,
    /// The pattern, if the topic existed at subscription time. The pattern's confirmation then
    /// waits for this join.
    pub(super) initial_match_of: Option<TopicPattern>,
    /// Whether the topic is newer than the pattern, so that all its messages must be read.
    pub(super) is_new: bool,
}

impl Patterns {
    /// Subscribes a consumer to a topic pattern, to which topics are new from the ID
    /// `followed_from`. If it `awaits_record`, nothing matches before [`recorded`](Self::recorded).
    ///
    /// # Errors
    /// `Exhausted` if the stream has too many patterns.
    pub(super) fn follow(
        &mut self,
        view: &Catalog,
        consumer: u32,
        pattern: TopicPattern,
        followed_from: TopicId,
        awaits_record: bool,
    ) -> Result<(), Fault> {
        if self.subscriptions.len() >= PATTERNS_MAX {
            return Err(Fault::at_limit(format!(
                "one session can have {PATTERNS_MAX} patterns; open another, or use a wider one \
                 than `{pattern}`"
            )));
        }
        // A client repeats a pattern after it has lost the pattern's topics, so match from the
        // start.
        self.subscriptions.retain(|entry| (entry.consumer, &entry.pattern) != (consumer, &pattern));
        let next = TopicId(0);
        let first_new_topic = view.next_topic();
        let new = PatternSubscription {
            consumer,
            pattern,
            next,
            reserved: view.reserved_topic_ids(),
            restored: Vec::new(),
            first_new_topic,
            followed_from,
            awaits_record,
            joining: 0,
            is_confirmed: false,
        };
        self.subscriptions.push(new);
        Ok(())
    }

    pub(super) fn close(&mut self, consumer: u32) {
        self.subscriptions.retain(|entry| entry.consumer != consumer);
    }

    pub(super) fn count_of(&self, consumer: u32) -> u64 {
        self.subscriptions.iter().filter(|entry| entry.consumer == consumer).count() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty()
    }

    /// Returns the next topic that matches a pattern and has not been returned for that consumer.
    pub(super) fn next(&mut self, view: &Catalog) -> Option<PatternMatch> {
        for at in 0..self.subscriptions.len() {
            let (earlier, rest) = self.subscriptions.split_at_mut(at);
            let entry = &mut rest[0];
            if entry.awaits_record {
                continue;
            }
            if entry.reserved != view.reserved_topic_ids() {
                let ended = std::mem::replace(&mut entry.reserved, view.reserved_topic_ids());
                entry.restored.extend((ended.start.0..ended.end.min(entry.next).0).map(TopicId));
            }
            let restored = std::iter::from_fn(|| entry.restored.pop())
                .filter_map(|id| Some((id, view.topic_by_id(id)?.0)));
            for (id, topic) in restored.chain(view.topics_from(entry.next)) {
                entry.next = entry.next.max(TopicId(id.0 + 1));
                let already_matches = |other: &PatternSubscription| {
                    other.consumer == entry.consumer && view.pattern_selects(&other.pattern, topic)
                };
                if !view.pattern_selects(&entry.pattern, topic)
                    || earlier.iter().any(already_matches)
                {
                    continue;
                }
                let is_older = id < entry.first_new_topic;
                entry.joining += usize::from(is_older);
                let initial_match_of = is_older.then(|| entry.pattern.clone());
                let is_new = id >= entry.followed_from;
                let topic = topic.clone();
                let pattern = entry.pattern.clone();
                return Some(PatternMatch {
                    consumer: entry.consumer,
                    topic,
                    pattern,
                    initial_match_of,
                    is_new,
                });
            }
            entry.next = view.next_topic();
        }
        None
    }

    /// Lets a pattern match, after the attempt to record it has ended.
    pub(super) fn recorded(&mut self, consumer: u32, pattern: &TopicPattern) {
        if let Some(entry) = self.entry(consumer, pattern) {
            entry.awaits_record = false;
        }
    }

    /// Records that the join of one of a pattern's initial matches has finished, successfully or
    /// not.
    pub(super) fn joined(&mut self, consumer: u32, pattern: &TopicPattern) {
        if let Some(entry) = self.entry(consumer, pattern) {
            entry.joining = entry.joining.saturating_sub(1);
        }
    }

    fn entry(&mut self, consumer: u32, pattern: &TopicPattern) -> Option<&mut PatternSubscription> {
        let mut entries = self.subscriptions.iter_mut();
        entries.find(|entry| entry.consumer == consumer && entry.pattern == *pattern)
    }

    /// Returns the patterns whose initial matches have all been joined. Each pattern is returned
    /// once.
    pub(super) fn complete(&mut self) -> impl Iterator<Item = (u32, &TopicPattern)> {
        let complete = self.subscriptions.iter_mut().filter(|entry| {
            entry.joining == 0 && entry.next >= entry.first_new_topic && !entry.is_confirmed
        });
        complete.map(|entry| {
            entry.is_confirmed = true;
            (entry.consumer, &entry.pattern)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{Change, Command, CreateTopic, DeleteTopic};
    use danube_core::{Delivery, WallMs};

    fn name(text: &str) -> TopicName {
        TopicName::parse(text).expect("well formed")
    }

    fn apply(catalog: &mut Catalog, change: Change) {
        catalog.apply(&Command::new(change, WallMs(1))).expect("applied");
    }

    fn create(catalog: &mut Catalog, topic: &str, partitions: Option<u32>) {
        let create = CreateTopic {
            name: name(topic),
            partitions,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(catalog, create.into());
    }

    fn found(patterns: &mut Patterns, catalog: &Catalog) -> Vec<(u32, String)> {
        let next = || patterns.next(catalog).map(|found| (found.consumer, found.topic.to_string()));
        std::iter::from_fn(next).collect()
    }

    fn follow(patterns: &mut Patterns, catalog: &Catalog, consumer: u32, text: &str) {
        let pattern = TopicPattern::parse(text).expect("well formed");
        let followed = patterns.follow(catalog, consumer, pattern, catalog.next_topic(), false);
        followed.expect("below the pattern limit");
    }

    #[test]
    fn each_existing_or_new_topic_matches_once_per_consumer() {
        let mut catalog = Catalog::default();
        let mut patterns = Patterns::default();
        create(&mut catalog, "/default/a/jobs", None);
        create(&mut catalog, "/default/a/jobs-dlq", None);
        create(&mut catalog, "/default/b/jobs", Some(2));
        create(&mut catalog, "/default/b/other", None);
        follow(&mut patterns, &catalog, 1, "/default/*/jobs");
        follow(&mut patterns, &catalog, 1, "/default/a/**");
        follow(&mut patterns, &catalog, 2, "/default/a/*");
        let jobs = |consumer, topic: &str| (consumer, format!("/default/{topic}"));
        let expected = [
            jobs(1, "a/jobs"),
            jobs(1, "b/jobs-part-0"),
            jobs(1, "b/jobs-part-1"),
            jobs(2, "a/jobs"),
        ];
        assert_eq!(found(&mut patterns, &catalog), expected);
        assert_eq!(found(&mut patterns, &catalog), []);
        create(&mut catalog, "/default/c/jobs", None);
        assert_eq!(found(&mut patterns, &catalog), [jobs(1, "c/jobs")]);
        apply(&mut catalog, DeleteTopic { name: name("/default/c/jobs") }.into());
        assert_eq!(found(&mut patterns, &catalog), []);
        create(&mut catalog, "/default/c/jobs", None);
        assert_eq!(
            found(&mut patterns, &catalog),
            [jobs(1, "c/jobs")],
            "another topic of that name"
        );
        patterns.close(1);
        create(&mut catalog, "/default/a/new", None);
        assert_eq!(found(&mut patterns, &catalog), [jobs(2, "a/new")]);
    }

    #[test]
    fn a_pattern_is_complete_once_its_initial_matches_are_joined() {
        let mut catalog = Catalog::default();
        let mut patterns = Patterns::default();
        let complete =
            |patterns: &mut Patterns| patterns.complete().map(|(of, ..)| of).collect::<Vec<_>>();
        create(&mut catalog, "/default/a", None);
        follow(&mut patterns, &catalog, 1, "/default/*");
        assert_eq!(complete(&mut patterns), [0; 0], "no topic has been matched yet");
        let first =
            patterns.next(&catalog).expect("a match").initial_match_of.expect("an initial match");
        create(&mut catalog, "/default/b", None);
        let later = patterns.next(&catalog).expect("a match");
        assert!(later.initial_match_of.is_none(), "a later topic is not an initial match");
        assert!(patterns.next(&catalog).is_none());
        assert_eq!(complete(&mut patterns), [0; 0]);
        patterns.joined(1, &first);
        assert_eq!(complete(&mut patterns), [1]);
        assert_eq!(complete(&mut patterns), [0; 0], "completion is reported once");
    }
}
