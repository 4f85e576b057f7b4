//! The records of all topics, by ID and by name. Updating a record does not touch the index of
//! names, so it needs no string comparisons.

use crate::id_map::IdMap;
use crate::{Map, Topic};
use danube_core::ids::TopicId;
use danube_core::name::TopicName;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// A topic's name and record.
pub(crate) type NamedTopic<'a> = (&'a TopicName, &'a Topic);

#[derive(Debug, Clone, PartialEq)]
struct Row {
    name: TopicName,
    topic: Topic,
}

/// All topics and partitions. It is stored as a map from names to records.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TopicTable {
    rows: IdMap<Arc<Row>>,
    ids: Map<TopicName, TopicId>,
}

impl TopicTable {
    pub(crate) fn size(&self) -> usize {
        self.ids.size()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.ids.get(name).copied()
    }

    pub(crate) fn get(&self, name: &TopicName) -> Option<&Topic> {
        self.by_id(self.id_of(name)?).map(|(_, topic)| topic)
    }

    pub(crate) fn by_id(&self, id: TopicId) -> Option<NamedTopic<'_>> {
        self.rows.get(id.0).map(|row| (&row.name, &row.topic))
    }

    /// Returns a record for writing. The topic then counts as changed.
    pub(crate) fn by_id_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        self.rows.get_mut(id.0).map(|row| &mut Arc::make_mut(row).topic)
    }

    /// Adds a topic whose name and ID are free.
    pub(crate) fn insert(&mut self, name: TopicName, topic: Topic) {
        self.ids.insert_mut(name.clone(), topic.id);
        self.rows.insert(topic.id.0, Arc::new(Row { name, topic }));
    }

    pub(crate) fn remove(&mut self, name: &TopicName) {
        if let Some(id) = self.id_of(name) {
            self.ids.remove_mut(name);
            self.rows.remove(id.0);
        }
    }

    /// Returns all topics, ordered by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = NamedTopic<'_>> {
        self.ids.values().filter_map(|id| self.by_id(*id))
    }

    /// Returns the topics from `first` on, ordered by name.
    pub(crate) fn iter_from_name(&self, first: TopicName) -> impl Iterator<Item = NamedTopic<'_>> {
        self.ids.range(first..).filter_map(|(_, id)| self.by_id(*id))
    }

    /// Returns the topics from `first` on, ordered by ID.
    pub(crate) fn iter_from_id(&self, first: TopicId) -> impl Iterator<Item = NamedTopic<'_>> {
        self.rows.iter_from(first.0).map(|(_, row)| (&row.name, &row.topic))
    }

    /// Returns, in order, the topics that were added, written to or removed since `before`, without
    /// visiting the others. Tables that were decoded separately differ in every topic.
    pub(crate) fn changed_since(&self, before: &TopicTable) -> Vec<TopicId> {
        self.rows.differences(&before.rows).into_iter().map(TopicId).collect()
    }
}

impl Serialize for TopicTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for TopicTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TopicTable, D::Error> {
        deserializer.deserialize_map(TableVisitor)
    }
}

struct TableVisitor;

impl<'de> Visitor<'de> for TableVisitor {
    type Value = TopicTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<TopicTable, A::Error> {
        let mut table = TopicTable::default();
        while let Some((name, topic)) = entries.next_entry::<TopicName, Topic>()? {
            let id = topic.id;
            if let Some((other, _)) = table.by_id(id) {
                return Err(Error::custom(format!("topics `{other}` and `{name}` share id {id}")));
            }
            let size = table.size();
            table.insert(name.clone(), topic);
            if table.size() == size {
                return Err(Error::custom(format!("topic `{name}` is listed twice")));
            }
        }
        Ok(table)
    }
}
