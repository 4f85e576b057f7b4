//! A record as a task: what it asks of its queue, and what the broker sends along with it.
//!
//! Law: a record without such attributes is not walked a second time.

use super::{ATTRIBUTES, ENTRY_KEY, ENTRY_VALUE, Record};
use crate::protobuf;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::BytesMut;
use danube_core::delivery::records::Saved;
use danube_core::task::{KEY_LEN_MAX, Task, attribute};

impl Record {
    /// What it asks of its queue, if anything. An attribute that is wrong was stored before it had a meaning, and has none.
    #[inline]
    pub fn task(&self) -> Option<Box<Task>> {
        self.is_task.then(|| {
            let mut task = Task { published: self.publish_time, ..Task::default() };
            self.entries().for_each(|(name, value)| drop(task.read(name, value)));
            Box::new(task)
        })
    }

    /// Whose work it is: its fairness key, else its routing key, else nobody's.
    pub fn fairness_key(&self) -> &str {
        let named = self.is_task.then(|| self.attribute(attribute::FAIRNESS_KEY)).flatten();
        let key = named.or(self.routing_key()).unwrap_or_default();
        &key[..key.floor_char_boundary(KEY_LEN_MAX)]
    }

    /// The same message with its checkpoint and its answer.
    #[must_use]
    pub fn with_saved(&self, saved: &Saved) -> Record {
        let checkpoint = Some(&saved.checkpoint).filter(|it| !it.is_empty());
        let mut bytes = BytesMut::from(&self.bytes[..]);
        for (name, value) in
            [(attribute::CHECKPOINT, checkpoint), (attribute::ANSWER, saved.answer.as_ref())]
        {
            let Some(value) = value else { continue };
            let mut entry = Vec::new();
            protobuf::put_delimited(&mut entry, ENTRY_KEY, name.as_bytes());
            protobuf::put_delimited(
                &mut entry,
                ENTRY_VALUE,
                BASE64_STANDARD.encode(value).as_bytes(),
            );
            protobuf::put_delimited(&mut bytes, ATTRIBUTES, &entry);
        }
        Record { bytes: bytes.freeze(), ..self.clone() }
    }

    /// The bytes of an attribute that [`with_saved`](Self::with_saved) has added.
    pub fn saved(&self, name: &str) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(self.attribute(name)?).ok()
    }
}
