//! Maps Danube tasks to MCP's tasks extension (`io.modelcontextprotocol/tasks`).
//!
//! An MCP task's id is the Danube task's id, so the server keeps no state and a handle outlives it.

use danube_core::task::{TaskState, result_error_type};
use danube_ops::questions::shown_reason;
use danube_ops::view::time;
use rmcp::model::{
    CallToolResult, DetailedTask, ErrorData, InputResponses, Task, TaskPayload, TaskStatus,
};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

const POLL_INTERVAL_MS: u64 = 500;

/// Returns the structured content of a tool's result, or its failure as a protocol error.
pub(super) fn content(result: &CallToolResult) -> Result<&Value, ErrorData> {
    result
        .structured_content
        .as_ref()
        .ok_or_else(|| ErrorData::internal_error("the tool returned no data", None))
}

/// Builds a task handle from the output of `submit_task` or `get_task_result`.
pub(super) fn handle(outcome: &Value) -> Task {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let created = outcome["published"].as_u64().unwrap_or(now);
    let updated = outcome["since"].as_u64().unwrap_or(created);
    let parts = ["state", "detail", "status"].into_iter().filter_map(|name| outcome[name].as_str());
    let parts = Vec::from_iter(parts.map(shown_reason));
    let id = outcome["task"].as_str().unwrap_or_default();
    Task::new(id, TaskStatus::Working, time(created), time(updated))
        .with_status_message(danube_core::text::message(&parts.join(": ")))
        .with_poll_interval_ms(POLL_INTERVAL_MS)
}

/// Converts the result of `get_task_result`. A task that failed is `completed` with a tool error,
/// because MCP reserves `failed` for protocol errors.
pub(super) fn detailed(mut result: CallToolResult) -> Result<DetailedTask, ErrorData> {
    let outcome = content(&result)?.clone();
    let malformed = |error: serde_json::Error| ErrorData::internal_error(error.to_string(), None);
    let payload = match state_of(&outcome) {
        TaskState::Cancelled => TaskPayload::Cancelled,
        TaskState::Parked if takes_input(&outcome) => {
            let request = serde_json::from_value(question(&outcome)).map_err(malformed)?;
            TaskPayload::InputRequired {
                input_requests: [(question_key(&outcome), request)].into(),
            }
        }
        state if outcome["is_finished"] == true => {
            let is_lost = outcome["is_expired"] == true
                || outcome["result"]["content_type"].as_str().and_then(result_error_type).is_some();
            result.is_error = Some(state != TaskState::Done || is_lost);
            TaskPayload::Completed {
                result: serde_json::from_value(json!(result)).map_err(malformed)?,
            }
        }
        _ => TaskPayload::Working,
    };
    Ok(DetailedTask::new(handle(&outcome), payload))
}

fn state_of(outcome: &Value) -> TaskState {
    TaskState::from_name(outcome["state"].as_str().unwrap_or_default())
}

/// Returns whether the task is parked until a client answers it, or sends it a signal whose name is
/// known.
fn takes_input(outcome: &Value) -> bool {
    state_of(outcome) == TaskState::Parked
        && (outcome["awaits"].is_null() || !signals(outcome).is_empty())
}

