//! The cluster's schemas, cached on disk so that payloads can be validated while disconnected.
//!
//! New messages must match the latest schema version. Earlier versions are kept so that messages
//! accepted under one of them can still be forwarded with that version's number.

mod file;

use crate::backoff::Backoff;
use crate::last_error::LastError;
use crate::link::{BrokerStream, Link, edge_request};
use crate::options::EdgeOptions;
use crate::random::random;
use arc_swap::ArcSwap;
use danube_core::Fault;
use danube_schema::{PayloadLimits, Schema, SchemaType};
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::schemas_client::SchemasClient;
use danube_wire::proto::stream::{GetSchemaRequest, GetSchemaResponse};
use danube_wire::status::from_status;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tonic::Code;

/// Maximum number of cached schema versions for one subject.
const VERSIONS_MAX: usize = 8;

struct Version {
    source: GetSchemaResponse,
    /// The parsed schema, or `None` if this release cannot parse the definition. In that case the
    /// edge skips validation, and only the cluster validates payloads.
    schema: Option<Schema>,
}

/// The cached schema versions of one subject, latest first.
type Versions = Vec<Arc<Version>>;

impl Version {
    fn parse(source: GetSchemaResponse) -> Arc<Version> {
        let references: BTreeMap<String, Vec<u8>> =
            source.references.iter().map(|(name, text)| (name.clone(), text.to_vec())).collect();
        let kind = source.schema_type.parse::<SchemaType>().ok();
        let schema =
            kind.and_then(|kind| Schema::parse_stored(kind, &source.definition, &references).ok());
        Arc::new(Version { source, schema })
    }

    fn tag(&self) -> (u64, u32) {
        (self.source.schema_id, self.source.version)
    }

    fn check(&self, payload: &[u8]) -> Result<(), Fault> {
        let Some(schema) = &self.schema else { return Ok(()) };
        let limits = PayloadLimits { faults_max: 3, ..PayloadLimits::default() };
        schema.validate(payload, &limits).map_err(|faults| {
            let GetSchemaResponse { subject, version, .. } = &self.source;
            let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
            Fault::invalid(format!(
                "the payload does not match schema subject `{subject}`, version {version}: {}",
                faults.join("; ")
            ))
        })
    }
}

/// Chooses the schema id and version with which a message is forwarded.
pub(crate) struct Tagger {
    latest: Option<(u64, u32)>,
    /// The cached schema versions that a payload is matched against, latest first. With fewer than
    /// two, every message is tagged with `latest`.
    versions: Arc<Versions>,
}

impl Tagger {
    /// Returns the schema id and version for a payload: the newest cached version that it matches,
    /// or else the latest.
    pub(crate) fn tag(&self, payload: &[u8]) -> Option<(u64, u32)> {
        let has_choice = self.versions.len() > 1;
        let matching =
            self.versions.iter().find(|version| has_choice && version.check(payload).is_ok());
        matching.map(|version| version.tag()).or(self.latest)
    }
}

pub(crate) struct SchemaCache {
    dir: PathBuf,
    refresh: Duration,
    subjects: BTreeMap<String, ArcSwap<Versions>>,
    is_saved: AtomicBool,
    changed: Notify,
    pub(crate) error: LastError,
}

