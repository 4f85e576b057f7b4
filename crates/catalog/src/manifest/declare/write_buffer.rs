//! Parses the `write_buffer` key, in the format of the upstream Danube project. Omitted settings
//! take the profile's defaults.

use super::parser::{MapEntries, Parser};
use super::scalar_text;
use super::scalars::{boolean, one_of};
use crate::object_fields;
use crate::{ObjectKey, OnWaitTimeout, WriteBuffer};
use danube_core::choice;
use danube_core::fault::Fault;

pub(super) const KEY: &str = "write_buffer";
const KEYS: [&str; 7] = [
    "enabled",
    "endpoints",
    "profile",
    "wait_replicas",
    "wait_timeout_ms",
    "on_wait_timeout",
    // Accepted and ignored: the buffer keeps everything not yet in remote storage.
    "max_cached_closed_segments",
];

impl<'a> Parser<'a> {
    pub(super) fn write_buffer(&mut self, keys: &MapEntries<'a>) {
        let Some((_, node)) = keys.pairs.get(KEY) else { return };
        let Some(own) = self.keys(node, KEY, &KEYS) else { return };
        let Some(is_enabled) = self.required(&own, "enabled", boolean) else { return };
        let buffer = match is_enabled.then(|| self.buffer(&own)).transpose() {
            Ok(buffer) => buffer,
            Err(fault) => return self.report_at(&node.at, KEY, fault.message),
        };
        let fields = object_fields::write_buffer(buffer.as_ref());
        self.declare(ObjectKey::WriteBuffer, &node.at, fields).write_buffer = buffer.map(Box::new);
    }

    fn buffer(&mut self, keys: &MapEntries<'a>) -> Result<WriteBuffer, Fault> {
        // A non-scalar entry becomes an empty address, which validation rejects.
        let endpoints =
            self.list(keys, "endpoints").iter().map(|node| scalar_text(node).unwrap_or_default());
        let profile = self.optional(keys, "profile", |text| one_of(text, &["ha", "dev"]));
        let defaults = WriteBuffer::of_profile(endpoints.map(str::to_owned).collect(), profile)?;
        let on_wait_timeout = self.optional(keys, "on_wait_timeout", |text| {
            OnWaitTimeout::parse(choice::canonical(text, &["fail", "ack"]))
        });
        let buffer = WriteBuffer {
            wait_replicas: self.number(keys, "wait_replicas").unwrap_or(defaults.wait_replicas),
            wait_timeout_ms: self
                .number(keys, "wait_timeout_ms")
                .unwrap_or(defaults.wait_timeout_ms),
            on_wait_timeout: on_wait_timeout.unwrap_or(defaults.on_wait_timeout),
            ..defaults
        };
        buffer.check().map(|()| buffer)
    }
}
