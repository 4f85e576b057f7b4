//! Handles the HTTP route `:events`, which streams one partition's messages as server-sent events.
//!
//! Invariant: a client that resumes with `Last-Event-ID` sees no gap and no repeat.

use super::call::Call;
use super::event_stream::{self, Cursor, Events, Follower, KEEPALIVE, StreamClient};
use super::json::messages::Message;
use super::response::json_line;
use axum::response::Response;
use danube_broker_access::budget::{CallBudget, Unread};
use danube_broker_access::shares::Resource;
use danube_broker_api::queues::{Operation, Page, Read, Stored};
use danube_core::{Fault, Offset, Position, TopicId, TopicName};

pub(super) async fn follow(call: Call) -> Result<Response, Fault> {
    let call = event_stream::with_access_token(call)?;
    let last_id = event_stream::last_event_id(&call);
    let from = start(call.query.get("from"), last_id.as_deref())?;
    let client = StreamClient::of(&call.headers);
    open(call, from).await.or_else(|fault| event_stream::refuse(fault, client))
}

pub(super) fn start(from: Option<&str>, last_id: Option<&str>) -> Result<Position, Fault> {
    let from = match from {
        None | Some("latest") => Position::Latest,
        Some("earliest") => Position::Earliest,
        Some(offset) => Position::Offset(
            offset
                .parse()
                .map(Offset)
                .map_err(|_| Fault::invalid("`from` must be `earliest`, `latest` or an offset"))?,
        ),
    };
    let Some(id) = last_id else { return Ok(from) };
    let next = id.parse::<i128>().ok().and_then(|id| u64::try_from(id.checked_add(1)?).ok());
    next.map(|next| Position::Offset(Offset(next))).ok_or_else(|| {
        Fault::invalid(format!("`Last-Event-ID` is `{id}`, which is not the id of an event"))
    })
}

async fn open(call: Call, from: Position) -> Result<Response, Fault> {
    // Read at the end of the log to authorize the call. The response has messages only if they are
    // published during the read.
    let latest = read(&call, Position::Latest, 0).await?;
    let end = latest.messages.first().map_or(latest.next, |first| first.offset);
    if let Position::Offset(offset) = from
        && offset > latest.next
    {
        return Err(Fault::precondition(format!(
            "offset {offset} is beyond the end of topic `{}`, which is {end}; if the topic was \
             recreated, start from `earliest`",
            call.name
        )));
    }
    let next = if from == Position::Latest { Position::Offset(end) } else { from };
    let has_backlog = next != Position::Offset(end) && end.0 > 0;
    let greeting = match from {
        Position::Latest => position_event(end.0),
        _ if has_backlog => String::new(),
        _ => KEEPALIVE.to_owned(),
    };
    let access = &call.backend.access;
    let budget = CallBudget::of(access, &call.credentials)?;
    let watcher = access.shares().try_take(Resource::Watchers, budget.holder(), 1)?;
    let cursor = TopicCursor { topic_id: latest.topic_id, next };
    let follower = Follower::new(call, cursor, has_backlog)?;
    Ok(follower.into_response(Some(Unread::uncounted(greeting.into())), watcher))
}

async fn read(call: &Call, from: Position, wait_ms: u64) -> Result<Page, Fault> {
    let topic = TopicName::parse(&call.name);
    let topic =
        call.backend.well_formed(Operation::Read, &call.name, &call.credentials, topic).await?;
    let request = Read { topic, from, max: None, wait_ms };
    Ok(call.backend.queues.read_for_stream(&call.credentials, request).await?)
}

struct TopicCursor {
    topic_id: TopicId,
    next: Position,
}

impl Cursor for TopicCursor {
    const OUTLASTS_OUTAGES: bool = false;

    async fn read(&self, call: &Call, wait_ms: u64) -> Result<Events<TopicCursor>, Fault> {
        let Page { topic_id, next, messages } = read(call, self.next, wait_ms).await?;
        if topic_id != self.topic_id {
            return Err(Fault::not_found(format!("topic `{}` was deleted", call.name)));
        }
        let next = TopicCursor { topic_id, next: Position::Offset(next) };
        Ok(Events { text: message_events(&call.name, messages), next: Some(next) })
    }
}

/// Encodes messages as server-sent events, or as a keep-alive comment if there are none. JSON
/// escapes line breaks, so a payload cannot end its event.
pub(super) fn message_events(topic: &str, messages: Vec<Stored>) -> String {
    if messages.is_empty() {
        return KEEPALIVE.to_owned();
    }
    let event = |Stored { offset: Offset(offset), message }| {
        let data = json_line(&Message::new(topic, offset, message));
        format!("id: {offset}\ndata: {data}\n")
    };
    messages.into_iter().map(event).collect()
}

/// Returns an event that gives a client an id to resume from before it has received any message.
/// The event has data, because some clients ignore an id without data.
pub(super) fn position_event(next: u64) -> String {
    format!("id: {}\nevent: position\ndata: {{\"next\":{next}}}\n\n", i128::from(next) - 1)
}
