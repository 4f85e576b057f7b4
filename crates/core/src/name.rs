//! Validated names of namespaces, topics, subscriptions, consumers and producers.
//!
//! A topic name is `/namespace/topic` and may have more parts, as in `/agents/emea/planner.v2`. A
//! part has at most 255 bytes of Unicode letters and digits, `_`, `-` and `.`. It cannot be `.` or
//! `..`, so a name is safe in a key, a log line or a file path. Partition `i` of a topic is named
//! `<name>-part-<i>`, and the dead-letter topic for a topic and all its partitions is `<name>-dlq`.
//! A [`pattern`](crate::pattern) matches many topics.
//!
//! Invariant: every value of these types is well formed, because parsing is the only way to create
//! one.

use crate::fault::Fault;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Maximum length of one slash-separated part of a name, in bytes.
pub const PART_LEN_MAX: usize = 255;
/// Maximum length of a topic name, in bytes.
pub const TOPIC_LEN_MAX: usize = 1024;
/// Separator between a topic name and a partition index.
pub const PARTITION_INFIX: &str = "-part-";
const DEAD_LETTER_SUFFIX: &str = "-dlq";

pub(crate) fn check_part(what: &str, whole: &str, part: &str) -> Result<(), Fault> {
    if part.is_empty() {
        return Err(Fault::invalid(format!("{what} `{whole}` has an empty part")));
    }
    if part.len() > PART_LEN_MAX {
        return Err(Fault::invalid(format!(
            "{what} `{whole}` has a part of {} bytes; at most {PART_LEN_MAX} are allowed",
            part.len()
        )));
    }
    if let "." | ".." = part {
        return Err(Fault::invalid(format!(
            "{what} `{}` has the part `{part}`, which is reserved in file paths; choose \
             another name",
            whole.escape_debug()
        )));
    }
    match part.chars().find(|c| !(c.is_alphanumeric() || matches!(c, '_' | '-' | '.'))) {
        None => Ok(()),
        Some(c) => Err(Fault::invalid(format!(
            "{what} `{}` contains {c:?}; allowed are letters, digits, `_`, `-` and `.`",
            whole.escape_debug()
        ))),
    }
}

pub(crate) fn check_total_len(what: &str, whole: &str) -> Result<(), Fault> {
    if whole.len() > TOPIC_LEN_MAX {
        return Err(Fault::invalid(format!(
            "{what} has {} bytes; at most {TOPIC_LEN_MAX} are allowed",
            whole.len()
        )));
    }
    Ok(())
}

/// A namespace, such as `default`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NamespaceName(Arc<str>);

impl NamespaceName {
    /// Parses a namespace name such as `default`. A leading slash is accepted and dropped.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) if the name is empty, too long, or has a
    /// character that is not allowed.
    pub fn parse(text: &str) -> Result<NamespaceName, Fault> {
        let bare = text.strip_prefix('/').unwrap_or(text);
        check_part("namespace", text, bare)?;
        Ok(NamespaceName(bare.into()))
    }

    /// Returns the namespace name without a leading slash.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A topic or topic partition, such as `/default/orders` or `/default/orders-part-0`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicName(Arc<str>);

impl TopicName {
    /// Parses `/namespace/topic`, where the topic may have several slash-separated parts.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), stating the expected form and the violation.
    pub fn parse(text: &str) -> Result<TopicName, Fault> {
        check_total_len("topic name", text)?;
        let parts =
            text.strip_prefix('/').filter(|parts| parts.contains('/')).ok_or_else(|| {
                Fault::invalid(format!(
                    "topic `{}` is not of the form `/namespace/topic`",
                    text.escape_debug()
                ))
            })?;
        parts.split('/').try_for_each(|part| check_part("topic", text, part))?;
        Ok(TopicName(text.into()))
    }

    /// Returns the full name, such as `/namespace/topic`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the full name as a shared string, without copying it.
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }

    fn split(&self) -> (&str, &str) {
        self.0[1..].split_once('/').expect("parsed as two parts or more")
    }

    /// Returns the slash-separated parts of the name, starting with the namespace.
    pub fn parts(&self) -> impl Iterator<Item = &str> {
        self.0[1..].split('/')
    }

    /// Returns whether the topic belongs to `namespace`, without searching the name.
    #[inline]
    pub fn is_in(&self, namespace: &str) -> bool {
        let rest = self.0[1..].strip_prefix(namespace);
        rest.is_some_and(|rest| rest.starts_with('/')) && !namespace.contains('/')
    }

    pub fn namespace(&self) -> NamespaceName {
        NamespaceName(self.split().0.into())
    }

    /// Returns the topic name without its namespace. The result may contain slashes.
    pub fn topic(&self) -> &str {
        self.split().1
    }

