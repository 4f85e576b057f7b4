//! The `edge.*` settings, and the loading of the token and CA files that they name.

use danube_core::{Fault, NamespaceName, Secret, TopicName};
use danube_schema::utf16_to_utf8;
use danube_wire::connect::{Connector, Credentials, Token};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The HTTP/2 keep-alive interval. It is long because such a ping queues behind messages on a slow
/// link, and has a fixed timeout. Streams send their own pings, so this one only closes abandoned
/// connections.
const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// Timeout for connecting to a broker and starting a stream.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// What happens when the backlog reaches [`EdgeOptions::max_bytes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WhenFull {
    /// Publishes to the forwarded topics fail, on every protocol.
    #[default]
    Refuse,
    /// The oldest messages are counted as dropped, and never forwarded.
    DropOldest,
}

/// The settings of an edge broker, which stores messages locally and forwards them to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EdgeOptions {
    /// The edge's name, and the namespace that it forwards.
    pub name: NamespaceName,
    pub cluster_url: String,
    pub token: Option<Secret>,
    /// A file with the token that authenticates the edge to the cluster. The edge reconnects when
    /// the file's content changes. Ignored if `token` is set.
    pub token_file: Option<PathBuf>,
    /// A file with the CA certificates for the cluster. It is read again for each connection.
    pub ca_file: Option<PathBuf>,
    /// Maximum size of the backlog in stored bytes, summed over all forwarded topics.
    pub max_bytes: u64,
    pub when_full: WhenFull,
    /// Maximum rate, in bytes of encoded messages per second, at which the edge sends to the
    /// cluster. 0 means no limit.
    pub max_bytes_per_second: u64,
    /// The cluster's schema subject for each topic that has one.
    pub subjects: BTreeMap<TopicName, String>,
    /// How often the cached schemas are fetched again.
    pub schema_refresh: Duration,
}

impl EdgeOptions {
    pub const DEFAULT_MAX_BYTES: u64 = 10 << 30;

    /// Returns the default settings.
    pub fn new(name: NamespaceName, cluster_url: String) -> EdgeOptions {
        EdgeOptions {
            name,
            cluster_url,
            token: None,
            token_file: None,
            ca_file: None,
            max_bytes: EdgeOptions::DEFAULT_MAX_BYTES,
            when_full: WhenFull::default(),
            max_bytes_per_second: 0,
            subjects: BTreeMap::new(),
            schema_refresh: Duration::from_secs(30),
        }
    }

    /// Validates the settings and the files that they name, without connecting.
    ///
    /// # Errors
    /// `Invalid`, naming the configuration key at fault.
    pub fn check(&self) -> Result<(), Fault> {
        if self.max_bytes == 0 {
            return Err(Fault::invalid(
                "edge.max_bytes is 0, so no message could wait; set a size",
            ));
        }
        let producer = danube_core::edge::producer_name(&self.name, 0);
        danube_core::ProducerName::parse(&producer).map_err(|fault| {
            Fault::invalid(format!("edge.edge_name is too long for a producer name: {fault}"))
        })?;
        let connector = self.connector()?;
        if self.ca_file.is_some() {
            let checked = connector.credentials.check();
            checked.map_err(|error| Fault::invalid(format!("edge.ca_file: {error}")))?;
        }
        let checked = connector.check(&self.cluster_url);
        checked.map_err(|error| Fault::invalid(format!("edge.cluster_url: {error}")))
    }

    pub(crate) fn read_token(&self) -> Result<Option<String>, Fault> {
        match (&self.token, &self.token_file) {
            (Some(token), _) => Ok(Some(token.expose().to_owned())),
            (None, Some(path)) => read_text("edge.token_file", path).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Returns a connector with the current token and CA certificates, read from their files.
    pub(crate) fn connector(&self) -> Result<Connector, Fault> {
        let ca = self.ca_file.as_ref().map(|path| read_text("edge.ca_file", path)).transpose()?;
        let credentials = Credentials {
            ca: ca.map(String::into_bytes),
            token: self.read_token()?.map(Token::fixed),
            ..Credentials::default()
        };
        Ok(Connector {
            client: "danube-edge",
            credentials: credentials.beyond(&self.cluster_url),
            connect_timeout: CONNECT_TIMEOUT,
            keep_alive: HTTP2_PING_INTERVAL,
            ..Connector::default()
        })
    }
}

/// Reads a file in UTF-8 or UTF-16, without its byte order mark and surrounding white space.
fn read_text(key: &str, path: &Path) -> Result<String, Fault> {
    let invalid = |why: &str| Fault::invalid(format!("{key} `{}`: {why}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| invalid(&error.to_string()))?;
    let bytes = utf16_to_utf8(bytes);
    match String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').trim() {
        "" => Err(invalid("the file is empty")),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_may_come_from_windows() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"a.b\n"[..], b"\xef\xbb\xbfa.b\r\n", b"\xff\xfea\0.\0b\0\r\0\n\0"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(read_text("key", file.path()).unwrap(), "a.b");
        }
    }

    #[test]
    fn an_invalid_setting_is_named() {
        let name = |text: &str| NamespaceName::parse(text).unwrap();
        let valid = || EdgeOptions::new(name("e"), "http://127.0.0.1:1".into());
        assert_eq!(valid().check(), Ok(()));
        let [empty, text] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        std::fs::write(text.path(), "no certificate").unwrap();
        for (key, options) in [
            ("edge.max_bytes", EdgeOptions { max_bytes: 0, ..valid() }),
            ("edge.edge_name", EdgeOptions { name: name(&"e".repeat(234)), ..valid() }),
            ("edge.cluster_url", EdgeOptions { cluster_url: "ftp://127.0.0.1".into(), ..valid() }),
            ("edge.token_file", EdgeOptions { token_file: Some(empty.path().into()), ..valid() }),
            ("edge.ca_file", EdgeOptions { ca_file: Some(text.path().into()), ..valid() }),
        ] {
            assert!(options.check().unwrap_err().message.starts_with(key), "{key}");
        }
    }
}
