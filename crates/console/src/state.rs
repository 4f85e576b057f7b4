//! The state that the router passes to every page.

use crate::access::{Access, Token};
use crate::admin::Admin;
use crate::held::HeldSecrets;
use crate::outcome::Outcomes;
use danube_ops::Channel;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The console's shared state, with an operation client that uses the current user's credentials.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) admin: Admin,
    pub(crate) broker: Channel,
    pub(crate) signs_in: bool,
    pub(crate) access: Access,
    pub(crate) token: Token,
    pub(crate) outcomes: Outcomes,
    pub(crate) held: HeldSecrets,
    pub(crate) viewers: Arc<Semaphore>,
    pub(crate) stopping: CancellationToken,
}

impl Shared {
    /// Returns a copy of the state that acts with the auth token `token`.
    pub(crate) fn of(&self, token: Option<&str>) -> Shared {
        let admin = Admin::new(self.broker.clone(), token);
        Shared { admin, outcomes: self.outcomes.of(token), ..self.clone() }
    }
}