    /// Splits a partition name into its parent topic and partition index, or returns `None` for any
    /// other name. Only a final `-part-<digits>` counts, so `orders-part-x` and `orders-part-1-dlq`
    /// are not partitions.
    pub fn partition(&self) -> Option<(TopicName, u32)> {
        let (base, digits) = self.0.rsplit_once(PARTITION_INFIX)?;
        // `01` would be a second spelling of partition 1, and `+1` parses as a number.
        let canonical = digits == "0"
            || (!digits.starts_with('0') && digits.bytes().all(|b| b.is_ascii_digit()));
        let index = canonical.then(|| digits.parse().ok())??;
        let base = TopicName::parse(base).ok()?;
        Some((base, index))
    }

    /// Returns the topic name without its partition suffix, if it has one.
    pub fn base(&self) -> TopicName {
        self.partition().map_or_else(|| self.clone(), |(base, _)| base)
    }

    /// Returns the name of partition `index` of this topic.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) if the resulting name is too long.
    pub fn with_partition(&self, index: u32) -> Result<TopicName, Fault> {
        TopicName::parse(&format!("{self}{PARTITION_INFIX}{index}"))
    }

    /// Returns whether the name ends in `-dlq`, the default name of a dead-letter topic. A topic
    /// with another name can hold dead letters too; the catalog knows each topic's role.
    pub fn is_dead_letter(&self) -> bool {
        self.0.ends_with(DEAD_LETTER_SUFFIX)
    }

    /// Returns the source topic of a dead-letter topic, by removing the `-dlq` suffix.
    pub fn source_of_dead_letters(&self) -> Option<TopicName> {
        TopicName::parse(self.0.strip_suffix(DEAD_LETTER_SUFFIX)?).ok()
    }

    /// Returns the name without any partition or dead-letter suffix. It identifies the placement
    /// group of the topic's first partition and dead-letter topic, which share a broker.
    #[must_use]
    pub fn placement_group(&self) -> TopicName {
        let base = self.base();
        base.source_of_dead_letters().unwrap_or(base)
    }

    /// Returns the name of this topic's dead-letter topic, which all its partitions share.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) if the resulting name is too long.
    pub fn dead_letter(&self) -> Result<TopicName, Fault> {
        TopicName::parse(&format!("{}{DEAD_LETTER_SUFFIX}", self.base()))
    }
}

fn check_label(what: &str, text: &str) -> Result<(), Fault> {
    if text.is_empty() {
        return Err(Fault::invalid(format!("{what} name is empty")));
    }
    if text.len() > PART_LEN_MAX {
        return Err(Fault::invalid(format!(
            "{what} name has {} bytes; at most {PART_LEN_MAX} are allowed",
            text.len()
        )));
    }
    match text.chars().find(|c| c.is_control() || *c == '/') {
        None => Ok(()),
        Some(c) => Err(Fault::invalid(format!(
            "{what} name `{}` contains {c:?}; slashes and control characters are not allowed",
            text.escape_debug()
        ))),
    }
}

macro_rules! label {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Parses a name of 1 to 255 bytes without slashes or control characters.
            ///
            /// # Errors
            /// Returns [`Invalid`](crate::FaultKind::Invalid), stating the violation.
            pub fn parse(text: &str) -> Result<$name, Fault> {
                check_label($what, text)?;
                Ok($name(text.into()))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Returns the name as a shared string, without copying it.
            pub fn shared(&self) -> Arc<str> {
                Arc::clone(&self.0)
            }
        }

        impl_text!($name);
    };
}

macro_rules! impl_text {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl TryFrom<String> for $name {
            type Error = Fault;

            fn try_from(text: String) -> Result<$name, Fault> {
                $name::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.as_ref().into()
            }
        }
    };
}

pub(crate) use impl_text;

impl_text!(NamespaceName);
impl_text!(TopicName);
label! {
    /// The name of a subscription on a topic.
    SubscriptionName, "subscription"
}

impl SubscriptionName {
    /// The default subscription of the lakehouse exporter.
    pub const EXPORT: &str = "lakehouse";
    /// The subscription of an SQS queue.
    pub const SQS: &str = "sqs";

    /// Returns whether the subscription belongs to an exporter, which copies messages without
    /// processing them.
    pub fn is_export(&self) -> bool {
        self.0.split('.').next() == Some(Self::EXPORT)
    }
}

