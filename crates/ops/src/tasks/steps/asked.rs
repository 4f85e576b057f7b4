//! The questions in a step log. A question has several entries, which are named after its signal.

use super::timeline::Step;
use crate::questions::{Question, is_answer};
use danube_core::delivery::task_log::ANSWER_PREFIX;
use danube_core::task::answer;
use danube_core::text::truncate;
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{kind, tag};
use serde::Deserialize;
use std::collections::HashMap;

/// The kinds of the rows for a question and for its answer.
const ASK: &str = "ask";
const ANSWER: &str = "answer";
/// Number of bytes of a question that its row shows.
const SHOWN_LEN: usize = 600;

/// The value of the entry that records a question.
#[derive(Deserialize)]
struct Recorded {
    signal: String,
    question: String,
}

#[derive(Debug)]
struct Asked {
    /// The name of the call that has asked.
    name: String,
    position: u32,
    text: String,
}

/// The recorded questions, by their signal.
#[derive(Debug, Default)]
pub(super) struct AskedQuestions(HashMap<String, Asked>);

impl AskedQuestions {
    /// Remembers `entry` if it records a question.
    pub(super) fn add(&mut self, entry: &StepEntry) {
        if entry.kind != kind::STEP || entry.tag != tag::STEP || entry.is_failure {
            return;
        }
        if let Ok(Recorded { signal, question }) = serde_json::from_slice(&entry.value)
            && is_answer(&signal)
        {
            let name = entry.name.clone();
            self.0.entry(signal).or_insert(Asked {
                name,
                position: entry.position,
                text: question,
            });
        }
    }

    /// Replaces the text of an open question by the recorded one.
    pub(super) fn complete(&self, question: &mut Question) {
        if let Some(asked) = self.0.get(&question.signal) {
            question.text.clone_from(&asked.text);
            question.is_cut = false;
        }
    }

    /// Turns the rows of each question into an `ask` and an `answer`, and names them after the call
    /// that has asked.
    pub(super) fn present(&self, rows: &mut Vec<Step>) {
        let by_position: HashMap<u32, &Asked> =
            self.0.values().map(|asked| (asked.position, asked)).collect();
        rows.retain_mut(|row| {
            if let Some(asked) = by_position.get(&row.position) {
                show_question(row, &asked.text);
                return true;
            }
            let Some((signal, asked)) = self.named_in(&row.name) else { return true };
            if [kind::SIGNAL, tag::TIMER, tag::WAIT, tag::UNWAIT].contains(&row.kind.as_str()) {
                row.name.clone_from(&asked.name);
            }
            if row.kind == kind::SIGNAL {
                show_answer(row);
            }
            // The row of the answer says all that the end of its wait would.
            !(row.kind == tag::WAIT && row.detail.as_ref().is_some_and(|end| end.contains(signal)))
        });
    }

    /// Returns the question whose signal is a part of `name`.
    fn named_in(&self, name: &str) -> Option<(&String, &Asked)> {
        let start = name.find(ANSWER_PREFIX)?;
        let rest = &name[start..];
        let len = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(rest.len());
        self.0.get_key_value(&rest[..len])
    }
}

fn show_question(row: &mut Step, text: &str) {
    ASK.clone_into(&mut row.kind);
    row.detail = Some(truncate(text, SHOWN_LEN).into_owned());
    row.is_cut = text.len() > SHOWN_LEN;
    row.value = None;
    row.duration_ms = None;
}

/// Shows a boolean as a word. Any other value is shown as it is, because the worker judges it.
fn show_answer(row: &mut Step) {
    ANSWER.clone_into(&mut row.kind);
    let value = row.value.as_ref().map(|value| value.payload.as_bytes());
    if let Some(is_approved) = value.and_then(answer::decode) {
        row.detail = Some(if is_approved { "approved" } else { "rejected" }.to_owned());
        row.value = None;
    }
}
