//! Reads the step log of a task for `tasks get`, at a bounded cost.

mod asked;
mod deferred;
mod failures;
#[cfg(test)]
mod tests;
mod timeline;

pub(super) use timeline::Steps;

use super::{Wait, find_one};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_wire::proto::task::{self as wire, ReadStepsRequest};
use timeline::Timeline;

/// Number of steps that are shown unless the user asks for more.
pub(super) const SHOWN_BY_DEFAULT: u32 = 50;
/// Maximum length of a shown value, in bytes.
const VALUE_LEN_MAX: u32 = 200;
/// Maximum number of bytes read of each step's value. It is enough for an error with its traceback.
const READ_VALUE_LEN: u32 = 64 << 10;
/// Maximum number of pages that are read from the start of a log, and again from near its end,
/// unless the user asks for more steps. A page has about 2 MiB.
const PAGES_MAX: usize = 4;
/// Maximum number of unfinished children whose state is looked up.
const LOOKUPS_MAX: usize = 10;

/// Returns the last `shown` steps of `task`. If they cannot be read, the result says why.
pub(super) async fn read(admin: &AdminClient, task: &wire::Task, shown: u32) -> Steps {
    let mut timeline = Timeline::new(task.steps);
    let failure = read_log(admin, task, shown, &mut timeline).await.err();
    let mut steps = timeline.finish(task, shown as usize, failure.map(|error| error.message));
    for child in steps.unfinished_children().take(LOOKUPS_MAX) {
        let Some(id) = child.task.as_ref().and_then(|id| id.parse().ok()) else { continue };
        // The caller may have no permission on the child's topic.
        let found = find_one(admin, &id).await.unwrap_or_default();
        if let Some(first) = found.into_iter().next() {
            child.wait = Wait::of(&first);
            child.state = first.state;
        }
    }
    steps
}

async fn read_log(
    admin: &AdminClient,
    task: &wire::Task,
    shown: u32,
    timeline: &mut Timeline,
) -> Result<(), OpError> {
    let mut client = admin.tasks().await?;
    let reads_all = shown > SHOWN_BY_DEFAULT;
    let mut after = 0;
    for pages in 1.. {
        let request = ReadStepsRequest {
            task: task.id.clone(),
            subscription: task.subscription.clone(),
            after,
            value_bytes_max: READ_VALUE_LEN,
        };
        let page = call(client.read_steps(request)).await;
        let page = page.map_err(|status| channel::error("the steps cannot be read", &status))?;
        let len = page.len;
        let count = page.entries.len() as u32;
        after = page.entries.last().map_or(len, |last| last.position);
        timeline.add(page);
        if after >= len || (!reads_all && pages == 2 * PAGES_MAX) {
            break;
        }
        if !reads_all && pages == PAGES_MAX {
            // The step log is too large to read in full, so skip to about its last page.
            after = after.max(len.saturating_sub(count.min(shown)));
        }
    }
    Ok(())
}
