//! Refuses options that the broker would ignore because it is too old, or cannot use yet.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_catalog::ORDER_LEVEL;
use danube_wire::proto::control::WhoAmIRequest;

/// Checks that the brokers know order, filters, replays to one subscription and reads of a
/// predecessor's output. `option` names what needs them.
pub(crate) async fn require_order_level(admin: &AdminClient, option: &str) -> Result<(), OpError> {
    let context = format!("{option} cannot be used");
    let mut control = admin.control().await?;
    let response = call(control.who_am_i(admin.request(WhoAmIRequest {}))).await;
    match response.map_err(|status| channel::error(&context, &status))?.format_level {
        ORDER_LEVEL.. => Ok(()),
        0 => Err(OpError::refused(format!("{context}: the broker is too old")).help("upgrade it")),
        level => Err(OpError::refused(format!(
            "{context}: it needs format level {ORDER_LEVEL}, and the cluster is at level {level}"
        ))
        .help("once all brokers run this version: danube ctl cluster finalize-upgrade")),
    }
}
