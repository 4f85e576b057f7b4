//! The registry's in-memory state: parsed schemas, validators by subject, and the limit on
//! concurrent compatibility checks.

pub(crate) mod validator;

use crate::cache::SchemaCache;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::{Holder, Resource, Turns};
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_core::{Fault, SchemaId, SubjectName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use validator::SubjectValidator;

/// Number of schema checks that run at a time. They are CPU-bound and must leave cores for message
/// traffic.
const CONCURRENT_CHECKS: usize = 2;

/// A broker's in-memory schema registry state: parsed schemas and validators by subject.
pub struct Schemas {
    pub(crate) catalog: CatalogClient,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) clock: Clock,
    pub(crate) compiled: Arc<SchemaCache>,
    subjects: Mutex<HashMap<SchemaId, Weak<SubjectValidator>>>,
    turns: Turns<Holder>,
}

impl Schemas {
    pub fn new(catalog: CatalogClient, access: Arc<AccessControl>, clock: Clock) -> Schemas {
        Schemas {
            catalog,
            access,
            clock,
            compiled: Arc::default(),
            subjects: Mutex::default(),
            turns: Turns::new(CONCURRENT_CHECKS),
        }
    }

    /// Runs CPU-bound schema work on a blocking thread, with limited concurrency.
    ///
    /// # Errors
    /// The error of `work`, or `Exhausted` if the caller has its share of the queue, or `Retry` if
    /// its token is revoked while it waits.
    pub(crate) async fn work<T: Send + 'static>(
        &self,
        caller: &Caller,
        work: impl FnOnce(&SchemaCache) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let holder = caller.holder();
        let place = self.access.shares().try_take(Resource::SchemaChecks, &holder, 1)?;
        let auth = caller.clone().into_stream_authorization();
        let turn = tokio::select! {
            biased;
            turn = self.turns.wait(holder) => turn,
            fault = auth.ended(&self.access) => return Err(fault),
        };
        let compiled = Arc::clone(&self.compiled);
        let done = tokio::task::spawn_blocking(move || {
            // The schema check goes on if the request is cancelled, so its thread holds the
            // concurrency permits.
            let _permits = (place, turn);
            work(&compiled)
        });
        let done = done.await;
        done.unwrap_or_else(|error| {
            Err(Fault::internal(format!("a schema check did not complete: {error}")))
        })
    }

    /// Returns the validator shared by all topics of the subject `name`, rebuilding it if the
    /// subject has changed.
    fn subject_validator(&self, catalog: &Catalog, name: &str) -> Option<Arc<SubjectValidator>> {
        let subject = catalog.subject(name)?;
        let name = SubjectName::parse(name).ok()?;
        let mut subjects = self.subjects.lock();
        let cached = subjects.get(&subject.id).and_then(Weak::upgrade);
        if let Some(cached) = &cached
            && cached.revision() == subject.revision
        {
            return Some(Arc::clone(cached));
        }
        subjects.retain(|_, validator| validator.strong_count() > 0);
        let fresh = Arc::new(SubjectValidator::new(name, subject, cached.as_deref()));
        subjects.insert(subject.id, Arc::downgrade(&fresh));
        Some(fresh)
    }
}
