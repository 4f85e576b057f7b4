//! Combines a task's output events into one text for each named part of the output. It does no I/O.

use super::surrogates::{self, Decoded, Halves};
use crate::tasks::history::text;
use danube_wire::proto::task::{OutputEvent, ReadOutputResponse};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::HashMap;

/// Maximum number of output parts that can carry half of a UTF-16 surrogate pair into the next
/// read. It bounds the length of `last_event`, which holds those halves.
const CARRIED_HALVES: usize = 64;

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

    /// Truncates the output to its last `len` bytes. The names of its parts count towards `len`,
    /// which also bounds the number of parts.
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

/// Builds a [`TaskOutput`] from output events as they are read.
#[derive(Debug)]
pub(super) struct Collector {
    output: TaskOutput,
    /// The index of each output part, by its name.
    indexes: HashMap<String, usize>,
    halves: Halves,
}

impl Collector {
    pub(super) fn new(task: String, mut after: String) -> Collector {
        let halves = surrogates::take_from_id(&mut after);
        let is_continuation = !after.is_empty();
        let output =
            TaskOutput { task, last_event: after, is_continuation, ..TaskOutput::default() };
        Collector { output, indexes: HashMap::new(), halves }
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
                self.halves.remove(&event.part);
                let part = self.part(event.part);
                part.begins = true;
                part.text.clear();
            }
            "chunks" => {
                let mut half = self.halves.remove(&event.part);
                let part = self.part(event.part.clone());
                for chunk in &event.chunks {
                    half = append(&mut part.text, half, chunk);
                }
                if let Some(half) = half {
                    self.halves.insert(event.part, half);
                }
            }
            "gap" => {
                self.output.has_gap = true;
                self.output.parts.clear();
                self.indexes.clear();
                self.halves.clear();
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
        let carried = if self.output.has_ended { 0 } else { CARRIED_HALVES };
        while self.halves.len() > carried {
            let Some((name, half)) = self.halves.pop_first() else { break };
            append_unpaired(&mut self.part(name).text, half);
        }
        surrogates::append_to_id(&mut self.output.last_event, &self.halves);
        if let Some(len) = tail {
            self.output.keep_last(len as usize);
        }
        self.output
    }
}

/// Appends an output chunk to `text`. `held` is the unpaired UTF-16 high surrogate that ended the
/// previous chunk, if any. Returns the one that ends this chunk.
fn append(text: &mut String, held: Option<u16>, chunk: &str) -> Option<u16> {
    if let Some(Decoded { text: decoded, half }) = surrogates::decode(held, chunk) {
        text.push_str(&decoded);
        return half;
    }
    if let Some(half) = held {
        append_unpaired(text, half);
        return append(text, None, chunk);
    }
    append_line(text, chunk);
    None
}

fn append_unpaired(text: &mut String, half: u16) {
    append_line(text, &format!("\"\\u{half:04x}\""));
}

fn append_line(text: &mut String, chunk: &str) {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.push_str(chunk);
    text.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str, part: &str, chunks: &[&str]) -> OutputEvent {
        OutputEvent {
            id: "1-0".to_owned(),
            kind: kind.to_owned(),
            part: part.to_owned(),
            chunks: chunks.iter().map(|&chunk| chunk.to_owned()).collect(),
            ..OutputEvent::default()
        }
    }

    fn read(after: &str, events: &[OutputEvent]) -> TaskOutput {
        let mut collector = Collector::new("task".to_owned(), after.to_owned());
        assert!(matches!(collector.last_event(), "" | "1-0"));
        collector.add(ReadOutputResponse { events: events.to_vec(), ..Default::default() });
        collector.finish(None)
    }

    #[test]
    fn a_split_emoji_is_joined_within_its_part_wherever_a_read_ends() {
        let events = [
            event("chunks", "main", &[r#""a\ud83d""#, r#""""#]),
            event("chunks", "é.-", &[r#""\uD83C""#]),
            event("chunks", "main", &[r#""\ude00\ud83d""#, r#""\ude00\\ud83d""#]),
            event("chunks", "é.-", &[r#""\uDF89""#]),
        ];
        for count in 0..=events.len() {
            let first = read("", &events[..count]);
            let idle = read(&first.last_event, &[]);
            let last = read(&idle.last_event, &events[count..]);
            for (name, expected) in [("main", "a😀😀\\ud83d"), ("é.-", "🎉")] {
                let parts = first.parts.iter().chain(&last.parts).filter(|part| part.name == name);
                assert_eq!(parts.map(|part| part.text.as_str()).collect::<String>(), expected);
            }
            assert_eq!(last.last_event, "1-0");
        }
    }

    #[test]
    fn an_unpaired_half_is_shown_unless_its_text_is_discarded() {
        let half = event("chunks", "main", &[r#""\ud83d""#]);
        for kind in ["begin", "gap"] {
            let events = [
                half.clone(),
                event(kind, "main", &[]),
                event("chunks", "main", &[r#""a\ud83d""#, "1"]),
                half.clone(),
                event("end", "", &[]),
            ];
            assert_eq!(read("", &events).parts[0].text, "a\n\"\\ud83d\"\n1\n\"\\ud83d\"\n");
        }
    }
}
