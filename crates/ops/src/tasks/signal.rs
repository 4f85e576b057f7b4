//! `tasks signal`: sends a signal to a task.

use super::submit::{random_id, start};
use super::wait::{Wait, answer_command};
use super::{TaskArg, TaskRef, find_one};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::questions::is_answer;
use crate::topics::Publish;
use crate::view::one_line;
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_core::task::answer;
use danube_wire::proto::task::{SignalTaskRequest, StartTaskRequest};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// Signal values that a person means as "no", but that are truthy strings in Python and JavaScript.
const TRUTHY_REFUSALS: [&str; 4] = ["no", "No", "false", "False"];

/// Send a signal to an unfinished task; it is kept until the handler waits for it
#[derive(Debug, clap::Args)]
pub struct Signal {
    #[command(flatten)]
    task: TaskArg,
    /// Name of the signal
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Value as JSON, so text needs double quotes; yes and no are sent as true and false [default:
    /// none]
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<String>,
    /// A handler ignores a signal with the name and ID of an earlier one
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Signal the task only in this subscription
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
    /// If no unfinished task has the name, start one with this payload
    #[arg(
        long,
        value_name = "PAYLOAD",
        allow_negative_numbers = true,
        conflicts_with = "subscription"
    )]
    start: Option<String>,
    /// Allow a value above 1 MiB
    #[arg(long)]
    allow_large: bool,
    /// Refuse if this wait is over
    #[arg(
        long,
        value_name = "ID",
        value_parser = NonEmptyStringValueParser::new(),
        conflicts_with = "start"
    )]
    wait_id: Option<String>,
}

