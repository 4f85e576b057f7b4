//! The names that applications give to tasks, and their spelling in the place of an id.

use super::TaskId;
use crate::fault::Fault;
use crate::name::TopicName;
use std::fmt;
use std::str::FromStr;

/// Maximum length of the name of a task, in bytes.
pub const TASK_NAME_LEN_MAX: usize = 256;

/// An application's name for a task, such as `order-42`. It is compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskName(String);

impl TaskName {
    /// The prefix that marks a task name in place of an offset, as in
    /// `/default/orders@name:order-42`.
    pub const PREFIX: &str = "name:";

    /// # Errors
    /// `Invalid` if `text` is empty or too long, or has a control character.
    pub fn parse(text: &str) -> Result<TaskName, Fault> {
        if !(1..=TASK_NAME_LEN_MAX).contains(&text.len()) {
            return Err(Fault::invalid(format!(
                "the task's name has {} bytes; give 1 to {TASK_NAME_LEN_MAX}",
                text.len()
            )));
        }
        if text.contains(char::is_control) {
            return Err(Fault::invalid(format!(
                "the task's name {text:?} has a control character; remove it"
            )));
        }
        Ok(TaskName(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A name in a queue, written as `/default/orders@name:order-42`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedTask {
    pub queue: TopicName,
    pub name: TaskName,
}

impl fmt::Display for NamedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}{}", self.queue, TaskName::PREFIX, self.name)
    }
}

/// A task as a request addresses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskRef {
    Id(TaskId),
    Name(NamedTask),
}

impl TaskRef {
    /// Returns the task's partition if it is addressed by id, or its queue if it is addressed by
    /// name.
    pub fn topic(&self) -> &TopicName {
        match self {
            TaskRef::Id(id) => &id.topic,
            TaskRef::Name(named) => &named.queue,
        }
    }
}

impl FromStr for TaskRef {
    type Err = Fault;

    fn from_str(text: &str) -> Result<TaskRef, Fault> {
        if let Some((queue, rest)) = text.split_once('@')
            && let Some(name) = rest.strip_prefix(TaskName::PREFIX)
        {
            let queue = TopicName::parse(queue)?;
            return Ok(TaskRef::Name(NamedTask { queue, name: TaskName::parse(name)? }));
        }
        text.parse().map(TaskRef::Id)
    }
}

impl fmt::Display for TaskRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskRef::Id(id) => id.fmt(f),
            TaskRef::Name(named) => named.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_looks_like_an_id_stays_a_name() {
        for name in ["17", "a@17", "/default/b@name:c", " ü %2F "] {
            let text = format!("/default/jobs@name:{name}");
            let Ok(TaskRef::Name(named)) = text.parse() else { panic!("{text}") };
            assert_eq!(named.name.as_str(), name);
            assert_eq!(named.to_string(), text);
            assert!(text.parse::<TaskId>().is_err());
        }
        assert!(matches!("/default/jobs@17".parse(), Ok(TaskRef::Id(_))));
    }

    #[test]
    fn empty_and_long_names_and_control_characters_are_refused() {
        for name in ["", "a\nb", "\0", &"ü".repeat(129)] {
            assert!(TaskName::parse(name).is_err(), "{name:?}");
        }
        assert!(TaskName::parse(&"ü".repeat(128)).is_ok());
    }
}
