//! The questions in a step log. A question has several entries, which are named after its signal.

use super::timeline::Step;
use crate::questions::{Question, is_answer};
use danube_core::delivery::task_log::ANSWER_PREFIX;
use danube_core::task::answer;
use danube_core::text::truncate;
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::abandoned::{AbandonedQuestions, Abandonment};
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

/// The labels of the losing calls in the entry that records a race.
#[derive(Deserialize)]
struct Losers {
    returned: Vec<String>,
    cancelled: Vec<String>,
}

#[derive(Debug)]
struct Asked {
    /// The name of the call that has asked.
    name: String,
    position: u32,
    text: String,
}

/// The recorded questions.
#[derive(Debug, Default)]
pub(super) struct AskedQuestions {
    by_signal: HashMap<String, Asked>,
    abandoned: AbandonedQuestions,
}

impl AskedQuestions {
    /// Remembers `entry` if it records or closes a question.
    pub(super) fn add(&mut self, entry: &StepEntry) {
        self.abandoned.add(entry);
        if tag::of(entry) == tag::RACE
            && let Ok(Losers { returned, cancelled }) = serde_json::from_slice(&entry.value)
        {
            self.abandoned.add_race(&returned, &cancelled);
        }
        if entry.kind != kind::STEP || entry.tag != tag::STEP || entry.is_failure {
            return;
        }
        if let Ok(Recorded { signal, question }) = serde_json::from_slice(&entry.value)
            && is_answer(&signal)
            && !self.by_signal.contains_key(&signal)
        {
            self.abandoned.add_question(&entry.name, &signal);
            let name = entry.name.clone();
            self.by_signal.insert(signal, Asked { name, position: entry.position, text: question });
        }
    }

    /// Replaces the text of an open question by the recorded one.
    pub(super) fn complete(&self, question: &mut Question) {
        if let Some(asked) = self.by_signal.get(&question.signal) {
            question.text.clone_from(&asked.text);
            question.is_cut = false;
        }
    }

    /// Turns the rows of each question into an `ask` and an `answer`, and names them after the call
    /// that has asked.
    pub(super) fn present(&self, rows: &mut Vec<Step>) {
        let abandoned: HashMap<&str, Abandonment> = self.abandoned.iter().collect();
        let signals: HashMap<u32, &str> = self
            .by_signal
            .iter()
            .map(|(signal, asked)| (asked.position, signal.as_str()))
            .collect();
        rows.retain_mut(|row| {
            if let Some(&signal) = signals.get(&row.position) {
                show_question(row, &self.by_signal[signal].text, abandoned.get(signal).copied());
                return true;
            }
            let Some((signal, asked)) = self.named_in(&row.name) else { return true };
            if [kind::SIGNAL, tag::TIMER, tag::WAIT, tag::UNWAIT].contains(&row.kind.as_str()) {
                row.name.clone_from(&asked.name);
            }
            if row.kind == kind::SIGNAL {
                show_answer(row, abandoned.contains_key(signal.as_str()));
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
        self.by_signal.get_key_value(&rest[..len])
    }
}

fn show_question(row: &mut Step, text: &str, abandonment: Option<Abandonment>) {
    ASK.clone_into(&mut row.kind);
    let remark = match abandonment {
        Some(Abandonment::NotifyFailed) => " (closed: its notify step has failed)",
        Some(Abandonment::LostRace) => " (closed: it has lost a race)",
        None => "",
    };
    row.detail = Some(format!("{}{remark}", truncate(text, SHOWN_LEN)));
    row.is_cut = text.len() > SHOWN_LEN;
    row.value = None;
    row.duration_ms = None;
}

/// Shows a boolean as a word. Any other value is shown as it is, because the worker judges it.
fn show_answer(row: &mut Step, is_abandoned: bool) {
    ANSWER.clone_into(&mut row.kind);
    let value = row.value.as_ref().map(|value| value.payload.as_bytes());
    if let Some(is_approved) = value.and_then(answer::decode) {
        let word = if is_approved { "approved" } else { "rejected" };
        let remark = if is_abandoned { ", but not taken" } else { "" };
        row.detail = Some(format!("{word}{remark}"));
        row.value = None;
    }
}
