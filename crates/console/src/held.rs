//! Keeps the secret arguments of a two-step form in memory, so that no page has to carry them.

use crate::access::Token;
use crate::problem::Problem;
use danube_ops::Op;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

/// The form field that names held arguments.
pub(crate) const HELD: &str = "held";
/// Forms whose secrets are kept; the oldest is dropped first.
const HELD_FORMS_MAX: usize = 16;

struct Entry {
    /// Random, so that only the page that was given it can use the secrets.
    id: Token,
    operation: String,
    secrets: Map<String, Value>,
}

/// The secrets of forms that wait for their confirmation.
#[derive(Clone, Default)]
pub(crate) struct HeldSecrets(Arc<Mutex<VecDeque<Entry>>>);

impl HeldSecrets {
    /// Keeps `secrets` for a later call of `op`, and returns the id that finds them.
    pub(crate) fn hold(&self, op: &Op, secrets: Map<String, Value>) -> Token {
        let id = Token::new();
        let mut entries = self.0.lock();
        if entries.len() == HELD_FORMS_MAX {
            entries.pop_front();
        }
        entries.push_back(Entry { id: id.clone(), operation: op.name(), secrets });
        id
    }

    /// Returns the arguments that were held under `id`.
    ///
    /// # Errors
    /// They were dropped, or held for another operation.
    pub(crate) fn find(&self, op: &Op, id: &str) -> Result<Map<String, Value>, Problem> {
        let entries = self.0.lock();
        let found =
            entries.iter().find(|entry| entry.id.as_str() == id && entry.operation == op.name());
        found.map(|entry| entry.secrets.clone()).ok_or_else(|| {
            Problem::invalid("the credentials of this form are no longer kept, so nothing was done")
                .next("fill in the form again")
        })
    }
}

impl fmt::Debug for HeldSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldSecrets").finish_non_exhaustive()
    }
}
