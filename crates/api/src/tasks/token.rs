//! Issues task tokens. Nothing is stored, and every broker of the cluster can verify them.

use super::list::check_exists;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_core::task::TaskId;
use danube_core::{Fault, WallMs};
use danube_keys::TaskScope;
use danube_wire::proto::task::{IssueTaskTokenRequest, IssueTaskTokenResponse};

/// Maximum lifetime of a task token, in milliseconds.
const TTL_MS_MAX: u64 = 86_400_000;
const TTL_MS_DEFAULT: u64 = 900_000;

pub(super) async fn issue(
    deps: &TaskDeps,
    caller: Caller,
    request: IssueTaskTokenRequest,
) -> Result<IssueTaskTokenResponse, Fault> {
    let task: TaskId = request.task.parse()?;
    let ttl_ms = match request.ttl_ms {
        0 => TTL_MS_DEFAULT,
        ttl_ms @ ..=TTL_MS_MAX => ttl_ms,
        ttl_ms => {
            return Err(Fault::invalid(format!(
                "`ttl_ms` is {ttl_ms}; a task token lasts at most {TTL_MS_MAX} ms (24 hours)"
            )));
        }
    };
    check_exists(deps, &task).await?;
    let topic_id = deps.catalog.view().topic(&task.topic).map(|topic| topic.id);
    let topic_id =
        topic_id.ok_or_else(|| Fault::not_found(format!("topic `{}` was deleted", task.topic)))?;
    let expires_at = WallMs(Clock::wall().0 + ttl_ms);
    let Some((key, issuer)) = deps.access.security().tokens.as_ref().zip(caller.token()) else {
        return Ok(IssueTaskTokenResponse { token: String::new(), expires: expires_at.0 });
    };
    let scope = TaskScope::new(task, topic_id, request.may_cancel);
    let issued = key.issue_for_task(issuer, scope, expires_at);
    Ok(IssueTaskTokenResponse { token: issued.token, expires: issued.claims.expires_at.0 })
}
