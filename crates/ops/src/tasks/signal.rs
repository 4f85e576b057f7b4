//! `tasks signal`: sends a signal to a task.

use super::{TaskArg, log_error};
use crate::channel::call;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::view::one_line;
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_core::task::answer;
use danube_wire::proto::task::SignalTaskRequest;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::IgnoredAny;

/// Strings that are meant as a refusal, but count as true in Python and JavaScript.
const TRUTHY_REFUSALS: [&str; 4] = ["no", "No", "false", "False"];

/// Send a signal to an unfinished task; it is kept until the task's handler waits for it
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
    /// Makes a repeat harmless: a handler ignores a signal with the name and ID of an earlier one
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Signal the task only in this subscription
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

impl Operation for Signal {
    type Output = SentSignal;
    const SPEC: Spec = Spec {
        path: ("tasks", "signal"),
        access: access::of("/danube.task.v1.Tasks/SignalTask"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0 approval yes",
    };

    async fn run(self, session: &Session) -> Result<SentSignal, OpError> {
        let task = self.task.id()?.to_string();
        let value = self.value.as_deref().map(encode).transpose()?;
        let request = SignalTaskRequest {
            task: task.clone(),
            subscription: self.subscription.unwrap_or_default(),
            name: self.name.clone(),
            content_type: if value.is_some() { "application/json".into() } else { String::new() },
            value: value.unwrap_or_default(),
            id: self.id.unwrap_or_default(),
            allow_large: false,
        };
        let response = call(session.tasks().await?.signal_task(session.request(request))).await;
        response.map_err(|status| log_error("the signal cannot be sent", &status))?;
        Ok(SentSignal { task, signal: self.name })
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

/// A signal that the broker has stored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SentSignal {
    task: String,
    signal: String,
}

impl Output for SentSignal {
    fn text(&self) -> String {
        format!("sent signal `{}` to {}", one_line(&self.signal), self.task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
