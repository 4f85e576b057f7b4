//! Finds the questions in a step log whose answers no wait will take. The entries are those that
//! the libraries write for `ask`; see `docs/design/steps.md`.

use super::{kind, tag};
use crate::proto::task::StepEntry;

/// Why a workflow has left a question behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Abandonment {
    NotifyFailed,
    LostRace,
}

#[derive(Debug)]
struct Question {
    /// The name of the step that has recorded it, with a suffix such as `#2`.
    step: String,
    signal: String,
    has_wait: bool,
    abandonment: Option<Abandonment>,
}

/// The questions of one step log, which is passed in order.
#[derive(Debug, Default)]
pub struct AbandonedQuestions(Vec<Question>);

/// Returns a call's name without a suffix such as `#2`.
fn unnumbered(name: &str) -> &str {
    let split = name.rsplit_once('#').filter(|(_, number)| number.parse::<u32>().is_ok());
    split.map_or(name, |(name, _)| name)
}

impl AbandonedQuestions {
    /// Notes that the entry named `step` records a question with this signal.
    pub fn add_question(&mut self, step: &str, signal: &str) {
        self.0.push(Question {
            step: step.to_owned(),
            signal: signal.to_owned(),
            has_wait: false,
            abandonment: None,
        });
    }

    /// Processes any entry. That of a race also needs [`add_race`](Self::add_race).
    pub fn add(&mut self, entry: &StepEntry) {
        let mut latest_first = self.0.iter_mut().rev();
        match (entry.kind.as_str(), tag::of(entry)) {
            (kind::STEP, tag::BEGIN | tag::TIMER | tag::WAIT) => {
                if let Some(question) = latest_first.find(|one| entry.name.contains(&one.signal)) {
                    question.has_wait = true;
                    question.abandonment = None;
                }
            }
            (kind::STEP, tag::STEP) if entry.is_failure => {
                let Some(name) = unnumbered(&entry.name).strip_suffix("/notify") else { return };
                let asked =
                    latest_first.find(|one| one.step == name || unnumbered(&one.step) == name);
                if let Some(question) = asked.filter(|question| !question.has_wait) {
                    question.abandonment = Some(Abandonment::NotifyFailed);
                }
            }
            _ => {}
        }
    }

    /// Processes the result of a race, given the labels of its losers' calls.
    pub fn add_race(&mut self, returned: &[String], cancelled: &[String]) {
        for question in &mut self.0 {
            let is_its_step = |label: &String| {
                label.trim_start_matches('>').strip_prefix("step ") == Some(question.step.as_str())
            };
            let is_its_wait = |label: &String| label.contains(&question.signal);
            let has_lost = returned.iter().chain(cancelled).any(is_its_step)
                || cancelled.iter().any(is_its_wait);
            if has_lost && !returned.iter().any(is_its_wait) {
                question.abandonment.get_or_insert(Abandonment::LostRace);
            }
        }
    }

    /// Returns the signal of each abandoned question, with the reason.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Abandonment)> {
        self.0.iter().filter_map(|one| Some((one.signal.as_str(), one.abandonment?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(tag: &str, name: &str, is_failure: bool) -> StepEntry {
        StepEntry {
            kind: kind::STEP.into(),
            tag: tag.into(),
            name: name.into(),
            is_failure,
            is_workflow: true,
            ..StepEntry::default()
        }
    }

    #[test]
    fn a_failed_notify_abandons_only_a_question_that_has_no_wait() {
        let mut questions = AbandonedQuestions::default();
        questions.add_question("pay", "S1");
        questions.add(&entry(tag::BEGIN, "pay/S1", false));
        questions.add(&entry(tag::STEP, "pay/notify", true));
        questions.add_question("pay#2", "S2");
        questions.add(&entry(tag::TRY, "pay/notify#2", false));
        questions.add(&entry(tag::STEP, "ship/notify", true));
        assert_eq!(questions.iter().count(), 0);
        questions.add(&entry(tag::STEP, "pay/notify#2", true));
        assert_eq!(Vec::from_iter(questions.iter()), [("S2", Abandonment::NotifyFailed)]);
        questions.add(&entry(tag::TIMER, "pay/S2", false));
        assert_eq!(questions.iter().count(), 0);
    }

    #[test]
    fn a_race_abandons_the_questions_of_its_losers_unless_they_were_answered() {
        for (returned, cancelled, is_abandoned) in [
            (vec!["step pay"], vec!["wait pay/S1"], true),
            (vec![">step pay"], vec![">step pay/notify"], true),
            (vec!["step pay", "wait pay/S1"], vec!["sleep later"], false),
            (vec!["step pay#2"], vec!["wait pay/S2"], false),
        ] {
            let owned = |labels: &[&str]| Vec::from_iter(labels.iter().map(ToString::to_string));
            let mut questions = AbandonedQuestions::default();
            questions.add_question("pay", "S1");
            questions.add_race(&owned(&returned), &owned(&cancelled));
            assert_eq!(questions.iter().count() == 1, is_abandoned, "{returned:?}");
        }
    }
}
