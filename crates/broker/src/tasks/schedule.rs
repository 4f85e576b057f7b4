//! Set, remove and list the schedules of a topic; [`crate::schedules`] fires them.

use crate::clock::Clock;
use crate::context::Context;
use crate::guard::Caller;
use danube_catalog::change::ConfigureTopic;
use danube_catalog::{Schedule, TopicOverrides};
use danube_core::{Fault, TopicName};
use danube_wire::proto::task as proto;
use std::collections::BTreeMap;

pub(super) async fn set(
    context: &Context,
    caller: Caller,
    request: proto::SetScheduleRequest,
) -> Result<proto::SetScheduleResponse, Fault> {
    let (topic, name) = (TopicName::parse(&request.topic)?, request.name);
    let is_there = schedules(context, &topic)?.contains_key(&name);
    let (mut set, mut clear) = (TopicOverrides::default(), Vec::new());
    match request.schedule {
        Some(proto::Schedule { cron, every, timezone, message, key, attributes }) => {
            let schedule = Schedule {
                cron,
                every,
                timezone,
                message,
                key,
                attributes: attributes.into_iter().collect(),
            };
            schedule.check(&name)?;
            set.schedules.insert(name, schedule);
        }
        None if is_there => clear.push(format!("schedules.{name}")),
        None => {
            let name = name.escape_debug();
            return Err(Fault::not_found(format!(
                "topic `{topic}` has no schedule `{name}`; see danube ctl tasks schedules {topic}"
            )));
        }
    }
    let next = set.schedules.values().next().map_or(0, next);
    context.change_by(ConfigureTopic { topic: topic.base(), set, clear }, &caller).await?;
    Ok(proto::SetScheduleResponse { next })
}

pub(super) async fn list(
    context: &Context,
    request: proto::ListSchedulesRequest,
) -> Result<proto::ListSchedulesResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let view = context.meta.view();
    let listed = schedules(context, &topic)?.into_iter().map(|(name, schedule)| {
        let is_suspended = crate::schedules::suspension(context, &view, &topic, &name).is_some();
        let next = if is_suspended { 0 } else { next(&schedule) };
        proto::ListedSchedule { name, when: schedule.when(), next }
    });
    Ok(proto::ListSchedulesResponse { schedules: listed.collect() })
}

fn schedules(context: &Context, topic: &TopicName) -> Result<BTreeMap<String, Schedule>, Fault> {
    let first = context.partitions(topic)?.swap_remove(0);
    Ok(context
        .meta
        .view()
        .topic(&first)
        .map(|it| it.overrides.schedules.clone())
        .unwrap_or_default())
}

fn next(schedule: &Schedule) -> u64 {
    schedule.after(Clock::wall()).unwrap_or_default().0
}
