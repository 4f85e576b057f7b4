//! Handles the HTTP route `:events`, which streams a topic's messages as server-sent events. This
//! file follows one stored partition, and the submodules follow the other kinds of topics.
//!
//! Invariant: a client that resumes with `Last-Event-ID` sees no gap and no repeat.

mod live;
mod partitioned;
mod positions;

use super::call::Call;
use super::event_stream::{self, Cursor, Events, Follower, KEEPALIVE, StreamClient};
use super::json::messages::Message;
use super::response::json_line;
use axum::response::Response;
use danube_broker_access::budget::{CallBudget, Unread};
use danube_broker_access::shares::Resource;
use danube_broker_api::queues::{Operation, Page, Read, Stored};
use danube_core::{Delivery, Fault, FaultKind, Offset, Position, TopicId, TopicName};
use positions::Positions;
use std::time::Duration;

/// How often a stream of a partitioned topic looks for added partitions.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of concurrent calls with which a stream opens or closes its partitions.
const CONCURRENT_CALLS_MAX: usize = 16;

/// Where a request asks its stream to begin.
enum Start {
    /// The parameter `from`.
    From(Position),
    /// After an event of one partition.
    AfterOffset(Position),
    /// After an event of a partitioned topic.
    AfterPositions(Positions),
}

/// A topic that is not a single stored partition.
enum OtherTopic {
    Partitioned(TopicName),
    /// The topic stores no messages. It may have partitions.
    Live(TopicName),
}

pub(super) async fn follow(call: Call) -> Result<Response, Fault> {
    let call = event_stream::with_access_token(call)?;
    let last_id = event_stream::last_event_id(&call);
    let from = call.query.get("from");
    let begin = match last_id.as_deref().map(|id| (id, Positions::parse(id))) {
        None => Start::From(start(from, None)?),
        Some((id, None)) => Start::AfterOffset(start(from, Some(id))?),
        Some((_, Some(positions))) => {
            start(from, None).map(|_| Start::AfterPositions(positions))?
        }
    };
    let client = StreamClient::of(&call.headers);
    open(call, begin).await.or_else(|fault| event_stream::refuse(fault, client))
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
    next.map(|next| Position::Offset(Offset(next))).ok_or_else(|| unknown_id(id))
}

fn unknown_id(id: &str) -> Fault {
    Fault::invalid(format!("`Last-Event-ID` is `{id}`, which is not the id of an event"))
}

async fn open(call: Call, begin: Start) -> Result<Response, Fault> {
    let other = match other_topic(&call) {
        Some(other) => other,
        // Read at the end of the log to authorize the call.
        None => match read(&call, Position::Latest, 0).await {
            Ok(latest) => return open_partition(call, begin, &latest),
            // This broker may have learned of the topic during the read.
            Err(fault) => other_topic(&call).ok_or(fault)?,
        },
    };
    let fault = match other {
        OtherTopic::Partitioned(name) => match partitioned::open(&call, name, begin).await {
            Ok(opened) => return opened.into_response(call),
            Err(fault) => fault,
        },
        OtherTopic::Live(name) => match live::open(&call, name, begin).await {
            Ok(response) => return Ok(response),
            Err(fault) => fault,
        },
    };
    Err(conceal_topic(&call, fault).await)
}

fn other_topic(call: &Call) -> Option<OtherTopic> {
    let name = TopicName::parse(&call.name).ok()?;
    let view = call.backend.catalog.view();
    let first = view.partitions(&name).into_iter().next()?;
    if view.topic(&first)?.delivery == Delivery::NonReliable {
        return Some(OtherTopic::Live(name));
    }
    (first != name).then_some(OtherTopic::Partitioned(name))
}

/// Replaces a denial with the one that a missing topic would cause, if the caller may not read the
/// topic. The caller then learns nothing about it.
async fn conceal_topic(call: &Call, fault: Fault) -> Fault {
    if fault.kind != FaultKind::Denied {
        return fault;
    }
    let refusal = read(call, Position::Latest, 0).await.err();
    refusal.filter(|refusal| refusal.kind == FaultKind::Denied).unwrap_or(fault)
}

/// Returns the end of the log at the time of a read from `latest`. Its response has messages only
/// if they were published during the read.
fn end_of(latest: &Page) -> Offset {
    latest.messages.first().map_or(latest.next, |first| first.offset)
}

fn beyond_end(topic: &str, offset: Offset, end: Offset) -> Fault {
    Fault::precondition(format!(
        "offset {offset} is beyond the end of topic `{topic}`, which is {end}; if the topic was \
         recreated, start from `earliest`"
    ))
}

fn open_partition(call: Call, begin: Start, latest: &Page) -> Result<Response, Fault> {
    let from = match begin {
        Start::From(from) | Start::AfterOffset(from) => from,
        Start::AfterPositions(positions) => return Err(unknown_id(&positions.to_id())),
    };
    let end = end_of(latest);
    if let Position::Offset(offset) = from
        && offset > latest.next
    {
        return Err(beyond_end(&call.name, offset, end));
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
