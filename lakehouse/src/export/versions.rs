//! Fetches and caches the schema versions that messages name.
//!
//! Invariant: an outage of the registry never turns a message into a row with an error.

use crate::broker::Broker;
use crate::error::{Error, Result};
use crate::rows::{Typing, Version};
use danube_wire::proto::queue::{ExportResponse, Stored};
use danube_wire::proto::stream::GetSchemaResponse;
use std::collections::{BTreeMap, BTreeSet};

const CACHED_MAX: usize = 256;

/// A schema id with a version, or with `None` for the latest.
pub type Id = (u64, Option<u32>);

#[derive(Default)]
pub struct Versions(BTreeMap<Id, std::result::Result<Version, String>>);

/// Returns the version by which a message is decoded, or `None` if its topic has no schema.
fn id_of(response: &ExportResponse, stored: &Stored) -> Option<Id> {
    let message = stored.message.as_ref().filter(|_| !response.schema_subject.is_empty())?;
    let id = message.schema_id.unwrap_or(response.schema_id);
    let latest = (id == response.schema_id).then_some(response.schema_version);
    Some((id, message.schema_version.or(latest)))
}

impl Versions {
    /// Fetches the versions of a response's messages, and returns their ids.
    pub async fn fetch(&mut self, broker: &Broker, of: &ExportResponse) -> Result<BTreeSet<Id>> {
        let mut ids = BTreeSet::new();
        ids.extend(of.messages.iter().filter_map(|stored| id_of(of, stored)));
        // A version that was unknown may have been registered since.
        let is_full = self.0.len() > CACHED_MAX;
        self.0
            .retain(|id, found| found.is_ok() && id.1.is_some() && (!is_full || ids.contains(id)));
        for id in &ids {
            if !self.0.contains_key(id) {
                let found = fetch(broker, of, *id).await?;
                self.0.insert(*id, found.ok_or_else(|| unknown(of, *id)).and_then(parse));
            }
        }
        Ok(ids)
    }

    pub fn get(&self, id: Id) -> Option<&Version> {
        self.0.get(&id)?.as_ref().ok()
    }

    /// Returns how to decode the payload of `stored`, a message of `response`. `response` must be
    /// the one most recently passed to `fetch`.
    pub fn typing(&self, response: &ExportResponse, stored: &Stored) -> Typing<'_> {
        match id_of(response, stored).map(|id| &self.0[&id]) {
            None => Typing::Untyped,
            Some(Ok(version)) => Typing::By(version),
            Some(Err(why)) => Typing::Failed(why),
        }
    }
}

async fn fetch(broker: &Broker, of: &ExportResponse, id: Id) -> Result<Option<GetSchemaResponse>> {
    if of.schema_version == 0 {
        return Ok(None);
    }
    match broker.schema(id.0, id.1).await {
        // Treat a denied schema id of another subject as unknown. Report an authorization error
        // only if the topic's own schema is denied too.
        Err(Error::Refused(_)) if id.0 != of.schema_id => {
            broker.schema(of.schema_id, None).await.map(|_| None)
        }
        // The broker that answers may lag behind the topic's owner. Accept "not found" only from a
        // broker that has the topic's latest schema version.
        Ok(None) => match broker.schema(of.schema_id, Some(of.schema_version)).await? {
            Some(_) => broker.schema(id.0, id.1).await,
            None => Err(Error::Unavailable("the broker lacks the latest schema version".into())),
        },
        other => other,
    }
}

fn unknown(of: &ExportResponse, (id, version): Id) -> String {
    match version {
        _ if of.schema_version == 0 => format!("subject `{}` has no schema", of.schema_subject),
        Some(version) => format!("version {version} of schema id {id} is unknown"),
        None => format!("schema id {id} is unknown"),
    }
}

fn parse(found: GetSchemaResponse) -> std::result::Result<Version, String> {
    let references: BTreeMap<String, Vec<u8>> =
        found.references.into_iter().map(|(name, bytes)| (name, bytes.into())).collect();
    let kind = found.schema_type.parse().map_err(|fault| format!("{fault}"))?;
    Version::parse(kind, &found.definition, &references).map_err(|error| {
        format!("cannot parse version {} of `{}`: {error}", found.version, found.subject)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::stream::Message;

    #[test]
    fn a_message_is_decoded_by_the_version_that_it_names_else_the_latest() {
        let schema_subject = "s".into();
        let typed = ExportResponse {
            schema_subject,
            schema_id: 1,
            schema_version: 3,
            ..Default::default()
        };
        for (schema_id, schema_version, id) in [
            (None, None, (1, Some(3))),
            (Some(1), None, (1, Some(3))),
            (Some(1), Some(2), (1, Some(2))),
            (Some(9), None, (9, None)),
        ] {
            let message = Some(Message { schema_id, schema_version, ..Message::default() });
            let stored = Stored { offset: 0, message };
            assert_eq!(id_of(&typed, &stored), Some(id));
            assert_eq!(id_of(&ExportResponse::default(), &stored), None);
        }
    }
}
