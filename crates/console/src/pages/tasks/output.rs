//! The output of a task on its page. The page's script keeps it current from a stream of its own.

use crate::display::sentence;
use crate::model::{Task, TaskOutput};
use crate::problem::ConsoleError;
use crate::request::with_query;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;
use std::time::Duration;

/// Maximum number of bytes of output on a page.
const OUTPUT_LEN_MAX: u32 = 64 << 10;

/// Selects the task whose output is read, and the event after which to start.
#[derive(Debug, Clone)]
pub(crate) struct OutputQuery {
    pub(crate) task: String,
    pub(crate) subscription: Option<String>,
    pub(crate) after: Option<String>,
}

impl OutputQuery {
    /// Reads the end of the output, and waits up to `wait` if there is nothing new.
    pub(crate) async fn read(
        &self,
        shared: &ConsoleState,
        wait: Duration,
    ) -> Result<TaskOutput, ConsoleError> {
        let arguments = json!({
            "task": self.task,
            "subscription": self.subscription,
            "after": self.after,
            "wait": (!wait.is_zero()).then(|| format!("{}ms", wait.as_millis())),
            "tail": OUTPUT_LEN_MAX,
        });
        Ok(shared.admin.read(("tasks", "output"), arguments).await?.data)
    }
}

/// Renders the output section of `task`. In a live update of the page, the section is left empty
/// for the browser's script to fill.
pub(super) async fn render(shared: &ConsoleState, task: &Task, is_update: bool) -> Html {
    let query =
        OutputQuery { task: task.id.clone(), subscription: task.subscription.clone(), after: None };
    let read = if is_update { None } else { Some(query.read(shared, Duration::ZERO).await) };
    let problem = read.as_ref().and_then(|read| read.as_ref().err());
    let output = read.as_ref().and_then(|read| read.as_ref().ok());
    let subscription = task.subscription.as_deref().unwrap_or_default();
    let stream = with_query("/live/output", &[("id", &task.id), ("subscription", subscription)]);
    let is_partial = output.is_some_and(|output| output.has_gap || output.is_truncated);
    html! {
        section #output aria-label="Output" data-stream=(stream) data-state=(task.state)
            data-after=[output.map(|output| &output.last_event)] data-limit=(OUTPUT_LEN_MAX) {
            h2 { "Output" }
            p.problem.quiet hidden[problem.is_none()] {
                @if let Some(problem) = problem { (sentence(&problem.message)) }
            }
            p.partial.quiet hidden[!is_partial] {
                "Earlier output is not shown. " code { "danube ctl tasks output " (task.id) }
                " prints all that is still stored."
            }
            div.parts tabindex="0" role="group" aria-label="Text" {
                @for part in output.iter().flat_map(|output| &output.parts) {
                    div data-part=(part.name) { h3 { (part.name) } pre { samp { (part.text) } } }
                }
            }
        }
    }
}
