//! Parses a topic's `queue` and `schedules` keys.

use super::parser::{MapEntries, Parser};
use crate::manifest::node::Node;
use crate::{Fields, Schedule};
use danube_core::input::queue_setting;
use danube_core::task::{QUEUE_SETTINGS, QueuePolicy};
use serde_json::json;

const SCHEDULE: [&str; 6] = ["cron", "every", "timezone", "message", "key", "attributes"];

impl<'a> Parser<'a> {
    pub(super) fn queue(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        let names = QUEUE_SETTINGS.map(|(name, ..)| name);
        let Some(queue) = self.nested_map(keys, "queue", &names) else { return };
        for name in names {
            let checked = |text: &str| {
                let stored = queue_setting(name, text)?;
                QueuePolicy::default().set(name, &stored).map(|()| stored)
            };
            let value = self.optional(&queue, name, checked);
            self.put(fields, &format!("queue.{name}"), value);
        }
    }

    pub(super) fn schedules(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        let Some(all) = self.nested_map(keys, "schedules", &[]) else { return };
        for (name, (_, node)) in all.pairs {
            let Some(schedule) = self.schedule(node, &format!("{}, schedule `{name}`", keys.entry))
            else {
                continue;
            };
            let schedule = schedule.into_stored();
            match schedule.check(name) {
                Ok(()) => self.put(fields, &format!("schedules.{name}"), Some(json!(schedule))),
                Err(fault) => self.report_at(&node.at, &keys.entry, fault.message),
            }
        }
    }

    fn schedule(&mut self, node: &'a Node, entry: &str) -> Option<Schedule> {
        let keys = self.keys(node, entry, &SCHEDULE)?;
        let attributes = self.nested_map(&keys, "attributes", &[]);
        let mut text = |keys: &MapEntries<'a>, name: &str| {
            self.optional(keys, name, |text| Ok(text.to_owned()))
        };
        let pairs =
            attributes.iter().flat_map(|all| all.pairs.keys().map(move |name| (all, *name)));
        Some(Schedule {
            attributes: pairs
                .filter_map(|(all, name)| Some((name.to_owned(), text(all, name)?)))
                .collect(),
            cron: text(&keys, "cron"),
            every: text(&keys, "every"),
            timezone: text(&keys, "timezone"),
            message: text(&keys, "message").unwrap_or_default(),
            key: text(&keys, "key"),
        })
    }

    fn nested_map(
        &mut self,
        keys: &MapEntries<'a>,
        name: &str,
        allowed_keys: &[&str],
    ) -> Option<MapEntries<'a>> {
        self.keys(keys.pairs.get(name)?.1, &keys.entry, allowed_keys)
    }
}
