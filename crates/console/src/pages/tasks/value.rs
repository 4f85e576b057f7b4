//! The whole value of a step, a signal or a result: as pages, and as a download.

use super::navigation::SECTION;
use crate::admin::OpResult;
use crate::display::{bytes, capitalize};
use crate::layout::ConsolePage;
use crate::links::{pager, task_path};
use crate::model::{StepValue, Task, TaskOutcome, TaskResult};
use crate::payload::PayloadView;
use crate::problem::ConsoleError;
use crate::request::{PageRequest, append_param, with_query};
use crate::state::ConsoleState;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use maud::html;
use serde_json::json;

const PAGE: &str = "/tasks/value";
const DOWNLOAD: &str = "/tasks/download";

struct ValueAddress<'a> {
    task: &'a str,
    subscription: Option<&'a str>,
    /// The position in the step log. `None` selects the task's own result.
    position: Option<u32>,
}

struct WholeValue {
    title: String,
    value: TaskResult,
    command: String,
}

/// Returns the address of the value at `position` of the step log, or else of the task's result.
pub(super) fn path(task: &Task, position: Option<u32>) -> String {
    ValueAddress { task: &task.id, subscription: task.subscription.as_deref(), position }.at(PAGE)
}

impl<'a> ValueAddress<'a> {
    fn of(request: &'a PageRequest) -> Result<ValueAddress<'a>, ConsoleError> {
        let task = request.query("id").ok_or_else(|| ConsoleError::invalid("`id` is missing"))?;
        let position = request.number("position")?;
        Ok(ValueAddress { task, subscription: request.query("subscription"), position })
    }

    fn at(&self, path: &str) -> String {
        let position = self.position.map(|position| position.to_string());
        let mut pairs = vec![("id", self.task)];
        pairs.extend(self.subscription.map(|name| ("subscription", name)));
        pairs.extend(position.as_deref().map(|position| ("position", position)));
        with_query(path, &pairs)
    }

    async fn read(&self, shared: &ConsoleState) -> Result<WholeValue, ConsoleError> {
        let arguments = json!({
            "task": shared.qualify(self.task),
            "subscription": self.subscription,
            "position": self.position,
        });
        if self.position.is_none() {
            let OpResult::<TaskOutcome> { data, command } =
                shared.admin.read(("tasks", "result"), arguments).await?;
            let value = data
                .result
                .ok_or_else(|| ConsoleError::not_found("the task has no stored result"))?;
            return Ok(WholeValue { title: "Result".to_owned(), value, command });
        }
        let OpResult::<StepValue> { data, command } =
            shared.admin.read(("tasks", "step"), arguments).await?;
        let value = data.value.ok_or_else(|| ConsoleError::not_found("the step has no value"))?;
        let title = format!("{} {}", capitalize(&data.kind), data.name);
        Ok(WholeValue { title, value, command })
    }
}

pub(in crate::pages) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    let address = ValueAddress::of(request)?;
    let WholeValue { title, value, command } = address.read(shared).await?;
    let string = json_string(&value);
    let is_string = string.is_some();
    let view = string.map_or_else(|| PayloadView::of_value(&value), PayloadView::Text);
    let parts = view.parts();
    let part = request.number("part")?.map_or(1, |part| part as usize).clamp(1, parts);
    let part_path = |part: u64| append_param(&address.at(PAGE), "part", &part.to_string());
    let body = html! {
        div.bar {
            p.quiet {
                (bytes(value.bytes)) " " (value.content_type)
                @if is_string { ". This is the text of a JSON string." }
            }
            a.action href=(address.at(DOWNLOAD)) download { "Download" }
        }
        @if parts > 1 {
            div.bar {
                p { "Part " (part) " of " (parts) }
                (pager(part as u64, parts as u64, part_path))
            }
        }
        (view.render_part(part - 1))
    };
    Ok(ConsolePage {
        title,
        section: SECTION,
        breadcrumbs: vec![
            ("Tasks".to_owned(), SECTION.to_owned()),
            (address.task.to_owned(), task_path(address.task)),
        ],
        commands: vec![command],
        body,
        ..ConsolePage::default()
    })
}

/// Returns the text of a value that is one JSON string, such as a model's response.
fn json_string(value: &TaskResult) -> Option<String> {
    if !value.content_type.contains("json") {
        return None;
    }
    serde_json::from_str(&value.payload).ok()
}

/// Sends a value's stored bytes as a download. Their content type comes from the application, so
/// the browser must not act on it.
pub(crate) async fn download(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<Response, ConsoleError> {
    let whole = ValueAddress::of(request)?.read(shared).await?;
    let (extension, content) = match PayloadView::of_value(&whole.value) {
        PayloadView::Json(text) => ("json", text.into_bytes()),
        PayloadView::Text(text) => ("txt", text.into_bytes()),
        PayloadView::Bytes(content) => ("bin", content),
    };
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=value.{extension}")),
    ];
    Ok((headers, content).into_response())
}
