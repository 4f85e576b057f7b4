//! `cluster storage object-store`.

use super::{Configured, configure, level};
use crate::args::pairs;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::secret::SecretOption;
use crate::session::Session;
use crate::words;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ConfigureClusterStorageRequest;

/// Store the log in an object store as well, which is tried before it is taken
#[derive(Debug, clap::Args)]
pub struct ObjectStore {
    /// What kind of store it is; s3 is also whatever speaks it
    #[arg(long, value_name = "BACKEND", value_parser = words::backend())]
    backend: String,
    /// The bucket, with a prefix if it has other things too
    #[arg(long, value_name = "BUCKET/PREFIX")]
    root: String,
    /// How to get in, such as endpoint=http://127.0.0.1:9000, access_key=..., secret_key=...
    #[arg(long = "option", value_name = "NAME=VALUE")]
    options: Vec<SecretOption>,
    /// What new topics with an intent promise of it [default: wal_shipped]
    #[arg(long, value_name = "LEVEL", value_parser = words::persistence())]
    persistence: Option<String>,
    /// Also where topics promise that their messages are in the present store
    #[arg(long)]
    force: bool,
}

impl Operation for ObjectStore {
    type Output = Configured;
    const SPEC: Spec = Spec {
        path: ("cluster storage", "object-store"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureClusterStorage"),
        effect: Effect::Write,
        example: "--backend s3 --root logs/danube --option region=eu-central-1",
    };

    async fn run(self, session: &Session) -> Result<Configured, OpError> {
        let options = pairs(&SecretOption::expose_all(&self.options)?)?;
        let request = ConfigureClusterStorageRequest {
            mode: "object_store".to_owned(),
            backend: self.backend,
            root: self.root,
            options: options.into_iter().chain(level(self.persistence)).collect(),
            force: self.force,
        };
        configure(session, request).await
    }
}