impl Operation for Signal {
    type Output = SentSignal;
    const SPEC: Spec = Spec {
        path: ("tasks", "signal"),
        access: access::of("/danube.task.v1.Tasks/SignalTask"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0 approval yes",
    };

    async fn run(self, admin: &AdminClient) -> Result<SentSignal, OpError> {
        let task = self.task.parse()?;
        let typed = self.value.as_deref();
        let is_for_question = is_answer(&self.name);
        let value = if is_for_question {
            Some(encode_answer(typed.unwrap_or_default())?)
        } else {
            typed.map(encode).transpose()?
        };
        let yes_or_no = value.as_deref().and_then(answer::decode);
        let is_approval = is_for_question.then_some(yes_or_no == Some(true));
        // Look before sending, because any signal ends the park that shows the questions.
        let warnings = match yes_or_no.filter(|_| !is_for_question && self.start.is_none()) {
            Some(is_yes) => self.missed_questions(admin, is_yes).await.unwrap_or_default(),
            None => Vec::new(),
        };
        let id = self.id.or_else(|| matches!(task, TaskRef::Name(_)).then(random_id));
        let signal = SignalTaskRequest {
            task: String::new(),
            subscription: self.subscription.unwrap_or_default(),
            name: self.name.clone(),
            content_type: if value.is_some() { "application/json".into() } else { String::new() },
            value: value.unwrap_or_default(),
            id: id.unwrap_or_default(),
            allow_large: self.allow_large,
            wait_id: self.wait_id.unwrap_or_default(),
        };
        if let Some(payload) = self.start {
            let TaskRef::Name(named) = task else {
                return Err(OpError::usage("--start needs a name, such as jobs@name:order-42"));
            };
            let request = StartTaskRequest {
                task_name: named.name.to_string(),
                signal: Some(signal),
                ..Default::default()
            };
            let (started, warnings) =
                start(admin, Publish::plain(&named.queue, payload), request).await?;
            return Ok(SentSignal {
                task: started.task,
                signal: self.name,
                is_new: started.is_new,
                is_dropped: false,
                is_approval,
                warnings,
            });
        }
        let task = task.to_string();
        let request = SignalTaskRequest { task: task.clone(), ..signal };
        let response = call(admin.tasks().await?.signal_task(admin.request(request))).await;
        let response =
            response.map_err(|status| channel::error("the signal cannot be sent", &status))?;
        Ok(SentSignal {
            task,
            signal: self.name,
            is_new: false,
            is_dropped: response.is_dropped,
            is_approval,
            warnings,
        })
    }
}

impl Signal {
    /// Returns a warning for each open question of the task, unless it waits for this signal.
    /// Returns `None` if the task cannot be read, which a sender need not be allowed to do.
    async fn missed_questions(&self, admin: &AdminClient, is_yes: bool) -> Option<Vec<String>> {
        let id = self.task.id(admin, Self::SPEC.access).await.ok()?;
        let mut tasks = find_one(admin, &id).await.ok()?;
        tasks.retain(|task| {
            self.subscription.as_ref().is_none_or(|name| *name == task.subscription)
        });
        let waits = tasks.iter().map(Wait::of).filter(|wait| !wait.signals.contains(&self.name));
        let value = if is_yes { "yes" } else { "no" };
        let warnings = waits.flat_map(|wait| wait.questions).map(|question| {
            format!(
                "this signal does not answer {}; to answer it, run {}",
                question.quoted(),
                answer_command(&id.to_string(), &question, value)
            )
        });
        Some(warnings.collect())
    }
}

/// Returns the JSON that answers a question: a boolean, or the text of a rejection. A worker would
/// take any other value for a rejection too, and the question cannot be answered again.
fn encode_answer(typed: &str) -> Result<Vec<u8>, OpError> {
    let typed = typed.trim();
    let text = match serde_json::from_str(typed) {
        Ok(Value::String(text)) => Some(text),
        _ => None,
    };
    // Send the words as booleans, because `ask` takes the text "yes" for an approval, and an agent
    // for the reason of a rejection.
    let word = text.as_deref().unwrap_or(typed).trim().to_lowercase();
    match answer::parse(word.as_bytes()) {
        Ok(is_yes) => Ok(answer::encode(is_yes).to_vec()),
        Err(_) if text.is_some() => Ok(typed.into()),
        Err(_) => Err(OpError::usage("a question takes only yes, no or text; nothing was sent")
            .help(r#"send yes, no, or the reason for a rejection in double quotes: "too much""#)),
    }
}

/// Returns the JSON that a handler receives for what a person has typed.
fn encode(typed: &str) -> Result<Vec<u8>, OpError> {
    let typed = typed.trim();
    if !typed.starts_with('"')
        && let Ok(is_yes) = answer::parse(typed.as_bytes())
    {
        return Ok(answer::encode(is_yes).to_vec());
    }
    serde_json::from_str::<IgnoredAny>(typed).map_err(|error| {
        OpError::usage(format!("the signal's value is not JSON: {error}"))
            .help(r#"send yes, no, a number, an object, or text in double quotes such as "later""#)
    })?;
    if serde_json::from_str::<String>(typed).is_ok_and(|text| TRUTHY_REFUSALS.contains(&&*text)) {
        return Err(OpError::usage(format!("a handler would take the string {typed} for true"))
            .help("send no or false without double quotes, or put the text in an object"));
    }
    Ok(typed.into())
}

/// A signal that the broker has received.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SentSignal {
    task: String,
    signal: String,
    /// Whether the signal has started the task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_new: bool,
    /// Whether it was dropped, because it answers a question that is not open.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_dropped: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_approval: Option<bool>,
    #[serde(skip)]
    warnings: Vec<String>,
}

impl Output for SentSignal {
    fn text(&self) -> String {
        if self.is_dropped {
            return "nothing was changed".to_owned();
        }
        if let Some(is_approval) = self.is_approval {
            let what = if is_approval { "an approval" } else { "a rejection" };
            return format!("answered the question of {} with {what}", one_line(&self.task));
        }
        let new = if self.is_new { "the new task " } else { "" };
        format!("sent signal `{}` to {new}{}", one_line(&self.signal), one_line(&self.task))
    }

    fn notes(&self) -> Vec<String> {
        self.warnings.clone()
    }

    fn refused(&self) -> Option<String> {
        self.is_dropped.then(|| {
            format!(
                "the answer was dropped: task `{}` has no such open question; it may have been \
                 answered already, have timed out, or have been abandoned",
                one_line(&self.task)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_gets_only_a_boolean_or_text() {
        for (typed, sent) in [
            ("yes", "true"),
            (r#""Yes ""#, "true"),
            ("false", "false"),
            (r#""no""#, "false"),
            (r#""too much""#, r#""too much""#),
        ] {
            assert_eq!(encode_answer(typed).expect(typed), sent.as_bytes());
        }
        for typed in ["", "1", "null", "y", "[true]", r#"{"approved":true}"#] {
            assert!(encode_answer(typed).is_err(), "{typed}");
        }
    }

    #[test]
    fn a_refusal_is_never_sent_as_a_value_that_counts_as_true() {
        for (typed, sent) in [
            ("no", "false"),
            (" no\n", "false"),
            ("yes", "true"),
            (r#""later""#, r#""later""#),
            ("-12345678901234567890123", "-12345678901234567890123"),
        ] {
            assert_eq!(encode(typed).expect(typed), sent.as_bytes());
        }
        for typed in ["", "No", "False", "n", "later", r#""no""#, r#""False""#, r#""n\u006f""#] {
            assert!(encode(typed).is_err(), "{typed}");
        }
    }
}
