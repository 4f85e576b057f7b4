//! Decides from a task's step log whether one of its questions can still be answered. The entries
//! are those that the libraries write for `ask`; see `docs/design/steps.md`.

use danube_core::WallMs;
use danube_core::delivery::task_log::ANSWER_PREFIX;
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::abandoned::AbandonedQuestions;
use danube_wire::task_log::{kind, tag};
use serde_json::Value;

/// What an answer finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuestionState {
    /// The log has no such question.
    Unknown,
    /// The question takes an answer, if need be by this time.
    Open { until: Option<WallMs> },
    /// Its `notify` step has failed, or it has lost a race. Only changed code or a retry can wait
    /// for its answer again.
    Abandoned { until: Option<WallMs> },
    /// The log has this very answer, by its id.
    HasThisAnswer,
    /// The question has another answer, or has timed out.
    Closed,
}

/// Collects what a step log says about the question that `answer` is for.
pub(crate) struct QuestionLog<'a> {
    answer: &'a StepEntry,
    is_asked: bool,
    is_closed: bool,
    has_this_answer: bool,
    until: Option<WallMs>,
    abandoned: AbandonedQuestions,
}

impl<'a> QuestionLog<'a> {
    pub(crate) fn new(answer: &'a StepEntry) -> QuestionLog<'a> {
        QuestionLog {
            answer,
            is_asked: false,
            is_closed: false,
            has_this_answer: false,
            until: None,
            abandoned: AbandonedQuestions::default(),
        }
    }

    /// Processes the log's next entry.
    pub(crate) fn add(&mut self, entry: &StepEntry) {
        let signal = self.answer.name.as_str();
        let value = || serde_json::from_slice::<Value>(&entry.value).unwrap_or_default();
        // A wait for several signals has all their names in its own.
        let is_its_wait = entry.name.contains(signal);
        self.abandoned.add(entry);
        match (entry.kind.as_str(), entry.tag.as_str()) {
            (kind::SIGNAL, "") if entry.name == signal => {
                self.is_closed = true;
                self.has_this_answer |= !entry.id.is_empty() && entry.id == self.answer.id;
            }
            (kind::STEP, tag::STEP) if !self.is_asked && mentions(&entry.value, signal) => {
                self.is_asked = value()["signal"] == signal;
                if self.is_asked {
                    self.abandoned.add_question(&entry.name, signal);
                }
            }
            // The failed `notify` step of a later question of the same name is not this one's.
            (kind::STEP, tag::STEP) if self.is_asked && mentions(&entry.value, ANSWER_PREFIX) => {
                if let Some(other) = value()["signal"].as_str().filter(|other| *other != signal) {
                    self.abandoned.add_question(&entry.name, other);
                }
            }
            (kind::STEP, tag::RACE) if self.is_asked && entry.is_workflow => {
                let result = value();
                let labels = |field: &str| -> Vec<String> {
                    serde_json::from_value(result[field].clone()).unwrap_or_default()
                };
                self.abandoned.add_race(&labels("returned"), &labels("cancelled"));
            }
            // A timer without a length voids the earlier one, so that a retry waits again.
            (kind::STEP, tag::TIMER) if is_its_wait => {
                self.until = value()["ms"].as_u64().map(|ms| WallMs(entry.at.saturating_add(ms)));
            }
            (kind::STEP, tag::WAIT) if is_its_wait => self.is_closed = true,
            _ => {}
        }
    }

    pub(crate) fn state(&self, now: WallMs) -> QuestionState {
        if self.has_this_answer {
            QuestionState::HasThisAnswer
        } else if !self.is_asked {
            QuestionState::Unknown
        } else if self.is_closed || self.until.is_some_and(|until| until < now) {
            QuestionState::Closed
        } else if self.abandoned.iter().any(|(signal, _)| signal == self.answer.name) {
            QuestionState::Abandoned { until: self.until }
        } else {
            QuestionState::Open { until: self.until }
        }
    }
}

/// Returns whether `value` contains the name, which spares parsing the values of other steps.
fn mentions(value: &[u8], name: &str) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| text.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGNAL: &str = "x-danube-ask-1";

    fn step(tag: &str, name: &str, value: &str) -> StepEntry {
        StepEntry {
            kind: kind::STEP.into(),
            tag: tag.into(),
            name: name.into(),
            value: value.into(),
            at: 100,
            is_workflow: true,
            ..StepEntry::default()
        }
    }

    fn answer(id: &str) -> StepEntry {
        let name = SIGNAL.into();
        StepEntry { kind: kind::SIGNAL.into(), name, id: id.into(), ..StepEntry::default() }
    }

    #[test]
    fn a_question_is_open_from_its_entry_until_its_answer_or_timeout() {
        use QuestionState::{Abandoned, Closed, HasThisAnswer, Open, Unknown};
        let asked = step(tag::STEP, "refund", r#"{"signal": "x-danube-ask-1", "question": "?"}"#);
        let other = step(tag::STEP, "refund", r#"{"signal": "x-danube-ask-12"}"#);
        let timer = |ms: u64| step(tag::TIMER, SIGNAL, &format!(r#"{{"ms": {ms}}}"#));
        let expired = step(tag::TIMER, SIGNAL, r#"{"expired": true}"#);
        let by_other_name = step(tag::WAIT, "old name|x-danube-ask-1", "{}");
        let unsent = StepEntry { is_failure: true, ..step(tag::STEP, "refund/notify", "{}") };
        let next = step(tag::STEP, "refund#2", r#"{"signal": "x-danube-ask-2"}"#);
        let lost = step(tag::RACE, "race", r#"{"cancelled": ["wait refund/x-danube-ask-1"]}"#);
        for (log, expected) in [
            (vec![asked.clone(), unsent.clone()], Abandoned { until: None }),
            (vec![asked.clone(), next, unsent], Open { until: None }),
            (vec![asked.clone(), lost], Abandoned { until: None }),
            (vec![other], Unknown),
            (vec![asked.clone()], Open { until: None }),
            (vec![asked.clone(), timer(50)], Open { until: Some(WallMs(150)) }),
            (vec![asked.clone(), timer(49)], Closed),
            (vec![asked.clone(), timer(49), expired], Open { until: None }),
            (vec![asked.clone(), by_other_name], Closed),
            (vec![asked.clone(), answer("")], Closed),
            (vec![asked, answer("mine")], HasThisAnswer),
        ] {
            let mine = answer("mine");
            let mut question = QuestionLog::new(&mine);
            log.iter().for_each(|entry| question.add(entry));
            assert_eq!(question.state(WallMs(150)), expected, "{log:?}");
        }
    }
}