fn signals(outcome: &Value) -> &[Value] {
    outcome["signals"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the first open question of a workflow. The client is asked one at a time.
fn open_question(outcome: &Value) -> Option<&Value> {
    outcome["questions"].get(0)
}

fn question(outcome: &Value) -> Value {
    if let Some(open) = open_question(outcome) {
        let message = open["text"].as_str().unwrap_or_default();
        return elicitation(message, &json!({"answer": {"type": "boolean"}}), &["answer"]);
    }
    let message = outcome["detail"].as_str().unwrap_or("The task is waiting for an answer");
    let mut properties = json!({"answer": {"type": answer_type(outcome)}});
    let mut required = vec!["answer"];
    if !signals(outcome).is_empty() {
        properties["answer"]["description"] = "The signal's value: yes, no or JSON".into();
    }
    if signals(outcome).len() > 1 {
        properties["signal"] = json!({"type": "string", "enum": signals(outcome)});
        required.push("signal");
    }
    elicitation(message, &properties, &required)
}

fn elicitation(message: &str, properties: &Value, required: &[&str]) -> Value {
    let schema = json!({"type": "object", "properties": properties, "required": required});
    let params = json!({"mode": "form", "message": message, "requestedSchema": schema});
    json!({"method": "elicitation/create", "params": params})
}

fn answer_type(outcome: &Value) -> &'static str {
    if takes_boolean(outcome) { "boolean" } else { "string" }
}

fn takes_boolean(outcome: &Value) -> bool {
    outcome["yes_or_no"] == true || open_question(outcome).is_some()
}

/// Returns a key that differs each time the task is parked, so that a late answer to one question
/// does not answer the next.
fn question_key(outcome: &Value) -> String {
    match open_question(outcome).and_then(|open| open["signal"].as_str()) {
        Some(signal) => signal.to_owned(),
        None => format!("parked-{}", outcome["since"]),
    }
}

/// The MCP tool call that delivers a client's answer to a parked task.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) tool: &'static str,
    pub(super) arguments: Value,
}

/// Returns the answer to the task's open question, or `None` if `responses` declines or omits it.
pub(super) fn answer(
    task: &str,
    outcome: &Value,
    responses: &InputResponses,
) -> Result<Option<Answer>, ErrorData> {
    let key = question_key(outcome);
    let accepted = responses
        .get(&key)
        .filter(|response| takes_input(outcome) && response["action"] == "accept");
    let Some(content) = accepted.map(|response| &response["content"]) else { return Ok(None) };
    let missing =
        |what: &str| ErrorData::invalid_params(format!("the response has no {what}"), None);
    let text = match &content["answer"] {
        Value::String(text) => text.clone(),
        Value::Bool(is_yes) if takes_boolean(outcome) => is_yes.to_string(),
        _ => return Err(missing(&format!("{} `content.answer`", answer_type(outcome)))),
    };
    if let Some(open) = open_question(outcome) {
        let arguments = json!({"task": task, "name": open["signal"], "value": text, "id": key});
        return Ok(Some(Answer { tool: "signal_task", arguments }));
    }
    let name = match signals(outcome) {
        [] => {
            let arguments = for_shown_wait(json!({"task": task, "answer": text}), outcome);
            return Ok(Some(Answer { tool: "resume_task", arguments }));
        }
        [name] => name,
        names if names.contains(&content["signal"]) => &content["signal"],
        _ => return Err(missing("`content.signal` that the task waits for")),
    };
    let arguments = json!({"task": task, "name": name, "value": text, "id": key});
    Ok(Some(Answer { tool: "signal_task", arguments: for_shown_wait(arguments, outcome) }))
}

/// Names the wait in `arguments`, so that the broker refuses them if the task has moved on.
fn for_shown_wait(mut arguments: Value, outcome: &Value) -> Value {
    if let Some(id) = outcome["wait_id"].as_str() {
        arguments["wait_id"] = id.into();
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept(outcome: &Value, value: &Value) -> Value {
        let response = json!({"action": "accept", "content": {"answer": value}});
        let responses = [(question_key(outcome), response)].into();
        answer("/a/b@0", outcome, &responses).expect("well formed").expect("an answer").arguments
    }

    #[test]
    fn a_question_is_asked_by_its_text_and_answered_by_its_signal() {
        let outcome = json!({
            "state": "parked",
            "awaits": "signal",
            "signals": ["x-danube-ask-0", "message"],
            "questions": [{"signal": "x-danube-ask-0", "text": "Refund 20 EUR?"}],
        });
        assert_eq!(question(&outcome)["params"]["message"], "Refund 20 EUR?");
        let sent = accept(&outcome, &json!(false));
        assert_eq!([&sent["name"], &sent["value"]], ["x-danube-ask-0", "false"]);
    }

    #[test]
    fn any_other_answer_names_its_wait() {
        let mut outcome = json!({"state": "parked", "wait_id": "7"});
        assert_eq!(accept(&outcome, &json!("yes"))["wait_id"], "7");
        outcome["signals"] = json!(["approval"]);
        assert_eq!(accept(&outcome, &json!("yes"))["wait_id"], "7");
    }
}
