//! The state that the router passes to every page.

use crate::access::{Access, RandomToken};
use crate::admin::OpClient;
use crate::held_secrets::HeldSecrets;
use crate::model::Identity;
use crate::outcome::FormOutcomes;
use crate::viewers::ViewerLimit;
use danube_ops::{Channel, Permission};
use serde_json::json;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The console's shared state, with an operation client that uses the current user's credentials.
#[derive(Debug, Clone)]
pub(crate) struct ConsoleState {
    pub(crate) admin: OpClient,
    pub(crate) broker: Channel,
    pub(crate) requires_sign_in: bool,
    pub(crate) access: Access,
    pub(crate) csrf_token: RandomToken,
    pub(crate) outcomes: FormOutcomes,
    pub(crate) held: HeldSecrets,
    pub(crate) viewers: Arc<dyn ViewerLimit>,
    pub(crate) stopping: CancellationToken,
    /// The signed-in user. It adapts pages to the user, and grants nothing.
    pub(crate) identity: Option<Identity>,
}

impl ConsoleState {
    /// Returns a copy of the console's state whose admin operations are authenticated with the
    /// user's `token`.
    pub(crate) fn for_user(&self, token: Option<&str>) -> ConsoleState {
        let admin = OpClient::new(self.broker.clone(), token);
        ConsoleState { admin, outcomes: self.outcomes.for_user(token), ..self.clone() }
    }

    /// Looks up the user's bindings. If that fails, the page's own operations report the cause.
    pub(crate) async fn identified(self) -> ConsoleState {
        let identity = self.admin.read::<Identity>(("security", "whoami"), json!({})).await;
        ConsoleState { identity: identity.ok().map(|result| result.data), ..self }
    }

    /// Returns the principal of the signed-in user.
    pub(crate) fn principal(&self) -> Option<&str> {
        self.identity.as_ref()?.principal.as_deref()
    }

    /// Checks whether the user has bindings only on namespaces and topics.
    pub(crate) fn is_tenant(&self) -> bool {
        self.identity.as_ref().is_some_and(|user| {
            !user.may_do_everything && user.grants.iter().all(|grant| grant.scope != "cluster")
        })
    }

    pub(crate) fn has_cluster_permission(&self, permission: Permission) -> bool {
        self.identity.as_ref().is_none_or(|user| {
            let grants = user.grants.iter().filter(|grant| grant.scope == "cluster");
            user.may_do_everything
                || grants
                    .flat_map(|grant| &grant.permissions)
                    .any(|name| name == permission.as_str())
        })
    }

    /// Returns the namespace for the user's unqualified names. That is `default`, except that a
    /// tenant without a role binding there gets its own first namespace.
    pub(crate) fn namespace(&self) -> &str {
        let grants =
            self.identity.iter().filter(|_| self.is_tenant()).flat_map(|user| &user.grants);
        let names =
            grants.filter_map(|grant| grant.resource.split('/').find(|part| !part.is_empty()));
        names
            .filter(|name| !name.contains('*'))
            .min_by_key(|name| *name != "default")
            .unwrap_or("default")
    }

    /// Puts a topic name or task ID that has no namespace into the user's.
    pub(crate) fn qualify(&self, name: &str) -> String {
        let topic = name.split('@').next().unwrap_or_default();
        if topic.contains('/') { name.to_owned() } else { format!("/{}/{name}", self.namespace()) }
    }
}
