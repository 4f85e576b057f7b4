//! A short-lived broker on free loopback ports, whose data directory is removed on drop.

use crate::failure::Failure;
use danube_broker::{Addresses, Broker, BrokerOptions};
use std::path::{Path, PathBuf};

/// An in-process broker with a temporary data directory.
pub struct TemporaryBroker {
    broker: Broker,
    dir: TemporaryDir,
}

impl TemporaryBroker {
    /// Creates the temporary directory and starts the broker.
    pub async fn start() -> Result<TemporaryBroker, Failure> {
        let dir = TemporaryDir::make()?;
        let options = BrokerOptions::local(&dir.path);
        let broker = Broker::start(options, |_| {}).await;
        let broker = broker.map_err(|error| Failure::refused(error.to_string()))?;
        Ok(TemporaryBroker { broker, dir })
    }

    pub fn addresses(&self) -> Addresses {
        self.broker.addresses()
    }

    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    /// Stops the broker and removes its data directory.
    pub async fn stop(self) -> Result<(), Failure> {
        self.broker.stop().await.map_err(|error| Failure::refused(error.to_string()))
    }
}

/// A directory that is removed when it goes out of scope.
struct TemporaryDir {
    path: PathBuf,
}

impl TemporaryDir {
    fn make() -> Result<TemporaryDir, Failure> {
        let path = std::env::temp_dir().join(format!("danube-demo-{}", std::process::id()));
        // `create_dir` fails if the path exists, so the directory deleted later is always ours.
        std::fs::create_dir(&path).map_err(|error| {
            Failure::refused(format!("cannot create directory `{}`: {error}", path.display()))
                .help("remove it, or set TMPDIR to a writable directory")
        })?;
        Ok(TemporaryDir { path })
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprint_line!("note: directory `{}` could not be removed: {error}", self.path.display());
        }
    }
}
