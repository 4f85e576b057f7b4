//! The registry's in-memory state: parsed schemas, validators by subject, and the limit on
//! concurrent compatibility checks.

pub(crate) mod validator;

use crate::cache::SchemaCache;
use danube_broker_access::AccessControl;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_core::{Fault, SchemaId, SubjectName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;
use validator::SubjectValidator;

/// Maximum number of concurrent schema checks. They are CPU-bound and must leave cores for message
/// traffic.
const CHECKS_MAX: usize = 2;
/// Maximum number of schema checks that are queued or running.
const CHECKS_WAITING_MAX: usize = 256;

/// A broker's in-memory schema registry state: parsed schemas and validators by subject.
pub struct Schemas {
    pub(crate) catalog: CatalogClient,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) clock: Clock,
    pub(crate) compiled: Arc<SchemaCache>,
    subjects: Mutex<HashMap<SchemaId, Weak<SubjectValidator>>>,
    running: Semaphore,
    waiting: Semaphore,
}

impl Schemas {
    pub fn new(catalog: CatalogClient, access: Arc<AccessControl>, clock: Clock) -> Schemas {
        Schemas {
            catalog,
            access,
            clock,
            compiled: Arc::default(),
            subjects: Mutex::default(),
            running: Semaphore::new(CHECKS_MAX),
            waiting: Semaphore::new(CHECKS_WAITING_MAX),
        }
    }

    /// Runs CPU-bound schema work on a blocking thread, with limited concurrency.
    ///
    /// # Errors
    /// The error of `work`, or `Exhausted` if the queue is full.
    pub(crate) async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SchemaCache) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let _queue_permit = self.waiting.try_acquire().map_err(|_| {
            Fault::exhausted(format!(
                "too many schema checks: {CHECKS_WAITING_MAX} are already queued"
            ))
        })?;
        let _run_permit = self.running.acquire().await.expect("the semaphore is never closed");
        let compiled = Arc::clone(&self.compiled);
        let done = tokio::task::spawn_blocking(move || work(&compiled)).await;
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
