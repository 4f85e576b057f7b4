//! Keeps the secret arguments of a two-step form in memory, so that no page has to carry them.

use crate::access::RandomToken;
use crate::problem::ConsoleError;
use danube_ops::Op;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

/// The form field that carries the id of the secrets held on the server.
pub(crate) const HELD_SECRETS_FIELD: &str = "held";
/// Maximum number of forms whose secrets are held. The oldest is evicted first.
const HELD_FORMS_MAX: usize = 16;

struct Entry {
    /// A random id, so that only the page that received it can use the secrets.
    id: RandomToken,
    operation: String,
    secrets: Map<String, Value>,
}

/// The secret arguments of forms that await confirmation.
#[derive(Clone, Default)]
pub(crate) struct HeldSecrets(Arc<Mutex<VecDeque<Entry>>>);

impl HeldSecrets {
    /// Stores `secrets` for a later call of `op`, and returns their id.
    pub(crate) fn hold(&self, op: &Op, secrets: Map<String, Value>) -> RandomToken {
        let id = RandomToken::new();
        let mut entries = self.0.lock();
        if entries.len() == HELD_FORMS_MAX {
            entries.pop_front();
        }
        entries.push_back(Entry { id: id.clone(), operation: op.name(), secrets });
        id
    }

    /// Returns the secret arguments stored under `id`.
    ///
    /// # Errors
    /// The entry was evicted, or belongs to another operation.
    pub(crate) fn find(&self, op: &Op, id: &str) -> Result<Map<String, Value>, ConsoleError> {
        let entries = self.0.lock();
        let found =
            entries.iter().find(|entry| entry.id.as_str() == id && entry.operation == op.name());
        found.map(|entry| entry.secrets.clone()).ok_or_else(|| {
            ConsoleError::invalid(
                "the credentials entered in this form have expired; nothing was changed",
            )
            .with_remedy("fill in the form again")
        })
    }
}

impl fmt::Debug for HeldSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldSecrets").finish_non_exhaustive()
    }
}
