//! Official calls for what is set up elsewhere here.
//!
//! Law: whoever asks is told what works instead; only what is already as asked is answered with yes.

use crate::context::Context;
use danube_core::{Fault, FaultKind};
use danube_wire::proto::danube_admin as proto;

fn unsupported<T>(why: &str) -> Result<T, Fault> {
    Err(Fault::new(FaultKind::Unsupported, why))
}

pub(super) async fn wal(
    _: &Context,
    _: proto::ConfigureWalRetentionRequest,
) -> Result<proto::ConfigureWalRetentionResponse, Fault> {
    unsupported(
        "the log is not configured while the broker runs: how long messages are kept is said per topic \
         (danube ctl topics configure TOPIC --retention-time 7d), all else by the keys storage.* of its \
         configuration file",
    )
}

pub(super) async fn export(
    _: &Context,
    _: proto::ExportClusterConfigRequest,
) -> Result<proto::ExportClusterConfigResponse, Fault> {
    unsupported(
        "this version keeps no configuration of the cluster: what a broker was started with is in its \
         file, flags and variables; topics, schemas and the like are printed by danube ctl export",
    )
}
