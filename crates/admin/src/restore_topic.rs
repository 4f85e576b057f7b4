//! The admin RPC that restores one topic from a backup.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::RestoreRequest;
use danube_broker_node::storage::storage_at;
use danube_core::{Fault, TopicName};
use danube_tier::StorageLocation;
use danube_wire::proto::control::{RestoreTopicRequest, RestoreTopicResponse};

pub(super) async fn call(
    deps: &AdminDeps,
    caller: Caller,
    request: RestoreTopicRequest,
) -> Result<RestoreTopicResponse, Fault> {
    let RestoreTopicRequest { topic, url, options, backup, target, replace } = request;
    let location = StorageLocation::parse(&url, options.into_iter().collect())
        .map_err(|error| Fault::invalid(error.to_string()))?;
    let request = RestoreRequest {
        location: storage_at(&location),
        backup,
        source: TopicName::parse(&topic)?,
        target: TopicName::parse(target.as_ref().unwrap_or(&topic))?,
        replaces: replace,
        by: caller.attribution(""),
    };
    request.location.check()?;
    deps.restorer.restore(request).await
}
