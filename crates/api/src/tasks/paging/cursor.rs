//! The position of a task in a paged listing, and its encoding as a cursor.

use super::query::includes_finished;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use danube_core::task::{KeyHash, TaskId};
use danube_core::{Fault, Offset, TopicName};
use danube_wire::proto::task::{ListTasksRequest, Task};

/// The cursor of the first page.
const START: &str = "start";

/// Invariant: a task's position depends neither on its state nor on its broker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) partition: TopicName,
    /// The sort key within a partition: the task's offset, with its bits inverted if the latest
    /// tasks come first.
    rank: u64,
    subscription: String,
}

impl Position {
    pub(super) fn start_of(partition: &TopicName) -> Position {
        Position::at(partition, Offset(0), false)
    }

    /// Returns the position before the task at `offset` in any subscription.
    pub(super) fn at(partition: &TopicName, offset: Offset, is_latest_first: bool) -> Position {
        let rank = if is_latest_first { !offset.0 } else { offset.0 };
        Position { partition: partition.clone(), rank, subscription: String::new() }
    }

    pub(super) fn of(task: &Task, is_latest_first: bool) -> Result<Position, Fault> {
        let id: TaskId = task.id.parse()?;
        let subscription = task.subscription.clone();
        Ok(Position { subscription, ..Position::at(&id.topic, id.offset, is_latest_first) })
    }

    pub(super) fn offset(&self, is_latest_first: bool) -> Offset {
        Offset(if is_latest_first { !self.rank } else { self.rank })
    }

    /// Returns where the requested page begins, or `None` for the first page.
    ///
    /// # Errors
    /// `Invalid` if the cursor is not from a listing with the request's filters.
    pub(super) fn requested(request: &ListTasksRequest) -> Result<Option<Position>, Fault> {
        if request.cursor == START {
            return Ok(None);
        }
        Position::decode(&request.cursor, request).map(Some).ok_or_else(|| {
            Fault::invalid(format!(
                "the cursor must be `{START}`, or the `next_cursor` of a page with the same filters"
            ))
        })
    }

    pub(super) fn encode(&self, request: &ListTasksRequest) -> String {
        let offset = self.offset(includes_finished(request));
        let Position { partition, subscription, .. } = self;
        URL_SAFE_NO_PAD.encode(format!("{} {partition} {offset} {subscription}", digest(request)))
    }

    pub(super) fn decode(cursor: &str, request: &ListTasksRequest) -> Option<Position> {
        let text = String::from_utf8(URL_SAFE_NO_PAD.decode(cursor).ok()?).ok()?;
        let mut fields = text.splitn(4, ' ');
        if fields.next()? != digest(request) {
            return None;
        }
        let partition = TopicName::parse(fields.next()?).ok()?;
        let offset = Offset(fields.next()?.parse().ok()?);
        let before = Position::at(&partition, offset, includes_finished(request));
        Some(Position { subscription: fields.next()?.to_owned(), ..before })
    }
}

/// Returns a hash of the request's filters. A cursor that is used with other filters would silently
/// skip tasks.
fn digest(request: &ListTasksRequest) -> String {
    let ListTasksRequest { topic, root, state, key, signal, needs_input, task_name, .. } = request;
    let mut filters =
        format!("{topic}\0{root}\0{state}\0{key}\0{signal}\0{needs_input}\0{task_name}");
    // Without this filter, the hash must equal that of version 0.4.0, which may share a page.
    if request.needs_answer {
        filters.push_str("\0needs_answer");
    }
    let hash = KeyHash::of(&filters);
    format!("{:08x}", u128::from_le_bytes(hash.0) % u128::from(u32::MAX))
}
