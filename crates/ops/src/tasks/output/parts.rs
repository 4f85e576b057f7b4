//! Combines the events of a task's output into the text of each part. It does no I/O.

use crate::tasks::history::text;
use danube_wire::proto::task::{OutputEvent, ReadOutputResponse};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::HashMap;

/// The output of a task, or what has changed since an event.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct TaskOutput {
    pub(super) task: String,
    /// The parts that have changed, in the order in which they began.
    pub(super) parts: Vec<Part>,
    /// Whether earlier output has expired or was lost. Discard what you have.
    pub(super) has_gap: bool,
    /// Whether `tail` has left out earlier output.
    pub(super) is_truncated: bool,
    /// Pass this as `after` to continue.
    pub(super) last_event: String,
    /// Whether the task is finished or blocked, so that no more output follows.
    pub(super) has_ended: bool,
    /// The state in which the task has ended, and the type of its error.
    pub(super) state: Option<String>,
    pub(super) error_type: Option<String>,
    /// Whether the reader may have earlier output.
    #[serde(skip)]
    pub(super) is_continuation: bool,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Part {
    pub(super) name: String,
    /// Whether `text` replaces what you have of this part. Otherwise it continues it.
    pub(super) begins: bool,
    /// The chunks: strings as they are, and any other JSON value on a line of its own.
    pub(super) text: String,
}

impl TaskOutput {
    /// Returns whether no more output follows.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Keeps the last `len` bytes. The names of the parts count too, so their number is bounded.
    fn keep_last(&mut self, len: usize) {
        let mut left = len;
        let mut kept = 0;
        for part in self.parts.iter_mut().rev() {
            if left == 0 {
                break;
            }
            let start = part.text.ceil_char_boundary(part.text.len().saturating_sub(left));
            left = left.saturating_sub(part.name.len() + part.text.len());
            part.text.drain(..start);
            self.is_truncated |= start > 0;
            kept += 1;
        }
        let dropped = self.parts.len() - kept;
        self.parts.drain(..dropped);
        self.is_truncated |= dropped > 0;
    }
}

/// A [`TaskOutput`] while it is read.
#[derive(Debug)]
pub(super) struct Collector {
    output: TaskOutput,
    /// The index of each part.
    indexes: HashMap<String, usize>,
}

impl Collector {
    pub(super) fn new(task: String, after: String) -> Collector {
        let is_continuation = !after.is_empty();
        let output =
            TaskOutput { task, last_event: after, is_continuation, ..TaskOutput::default() };
        Collector { output, indexes: HashMap::new() }
    }

    pub(super) fn last_event(&self) -> &str {
        &self.output.last_event
    }

    pub(super) fn has_ended(&self) -> bool {
        self.output.has_ended
    }

    pub(super) fn add(&mut self, response: ReadOutputResponse) {
        self.output.has_ended |= response.has_ended;
        if !response.next_after.is_empty() {
            self.output.last_event = response.next_after;
        }
        response.events.into_iter().for_each(|event| self.add_event(event));
    }

    fn add_event(&mut self, event: OutputEvent) {
        self.output.last_event = event.id;
        match event.kind.as_str() {
            "begin" => {
                let part = self.part(event.part);
                part.begins = true;
                part.text.clear();
            }
            "chunks" => {
                let part = self.part(event.part);
                event.chunks.iter().for_each(|chunk| append(&mut part.text, chunk));
            }
            "gap" => {
                self.output.has_gap = true;
                self.output.parts.clear();
                self.indexes.clear();
            }
            "end" => {
                self.output.has_ended = true;
                self.output.state = text(event.state);
                self.output.error_type = text(event.error_type);
            }
            _ => {}
        }
    }

    fn part(&mut self, name: String) -> &mut Part {
        let parts = &mut self.output.parts;
        let index = *self.indexes.entry(name).or_insert_with_key(|name| {
            parts.push(Part { name: name.clone(), ..Part::default() });
            parts.len() - 1
        });
        &mut parts[index]
    }

    pub(super) fn finish(mut self, tail: Option<u32>) -> TaskOutput {
        if let Some(len) = tail {
            self.output.keep_last(len as usize);
        }
        self.output
    }
}

fn append(text: &mut String, chunk: &str) {
    if let Ok(string) = serde_json::from_str::<String>(chunk) {
        text.push_str(&string);
        return;
    }
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.push_str(chunk);
    text.push('\n');
}
