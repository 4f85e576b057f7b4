//! Validates published messages against their topic's schema.
//!
//! ```text
//! catalog ── set ──▶ TopicValidator ─┬─ no rules: accept every message
//!                                    └─ rules ─▶ check schema id and version
//!                                            └─▶ check payload, if enabled
//! ```
//!
//! Every transport calls [`TopicValidator::check`] before it passes a message to the topic actor.
//! Messages that the broker publishes itself, such as dead letters, are not validated.
//!
//! Invariant: once its schema is parsed, a valid message takes no lock and allocates nothing in
//! this module. The `warn` policy never rejects a message.

use super::Schemas;
use crate::cache::SchemaCache;
use arc_swap::{ArcSwapOption, Guard};
use danube_broker_telemetry::metrics::{SchemaViolationKind, TopicMetrics};
use danube_catalog::{self as catalog, Catalog, Subject};
use danube_core::{Fault, SchemaId, SubjectName, Tick, TopicName, ValidationPolicy};
use danube_schema::{PayloadLimits, Schema};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Minimum interval between two log warnings about invalid messages on one topic.
const WARN_INTERVAL_MS: u64 = 10_000;
/// Resource limits for validating one payload.
const PAYLOAD_LIMITS: PayloadLimits = PayloadLimits {
    work_max: 20_000_000,
    depth_max: 100,
    unpacked_len_max: 64 << 20,
    faults_max: 3,
};

/// The payload of a message with the schema id and version that it declares.
#[derive(Debug, Clone, Copy)]
pub struct TaggedPayload<'a> {
    pub schema_id: Option<u64>,
    pub schema_version: Option<u32>,
    pub payload: &'a [u8],
}

/// The schema validator of one loaded topic. Its rules can be replaced while messages are being
/// validated.
pub struct TopicValidator {
    topic: TopicName,
    /// `None` if the topic does not validate messages.
    rules: ArcSwapOption<ValidationRules>,
    metrics: Arc<TopicMetrics>,
    /// Time of the last logged warning in milliseconds, plus one; 0 if none was logged.
    warned_at: AtomicU64,
    unreported: AtomicU64,
}

/// A topic's validator with a fixed snapshot of its rules, for validating a batch of messages.
pub struct ValidatorSnapshot<'a> {
    validator: &'a TopicValidator,
    rules: Guard<Option<Arc<ValidationRules>>>,
}

impl ValidatorSnapshot<'_> {
    /// Validates one message against the snapshot's rules.
    ///
    /// # Errors
    /// As [`TopicValidator::check`].
    pub fn check(&self, schemas: &Schemas, message: TaggedPayload<'_>) -> Result<(), Fault> {
        let Some(rules) = self.rules.as_deref() else { return Ok(()) };
        self.validator.metrics.schema_validated(rules.policy);
        match rules.validate(schemas, message) {
            Ok(()) => Ok(()),
            Err(failure) => self.validator.handle_failure(schemas, rules, &failure),
        }
    }
}

/// The schema that a topic enforces, to check a message before it is sent to the topic's owner.
pub struct EnforcedSchema(ValidationRules);

impl EnforcedSchema {
    /// Returns `None` if `topic` refuses no message for its schema.
    pub fn of(schemas: &Schemas, catalog: &Catalog, topic: &catalog::Topic) -> Option<Self> {
        let rules = ValidationRules::of(schemas, catalog, topic)?;
        (rules.policy == ValidationPolicy::Enforce).then_some(EnforcedSchema(rules))
    }

    /// Returns the schema id and the latest version, if the subject is registered.
    pub fn latest_version(&self) -> Option<(u64, u32)> {
        self.0.latest_version()
    }

    /// Validates a message for `topic`.
    ///
    /// # Errors
    /// As [`TopicValidator::check`].
    pub fn check(
        &self,
        schemas: &Schemas,
        topic: &TopicName,
        message: TaggedPayload<'_>,
    ) -> Result<(), Fault> {
        self.0.validate(schemas, message).map_err(|failure| failure.fault(schemas, topic, &self.0))
    }
}

/// The schema validation settings of a topic.
struct ValidationRules {
    policy: ValidationPolicy,
    /// Whether payloads are validated in addition to the schema id and version.
    payload: bool,
    subject: String,
    /// `None` if the topic's schema subject is not registered.
    validator: Option<Arc<SubjectValidator>>,
}

/// The versions and parsed schemas of a subject, shared by the validators of all topics that use
/// it.
pub(crate) struct SubjectValidator {
    id: SchemaId,
    name: SubjectName,
    revision: u64,
    /// The subject's versions, sorted by version number.
    versions: Box<[Version]>,
}

struct Version {
    number: u32,
    /// The parsed schema, loaded when the first payload needs it.
    schema: OnceLock<Result<Arc<Schema>, Fault>>,
}

