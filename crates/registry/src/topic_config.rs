//! Reads and sets a topic's schema subject and validation policy. The subject is set by an
//! administrator or by the topic's first producer.

use crate::Schemas;
use danube_broker_access::guard::Caller;
use danube_catalog::change::{
    AdoptSchemaSubject, ConfigureTopicSchema, SetValidationPolicy, other_subject,
};
use danube_catalog::{Catalog, Subject, Topic};
use danube_core::name::ProducerName;
use danube_core::{Fault, SubjectName, TopicName, ValidationPolicy};
use danube_keys::TokenClaims;
use danube_wire::proto::danube::schema_reference::VersionRef;
use danube_wire::proto::{danube_schema as proto, stream};

pub async fn configure(
    schemas: &Schemas,
    caller: Caller,
    request: proto::ConfigureTopicSchemaRequest,
) -> Result<proto::ConfigureTopicSchemaResponse, Fault> {
    let change = ConfigureTopicSchema {
        topic: TopicName::parse(&request.topic_name)?,
        subject: SubjectName::parse(&request.schema_subject)?,
        validation_policy: request.validation_policy.parse()?,
        enable_payload_validation: request.enable_payload_validation,
        by: caller.attribution(""),
    };
    let message = format!(
        "topic `{}`: schema subject `{}`, validation policy {}, payload validation {}",
        change.topic,
        change.subject,
        change.validation_policy,
        on_or_off(change.enable_payload_validation)
    );
    schemas.access.commit_and_wait_for(change, &caller).await?;
    tracing::info!("{message}");
    Ok(proto::ConfigureTopicSchemaResponse { success: true, message })
}

pub async fn set_policy(
    schemas: &Schemas,
    caller: Caller,
    request: proto::UpdateTopicValidationPolicyRequest,
) -> Result<proto::UpdateTopicValidationPolicyResponse, Fault> {
    let change = SetValidationPolicy {
        topic: TopicName::parse(&request.topic_name)?,
        validation_policy: request.validation_policy.parse()?,
        enable_payload_validation: request.enable_payload_validation,
        by: caller.attribution(""),
    };
    let message = format!(
        "topic `{}`: validation policy {}, payload validation {}",
        change.topic,
        change.validation_policy,
        on_or_off(change.enable_payload_validation)
    );
    schemas.catalog.commit_and_wait(change).await?;
    tracing::info!("{message}");
    Ok(proto::UpdateTopicValidationPolicyResponse { success: true, message })
}

fn on_or_off(flag: bool) -> &'static str {
    if flag { "on" } else { "off" }
}

pub async fn get(
    schemas: &Schemas,
    request: proto::GetTopicSchemaConfigRequest,
) -> Result<proto::GetTopicSchemaConfigResponse, Fault> {
    let name = TopicName::parse(&request.topic_name)?;
    let view = schemas.catalog.view();
    let partitions = schemas.catalog.partitions(&name)?;
    let (topic, subject) =
        first_with_subject(&view, &partitions).ok_or_else(|| no_subject(&name))?;
    Ok(proto::GetTopicSchemaConfigResponse {
        schema_subject: subject.to_owned(),
        validation_policy: topic.schema.validation_policy.to_string(),
        enable_payload_validation: topic.schema.enable_payload_validation,
        schema_id: view.subject(subject).map_or(0, |record| record.id.0),
    })
}

/// Returns the subject that a producer encodes the topic's messages with, or an empty one.
///
/// Unless the topic enforces it, only a caller that may [`get`] the settings learns the subject.
/// Other producers send messages without a schema there, and their consumers rely on that.
pub async fn get_for_producer(
    schemas: &Schemas,
    caller: Caller,
    request: stream::GetTopicSchemaRequest,
) -> Result<stream::GetTopicSchemaResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let view = schemas.catalog.view();
    let Some((topic, subject)) = first_with_subject(&view, &view.partitions(&name)) else {
        return Ok(stream::GetTopicSchemaResponse::default());
    };
    let is_enforced = topic.schema.validation_policy == ValidationPolicy::Enforce;
    if !is_enforced && !caller.may_manage_schema(&schemas.access, &view, &name) {
        return Ok(stream::GetTopicSchemaResponse::default());
    }
    Ok(stream::GetTopicSchemaResponse { subject: subject.to_owned(), is_enforced })
}

/// Returns the first of a topic's partitions that has a schema subject, with that subject.
fn first_with_subject<'a>(
    catalog: &'a Catalog,
    partitions: &[TopicName],
) -> Option<(&'a Topic, &'a str)> {
    let mut topics = partitions.iter().filter_map(|partition| catalog.topic(partition));
    topics.find_map(|topic| Some((topic, topic.schema_subject.as_deref()?)))
}

