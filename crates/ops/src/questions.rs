//! Shows the questions of workflows by their text, without the long names of their signals.

use crate::admin_client::AdminClient;
use crate::channel::call;
use danube_core::delivery::notes::NoteKind;
pub use danube_core::delivery::task_log::is_answer;
use danube_core::delivery::task_log::{SIGNAL_REASON, SignalNames};
use danube_core::text::excerpt;
use danube_wire::proto::task::{ListTasksRequest, Task};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of a partition's questions that the overview quotes.
const QUOTED_QUESTIONS: u32 = 3;
/// The number of bytes that it quotes of each.
const QUOTED_LEN: usize = 120;

/// An open question of a workflow.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Question {
    /// The signal that answers it, with yes or no.
    pub signal: String,
    pub text: String,
    /// Whether `text` may be shortened or missing. `tasks get` finds the whole text.
    pub is_cut: bool,
}

impl Question {
    /// Returns the questions in the reason of a park.
    pub(crate) fn all_in(reason: &str) -> Vec<Question> {
        let questions = SignalNames::parse(reason).questions.into_iter();
        let questions = questions.map(|question| Question {
            is_cut: question.text.is_empty() || question.text.ends_with('…'),
            signal: question.signal,
            text: question.text,
        });
        questions.collect()
    }

    /// Returns the text in quotes, or words that stand in for a missing one.
    pub(crate) fn quoted(&self) -> String {
        if self.text.is_empty() { "a question".to_owned() } else { quote(&self.text) }
    }
}

/// Returns the reason of a park as a person should read it, such as `asks "Refund 20 EUR?"`. A
/// reason without a question is unchanged.
pub fn shown_reason(reason: &str) -> String {
    let questions = Vec::from_iter(Question::all_in(reason).iter().map(Question::quoted));
    if questions.is_empty() {
        return reason.to_owned();
    }
    let mut parts = vec![format!("asks {}", questions.join(", "))];
    parts.extend(besides_questions(reason));
    parts.join("; ")
}

/// Returns the detail of a task's event as a person should read it.
pub fn shown_event(kind: &str, detail: &str) -> String {
    if kind == NoteKind::Parked.as_str() {
        shown_reason(detail)
    } else if kind == NoteKind::Answered.as_str()
        && detail.strip_prefix("signal \"").is_some_and(is_answer)
    {
        "the answer to a question".to_owned()
    } else {
        detail.to_owned()
    }
}

/// Returns what a reason with questions says besides them: the other signals that the task waits
/// for, and the broker's remarks.
pub fn besides_questions(reason: &str) -> Option<String> {
    let SignalNames { names, is_complete, .. } = SignalNames::parse(reason);
    let others = names.iter().filter(|name| !is_answer(name));
    let mut others = Vec::from_iter(others.map(|name| quote(name)));
    let mut parts = Vec::new();
    if others.is_empty() && !is_complete {
        parts.push("waiting for more signals or answers".to_owned());
    } else if !others.is_empty() {
        others.extend((!is_complete).then(|| "more".to_owned()));
        parts.push(format!("{SIGNAL_REASON}{}", others.join(" or ")));
    }
    parts.extend(remarks(reason).map(str::to_owned));
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Returns what the broker has appended to the texts of a reason's questions.
fn remarks(reason: &str) -> Option<&str> {
    let after_names = skip_strings(reason.strip_prefix(SIGNAL_REASON)?, " or ");
    let (_, texts) = after_names.split_once("; asks ")?;
    skip_strings(texts, ", ").strip_prefix("; ")
}

/// Returns what follows the list of JSON strings at the start of `text`.
fn skip_strings<'a>(mut text: &'a str, separator: &str) -> &'a str {
    loop {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        let Some(Ok(_)) = strings.next() else { return text };
        let rest = &text[strings.byte_offset()..];
        text = rest.strip_prefix(separator).unwrap_or(rest);
    }
}

fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Describes what the first tasks of a partition that need an answer ask for. The result is empty
/// if the caller may not list them.
pub(crate) async fn first_of(admin: &AdminClient, partition: &str) -> Vec<String> {
    let request = ListTasksRequest {
        topic: partition.to_owned(),
        needs_input: true,
        limit: QUOTED_QUESTIONS,
        ..ListTasksRequest::default()
    };
    let Ok(mut client) = admin.tasks().await else { return Vec::new() };
    let listed = call(client.list_tasks(request)).await.unwrap_or_default();
    listed.tasks.iter().filter_map(summary).collect()
}

fn summary(task: &Task) -> Option<String> {
    let text = if task.awaits.is_empty() { &task.detail } else { &task.questions.first()?.text };
    (!text.is_empty()).then(|| format!("`{}` asks \"{}\"", task.id, excerpt(text, QUOTED_LEN)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::delivery::task_log::ANSWER_PREFIX;

    fn reason(end: &str) -> String {
        format!(r#"{SIGNAL_REASON}"{ANSWER_PREFIX}{}"{end}"#, "0".repeat(32))
    }

    #[test]
    fn a_reason_is_shown_with_its_texts_and_without_their_signals() {
        let second = format!(r#" or "{ANSWER_PREFIX}{}"; asks "A?""#, "1".repeat(32));
        for (end, shown) in [
            (r#"; asks "Refund 20 \u20ac?""#, r#"asks "Refund 20 €?""#),
            (r#" or "message"; asks "A?""#, r#"asks "A?"; waiting for signal "message""#),
            (r#" or "a" or 2 more; asks "A?""#, r#"asks "A?"; waiting for signal "a" or more"#),
            (r#" or 2 more; asks "A?""#, r#"asks "A?"; waiting for more signals or answers"#),
            (r#"; asks "\"; B"; it is "stuck""#, r#"asks "\"; B"; it is "stuck""#),
            (&second, r#"asks "A?", a question"#),
        ] {
            assert_eq!(shown_reason(&reason(end)), shown);
        }
        for plain in ["may I?", r#"waiting for signal "message""#] {
            assert_eq!(shown_reason(plain), plain);
        }
    }

    #[test]
    fn a_shortened_or_missing_text_is_marked() {
        let is_cut = |end| Question::all_in(&reason(end))[0].is_cut;
        assert_eq!([r#"; asks "A?""#, r#"; asks "A…""#, ""].map(is_cut), [false, true, true]);
    }
}