label! {
    /// The name of a consumer. A client that reconnects with the same name is the same consumer.
    ConsumerName, "consumer"
}
label! {
    /// The name of a producer. A client that reconnects with the same name is the same producer.
    ProducerName, "producer"
}
label! {
    /// The name of an authenticated user or service.
    PrincipalName, "principal"
}
label! {
    /// The name of a role, which is a set of permissions.
    RoleName, "role"
}
label! {
    /// The id of a binding that grants roles to a principal.
    BindingId, "binding"
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_topic_is_only_in_its_whole_namespace() {
        let topic = TopicName::parse("/größe/a/b").expect("a topic");
        assert!(topic.is_in("größe"));
        for other in ["", "grö", "größer", "größe/a", "/größe", "a"] {
            assert!(!topic.is_in(other), "{other}");
        }
    }

    #[test]
    fn well_formed_topics_parse() {
        for text in ["/default/orders", "/a/b", "/größe/пример_1-x", "/n/t-part-0", "/n/t-dlq"]
        {
            assert_eq!(TopicName::parse(text).expect(text).as_str(), text);
        }
        let longest = format!("/n/{}", "x".repeat(PART_LEN_MAX));
        assert!(TopicName::parse(&longest).is_ok());
    }

    #[test]
    fn a_topic_may_have_many_parts_and_dots() {
        let name = TopicName::parse("/agents/emea.v2/...x/planner-part-3").expect("well formed");
        assert_eq!(
            (name.namespace().as_str(), name.topic()),
            ("agents", "emea.v2/...x/planner-part-3")
        );
        assert_eq!(
            name.parts().collect::<Vec<_>>(),
            ["agents", "emea.v2", "...x", "planner-part-3"]
        );
        assert_eq!(name.base().as_str(), "/agents/emea.v2/...x/planner");
        assert_eq!(name.dead_letter().expect("fits").as_str(), "/agents/emea.v2/...x/planner-dlq");
        // The partition and dead-letter suffixes count only at the end of the last part.
        for plain in ["/a/b-part-1/c", "/a-part-1/b", "/a/b-dlq/c"] {
            let name = TopicName::parse(plain).expect(plain);
            assert!(name.partition().is_none() && !name.is_dead_letter(), "{plain}");
        }
    }

    #[test]
    fn malformed_topics_are_refused_with_a_reason() {
        let too_long = format!("/n/{}", "x".repeat(PART_LEN_MAX + 1));
        let too_many = "/x".repeat(TOPIC_LEN_MAX / 2 + 1);
        for (text, reason) in [
            ("", "is not of the form `/namespace/topic`"),
            ("orders", "is not of the form `/namespace/topic`"),
            ("default/orders", "is not of the form `/namespace/topic`"),
            ("/default", "is not of the form `/namespace/topic`"),
            ("/default/", "empty part"),
            ("//orders", "empty part"),
            ("/default/a//b", "empty part"),
            ("/default/a/b/", "empty part"),
            ("/default/../etc", "the part `..`"),
            ("/default/a/.", "the part `.`"),
            ("/./a", "the part `.`"),
            ("/default/a/*", "contains '*'"),
            ("/default/a b", "contains ' '"),
            ("/default/a\0b", "contains '\\0'"),
            (too_long.as_str(), "256 bytes"),
            (too_many.as_str(), "at most 1024"),
        ] {
            let fault = TopicName::parse(text).expect_err(text);
            assert!(fault.message.contains(reason), "{text:?}: {}", fault.message);
        }
    }

    #[test]
    fn only_canonical_digits_at_the_end_make_a_partition() {
        let partition = |text: &str| TopicName::parse(text).expect(text).partition();
        let (base, index) = partition("/default/orders-part-12").expect("a partition");
        assert_eq!((base.as_str(), index), ("/default/orders", 12));
        assert_eq!(partition("/default/orders-part-0").expect("a partition").1, 0);
        for plain in [
            "/default/orders",
            "/default/orders-part-",
            "/default/orders-part-x",
            "/default/orders-part-01",
            "/default/orders-part-99999999999",
            "/default/orders-part-1-dlq",
            "/default/-part-1x",
        ] {
            assert_eq!(partition(plain), None, "{plain}");
        }
    }

    #[test]
    fn one_dead_letter_topic_serves_all_partitions() {
        let dead_letter = |text: &str| {
            TopicName::parse(text).expect(text).dead_letter().expect("fits").to_string()
        };
        assert_eq!(dead_letter("/default/jobs"), "/default/jobs-dlq");
        assert_eq!(dead_letter("/default/jobs-part-2"), "/default/jobs-dlq");
        let longest = TopicName::parse(&format!("/n/{}", "x".repeat(255))).expect("fits");
        assert!(longest.dead_letter().is_err());
        assert!(longest.with_partition(0).is_err());
    }

    proptest! {
        #[test]
        fn parsing_never_panics_and_keeps_the_text(text in "\\PC*|(/[a.*-]{0,3}){0,5}") {
            if let Ok(name) = TopicName::parse(&text) {
                prop_assert_eq!(name.as_str(), text.as_str());
                prop_assert_eq!(
                    TopicName::parse(&format!("/{}/{}", name.namespace(), name.topic())),
                    Ok(name)
                );
            }
        }

        #[test]
        fn a_partition_name_splits_into_base_and_index(index in any::<u32>()) {
            let base = TopicName::parse("/default/orders").expect("well formed");
            let partition = base.with_partition(index).expect("fits");
            prop_assert_eq!(partition.partition(), Some((base.clone(), index)));
            prop_assert_eq!(partition.base(), base);
        }
    }
}
