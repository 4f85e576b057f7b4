//! Configures the write buffer, which holds published messages until they reach remote storage.
//! Settings omitted from a request keep their values.
//!
//! Invariant: the servers are probed before the configuration is committed.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_node::storage::buffer;
use danube_catalog::change::ConfigureWriteBuffer;
use danube_catalog::{OnWaitTimeout, WriteBuffer};
use danube_core::Fault;
use danube_wire::proto::danube_admin as proto;
use std::sync::Arc;

pub(super) async fn configure(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::ConfigureWriteBufferRequest,
) -> Result<proto::ConfigureWriteBufferResponse, Fault> {
    let has_segment_limit = request.max_cached_closed_segments.is_some();
    let config = if request.enabled {
        Some(merge_request(deps.catalog.view().write_buffer(), request)?)
    } else {
        None
    };
    let (profile, mut message) = match &config {
        None => (String::new(), "the write buffer is disabled".to_owned()),
        Some(config) => {
            verify(config).await?;
            let note = if has_segment_limit {
                "; max_cached_closed_segments is ignored: the buffer keeps everything that is \
                 not yet in remote storage"
            } else {
                ""
            };
            let message = format!(
                "topics can now use persistence wal_buffered; each publish waits for {} \
                 replicas{note}",
                config.wait_replicas
            );
            (config.profile.clone(), message)
        }
    };
    let enabled = config.is_some();
    deps.access.commit_and_wait_as(ConfigureWriteBuffer { buffer: config }, &caller).await?;
    if let Some(level) = deps.catalog.view().default_persistence() {
        message += &format!("; topics that name no persistence have {}", level.as_str());
    }
    Ok(proto::ConfigureWriteBufferResponse {
        success: true,
        message,
        enabled,
        effective_profile: profile,
    })
}

/// Probes the configured servers, and fails if they cannot serve as a write buffer.
pub(super) async fn verify(config: &WriteBuffer) -> Result<(), Fault> {
    buffer(config).check().await.map_err(|error| Fault::precondition(error.to_string()))
}

/// Builds the write buffer configuration by applying the request to the named profile, or else to
/// the current configuration.
fn merge_request(
    current: Option<&WriteBuffer>,
    request: proto::ConfigureWriteBufferRequest,
) -> Result<WriteBuffer, Fault> {
    let endpoints = match request.endpoints {
        none if none.is_empty() => {
            current.map(|existing| existing.endpoints.clone()).unwrap_or_default()
        }
        given => given,
    };
    let mut config = match (current, request.profile.as_deref()) {
        (Some(current), None) => WriteBuffer { endpoints, ..current.clone() },
        (_, profile) => WriteBuffer::of_profile(endpoints, profile)?,
    };
    config.wait_replicas = request.wait_replicas.unwrap_or(config.wait_replicas);
    config.wait_timeout_ms = request.wait_timeout_ms.unwrap_or(config.wait_timeout_ms);
    if let Some(word) = request.on_wait_timeout {
        config.on_wait_timeout = OnWaitTimeout::parse(&word)?;
    }
    Ok(config)
}
