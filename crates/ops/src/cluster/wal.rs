//! `cluster wal`.

use super::Settings;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ConfigureWalRetentionRequest;

/// Say how brokers keep the log on their own disks, and print what is set; what is not said stays as it is, and 0 takes a setting back
#[derive(Debug, clap::Args)]
pub struct Wal {
    /// Files that the shared store has leave the disk once their newest message is so old; no message is deleted
    #[arg(long, value_name = "MINUTES")]
    retention_time_minutes: Option<u64>,
    /// And the oldest of them leave until so much is left
    #[arg(long, value_name = "MIB")]
    retention_size_mb: Option<u64>,
    /// How often ages are looked at, instead of every 5 minutes
    #[arg(long, value_name = "MINUTES")]
    check_interval_minutes: Option<u64>,
    /// Size at which a journal file is closed, instead of 64 MiB
    #[arg(long, value_name = "BYTES")]
    rotate_max_bytes: Option<u64>,
    /// Age at which it is closed, so that a log that grows slowly can leave the disk too
    #[arg(long, value_name = "HOURS")]
    rotate_max_hours: Option<u64>,
    /// Without effect: all topics share one cache, of storage.cache_bytes
    #[arg(long, value_name = "COUNT")]
    cache_capacity: Option<u64>,
    /// Longest time that what was acknowledged before a sync stays without one, instead of 1,000 ms; no publish waits for it
    #[arg(long, value_name = "MS")]
    flush_interval_ms: Option<u64>,
    /// Bytes of that at which a sync begins earlier, instead of 8 MiB
    #[arg(long, value_name = "BYTES")]
    flush_max_batch_bytes: Option<u64>,
    /// Keep all on the disks; what has left comes back
    #[arg(long)]
    clear_retention: bool,
}

impl Operation for Wal {
    type Output = Settings;
    const SPEC: Spec = Spec {
        path: ("cluster", "wal"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureWalRetention"),
        effect: Effect::Write,
        example: "--retention-time-minutes 2880 --retention-size-mb 20480",
    };

    async fn run(self, session: &Session) -> Result<Settings, OpError> {
        let request = session.request(ConfigureWalRetentionRequest {
            retention_time_minutes: self.retention_time_minutes,
            retention_size_mb: self.retention_size_mb,
            check_interval_minutes: self.check_interval_minutes,
            rotate_max_bytes: self.rotate_max_bytes,
            rotate_max_hours: self.rotate_max_hours,
            cache_capacity: self.cache_capacity,
            flush_interval_ms: self.flush_interval_ms,
            flush_max_batch_bytes: self.flush_max_batch_bytes,
            clear_retention: self.clear_retention,
        });
        let told = call(session.cluster().await?.configure_wal_retention(request)).await;
        let told = told.map_err(|status| channel::error("the log is kept as before", &status))?;
        Ok(Settings::of(&told.message))
    }
}
