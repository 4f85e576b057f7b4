//! Decodes a consumer's messages, each with the schema version that it names and the consumer's
//! reader version.

use crate::error::Error;
use crate::schema::{self, Schema};
use crate::stream::cluster::ClusterConnections;
use crate::stream::consumer::Message;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of subjects for which a consumer remembers its latest version. Beyond it, one is
/// forgotten and looked up again.
const LATEST_VERSIONS_MAX: usize = 4_096;

/// The version of a message's schema subject that a consumer reads the message as. See
/// [`ConsumerBuilder::reader_version`](crate::ConsumerBuilder::reader_version).
///
/// ```
/// use danube_sdk::ReaderVersion;
///
/// assert_eq!(ReaderVersion::from(2), ReaderVersion::Number(2));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReaderVersion {
    /// The version with this number.
    Number(u32),
    /// The version that is the latest when the consumer decodes its first message of the subject.
    Latest,
}

impl From<u32> for ReaderVersion {
    fn from(number: u32) -> ReaderVersion {
        ReaderVersion::Number(number)
    }
}

#[derive(Debug)]
pub(crate) struct PayloadReader {
    cluster: Arc<ClusterConnections>,
    version: Option<ReaderVersion>,
    /// The version that [`ReaderVersion::Latest`] stands for, by schema id.
    latest: Mutex<BTreeMap<u64, u32>>,
}

impl PayloadReader {
    pub(crate) fn new(
        cluster: Arc<ClusterConnections>,
        version: Option<ReaderVersion>,
    ) -> PayloadReader {
        PayloadReader { cluster, version, latest: Mutex::default() }
    }

    /// Returns the schema version that `message` was written with.
    pub(crate) async fn schema_of(&self, message: &Message) -> Result<Option<Arc<Schema>>, Error> {
        match message.schema_id().zip(message.schema_version()) {
            Some((id, version)) => self.cluster.schema(id, version).await.map(Some),
            None => Ok(None),
        }
    }

    /// Decodes `message`. `writer` is the result of [`PayloadReader::schema_of`].
    pub(crate) async fn decode<T: DeserializeOwned>(
        &self,
        message: &Message,
        writer: Option<&Schema>,
    ) -> Result<T, Error> {
        let (Some(writer), Some(version)) = (writer, self.version) else {
            return schema::read(message.topic(), writer, &message.payload());
        };
        let reader = self.reader_schema(writer.id(), version).await?;
        let mut value = schema::read_from(message.topic(), &reader, writer, &message.payload());
        if let Err(Error::Payload { why, .. }) = &mut value
            && version == ReaderVersion::Latest
            && writer.version() > reader.version()
        {
            *why = format!(
                "{why}; `ReaderVersion::Latest` was fixed at version {} when this consumer started \
                 to read, and a restart takes the newer version",
                reader.version()
            );
        }
        value
    }

    async fn reader_schema(&self, id: u64, version: ReaderVersion) -> Result<Arc<Schema>, Error> {
        let number = match version {
            ReaderVersion::Number(number) => number,
            ReaderVersion::Latest => self.latest_version(id).await?,
        };
        self.cluster.schema(id, number).await
    }

    async fn latest_version(&self, id: u64) -> Result<u32, Error> {
        if let Some(version) = self.latest.lock().get(&id) {
            return Ok(*version);
        }
        let found = self.cluster.latest_schema(id).await?.version();
        let mut latest = self.latest.lock();
        if latest.len() >= LATEST_VERSIONS_MAX {
            latest.pop_first();
        }
        // Of several concurrent lookups, the first to finish decides.
        Ok(*latest.entry(id).or_insert(found))
    }
}
