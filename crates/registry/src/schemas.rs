//! The registry's in-memory state: parsed schemas, validators by subject, and the limit on
//! concurrent compatibility checks.

pub(crate) mod gate;

use crate::compiled::Compiled;
use danube_broker_access::AccessControl;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_core::{Fault, SchemaId, SubjectName};
use gate::SubjectGate;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

/// Checks that run at a time: they are pure work, and the cores are for messages.
const CHECKS_MAX: usize = 2;
/// Checks that may wait for their turn.
const CHECKS_WAITING_MAX: usize = 256;

/// What a broker keeps for the registry besides the catalog: parsed schemas, and gates by subject.
pub struct Schemas {
    pub(crate) catalog: CatalogClient,
    pub(crate) access: Arc<AccessControl>,
    clock: Clock,
    pub(crate) compiled: Arc<Compiled>,
    subjects: Mutex<HashMap<SchemaId, Weak<SubjectGate>>>,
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

    /// Does pure work on a thread that may take its time.
    ///
    /// # Errors
    /// That of the work; `Exhausted` when too much waits.
    pub(crate) async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Compiled) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let _place = self.waiting.try_acquire().map_err(|_| {
            Fault::exhausted(format!("{CHECKS_WAITING_MAX} schema checks wait for their turn"))
        })?;
        let _turn = self.running.acquire().await.expect("it is never closed");
        let compiled = Arc::clone(&self.compiled);
        let done = tokio::task::spawn_blocking(move || work(&compiled)).await;
        done.unwrap_or_else(|error| {
            Err(Fault::internal(format!("a schema check did not come to its end: {error}")))
        })
    }

    /// What the gates of all topics of a subject share.
    fn subject_gate(&self, catalog: &Catalog, name: &str) -> Option<Arc<SubjectGate>> {
        let subject = catalog.subject(name)?;
        let name = SubjectName::parse(name).ok()?;
        let mut subjects = self.subjects.lock();
        let known = subjects.get(&subject.id).and_then(Weak::upgrade);
        if let Some(known) = &known
            && known.revision() == subject.revision
        {
            return Some(Arc::clone(known));
        }
        subjects.retain(|_, gate| gate.strong_count() > 0);
        let fresh = Arc::new(SubjectGate::new(name, subject, known.as_deref()));
        subjects.insert(subject.id, Arc::downgrade(&fresh));
        Some(fresh)
    }
}
