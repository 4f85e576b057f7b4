//! The state that the router passes to every page.

use crate::access::{Access, RandomToken};
use crate::admin::OpClient;
use crate::held_secrets::HeldSecrets;
use crate::outcome::FormOutcomes;
use danube_ops::Channel;
use std::sync::Arc;
use tokio::sync::Semaphore;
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
    pub(crate) viewers: Arc<Semaphore>,
    pub(crate) stopping: CancellationToken,
}

impl ConsoleState {
    /// Returns a copy of the console's state whose admin operations are authenticated with the
    /// user's `token`.
    pub(crate) fn for_user(&self, token: Option<&str>) -> ConsoleState {
        let admin = OpClient::new(self.broker.clone(), token);
        ConsoleState { admin, outcomes: self.outcomes.for_user(token), ..self.clone() }
    }
}