/// The reason why a message fails schema validation.
enum ValidationFailure {
    /// The topic's subject is not registered.
    NoSubject,
    NoId,
    OtherId(u64),
    NoVersion(u32),
    Payload(String),
    /// The broker could not load the schema; the message is not at fault.
    Schema(Fault),
}

impl TopicValidator {
    /// Creates the validator of `topic`. It accepts every message until
    /// [`set`](TopicValidator::set) is called.
    pub fn new(topic: &TopicName, metrics: &Arc<TopicMetrics>) -> TopicValidator {
        TopicValidator {
            topic: topic.clone(),
            rules: ArcSwapOption::empty(),
            metrics: Arc::clone(metrics),
            warned_at: AtomicU64::new(0),
            unreported: AtomicU64::new(0),
        }
    }

    /// Replaces the validation rules with the topic's settings in `catalog`.
    pub fn set(&self, schemas: &Schemas, catalog: &Catalog, topic: &catalog::Topic) {
        self.rules.store(ValidationRules::of(schemas, catalog, topic).map(Arc::new));
    }

    /// Validates a message against its topic's schema.
    ///
    /// # Errors
    /// `Invalid` if the message fails validation under the `enforce` policy.
    pub fn check(&self, schemas: &Schemas, message: TaggedPayload<'_>) -> Result<(), Fault> {
        self.snapshot().check(schemas, message)
    }

    /// Returns the schema id and the latest version of the subject that the topic enforces, if any.
    pub fn enforced_version(&self) -> Option<(u64, u32)> {
        let rules = self.rules.load();
        let rules = rules.as_deref().filter(|rules| rules.policy == ValidationPolicy::Enforce)?;
        rules.latest_version()
    }

    /// Takes a snapshot of the current rules, to validate a batch of messages consistently.
    pub fn snapshot(&self) -> ValidatorSnapshot<'_> {
        ValidatorSnapshot { validator: self, rules: self.rules.load() }
    }

    /// Counts an invalid message, then rejects it under `enforce` or logs a rate-limited warning
    /// under `warn`.
    #[cold]
    fn handle_failure(
        &self,
        schemas: &Schemas,
        rules: &ValidationRules,
        failure: &ValidationFailure,
    ) -> Result<(), Fault> {
        self.metrics.schema_violation(failure.kind());
        if rules.policy == ValidationPolicy::Enforce {
            return Err(failure.fault(schemas, &self.topic, rules));
        }
        if let Some(count) = self.count_for_warning(schemas.clock.now()) {
            let fault = failure.fault(schemas, &self.topic, rules);
            tracing::warn!(
                topic = %self.topic, policy = %rules.policy, count, "{fault}; accepted anyway"
            );
        }
        Ok(())
    }

    /// Counts an invalid message. If a warning is due, returns the number of invalid messages since
    /// the last one.
    fn count_for_warning(&self, now: Tick) -> Option<u64> {
        self.unreported.fetch_add(1, Ordering::Relaxed);
        let before = self.warned_at.load(Ordering::Relaxed);
        if before != 0 && now.0 < (before - 1).saturating_add(WARN_INTERVAL_MS) {
            return None;
        }
        let stamp = now.0.saturating_add(1);
        self.warned_at
            .compare_exchange(before, stamp, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
            .then(|| self.unreported.swap(0, Ordering::Relaxed))
    }
}

impl ValidationRules {
    fn of(schemas: &Schemas, catalog: &Catalog, topic: &catalog::Topic) -> Option<ValidationRules> {
        let policy = topic.schema.validation_policy;
        let subject = topic.schema_subject.as_ref().filter(|_| policy != ValidationPolicy::None)?;
        Some(ValidationRules {
            policy,
            payload: topic.schema.enable_payload_validation,
            subject: subject.clone(),
            validator: schemas.subject_validator(catalog, subject),
        })
    }

    fn latest_version(&self) -> Option<(u64, u32)> {
        let subject = self.validator.as_deref()?;
        Some((subject.id.0, subject.versions.last()?.number))
    }

    fn validate(
        &self,
        schemas: &Schemas,
        message: TaggedPayload<'_>,
    ) -> Result<(), ValidationFailure> {
        let validator = self.validator.as_deref().ok_or(ValidationFailure::NoSubject)?;
        let id = message.schema_id.ok_or(ValidationFailure::NoId)?;
        if id != validator.id.0 {
            return Err(ValidationFailure::OtherId(id));
        }
        let version = match message.schema_version {
            Some(number) => validator
                .versions
                .binary_search_by_key(&number, |version| version.number)
                .map(|at| &validator.versions[at])
                .map_err(|_| ValidationFailure::NoVersion(number))?,
            // The version is optional in the protocol and defaults to the latest.
            None => validator.versions.last().ok_or(ValidationFailure::NoSubject)?,
        };
        if !self.payload {
            return Ok(());
        }
        let schema = version.schema.get_or_init(|| validator.parse(schemas, version.number));
        let schema = schema.as_ref().map_err(|fault| ValidationFailure::Schema(fault.clone()))?;
        schema.validate(message.payload, &PAYLOAD_LIMITS).map_err(|faults| {
            let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
            ValidationFailure::Payload(format!("version {}: {}", version.number, faults.join("; ")))
        })
    }
}