impl SchemaCache {
    /// Loads the schema cache from `data_dir`. An unreadable cache file is treated as empty.
    pub(crate) fn load(options: &EdgeOptions, data_dir: &Path) -> SchemaCache {
        let dir = data_dir.join("edge");
        let stored = file::read(&dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the edge's schema cache; it will be fetched again");
            Vec::new()
        });
        let versions = |subject: &String| {
            let own = stored.iter().filter(|source| source.subject == *subject);
            (subject.clone(), ArcSwap::from_pointee(own.cloned().map(Version::parse).collect()))
        };
        SchemaCache {
            dir,
            refresh: options.schema_refresh,
            subjects: options.subjects.values().map(versions).collect(),
            is_saved: AtomicBool::new(true),
            changed: Notify::new(),
            error: LastError::default(),
        }
    }

    pub(crate) fn check(&self, subject: &str, payload: &[u8]) -> Result<(), Fault> {
        let Some(versions) = self.subjects.get(subject) else { return Ok(()) };
        versions.load().first().map_or(Ok(()), |latest| latest.check(payload))
    }

    /// Returns the [`Tagger`] that chooses each message's schema version, for a producer that was
    /// opened with the schema id and version `latest`.
    pub(crate) fn tagger(&self, subject: Option<&str>, latest: Option<(u64, u32)>) -> Tagger {
        let cached = subject.and_then(|subject| self.subjects.get(subject)).map(ArcSwap::load_full);
        let current = cached.filter(|all| all.iter().any(|version| Some(version.tag()) == latest));
        Tagger { latest, versions: current.unwrap_or_default() }
    }

    /// Fetches the schema of `subject` from the cluster now, unless the newest cached schema id and
    /// version equal `latest`.
    pub(crate) async fn catch_up(
        &self,
        stream: &BrokerStream,
        subject: &str,
        latest: (u64, u32),
    ) -> Result<(), Fault> {
        let cached = self.subjects[subject].load().first().map(|version| version.tag());
        if cached != Some(latest) {
            self.fetch(stream, subject).await?;
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Fetches the schemas from the cluster and saves them to disk, after each reconnect and at the
    /// refresh interval.
    pub(crate) async fn run(&self, link: &Link) {
        let mut backoff = Backoff::default();
        loop {
            let stream = link.connected().await;
            let mut failure = None;
            for subject in self.subjects.keys() {
                if let Err(fault) = self.fetch(&stream, subject).await {
                    failure = Some(format!("cannot fetch schema subject `{subject}`: {fault}"));
                }
            }
            if let Err(error) = self.save().await {
                failure = Some(format!("cannot write to `{}`: {error}", self.dir.display()));
            }
            let pause = match failure {
                Some(error) => {
                    self.error.set(error);
                    backoff.pause(random())
                }
                None => {
                    self.error.clear();
                    backoff.reset();
                    self.refresh
                }
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.changed.notified() => {}
                _ = stream.ended() => {}
            }
        }
    }

    async fn fetch(&self, stream: &BrokerStream, subject: &str) -> Result<(), Fault> {
        let versions = &self.subjects[subject];
        let mut client =
            SchemasClient::new(stream.channel.clone()).max_decoding_message_size(REQUEST_LEN_MAX);
        let request =
            GetSchemaRequest { which: Some(Which::Subject(subject.into())), version: None };
        let response = tokio::select! {
            response = client.get_schema(edge_request(request)) => response,
            fault = stream.ended() => return Err(fault),
        };
        let source = match response {
            Ok(response) => response.into_inner(),
            Err(status) => {
                if status.code() == Code::NotFound && !versions.swap(Arc::default()).is_empty() {
                    self.is_saved.store(false, Relaxed);
                }
                return Err(from_status(&status));
            }
        };
        let before = versions.load_full();
        if before.first().is_none_or(|latest| latest.source != source) {
            let parsed = spawn_blocking(move || Version::parse(source)).await;
            let latest = parsed.map_err(|error| Fault::internal(error.to_string()))?;
            versions.store(Arc::new(with_latest(&before, latest)));
            self.is_saved.store(false, Relaxed);
        }
        Ok(())
    }

    async fn save(&self) -> std::io::Result<()> {
        if self.is_saved.swap(true, Relaxed) {
            return Ok(());
        }
        let dir = self.dir.clone();
        let mut sources = Vec::new();
        for versions in self.subjects.values() {
            sources.extend(versions.load().iter().map(|version| version.source.clone()));
        }
        let written = spawn_blocking(move || file::write(&dir, &sources)).await?;
        written.inspect_err(|_| self.is_saved.store(false, Relaxed))
    }
}

/// Returns a new list of versions: `latest`, followed by the older versions of the same schema in
/// `before`.
fn with_latest(before: &Versions, latest: Arc<Version>) -> Versions {
    let (id, number) = latest.tag();
    let earlier = before.iter().filter(|version| ((id, 0)..(id, number)).contains(&version.tag()));
    [latest].into_iter().chain(earlier.cloned()).take(VERSIONS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(schema_id: u64, version: u32, kind: &str) -> Arc<Version> {
        Version::parse(GetSchemaResponse {
            schema_id,
            version,
            schema_type: "json_schema".into(),
            definition: format!(r#"{{"type":"{kind}"}}"#).into_bytes().into(),
            ..GetSchemaResponse::default()
        })
    }

    #[test]
    fn a_payload_is_tagged_with_the_newest_version_that_it_matches() {
        let versions = with_latest(&vec![version(7, 1, "number")], version(7, 2, "integer"));
        assert_eq!(with_latest(&versions, version(8, 3, "null")).len(), 1, "a new subject");
        let tagger = Tagger { latest: Some((7, 2)), versions: Arc::new(versions) };
        let tags = ["1", "1.5", "[]"].map(|payload| tagger.tag(payload.as_bytes()));
        assert_eq!(tags, [(7, 2), (7, 1), (7, 2)].map(Some));
    }
}