/// Returns the error for a request for the schema of a topic that has none.
pub fn no_subject(topic: &TopicName) -> Fault {
    Fault::not_found(format!(
        "topic `{topic}` has no schema subject; give it one with `topics configure-schema`"
    ))
}

/// Returns the schema subject of `topic`, if it has one that is registered.
pub fn describe<'a>(catalog: &'a Catalog, topic: &Topic) -> Option<&'a Subject> {
    catalog.subject(topic.schema_subject.as_deref()?)
}

/// The version of a schema subject that a producer requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedSchemaVersion {
    Latest,
    /// Exactly the given version.
    Pinned(u32),
    /// The latest version, which must be at least the given one.
    AtLeast(u32),
}

impl From<Option<VersionRef>> for RequestedSchemaVersion {
    fn from(wire: Option<VersionRef>) -> RequestedSchemaVersion {
        match wire {
            Some(VersionRef::PinnedVersion(version)) => RequestedSchemaVersion::Pinned(version),
            Some(VersionRef::MinVersion(version)) => RequestedSchemaVersion::AtLeast(version),
            Some(VersionRef::UseLatest(_)) | None => RequestedSchemaVersion::Latest,
        }
    }
}

/// The schema id and version resolved for a producer, which its messages carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedSchemaVersion {
    pub(crate) subject: SubjectName,
    pub schema_id: u64,
    pub version: u32,
}

/// Resolves the schema version that a producer of `topic` requests. Changes nothing, so a rejected
/// producer leaves no state behind; call [`adopt`] once the topic exists.
///
/// # Errors
/// `Precondition` if the subject or version is not registered, or the topic has another subject;
/// `Denied` if the caller may not use the subject.
pub fn choose(
    schemas: &Schemas,
    claims: Option<&TokenClaims>,
    topic: &TopicName,
    subject: &str,
    requested: RequestedSchemaVersion,
) -> Result<ResolvedSchemaVersion, Fault> {
    let subject = SubjectName::parse(subject)?;
    let view = schemas.catalog.view();
    let current_subject = view.topic(topic).and_then(|topic| topic.schema_subject.as_deref());
    if current_subject != Some(subject.as_str()) {
        schemas.access.authorize_subject(&view, claims, subject.as_str())?;
    }
    let record = view.subject(subject.as_str()).ok_or_else(|| {
        Fault::precondition(format!(
            "schema subject `{subject}` not found; register a version of it before the producer of \
             topic `{topic}`"
        ))
    })?;
    let (latest, _) = record.latest().expect("a visible subject has at least one version");
    let missing = |what: String| {
        Fault::precondition(format!(
            "schema subject `{subject}`: {what} not found; its latest version is {latest}"
        ))
    };
    let version = match requested {
        RequestedSchemaVersion::Pinned(version) if !record.versions.contains_key(&version) => {
            return Err(missing(format!("version {version}")));
        }
        RequestedSchemaVersion::AtLeast(version) if version > latest => {
            return Err(missing(format!("a version of at least {version}")));
        }
        RequestedSchemaVersion::Pinned(version) => version,
        RequestedSchemaVersion::Latest | RequestedSchemaVersion::AtLeast(_) => latest,
    };
    match current_subject {
        Some(other) if other != subject.as_str() => Err(other_subject(topic, &subject, other)),
        _ => Ok(ResolvedSchemaVersion { subject, schema_id: record.id.0, version }),
    }
}

/// Assigns the producer's schema subject to a topic that has none yet. Call it before responding to
/// the producer.
///
/// # Errors
/// As [`choose`], because another producer may have assigned a different subject first.
pub async fn adopt(
    schemas: &Schemas,
    topic: &TopicName,
    producer: &ProducerName,
    choice: &ResolvedSchemaVersion,
) -> Result<(), Fault> {
    let ResolvedSchemaVersion { subject, schema_id, version } = choice;
    let view = schemas.catalog.view();
    let current_subject = view.topic(topic).and_then(|topic| topic.schema_subject.as_deref());
    if current_subject == Some(subject.as_str()) {
        return Ok(());
    }
    let by = format!("producer {producer}");
    let change = AdoptSchemaSubject { topic: topic.clone(), subject: subject.clone(), by };
    schemas.catalog.commit_and_wait(change).await?;
    tracing::info!(
        %topic,
        %subject,
        schema_id,
        version,
        %producer,
        "assigned the first producer's schema subject to the topic"
    );
    Ok(())
}