impl SubjectValidator {
    /// Builds a subject's validator, reusing the parsed schemas of `before`, its validator at an
    /// earlier revision.
    pub(crate) fn new(
        name: SubjectName,
        subject: &Subject,
        before: Option<&SubjectValidator>,
    ) -> SubjectValidator {
        let parsed = |number: u32| {
            let before = before?;
            let at =
                before.versions.binary_search_by_key(&number, |version| version.number).ok()?;
            before.versions[at].schema.get().cloned()
        };
        let version = |number: u32| {
            let schema = parsed(number).map_or_else(OnceLock::new, OnceLock::from);
            Version { number, schema }
        };
        SubjectValidator {
            id: subject.id,
            name,
            revision: subject.revision,
            versions: subject.versions.keys().copied().map(version).collect(),
        }
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    fn parse(&self, schemas: &Schemas, version: u32) -> Result<Arc<Schema>, Fault> {
        let view = schemas.catalog.view();
        let compiled: &SchemaCache = &schemas.compiled;
        let (name, subject) = view.subject_by_id(self.id).ok_or_else(|| {
            Fault::not_found(format!("schema subject `{}` was deleted meanwhile", self.name))
        })?;
        compiled.get(&view, name.as_str(), subject, version)
    }
}

impl ValidationFailure {
    /// Returns the metric label for this validation failure.
    fn kind(&self) -> SchemaViolationKind {
        match self {
            ValidationFailure::NoId => SchemaViolationKind::MissingSchemaId,
            ValidationFailure::OtherId(_) => SchemaViolationKind::SubjectMismatch,
            ValidationFailure::NoVersion(_) => SchemaViolationKind::UnknownVersion,
            ValidationFailure::Payload(_) => SchemaViolationKind::PayloadInvalid,
            ValidationFailure::NoSubject => SchemaViolationKind::UnknownSubject,
            ValidationFailure::Schema(_) => SchemaViolationKind::SchemaUnusable,
        }
    }

    fn fault(&self, schemas: &Schemas, topic: &TopicName, rules: &ValidationRules) -> Fault {
        let subject = &rules.subject;
        let why = match self {
            ValidationFailure::NoSubject => {
                format!("its schema subject `{subject}` is not registered; register it first")
            }
            ValidationFailure::NoId => format!(
                "the message has no schema_id and the topic requires schema subject `{subject}`; \
                 create the producer with a schema reference to it"
            ),
            // The id may be that of another tenant's subject.
            ValidationFailure::OtherId(id) if schemas.access.security().tokens.is_some() => {
                format!(
                    "the message has schema_id {id}, but the topic requires schema subject \
                     `{subject}`"
                )
            }
            ValidationFailure::OtherId(id) => {
                let view = schemas.catalog.view();
                match view.subject_by_id(SchemaId(*id)) {
                    Some((other, _)) => format!(
                        "the message has schema_id {id}, which is subject `{other}`, but the \
                         topic requires `{subject}`"
                    ),
                    None => format!(
                        "the message has schema_id {id}, which is not registered; the topic \
                         requires `{subject}`"
                    ),
                }
            }
            ValidationFailure::NoVersion(version) => format!(
                "schema subject `{subject}` has no version {version}; was it deleted? Create the \
                 producer again to get the latest"
            ),
            ValidationFailure::Payload(why) => {
                format!("the payload does not match schema subject `{subject}`, {why}")
            }
            ValidationFailure::Schema(fault) => {
                return fault.reworded(format!("message for topic `{topic}`: {fault}"));
            }
        };
        Fault::invalid(format!("message for topic `{topic}` failed schema validation: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_broker_telemetry::metrics::Metrics;
    use danube_broker_telemetry::metrics::MetricsOptions;

    #[test]
    fn warnings_are_rate_limited_and_report_a_count() {
        let warned_at = AtomicU64::new(0);
        let unreported = AtomicU64::new(0);
        let validator = TopicValidator {
            topic: TopicName::parse("/default/t").expect("well formed"),
            rules: ArcSwapOption::empty(),
            metrics: Metrics::new(&MetricsOptions::default())
                .topic(&TopicName::parse("/default/t").expect("well formed")),
            warned_at,
            unreported,
        };
        assert_eq!(validator.count_for_warning(Tick(0)), Some(1));
        assert_eq!(validator.count_for_warning(Tick(1)), None);
        assert_eq!(validator.count_for_warning(Tick(WARN_INTERVAL_MS - 1)), None);
        assert_eq!(validator.count_for_warning(Tick(WARN_INTERVAL_MS)), Some(3));
        assert_eq!(validator.count_for_warning(Tick(WARN_INTERVAL_MS + 1)), None);
    }
}
